"""Exports and imports between accounts, which a mirror of another account's stream needs."""

from __future__ import annotations

from symphony_doctor.api import (
    Cluster,
    EvidenceEntry,
    Finding,
    Gap,
    Iterator,
    Kind,
    Remedy,
    Risk,
    Severity,
    Stream,
    Subject,
    check,
    plural,
)
from symphony_doctor.internal_api import gaps_of, node_finding

from ..common.trust import account_holders
from ..common.wording import DIVIDED, account_words, listing, verb
from ..remedies.commands import push_commands


@check(
    "AC011",
    name="account-import-broken",
    severity=Severity.ERROR,
    needs=(Kind.ACCOUNT_CLAIMS, Kind.STREAMS),
    explained_by=DIVIDED,
)
def account_import_broken(cluster: Cluster) -> Iterator[Finding | Gap]:
    """Mirrors of streams in another account lack the export or import that they need.

    What it means: the mirrors receive no new messages. Users of these accounts do not see changes of roles and shares.

    How it is seen: the streams of an account have an origin in another account. But the newest JWT of the account has
    no imports, or that of the other account has no exports of the same kind (stream or service).

    What else it could be: a test account with an unused mirror.

    By hand: reissue the JWT with its former exports or imports, as in a backup of accounts/, and push it. This happens
    when a JWT is created anew to change its limits. Change the existing JWT instead, with `nsc edit account`.

    Verify: `nats stream info STREAM` as a user of the account shows a recent contact with the origin.
    """
    yield from gaps_of(cluster, Kind.ACCOUNT_CLAIMS, Kind.STREAMS)
    tokens = {account.key: account.token for account in cluster.accounts}
    copies = (stream for stream in cluster.streams if stream.config.mirror is not None or stream.config.sources)
    importers = sorted({stream.account for stream in copies if _is_from_elsewhere(stream)} & tokens.keys())
    lacking: dict[str, set[str]] = {}
    holders = account_holders(cluster, (key for key in importers if tokens[key].imports == ()))
    for key in importers:
        imports = tokens[key].imports
        if imports == ():
            yield _imports_nothing(cluster, key, holders[key])
        for exporter, kind in imports or ():
            exports = tokens[exporter].exports if exporter in tokens else None
            if exports is not None and kind not in exports:
                lacking.setdefault(exporter, set()).add(key)
    for exporter, nodes in account_holders(cluster, sorted(lacking)).items():
        yield _exports_too_little(cluster, exporter, nodes, sorted(lacking[exporter]))


def _is_from_elsewhere(stream: Stream) -> bool:
    """Return whether a stream has an origin in another account; an API prefix of $JS is one of another domain."""
    prefixes = (value.strip('"') for path, value in stream.config.settings if path.endswith("external.api"))
    return any(not prefix.startswith("$JS.") for prefix in prefixes)


def _imports_nothing(cluster: Cluster, key: str, nodes: tuple[str, ...]) -> Finding:
    name = account_words(cluster, key)
    return node_finding(
        title=f"Account {name} mirrors streams of another account, but its JWT has no imports",
        detail="Its mirrors receive no new messages.",
        subject=Subject("account", key),
        evidence=_held(nodes, key, "imports from the other account", "no imports"),
        remedies=(_restore(key, name, "imports"),),
        severity=Severity.WARNING,
    )


def _exports_too_little(cluster: Cluster, exporter: str, nodes: tuple[str, ...], importers: list[str]) -> Finding:
    name = account_words(cluster, exporter)
    return node_finding(
        title=f"Account {name} does not export what {plural(len(importers), 'account')} "
        f"{verb(len(importers), 'imports', 'import')} from it",
        detail=f"Mirrors in {listing((account_words(cluster, key) for key in importers), 5)} get no new messages.",
        subject=Subject("account", exporter),
        evidence=_held(nodes, exporter, "exports of services and streams", "an export is missing"),
        remedies=(_restore(exporter, name, "exports"),),
    )


def _held(nodes: tuple[str, ...], key: str, expected: str, actual: str) -> tuple[EvidenceEntry, ...]:
    return tuple(EvidenceEntry(node, f"JWT of {key}", expected, actual) for node in nodes)


def _restore(key: str, name: str, what: str) -> Remedy:
    return Remedy(
        f"Reissue the JWT of account {name} with its former {what}, as in a backup of accounts/. Save it as {key}.jwt, "
        "and push it to all servers",
        push_commands(f"{key}.jwt"),
        Risk.SAFE,
    )
