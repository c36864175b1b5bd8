"""Exports and imports between accounts."""

from __future__ import annotations

from collections.abc import Container, Sequence
from typing import NamedTuple

from symphony_doctor.api import (
    Cluster,
    EvidenceEntry,
    Finding,
    Gap,
    Iterator,
    Kind,
    Seen,
    Severity,
    Stream,
    Subject,
    Token,
    check,
    plural,
)
from symphony_doctor.internal_api import (
    OWN_NAME,
    Share,
    by_key,
    covers,
    gaps_of,
    node_finding,
    overlap,
    with_precondition,
)

from ..common.causes import DIVIDED, on_same_node
from ..common.origins import OriginLinks
from ..common.trust import nodes_with_account_jwts, untrusted_issuers
from ..common.wording import account_text, listing, verb
from ..remedies.commands import reissue


class _Refusal(NamedTuple):
    """The reason why the servers refuse an import."""

    cause: str
    """a sentence for the finding"""
    correction: str
    """what the importer's JWT needs, for the remedy"""


class _BrokenImport(NamedTuple):
    """An import of an account that is not in effect."""

    importer: str
    share: Share
    refusal: _Refusal | None
    """the reason, if the JWTs show one"""
    lacking_nodes: list[str]
    """the nodes whose servers report that they lack the import"""


_NO_EXPORT = _Refusal("The exporter has no export for it.", "an exported subject in this import (or add the export)")
_FLOW_CONTROL = "$JS.FC.>"
_NEW_ACTIVATION = "a new activation token of the exporter in this import (nsc generate activation)"


@check(
    "AC011",
    name="account-import-broken",
    severity=Severity.ERROR,
    needs=(Kind.ACCOUNT_CLAIMS, Kind.STREAMS),
    explained_by=(*DIVIDED, *on_same_node("AC001", "AC002", "AC003", "AC008", "AC009")),
)
def account_import_broken(cluster: Cluster) -> Iterator[Finding | Gap]:
    """An import of an account is not in effect, or mirrors of another account's streams lack their imports.

    What it means: requests on the imported subject get no responders, and subscribers and mirrors get no messages.

    How it is seen: a server lacks an import of the newest JWT, or marks it as invalid (ACCOUNTZ, for 8 accounts). For
    the other accounts the JWTs decide: no export covers the import, or a private one has no valid activation token.
    Or a mirror reports that it has stalled on flow control, and its account lacks the import of $JS.FC.> for that.

    What else it could be: an import or a mirror that is no longer used, or access that was withdrawn on purpose.

    By hand: correct the export, the import or its token with `nsc`, and push the JWT. A JWT that is created anew to
    change its limits loses its exports and imports: take them from a backup of accounts/.

    Verify: a user of the account gets a response on the subject. `nats stream info MIRROR` shows a recent contact.
    """
    yield from gaps_of(cluster, Kind.ACCOUNT_CLAIMS, Kind.STREAMS)
    tokens = {account.key: account.token for account in cluster.accounts}

    # accounts with mirrors or sources of another account's streams need imports
    mirroring_accounts = sorted(
        {stream.account for stream in cluster.streams if _copies_from_other_account(stream)} & tokens.keys()
    )
    without_imports = [key for key in mirroring_accounts if tokens[key].imports == ()]
    nodes_by_account = nodes_with_account_jwts(cluster, without_imports)
    for key in without_imports:
        yield _no_imports_finding(cluster, key, nodes_by_account[key])
    yield from _flow_control_findings(cluster, tokens)
    yield from _exporter_or_importer_findings(cluster, tokens, mirroring_accounts)


def _exporter_or_importer_findings(
    cluster: Cluster, tokens: dict[str, Token], mirroring_accounts: list[str]
) -> Iterator[Finding]:
    """Yield one finding for each account that is at fault for imports which are not in effect.

    The exporter is at fault if it lacks an export that mirrors need, or that several accounts import. Otherwise the
    importer is. ``tokens`` has the JWT of each account. A share is one imported subject; its account is the exporter.
    """
    failing_mirrors = _mirrors_without_export(tokens, mirroring_accounts)
    broken_imports = list(_broken_imports(cluster, tokens))
    removed_exports = _removed_exports(broken_imports, exporters_of_failing_mirrors=failing_mirrors.keys())
    exporters_at_fault = failing_mirrors.keys() | {share.account for share in removed_exports}
    for exporter, nodes_with_jwt in nodes_with_account_jwts(cluster, sorted(exporters_at_fault)).items():
        shares = [share for share in removed_exports if share.account == exporter]
        importers = set(failing_mirrors.get(exporter, ()))
        importers.update(*(removed_exports[share] for share in shares))
        yield _missing_exports_finding(cluster, exporter, nodes_with_jwt, sorted(importers), shares)

    other_imports = [broken for broken in broken_imports if broken.share not in removed_exports]
    yield from _importer_findings(cluster, other_imports, already_reported=exporters_at_fault)


