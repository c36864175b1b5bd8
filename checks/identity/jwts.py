"""JWTs: valid, and valid for some time yet."""

from __future__ import annotations

from typing import TypeGuard

from symphony_doctor.api import (
    Cluster,
    DamagedFiles,
    EvidenceEntry,
    Finding,
    Flaw,
    Gap,
    Inspect,
    Iterator,
    Kind,
    Located,
    Missing,
    NatsConfig,
    OperatorIdentity,
    Remedy,
    RequestEffect,
    Risk,
    Seen,
    Severity,
    State,
    Subject,
    Token,
    check,
    known,
)
from symphony_doctor.internal_api import cluster_finding, items_of, node_finding, node_of, require

from ..common.causes import on_same_node
from ..common.trust import BAD_SIGNATURE, DAY, account_flaw, operator_flaw, validity
from ..common.wording import listing, short_key, token_words
from ..remedies.commands import WAIT_UP, edit, option, push_commands, restart, restart_commands


@check(
    "ID005",
    name="jwt-invalid",
    severity=Severity.ERROR,
    needs=(Kind.NATS_CONFIG, Kind.SYMPHONY_CONFIG),
    # a file that is cut off ends within a JWT most often
    explained_by=on_same_node("ID008", "ID009", "ID004", "CF001", "AC009"),
    repairs_start=True,
    from_damaged_files=DamagedFiles.SETTINGS,
)
def jwt_invalid(cluster: Cluster) -> Iterator[Finding | Gap]:
    """A JWT in a configuration file is damaged, of the wrong kind, or signed by an untrusted key.

    What it means: the server does not start, or it trusts an account that its operator never signed.

    How it is seen: signature, kind, subject and issuer of the operator's JWT and of each entry of
    resolver_preload in nats.config, and the signature of every JWT in symphony.config.

    What else it could be: a manual copy added a line break or lost a character.

    By hand: copy the JWT again from a node with a correct configuration.

    Verify: `symphony-doctor run` shows no ID005.
    """
    configs = yield from require(cluster, lambda node: node.nats_config)
    symphony = yield from require(cluster, lambda node: node.symphony_config)
    flaws: dict[tuple[str, str], list[EvidenceEntry]] = {}
    for name, seen in configs.items():
        yield from (Gap(name, each) for each in _unread(seen.value))
        for where, what, flaw in _config_flaws(seen.value):
            entry = EvidenceEntry(name, where, f"a valid JWT of {short_key(what)}", flaw)
            flaws.setdefault(("nats.config", what), []).append(entry)
    for name, seen_symphony in symphony.items():
        for located in seen_symphony.value.tokens:
            if not located.value.signature_valid:
                entry = EvidenceEntry(name, located.where, "a valid signature", BAD_SIGNATURE)
                flaws.setdefault(("symphony.config", located.value.subject), []).append(entry)
    for (file, what), entries in sorted(flaws.items()):
        nodes = tuple(sorted({entry.source for entry in entries}))
        jwt = "the operator JWT" if what == "operator" else f"the JWT of {short_key(what)}"
        source = "an earlier version of the file" if len(nodes) == cluster.size else "a node with a valid copy"
        yield node_finding(
            title=f"{jwt[0].upper()}{jwt[1:]} in {file} is not valid on {listing(nodes)}",
            detail=f"On {entries[0].source} it {entries[0].actual}.",
            subject=Subject("setting", f"{file}/{what}"),
            nodes=nodes,
            evidence=entries,
            remedies=edit(file, nodes, f"copy {jwt} from {source}"),
        )


def _unread(config: NatsConfig) -> Iterator[Missing]:
    lacking = config.lacking("operator", "resolver_preload")
    if lacking is not None:
        yield lacking
    for located in config.operators:
        if _was_not_read(located.value):
            yield Missing(State.UNREADABLE, located.value.detail, located.where)


