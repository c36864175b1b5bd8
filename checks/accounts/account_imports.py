"""Exports and imports between accounts."""

from __future__ import annotations

from collections.abc import Sequence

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
from ..common.origins import Links
from ..common.trust import account_holders, untrusted_issuers
from ..common.wording import account_words, listing, verb
from ..remedies.commands import reissue

_Reason = tuple[str, str]
"""Why an import is refused, and what the importer's JWT needs."""

_NO_EXPORT = ("The exporter has no export for it.", "an exported subject in this import (or add the export)")
_FLOW_CONTROL = "$JS.FC.>"
_ACTIVATION = "a new activation token of the exporter in this import (nsc generate activation)"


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
    copies = (stream for stream in cluster.streams if stream.config.mirror is not None or stream.config.sources)
    importers = {stream.account for stream in copies if _is_from_elsewhere(stream)} & tokens.keys()
    lacking: dict[str, set[str]] = {}
    holders = account_holders(cluster, (key for key in importers if tokens[key].imports == ()))
    for key in sorted(importers):
        imports = tokens[key].imports
        if imports == ():
            yield _imports_nothing(cluster, key, holders[key])
        for exporter, kind in imports or ():
            exports = tokens[exporter].exports if exporter in tokens else None
            if exports is not None and kind not in exports:
                lacking.setdefault(exporter, set()).add(key)
    yield from _without_flow_control(cluster, tokens)
    refused = list(_refused(cluster, tokens))
    unexported = by_key((it, key) for key, it, reason, _ in refused if reason is _NO_EXPORT)
    removed = {it: keys for it, keys in unexported.items() if len(keys) > 1 or it.account in lacking}
    for share, keys in removed.items():
        lacking.setdefault(share.account, set()).update(keys)
    for exporter, nodes in account_holders(cluster, sorted(lacking)).items():
        shares = [each for each in removed if each.account == exporter]
        yield _exports_too_little(cluster, exporter, nodes, sorted(lacking[exporter]), shares)
    others = by_key((each[0], each[1:]) for each in refused if each[1] not in removed)
    for key, nodes in account_holders(cluster, sorted(others.keys() - lacking.keys())).items():
        yield _not_in_effect(cluster, key, nodes, *others[key][0])


def _without_flow_control(cluster: Cluster, tokens: dict[str, Token]) -> Iterator[Finding]:
    """Report the streams that have stalled because their replies to flow control cannot reach the other account."""
    stalled = [
        stream
        for stream in cluster.streams
        if stream.state and any("flow control" in (upstream.error or "") for upstream in stream.state.upstreams)
    ]
    if not stalled:
        return
    links = Links(cluster)
    for link in (link for stream in stalled for link in links.of(stream)):
        importer = link.stream.account
        exporter = link.origin.account
        shares = tokens[importer].shares if importer in tokens and importer != exporter else None
        if shares is None or any(
            share.account == exporter and overlap(share.subject, _FLOW_CONTROL) for share in shares
        ):
            continue
        exporter_name = account_words(cluster, exporter)
        remedy = reissue(importer, f"a service import of {_FLOW_CONTROL} from that account")
        yield node_finding(
            title=f"Account {account_words(cluster, importer)} does not import {_FLOW_CONTROL} from {exporter_name}",
            detail=f"Stream {link.stream.name} has stalled on flow control: its replies cannot reach its origin.",
            subject=Subject("stream", link.stream.name, importer),
            evidence=_held(sorted(link.stream.listed_by), f"JWT of {importer}", "a service import", "none"),
            remedies=with_precondition(remedy, f"Export {_FLOW_CONTROL} as a service from {exporter_name}"),
            severity=Severity.WARNING,
        )


def _refused(cluster: Cluster, tokens: dict[str, Token]) -> Iterator[tuple[str, Share, _Reason | None, list[str]]]:
    """Yield each import that is not in effect: its account, the reason in the JWTs, and the servers that lack it."""
    servers = ((node.name, node.server.value) for node in cluster.nodes if isinstance(node.server, Seen))
    asked = by_key((key, (node, set(valid))) for node, server in servers for key, valid in server.imports)
    # a resolver also stores JWTs that no server loads, and their imports never take effect
    untrusted = untrusted_issuers(cluster, {token.issuer for token in tokens.values()})
    importers = ((key, token) for key, token in tokens.items() if token.issuer not in untrusted)
    for key, share in ((key, it) for key, token in importers for it in token.shares or () if it.account):
        own = Share(share.type, share.subject.replace(OWN_NAME, key), share.account)
        nodes = [node for node, valid in asked.get(key, ()) if own not in valid]
        reason = _reason(key, share, tokens[own.account], cluster.observed_at) if own.account in tokens else None
        if nodes or (reason and key not in asked):
            yield key, Share(share.type, share.subject.replace(OWN_NAME, "ACCOUNT"), share.account), reason, nodes


