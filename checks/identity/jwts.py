"""JWTs: valid, and valid for some time yet."""

from __future__ import annotations

from collections.abc import Iterable
from typing import NamedTuple, TypeGuard

from symphony_doctor.api import (
    Account,
    Cluster,
    DamagedFiles,
    EvidenceEntry,
    EvidenceState,
    Finding,
    Flaw,
    Gap,
    Inspect,
    Iterator,
    Kind,
    Located,
    Mapping,
    Missing,
    NatsConfig,
    Node,
    OperatorIdentity,
    Remedy,
    RequestEffect,
    Risk,
    Seen,
    Severity,
    Subject,
    Token,
    check,
    known,
)
from symphony_doctor.internal_api import cluster_finding, items_of, node_finding, node_of, require

from ..common.causes import on_same_node
from ..common.trust import BAD_SIGNATURE, DAY, account_flaw, operator_flaw, validity
from ..common.wording import listing, short_key, token_text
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
    nats_configs = yield from require(cluster, lambda node: node.nats_config)
    symphony_configs = yield from require(cluster, lambda node: node.symphony_config)
    # by file and by the key of the JWT, so that the same flaw on several nodes is one finding
    flaws: dict[tuple[str, str], list[EvidenceEntry]] = {}
    for name, nats_config in nats_configs.items():
        for missing in _unread_jwts(nats_config.value):
            yield Gap(name, missing)
        for invalid in _invalid_jwts(nats_config.value):
            entry = EvidenceEntry(name, invalid.where, f"a valid JWT of {short_key(invalid.key)}", invalid.flaw)
            flaws.setdefault(("nats.config", invalid.key), []).append(entry)
    for name, symphony_config in symphony_configs.items():
        for located in _with_bad_signature(symphony_config.value.tokens):
            entry = EvidenceEntry(name, located.where, "a valid signature", BAD_SIGNATURE)
            flaws.setdefault(("symphony.config", located.value.subject), []).append(entry)
    for (file, key), evidence in sorted(flaws.items()):
        yield _invalid_jwt_finding(cluster, file, key, evidence)


def _with_bad_signature(tokens: Iterable[Located[Token]]) -> list[Located[Token]]:
    """Return the JWTs whose signature does not match their content."""
    return [located for located in tokens if not located.value.signature_valid]


def _invalid_jwt_finding(cluster: Cluster, file: str, key: str, evidence: list[EvidenceEntry]) -> Finding:
    """Return the finding that the JWT of ``key`` in a file is invalid on the nodes of the ``evidence``.

    ``key`` is "operator" for an operator JWT that cannot be decoded.
    """
    nodes = tuple(sorted({entry.source for entry in evidence}))
    jwt = "operator JWT" if key == "operator" else f"JWT of {short_key(key)}"
    source = "an earlier version of the file" if len(nodes) == cluster.size else "a node with a valid copy"
    return node_finding(
        title=f"The {jwt} in {file} is not valid on {listing(nodes)}",
        detail=f"On {evidence[0].source} it {evidence[0].actual}.",
        subject=Subject("setting", f"{file}/{key}"),
        nodes=nodes,
        evidence=evidence,
        remedies=edit(file, nodes, f"copy the {jwt} from {source}"),
    )


def _unread_jwts(config: NatsConfig) -> Iterator[Missing]:
    """Yield the reason for each part of a nats.config that can have a JWT, and that was not read."""
    lacking = config.lacking("operator", "resolver_preload")
    if lacking is not None:
        yield lacking
    for located in config.operators:
        if _was_not_read(located.value):
            yield Missing(EvidenceState(located.value.reason), located.value.detail, located.where)


def _was_not_read(token: Token | Flaw) -> TypeGuard[Flaw]:
    """Tell whether the doctor cannot verify a JWT, or its file is not here, as in a directory that was copied."""
    return isinstance(token, Flaw) and (token.reason == "unreadable" or token.is_unread)


class _InvalidJwt(NamedTuple):
    """A JWT in nats.config that a server would not accept."""

    where: str
    key: str
    """the public key that the JWT is for; "operator" for an operator JWT that cannot be decoded"""
    flaw: str


def _invalid_jwts(config: NatsConfig) -> Iterator[_InvalidJwt]:
    """Yield the invalid operator JWTs of a nats.config, and then its preloaded JWTs that the valid operators refuse."""
    valid_operators = []
    for located in config.operators:
        token = located.value
        if _was_not_read(token):
            continue
        flaw = operator_flaw(token)
        if flaw is not None:
            key = token.subject if isinstance(token, Token) else "operator"
            yield _InvalidJwt(located.where, key, flaw)
        elif isinstance(token, Token):
            valid_operators.append(token)

    yield from _invalid_preloaded_jwts(config, valid_operators)