def _removed_exports(
    broken_imports: list[_BrokenImport], exporters_of_failing_mirrors: Container[str]
) -> dict[Share, list[str]]:
    """Return the imported subjects whose export seems to have been removed, each with the accounts that import it.

    If only one account imports a subject that is not exported, the import may be the mistake. The exporter is blamed
    if several accounts import the subject, or if the exporter also lacks an export that mirrors need.
    """
    unexported = by_key((broken.share, broken.importer) for broken in broken_imports if broken.refusal is _NO_EXPORT)
    return {
        share: importers
        for share, importers in unexported.items()
        if len(importers) > 1 or share.account in exporters_of_failing_mirrors
    }


def _importer_findings(
    cluster: Cluster, broken_imports: list[_BrokenImport], already_reported: set[str]
) -> Iterator[Finding]:
    """Yield a finding on the first broken import of each account, unless that account has a finding already."""
    by_importer = by_key((broken.importer, broken) for broken in broken_imports)
    unreported_importers = sorted(by_importer.keys() - already_reported)
    for importer, nodes_with_jwt in nodes_with_account_jwts(cluster, unreported_importers).items():
        first_broken = by_importer[importer][0]
        yield _broken_import_finding(cluster, first_broken, nodes_with_jwt)


def _mirrors_without_export(tokens: dict[str, Token], mirroring_accounts: list[str]) -> dict[str, set[str]]:
    """Return the accounts with mirrors whose import has no export of its kind, by the account that should export."""
    importers_by_exporter: dict[str, set[str]] = {}
    for importer in mirroring_accounts:
        for exporter, kind in tokens[importer].imports or ():
            exports = tokens[exporter].exports if exporter in tokens else None
            if exports is not None and kind not in exports:
                importers_by_exporter.setdefault(exporter, set()).add(importer)
    return importers_by_exporter


def _flow_control_findings(cluster: Cluster, tokens: dict[str, Token]) -> Iterator[Finding]:
    """Yield a finding for each stream that has stalled on flow control, and whose account lacks the import for it.

    Without that import, the stream's replies to flow control cannot reach its origin in the other account.
    """
    stalled_streams = [stream for stream in cluster.streams if _has_stalled_on_flow_control(stream)]
    if not stalled_streams:
        return
    links = OriginLinks(cluster)
    for stream in stalled_streams:
        # a link joins a mirror, or a stream with sources, to one stream that it copies from: its origin
        for link in links.of(stream):
            if _lacks_flow_control_import(tokens, importer=link.stream.account, exporter=link.origin.account):
                yield _flow_control_finding(cluster, link.stream, link.origin.account)


def _lacks_flow_control_import(tokens: dict[str, Token], importer: str, exporter: str) -> bool:
    """Tell whether an account is known not to import the flow control subjects of another account."""
    if importer == exporter:
        return False  # no import is needed within one account
    if importer not in tokens:
        return False  # its JWT is unknown
    # shares are the imports and exports in a JWT. An import names the exporter as its account
    shares = tokens[importer].shares
    if shares is None:
        return False  # its imports are unknown
    return not any(share.account == exporter and overlap(share.subject, _FLOW_CONTROL) for share in shares)


def _has_stalled_on_flow_control(stream: Stream) -> bool:
    if not stream.state:
        return False
    return any("flow control" in (upstream.error or "") for upstream in stream.state.upstreams)


def _flow_control_finding(cluster: Cluster, stream: Stream, exporter: str) -> Finding:
    """Return the finding that the account of a stalled stream must import flow control from that of its origin."""
    importer = stream.account
    exporter_name = account_text(cluster, exporter)
    remedy = reissue(importer, f"a service import of {_FLOW_CONTROL} from that account")
    return node_finding(
        title=f"Account {account_text(cluster, importer)} does not import {_FLOW_CONTROL} from {exporter_name}",
        detail=f"Stream {stream.name} has stalled on flow control: its replies cannot reach its origin.",
        subject=Subject("stream", stream.name, importer),
        evidence=_evidence_on(sorted(stream.listed_by), f"JWT of {importer}", "a service import", "none"),
        remedies=with_precondition(remedy, f"Export {_FLOW_CONTROL} as a service from {exporter_name}"),
        severity=Severity.WARNING,
    )