def _was_not_read(token: Token | Flaw) -> TypeGuard[Flaw]:
    """Return whether the configuration names a file that is not here, as in a directory that was copied."""
    return isinstance(token, Flaw) and token.reason == "unreadable"


def _config_flaws(config: NatsConfig) -> Iterator[tuple[str, str, str]]:
    tokens = []
    for located in config.operators:
        if _was_not_read(located.value):
            continue
        flaw = operator_flaw(located.value)
        if flaw is not None:
            subject = located.value.subject if isinstance(located.value, Token) else "operator"
            yield located.where, subject, flaw
        elif isinstance(located.value, Token):
            tokens.append(located.value)
    operator = OperatorIdentity(tuple(token.subject for token in tokens), tuple(tokens)) if tokens else None
    for entry in config.preload:
        flaw = account_flaw(entry.token, entry.account, operator)
        if flaw is not None:
            yield entry.where, entry.account, flaw


@check(
    "ID006",
    name="jwt-expiry",
    severity=Severity.ERROR,
    needs=(Kind.OPERATOR, Kind.ACCOUNT_CLAIMS, Kind.CREDENTIALS),
    explained_by=on_same_node("ID008", "ID009", "ID004"),
    affects_requests=RequestEffect.ONLY_ERRORS,
)
def jwt_expiry(cluster: Cluster, *, soon_days: int = 30) -> Iterator[Finding | Gap]:
    """The JWT of an operator, an account or the given credentials has expired, is not valid yet, or expires soon.

    What it means: a server refuses all users of an account whose JWT has expired or is not valid yet. It deletes an
    expired JWT from its resolver directory within a minute.

    How it is seen: the doctor compares exp and nbf of these JWTs with the clock of this machine. A JWT that expires
    within soon_days is a warning, except for user JWTs with a short lifetime, which are renewed regularly. The doctor
    also reports credentials that their account has revoked, or whose account does not exist in the cluster.

    What else it could be: the clock of this machine is wrong.

    By hand: reissue the JWT with a later expiry, and push it to all servers. Reissue expired credentials.

    Verify: `nats req --replies 0 --raw '$SYS.REQ.CLAIMS.LIST' ''` lists the account on every server.
    """
    operators = yield from require(cluster, lambda node: node.operator)
    claims = yield from require(cluster, lambda node: node.account_claims)
    if isinstance(cluster.credentials, Seen):
        yield from _credentials(cluster.credentials.value, cluster.observed_at, soon_days)
        yield from _refused_credentials(cluster, cluster.credentials.value)
    elif not cluster.credentials.is_absence:
        yield Gap(None, cluster.credentials)
    held: dict[str, tuple[Token, dict[str, str]]] = {}
    for name, seen in operators.items():
        for token in seen.value.tokens:
            held.setdefault(token.subject, (token, {}))[1][name] = seen.where
    newest = {account.key: account for account in cluster.accounts}
    for name, seen_claims in claims.items():
        for account in seen_claims.value:
            if account.key in newest:
                held.setdefault(account.key, (newest[account.key].token, {}))[1][name] = account.where
    for key, (token, places) in sorted(held.items()):
        said = validity(token.not_before, token.expires_at, cluster.observed_at, soon_days)
        if said is not None:
            severity, words = said
            yield node_finding(
                title=f"The JWT of {token.kind} {token_words(token)} {words}",
                detail=(
                    "While its JWT is not valid, servers will refuse its users. They delete an expired JWT."
                    if token.kind == "account"
                    else "Servers keep running and report it in their logs, but tools refuse to sign with it."
                ),
                subject=Subject("account" if token.kind == "account" else "operator", key),
                evidence=(
                    EvidenceEntry(node, where, f"valid for at least {soon_days} days", words)
                    for node, where in sorted(places.items())
                ),
                remedies=_renewal(cluster, token, key, tuple(sorted(places))),
                severity=severity,
            )