def _reason(importer: str, share: Share, exporter: Token, now: float) -> _Reason | None:
    """Return why no export admits an import (nats-server accounts.go, checkAuth); ``None`` if one may."""
    subject = share.subject.replace(OWN_NAME, importer)
    exports = [each for each in exporter.shares or () if not each.account and covers(each.subject, subject)]
    fitting = [each for each in exports if each.type == share.type]
    # the server adds exports of its own to the system account
    if exporter.shares is None or subject.startswith("$SYS.") or not all(each.is_private for each in fitting):
        return None
    if not fitting:
        return (f"It is exported as a {exports[0].type}.", "that type in this import") if exports else _NO_EXPORT
    if share.activation is None:
        return "The export is private, and the import has no activation token.", _ACTIVATION
    issuer, issued_at, expires_at = share.activation
    if any(key in {importer, "*"} and issued_at <= until for each in fitting for key, until in each.revocations):
        return "The exporter has revoked its activation token.", _ACTIVATION
    if issuer not in {exporter.subject, *exporter.signing_keys}:
        return "The exporter's JWT does not list the key that signed its activation token.", _ACTIVATION
    return ("Its activation token has expired.", _ACTIVATION) if 0 < expires_at <= now else None


def _not_in_effect(
    cluster: Cluster, key: str, holders: tuple[str, ...], share: Share, reason: _Reason | None, nodes: list[str]
) -> Finding:
    name = account_words(cluster, key)
    exporter = cluster.account(share.account)
    onward = [it for it in exporter.token.shares or () if it.account and it.type == share.type] if exporter else []
    likely = (
        "The subject may lack this account's key at the export's account_token_position, or a JWT is outdated.",
        "a subject that the export admits",
    )
    if exporter is None or 0 < (exporter.token.expires_at or 0) <= cluster.observed_at:
        likely = "The exporter is unknown or has expired.", "a valid exporter in this import"
    elif any(overlap(each.subject, share.subject) for each in onward):
        likely = "The exporter imports this subject too, which can form a cycle.", "imports that form no cycle"
    why, need = reason or likely
    effect = "Requests will get no responders" if share.type == "service" else "Subscribers will get no messages"
    return node_finding(
        title=f"The import of {share.subject} in account {name} is not in effect on {listing(nodes or holders)}",
        detail=f"{effect} from account {account_words(cluster, share.account)}. {why}",
        subject=Subject("account", key),
        evidence=_held(nodes or holders, "ACCOUNTZ" if nodes else f"JWT of {key}", f"a {share.type} import", "refused"),
        remedies=reissue(key, need),
        severity=Severity.WARNING,
        is_independent=reason is not None,
        decision=f"Decide whether account {name} may use {share.subject}" if need is _ACTIVATION else "",
    )


def _is_from_elsewhere(stream: Stream) -> bool:
    """Return whether a stream has an origin in another account; an API prefix of $JS is one of another domain."""
    prefixes = (value.strip('"') for path, value in stream.config.settings if path.endswith("external.api"))
    return any(not prefix.startswith("$JS.") for prefix in prefixes)


def _imports_nothing(cluster: Cluster, key: str, nodes: tuple[str, ...]) -> Finding:
    name = account_words(cluster, key)
    return node_finding(
        title=f"Account {name} mirrors streams of another account, but its JWT has no imports",
        detail="Its mirrors will receive no new messages.",
        subject=Subject("account", key),
        evidence=_held(nodes, f"JWT of {key}", "imports from the other account", "no imports"),
        remedies=reissue(key, "its former imports, as in a backup of accounts/"),
        severity=Severity.WARNING,
        is_independent=True,
    )


def _exports_too_little(
    cluster: Cluster, exporter: str, nodes: tuple[str, ...], importers: list[str], shares: list[Share]
) -> Finding:
    serves_mirrors = any(each.type == "stream" or each.subject.startswith("$JS.") for each in shares)
    subjects = listing(each.subject for each in shares) if shares else "the subjects of mirrors"
    name = account_words(cluster, exporter)
    return node_finding(
        title=f"Account {name} does not export what {plural(len(importers), 'account')} "
        f"{verb(len(importers), 'imports', 'import')} from it",
        detail=f"No messages on {subjects} will reach "
        f"{listing((account_words(cluster, key) for key in importers), 5)}.",
        subject=Subject("account", exporter),
        evidence=_held(nodes, f"JWT of {exporter}", "exports of services and streams", "an export is missing"),
        remedies=reissue(exporter, "its former exports, as in a backup of accounts/"),
        # an error explains every disconnected mirror
        severity=Severity.WARNING if shares and not serves_mirrors else None,
        is_independent=True,
    )


def _held(nodes: Sequence[str], where: str, expected: str, actual: str) -> tuple[EvidenceEntry, ...]:
    return tuple(EvidenceEntry(node, where, expected, actual) for node in nodes)