def _broken_imports(cluster: Cluster, tokens: dict[str, Token]) -> Iterator[_BrokenImport]:
    """Yield each import in the account JWTs that is not in effect.

    If servers were asked about an account, their reports decide. Otherwise the exporter's JWT does. In the result,
    ACCOUNT stands for the importer's own key in a subject, so that the same import of several accounts is equal.
    """
    reports = _reported_imports(cluster)
    for importer, share in _imports_of_trusted_accounts(cluster, tokens):
        exporter = share.account
        lacking_nodes = _nodes_without_import(importer, share, reports.get(importer, ()))
        refusal = None
        if exporter in tokens:
            refusal = _refusal_by_exports(importer, share, tokens[exporter], cluster.observed_at)
        were_servers_asked = importer in reports
        is_broken = bool(lacking_nodes) if were_servers_asked else refusal is not None
        if is_broken:
            comparable = Share(share.type, share.subject.replace(OWN_NAME, "ACCOUNT"), exporter)
            yield _BrokenImport(importer, comparable, refusal, lacking_nodes)


def _imports_of_trusted_accounts(cluster: Cluster, tokens: dict[str, Token]) -> Iterator[tuple[str, Share]]:
    """Yield each import in the account JWTs, as a pair of the importer's key and the import.

    A resolver also stores JWTs whose issuer is not trusted. No server loads those, so their imports are left out.
    """
    untrusted = untrusted_issuers(cluster, {token.issuer for token in tokens.values()})
    for importer, token in tokens.items():
        if token.issuer in untrusted:
            continue
        # shares are the imports and exports in a JWT. Only an import names an account: its exporter
        for share in token.shares or ():
            if share.account:
                yield importer, share


def _nodes_without_import(importer: str, share: Share, reports: Sequence[tuple[str, set[Share]]]) -> list[str]:
    """Return the nodes that do not have the import ``share`` in effect. ``reports`` has each node with its imports."""
    # a server reports the importer's key where the parsed JWT has the placeholder OWN_NAME
    as_reported = Share(share.type, share.subject.replace(OWN_NAME, importer), share.account)
    return [node for node, in_effect in reports if as_reported not in in_effect]


def _reported_imports(cluster: Cluster) -> dict[str, list[tuple[str, set[Share]]]]:
    """Return for each account that servers were asked about (ACCOUNTZ) each such node, with the imports in effect."""
    reports: dict[str, list[tuple[str, set[Share]]]] = {}
    for node in cluster.nodes:
        if isinstance(node.server, Seen):
            for account, imports in node.server.value.imports:
                reports.setdefault(account, []).append((node.name, set(imports)))
    return reports


def _refusal_by_exports(importer: str, share: Share, exporter: Token, now: float) -> _Refusal | None:
    """Return why no export in the exporter's JWT admits an import; ``None`` if one may.

    This follows checkAuth in accounts.go of nats-server.
    """
    # `share` is the import. In its subject, OWN_NAME stands for the importer's key
    subject = share.subject.replace(OWN_NAME, importer)
    if exporter.shares is None:
        return None  # the exports are unknown
    if subject.startswith("$SYS."):
        return None  # the server adds exports to the system account that are not in its JWT
    covering = _exports_covering(subject, exporter.shares)
    if not covering:
        return _NO_EXPORT
    matching = [export for export in covering if export.type == share.type]
    if not matching:
        return _Refusal(f"It is exported as a {covering[0].type}.", "that type in this import")
    if not all(export.is_private for export in matching):
        return None  # a public export admits every account
    token_flaw = _activation_flaw(importer, share, exporter, matching, now)
    return _Refusal(token_flaw, _NEW_ACTIVATION) if token_flaw else None


def _exports_covering(subject: str, shares: Sequence[Share]) -> list[Share]:
    """Return the exports among the shares of a JWT that cover ``subject``. A share without an account is an export."""
    return [share for share in shares if not share.account and covers(share.subject, subject)]


def _activation_flaw(importer: str, share: Share, exporter: Token, exports: list[Share], now: float) -> str:
    """Return a sentence on why an import's activation token does not admit it to private exports; empty if it does."""
    if share.activation is None:
        return "The export is private, and the import has no activation token."
    issuer, issued_at, expires_at = share.activation
    for export in exports:
        for revoked_account, revoked_until in export.revocations:
            if revoked_account in {importer, "*"} and issued_at <= revoked_until:
                return "The exporter has revoked its activation token."
    if issuer not in {exporter.subject, *exporter.signing_keys}:
        return "The exporter's JWT does not list the key that signed its activation token."
    if 0 < expires_at <= now:
        return "Its activation token has expired."
    return ""