def _renewal(cluster: Cluster, token: Token, key: str, holding: tuple[str, ...]) -> Remedy:
    """Renew a JWT; after that of an account has expired, servers load its streams only when they start."""
    if token.kind != "account":
        if all(_has_renewed_operator(cluster, node, token) for node in holding):
            return restart(
                holding, "nats.config has a renewed operator JWT, which the server loads only when it starts"
            )
        change = "replace the operator's JWT with a reissued one that expires later"
        return edit("nats.config", holding, change)
    is_early = token.not_before is not None and token.not_before > cluster.observed_at
    how = "so that it is valid from now on" if is_early else "with a later expiry"
    is_over = token.expires_at is not None and token.expires_at <= cluster.observed_at
    running = [node for node in cluster.nodes if is_over and not node.is_down]
    # what one of them lacks already would keep the others waiting
    running.sort(key=lambda node: isinstance(node.health, Missing) or node.health.value.ok)
    nodes = tuple(node.name for node in running)
    return Remedy(
        f"Reissue the account's JWT {how}, save it as {key}.jwt, and push it to all servers",
        (*push_commands(f"{key}.jwt")[-1:], *restart_commands(nodes, wait=WAIT_UP)),
        Risk.DISRUPTIVE if nodes else Risk.SAFE,
        follow_ups=("Restart each node, one at a time",) if nodes else (),
    )


def _has_renewed_operator(cluster: Cluster, name: str, old: Token) -> bool:
    """Return whether nats.config has a JWT of the operator that expires later than the one in use."""
    config = node_of(cluster, name).nats_config
    renewed = [
        located.value
        for located in (config.value.operators if isinstance(config, Seen) else ())
        if isinstance(located.value, Token) and located.value.subject == old.subject
    ]
    return any((each.expires_at or cluster.observed_at * 2) > (old.expires_at or 0) for each in renewed)


def _refused_credentials(cluster: Cluster, given: tuple[Located[Token], ...]) -> Iterator[Finding]:
    """Report credentials that are valid by themselves, and that the servers refuse."""
    everywhere, unknown = known(cluster, lambda node: node.accounts)
    there = frozenset[str]().union(*(seen.value for seen in everywhere.values()))
    there |= {entry.account for node in cluster.nodes for entry in items_of(node.preload)}
    for located in given:
        user = located.value
        account = cluster.account(user.account) if user.account else None
        if account is not None and account.token.has_revoked(user):
            words = f"is revoked by account {token_words(account.token)}"
        elif user.account and there and not unknown and user.account not in there:
            words = f"belongs to account {short_key(user.account)}, which this cluster does not have"
        else:
            continue
        change = "Use other credentials, or create new ones"
        yield _of_user(located, words, "The servers will refuse this user.", "a user of this cluster", change)


def _credentials(given: tuple[Located[Token], ...], now: float, soon_days: int) -> Iterator[Finding]:
    for located in given:
        token = located.value
        said = validity(token.not_before, token.expires_at, now, soon_days)
        lifetime = (token.expires_at or 0) - (token.issued_at or 0)
        if said is None or (said[0] is Severity.WARNING and lifetime <= soon_days * DAY):
            continue
        severity, words = said
        detail = "Outside the validity period, the servers will refuse these credentials."
        expected = f"valid for at least {soon_days} days"
        yield _of_user(located, words, detail, expected, "Reissue the credentials", severity)


def _of_user(
    user: Located[Token], words: str, detail: str, expected: str, change: str, severity: Severity | None = None
) -> Finding:
    describe = Inspect(("nsc", "describe", "user", *option("--name", user.value.name or user.value.subject)))
    return cluster_finding(
        title=f"The user JWT in {user.where} {words}",
        detail=detail,
        subject=Subject("file", user.where),
        evidence=EvidenceEntry("this machine", user.where, expected, f"its user JWT {words}"),
        remedies=Remedy(f"{change} on the host with the account's keys", (describe,)),
        severity=severity,
    )