def _invalid_preloaded_jwts(config: NatsConfig, valid_operators: list[Token]) -> Iterator[_InvalidJwt]:
    """Yield the account JWTs in resolver_preload that a server which trusts ``valid_operators`` would not accept."""
    operator = None
    if valid_operators:
        operator = OperatorIdentity(tuple(token.subject for token in valid_operators), tuple(valid_operators))
    for entry in config.preload:
        flaw = account_flaw(entry.token, entry.account, operator)
        if flaw is not None and not _was_not_read(entry.token):
            yield _InvalidJwt(entry.where, entry.account, flaw)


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
    yield from _check_given_credentials(cluster, soon_days)

    # both by the key of the operator or account; `places` has where each node's copy was read
    tokens, places = _jwts_in_use(cluster, operators, claims)
    for key in sorted(tokens):
        token = tokens[key]
        problem = validity(token.not_before, token.expires_at, cluster.observed_at, soon_days)
        if problem is None:
            continue
        severity, state = problem
        nodes = tuple(sorted(places[key]))
        if token.kind == "account":
            subject = Subject("account", key)
            detail = "While its JWT is not valid, servers will refuse its users. They delete an expired JWT."
            remedy = _renew_account(cluster, token, key)
        else:
            subject = Subject("operator", key)
            detail = (
                "Servers keep running, but tools refuse to sign with it. nats-server 2.15.4 does not start with it."
            )
            remedy = _renew_operator(cluster, token, nodes)
        expected = f"valid for at least {soon_days} days"
        yield node_finding(
            title=f"The JWT of {token.kind} {token_text(token)} {state}",
            detail=detail,
            subject=subject,
            evidence=(EvidenceEntry(node, places[key][node], expected, state) for node in nodes),
            remedies=remedy,
            severity=severity,
        )


def _check_given_credentials(cluster: Cluster, soon_days: int) -> Iterator[Finding | Gap]:
    """Report the credentials that the doctor was given if they expire, or if the servers will refuse their user."""
    if isinstance(cluster.credentials, Seen):
        yield from _credentials_expiry_findings(cluster.credentials.value, cluster.observed_at, soon_days)
        yield from _refused_credentials_findings(cluster, cluster.credentials.value)
    elif not cluster.credentials.is_absence:  # credentials were given, but could not be read
        yield Gap(None, cluster.credentials)


def _jwts_in_use(
    cluster: Cluster, operators: Mapping[str, Seen[OperatorIdentity]], claims: Mapping[str, Seen[tuple[Account, ...]]]
) -> tuple[dict[str, Token], dict[str, dict[str, str]]]:
    """Return the JWT of each operator and account by its key, and for each key where it was read, by node.

    Of an account, the newest JWT counts. Of an operator, that of the first node does.
    """
    tokens: dict[str, Token] = {}
    places: dict[str, dict[str, str]] = {}
    for node, operator in operators.items():
        for token in operator.value.tokens:
            tokens.setdefault(token.subject, token)
            places.setdefault(token.subject, {})[node] = operator.where
    newest_tokens = {account.key: account.token for account in cluster.accounts}
    for node, node_claims in claims.items():
        for account in node_claims.value:
            if account.key in newest_tokens:
                tokens.setdefault(account.key, newest_tokens[account.key])
                places.setdefault(account.key, {})[node] = account.where
    return tokens, places


def _renew_operator(cluster: Cluster, token: Token, nodes: tuple[str, ...]) -> Remedy:
    """Return the remedy that replaces the operator JWT on some nodes; only a restart if their files have a new one."""
    if all(_has_renewed_operator(cluster, node, token) for node in nodes):
        return restart(nodes, "nats.config has a renewed operator JWT, which the server loads only when it starts")
    return edit("nats.config", nodes, "replace the operator's JWT with a reissued one that expires later")


def _renew_account(cluster: Cluster, token: Token, key: str) -> Remedy:
    """Return the remedy that reissues and pushes the JWT of an account.

    If it has already expired, the running nodes must restart too: they load its streams only when they start.
    """
    is_not_valid_yet = token.not_before is not None and token.not_before > cluster.observed_at
    change = "so that it is valid from now on" if is_not_valid_yet else "with a later expiry"
    title = f"Reissue the account's JWT {change}, save it as {key}.jwt, and push it to all servers"
    # only the last command pushes the JWT; the one before forces the resolvers to rewrite an unchanged JWT
    *_, push = push_commands(f"{key}.jwt")

    has_expired = token.expires_at is not None and token.expires_at <= cluster.observed_at
    running = [node for node in cluster.nodes if not node.is_down]
    if not has_expired or not running:
        return Remedy(title, (push,), Risk.SAFE)
    # unhealthy nodes restart first: as long as they are unhealthy, they would hold up the restart of the other nodes
    running.sort(key=_is_healthy_or_unknown)
    restarts = restart_commands(tuple(node.name for node in running), wait=WAIT_UP)
    return Remedy(title, (push, *restarts), Risk.DISRUPTIVE, follow_ups=("Restart each node, one at a time",))