def _broken_import_finding(cluster: Cluster, broken: _BrokenImport, nodes_with_jwt: tuple[str, ...]) -> Finding:
    """Return the warning that an import of an account is not in effect.

    It names the nodes whose servers report that they lack the import; without such reports, all ``nodes_with_jwt``.
    ``share`` is the import, and its ``account`` is the exporter. ``certain_refusal`` is the reason if the JWTs show
    one. Otherwise the finding names the most likely reason, and another finding may turn out to be its cause.
    """
    importer, share, certain_refusal, lacking_nodes = broken
    refusal = certain_refusal or _likely_refusal(cluster, share)
    name = account_text(cluster, importer)
    nodes = lacking_nodes or nodes_with_jwt
    where = "ACCOUNTZ" if lacking_nodes else f"JWT of {importer}"
    effect = "Requests will get no responders" if share.type == "service" else "Subscribers will get no messages"
    # a new activation token is the operator's decision: the exporter may have withdrawn the access on purpose
    needs_activation = refusal.correction == _NEW_ACTIVATION
    return node_finding(
        title=f"The import of {share.subject} in account {name} is not in effect on {listing(nodes)}",
        detail=f"{effect} from account {account_text(cluster, share.account)}. {refusal.cause}",
        subject=Subject("account", importer),
        evidence=_evidence_on(nodes, where, f"a {share.type} import", "refused"),
        remedies=reissue(importer, refusal.correction),
        severity=Severity.WARNING,
        # an independent finding is never attributed to another one
        is_independent=certain_refusal is not None,
        decision=f"Decide whether account {name} may use {share.subject}" if needs_activation else "",
    )


def _likely_refusal(cluster: Cluster, share: Share) -> _Refusal:
    """Return the most likely reason why a server lacks an import, if no export is known to refuse it."""
    exporter = cluster.account(share.account)
    if exporter is None or 0 < (exporter.token.expires_at or 0) <= cluster.observed_at:
        return _Refusal("The exporter is unknown or has expired.", "a valid exporter in this import")
    exporter_imports = [other for other in exporter.token.shares or () if other.account and other.type == share.type]
    if any(overlap(other.subject, share.subject) for other in exporter_imports):
        return _Refusal("The exporter imports this subject too, which can form a cycle.", "imports that form no cycle")
    return _Refusal(
        "The subject may lack this account's key at the export's account_token_position, or a JWT is outdated.",
        "a subject that the export admits",
    )


def _copies_from_other_account(stream: Stream) -> bool:
    """Tell whether a stream has an origin in another account. An API prefix of $JS leads to another domain instead."""
    if stream.config.mirror is None and not stream.config.sources:
        return False
    prefixes = (value.strip('"') for path, value in stream.config.settings if path.endswith("external.api"))
    return any(not prefix.startswith("$JS.") for prefix in prefixes)


def _no_imports_finding(cluster: Cluster, key: str, nodes: tuple[str, ...]) -> Finding:
    """Return the warning that an account mirrors streams of another one, although its JWT has no imports at all."""
    name = account_text(cluster, key)
    return node_finding(
        title=f"Account {name} mirrors streams of another account, but its JWT has no imports",
        detail="Its mirrors will receive no new messages.",
        subject=Subject("account", key),
        evidence=_evidence_on(nodes, f"JWT of {key}", "imports from the other account", "no imports"),
        remedies=reissue(key, "its former imports, as in a backup of accounts/"),
        severity=Severity.WARNING,
        is_independent=True,
    )


def _missing_exports_finding(
    cluster: Cluster, exporter: str, nodes: tuple[str, ...], importers: list[str], shares: list[Share]
) -> Finding:
    """Return the finding that an account does not export what the ``importers`` import from it.

    ``shares`` are these imports. It is empty if it is only known that mirrors lack an export. The finding is an error
    only if mirrors are affected, because an error counts as the cause of every disconnected mirror.
    """
    if shares:
        subjects = listing(share.subject for share in shares)
        affects_mirrors = any(share.type == "stream" or share.subject.startswith("$JS.") for share in shares)
    else:
        subjects = "the subjects of mirrors"
        affects_mirrors = True
    importer_names = listing((account_text(cluster, key) for key in importers), 5)
    return node_finding(
        title=f"Account {account_text(cluster, exporter)} does not export what {plural(len(importers), 'account')} "
        f"{verb(len(importers), 'imports', 'import')} from it",
        detail=f"No messages on {subjects} will reach {importer_names}.",
        subject=Subject("account", exporter),
        evidence=_evidence_on(nodes, f"JWT of {exporter}", "exports of services and streams", "an export is missing"),
        remedies=reissue(exporter, "its former exports, as in a backup of accounts/"),
        # None keeps the severity of the check, which is an error
        severity=None if affects_mirrors else Severity.WARNING,
        is_independent=True,
    )


def _evidence_on(nodes: Sequence[str], where: str, expected: str, actual: str) -> tuple[EvidenceEntry, ...]:
    return tuple(EvidenceEntry(node, where, expected, actual) for node in nodes)