def _is_healthy_or_unknown(node: Node) -> bool:
    return isinstance(node.health, Missing) or node.health.value.ok


def _has_renewed_operator(cluster: Cluster, name: str, in_use: Token) -> bool:
    """Tell whether the nats.config of a node has a JWT of the operator that expires later than the one in use."""
    config = node_of(cluster, name).nats_config
    if not isinstance(config, Seen):
        return False
    far_future = cluster.observed_at * 2  # stands for a JWT that never expires
    for located in config.value.operators:
        token = located.value
        if isinstance(token, Token) and token.subject == in_use.subject:
            expires_at = token.expires_at or far_future
            if expires_at > (in_use.expires_at or 0):
                return True
    return False


def _refused_credentials_findings(cluster: Cluster, credentials: tuple[Located[Token], ...]) -> Iterator[Finding]:
    """Yield a finding for each given user that its account has revoked, or whose account the cluster does not have."""
    all_accounts = _all_account_keys(cluster)
    for located in credentials:
        refusal = _why_refused(cluster, located.value, all_accounts)
        if refusal is not None:
            yield _credentials_finding(
                located,
                refusal,
                detail="The servers will refuse this user.",
                expected="a user of this cluster",
                task="Use other credentials, or create new ones",
            )


def _all_account_keys(cluster: Cluster) -> set[str] | None:
    """Return the keys of all accounts that any node stores or preloads; ``None`` if the list may be incomplete."""
    accounts_by_node, gaps = known(cluster, lambda node: node.accounts)
    keys: set[str] = set()
    keys.update(*(seen.value for seen in accounts_by_node.values()))
    for node in cluster.nodes:
        keys.update(entry.account for entry in items_of(node.preload))
    return keys if keys and not gaps else None


def _why_refused(cluster: Cluster, user: Token, all_accounts: set[str] | None) -> str | None:
    """Return why the servers will refuse a user, as the end of a sentence; ``None`` if no reason is known.

    ``all_accounts`` are the keys of the cluster's accounts, or ``None`` if they are not all known.
    """
    if not user.account:
        return None  # its account is unknown
    account = cluster.account(user.account)
    if account is not None and account.token.has_revoked(user):
        return f"is revoked by account {token_text(account.token)}"
    if all_accounts is not None and user.account not in all_accounts:
        return f"belongs to account {short_key(user.account)}, which this cluster does not have"
    return None


def _credentials_expiry_findings(
    credentials: tuple[Located[Token], ...], now: float, soon_days: int
) -> Iterator[Finding]:
    """Yield a finding for each given user JWT that has expired, is not valid yet, or expires within ``soon_days``."""
    for located in credentials:
        token = located.value
        problem = validity(token.not_before, token.expires_at, now, soon_days)
        if problem is None:
            continue
        severity, state = problem
        lifetime = (token.expires_at or 0) - (token.issued_at or 0)
        expires_soon = severity is Severity.WARNING
        if expires_soon and lifetime <= soon_days * DAY:
            continue  # a short-lived JWT always expires soon, and is renewed regularly
        yield _credentials_finding(
            located,
            state,
            detail="Outside the validity period, the servers will refuse these credentials.",
            expected=f"valid for at least {soon_days} days",
            task="Reissue the credentials",
            severity=severity,
        )


def _credentials_finding(
    user: Located[Token], state: str, *, detail: str, expected: str, task: str, severity: Severity | None = None
) -> Finding:
    """Return a finding on the user JWT in a credentials file. ``state`` ends the title, ``task`` begins the remedy."""
    describe = Inspect(("nsc", "describe", "user", *option("--name", user.value.name or user.value.subject)))
    return cluster_finding(
        title=f"The user JWT in {user.where} {state}",
        detail=detail,
        subject=Subject("file", user.where),
        evidence=EvidenceEntry("this machine", user.where, expected, f"its user JWT {state}"),
        remedies=Remedy(f"{task} on the host with the account's keys", (describe,)),
        severity=severity,
    )
