"""Accounts whose data clients cannot reach: on disk, in the resolvers and in the running servers."""

from __future__ import annotations

from collections import Counter

from msgspec import Struct
from msgspec.structs import replace
from symphony_doctor.api import (
    Claim,
    ClaimKind,
    Cluster,
    EvidenceEntry,
    Finding,
    Gap,
    Inspect,
    Iterable,
    Iterator,
    Kind,
    Mapping,
    MoveAside,
    Nats,
    Node,
    NodePath,
    Prediction,
    Remedy,
    RequestEffect,
    Risk,
    Seen,
    Severity,
    Store,
    StreamKey,
    Subject,
    Token,
    check,
    held_streams,
    is_account_key,
    known,
    on_each,
    plural,
    reported_accounts,
)
from symphony_doctor.internal_api import EntryKind, by_key, items_of, node_finding, node_of, one_sample, require

from ..common.causes import AT_RISK, DIVIDED, of_same_account, on_same_node
from ..common.trust import account_flaw, validity
from ..common.wording import account_words, listing, short_key, token_words, verb
from ..remedies.commands import WAIT_UP, push_commands, restart, restart_commands
from ..remedies.paths import part_aside

_IS_NEEDED = "the account is still needed"
_IS_UNWANTED = "the account was deleted on purpose"


@check(
    "AC005",
    name="account-orphan-data",
    severity=Severity.WARNING,
    needs=(Kind.STORE, Kind.ACCOUNTS, Kind.SYSTEM_ACCOUNT),
    explained_by=(*DIVIDED, *of_same_account("AC008"), *on_same_node("CF006", "CF004")),
    compares=True,
    affects_requests=RequestEffect.NONE,
)
def account_orphan_data(cluster: Cluster) -> Iterator[Finding | Gap]:
    """A node has orphaned JetStream data of an unknown account.

    What it means: these streams cannot be used, and they take up disk space. After its next start, every server that
    has them reports that it is not healthy. If the account's JWT was lost or has expired, this is the account's data: a
    renewed JWT and a restart bring it back.

    How it is seen: a directory in storage/jetstream has the public key of an account as its name. No node has the JWT
    of that account, neither in the resolver directory nor in the list that the resolver reports. The system account's
    directory contains the Raft state and is not reported.

    What else it could be: an account that was deleted on purpose, or an expired JWT. A server removes the file of an
    expired JWT.

    By hand: find out which user the account belonged to. Push its renewed JWT to all servers and restart each node. If
    the account was deleted on purpose, send a request to $JS.API.ACCOUNT.PURGE.KEY with system-account credentials: the
    servers then delete its streams. Move directories away only if the meta group does not know the streams.

    Verify: `symphony-doctor run` with all nodes' directories shows no AC005.
    """
    stores = yield from require(cluster, lambda node: node.store)
    accounts, unknown = known(cluster, lambda node: node.accounts)
    yield from unknown
    systems = yield from require(cluster, lambda node: node.system_account)
    # another node may have the JWT of an account, unless the log of the meta group has no stream of it
    owners = {stream.account for stream in cluster.streams if stream.assigned} if unknown else set()
    if (unknown and not owners) or not systems or any(gap.node in stores for gap in unknown):
        return
    at_home = frozenset(owners).union(*(seen.value for seen in accounts.values()))
    at_home |= {seen.value for seen in systems.values()}
    orphans: dict[str, dict[str, Seen[Store]]] = {}
    for node, seen in stores.items():
        for name in seen.value.accounts:
            if is_account_key(name) and name not in at_home:
                orphans.setdefault(name, {})[node] = seen
    if not orphans:
        return
    streams = _streams_of(cluster)
    for account, holders in sorted(orphans.items()):
        is_unhealthy = any(_blames(cluster, node, account) for node in holders)
        finding = _orphan(cluster, account, holders, streams, is_unhealthy=is_unhealthy)
        if unknown and _kept_jwt(cluster, account) is None:
            # the account may be in use on a node that was not read, so do not advise deleting its streams
            harmless = tuple(remedy for remedy in finding.remedies if remedy.risk is not Risk.DESTRUCTIVE)
            finding = replace(finding, remedies=harmless)
        yield finding


def _blames(cluster: Cluster, name: str, account: str) -> bool:
    """Return whether a server names the account as the reason why it is not healthy."""
    health = node_of(cluster, name).health
    return isinstance(health, Seen) and any(account in problem for problem in health.value.problems)


def _kept_jwt(cluster: Cluster, account: str) -> tuple[str, Token] | None:
    """Return the JWT that a resolver has kept of a deleted account, with its node, if it is still valid."""
    for node in cluster.nodes:
        for token in node.store.value.deleted_accounts if isinstance(node.store, Seen) else ():
            if token.subject == account and (token.expires_at or cluster.observed_at + 1) > cluster.observed_at:
                return node.name, token
    return None


def _orphan(
    cluster: Cluster, account: str, holders: dict[str, Seen[Store]], streams: _Streams, *, is_unhealthy: bool
) -> Finding:
    nodes = tuple(sorted(holders))
    kept = _kept_jwt(cluster, account)
    paths = {node: holders[node].value.path for node in nodes}
    return node_finding(
        title=f"{listing(nodes)} {verb(len(nodes), 'has', 'have')} orphaned data of "
        + (f"deleted account {token_words(kept[1])}" if kept else f"unknown account {short_key(account)}"),
        detail=("" if kept else "The account was deleted, its JWT has expired, or its JWT was lost. ")
        + (
            "Its streams make the servers unhealthy."
            if is_unhealthy
            else "After the next restart, its streams will make the servers unhealthy."
        ),
        subject=Subject("account", account),
        evidence=(
            EvidenceEntry(node, seen.where, "directories of known accounts", f"{account}/")
            for node, seen in sorted(holders.items())
        ),
        remedies=_remedies(cluster, streams, account, paths, nodes, kept),
        severity=Severity.ERROR if is_unhealthy else None,
        decision="Decide whether the account is still needed. The report has the steps for both cases",
    )


class _Streams(Struct, frozen=True):
    """The streams that nodes hold, by account, and those that the meta group knows.

    ``disks_tell`` that the latter are all: servers leave out those of unknown accounts.
    """

    held: Mapping[str, frozenset[StreamKey]]
    assigned: frozenset[StreamKey]
    disks_tell: bool


def _streams_of(cluster: Cluster) -> _Streams:
    """Read them once for all accounts."""
    held = by_key((key.account, key) for node in cluster.nodes for key in held_streams(node))
    stores = [node.store.value for node in cluster.nodes if isinstance(node.store, Seen)]
    return _Streams(
        held={account: frozenset(keys) for account, keys in held.items()},
        assigned=frozenset(Prediction(cluster).assignments or ()),
        disks_tell=any(isinstance(each.meta, Seen) and each.meta.value.assignments is not None for each in stores),
    )


def _remedies(
    cluster: Cluster,
    streams: _Streams,
    account: str,
    paths: Mapping[str, str],
    nodes: Iterable[str],
    kept: tuple[str, Token] | None,
) -> tuple[Remedy, ...]:
    """Judge both remedies by the prediction: a server that loads streams which no meta group knows deletes them."""
    held = streams.held.get(account, frozenset())
    assigned = held & streams.assigned
    return (
        _renewal(account, paths, nodes, kept) if held == assigned else _push_alone(account, paths),
        _set_aside(cluster, account, paths)
        if held and not assigned and streams.disks_tell
        else _purge(account, is_deleted=kept is not None),
    )


def _renewal(account: str, paths: Mapping[str, str], nodes: Iterable[str], kept: tuple[str, Token] | None) -> Remedy:
    """Bring an account back whose JWT has expired or was lost: its streams are there after the next start.

    ``paths`` are the stores that were seen, and ``kept`` is the JWT of a deleted account with the node that has it.
    """
    file = f"accounts/{account}.jwt.deleted" if kept else f"{account}.jwt"
    how = (
        "Push the JWT that a resolver has kept"
        if kept
        else f"Reissue the account's JWT, save it as {file}, and push it"
    )
    return Remedy(
        f"{how}, with system-account credentials",
        (
            *(Inspect(("ls", "-l", NodePath(f"{path}/{account}/streams")), node=node) for node, path in paths.items()),
            *on_each(paths, Inspect(("find", NodePath("accounts"), "-path", f"*/{account}.jwt*"))),
            *(replace(each, node=kept[0] if kept else None) for each in push_commands(file)),
            *restart_commands(nodes, wait=WAIT_UP),
        ),
        Risk.DISRUPTIVE,
        condition=_IS_NEEDED,
        follow_ups=("Restart the nodes one at a time",),
    )


def _push_alone(account: str, paths: Mapping[str, str]) -> Remedy:
    """Push the JWT without a restart: once the account is known, DL001 has the procedure that keeps its streams."""
    warning = (
        f"Do not restart {listing(paths)}: the meta group may not know its streams, and the server would delete them"
    )
    return Remedy(
        f"Reissue the account's JWT, save it as {account}.jwt, and push it with system-account credentials",
        push_commands(f"{account}.jwt"),
        Risk.DISRUPTIVE,
        condition=_IS_NEEDED,
        preconditions=(warning,),
        follow_ups=("Run symphony-doctor again and follow the steps of DL001",),
    )


def _purge(account: str, *, is_deleted: bool) -> Remedy:
    """Delete the streams. The doctor offers this only if a resolver shows that the account was deleted."""
    return Remedy(
        "Delete its streams on all servers, with system-account credentials",
        (Nats(("req", f"$JS.API.ACCOUNT.PURGE.{account}", ""), is_system=True),),
        Risk.DESTRUCTIVE,
        "account.purge" if is_deleted else None,
        (("account", account),) if is_deleted else (),
        is_choice=True,
        condition=_IS_UNWANTED,
    )


def _set_aside(cluster: Cluster, account: str, paths: Mapping[str, str]) -> Remedy:
    """Move directories away that no server uses: a purge reaches only what the meta group knows."""
    return Remedy(
        "Move its directory out of the store: the meta group does not know its streams",
        tuple(
            MoveAside(f"{path}/{account}", part_aside(node_of(cluster, node), account), node=node)
            for node, path in paths.items()
        ),
        Risk.DISRUPTIVE,
        condition=_IS_UNWANTED,
    )


@check(
    "AC008",
    name="account-not-served",
    severity=Severity.ERROR,
    transient=True,
    needs=(Kind.ACCOUNTS, Kind.JETSTREAM, Kind.SYSTEM_ACCOUNT),
    explained_by=(*AT_RISK, *DIVIDED, *on_same_node("CF006", "CF004"), *of_same_account("AC012")),
    affects_requests=RequestEffect.CERTAIN,
)
def account_not_served(cluster: Cluster) -> Iterator[Finding | Gap]:
    """An account has streams that its users cannot reach.

    What it means: the users of the account are refused. Either the JWT of the account has expired or was deleted. Or
    the JWT is back, but the servers still treat the account as deleted. They answer 'jwt updated' to every push, and
    load its streams only when they start.

    How it is seen: the accounts of the resolvers, the streams that the servers report (JSZ), and the directories of
    streams on disk. They must have the same accounts. The server keeps the last JWT of each account that it serves
    (ACCOUNTZ). It shows whether the JWT has expired.

    What else it could be: an account that is being deleted on purpose.

    By hand: if the account is needed, reissue its JWT, push it to all servers, and restart each node, one at a time.
    Do not delete the directories of its streams.

    Verify: `nats stream ls` as a user of the account lists its streams.
    """
    resolved, unknown = known(cluster, lambda node: node.accounts)
    yield from unknown
    servers = yield from require(cluster, lambda node: node.jetstream)
    systems = yield from require(cluster, lambda node: node.system_account)
    if not resolved or not servers:
        return
    accounts = frozenset[str]().union(*(seen.value for seen in resolved.values()))
    # a directory that was copied can be older than what its server has
    accounts |= {key for node in cluster.nodes for key in items_of(node.resolver_accounts)}
    exempt = {seen.value for seen in systems.values()}
    preloaded = {entry.account for node in cluster.nodes for entry in items_of(node.preload)}
    served = by_key((each.account, node) for node, seen in sorted(servers.items()) for each in seen.value.streams)
    # a server lists every account that it has loaded, also without streams
    loaded = served.keys() | {account for seen in servers.values() for account in seen.value.accounts}
    tokens = {token.subject: token for seen in servers.values() for token in seen.value.unresolved}
    # what a resolver that was not asked has, cannot be called unknown
    forgotten = () if unknown else sorted(served.keys() - accounts - exempt - preloaded)
    if forgotten:
        streams = _streams_of(cluster)
        for account in forgotten:
            yield _without_jwt(cluster, account, Counter(served[account]), tokens.get(account), streams)
    for account, on in sorted(_stored(cluster).items()):
        if account in accounts and account not in loaded and account not in exempt and _is_valid(cluster, account):
            yield _not_loaded(cluster, account, on)


def _stored(cluster: Cluster) -> dict[str, Counter[str]]:
    """Count the stream directories of each account, on nodes whose servers report all of their streams."""
    found: dict[str, Counter[str]] = {}
    for node in cluster.nodes:
        if not isinstance(node.stream_directories, Seen) or not isinstance(node.jetstream, Seen):
            continue
        if not node.jetstream.value.enabled or reported_accounts(node.jetstream) is not None:
            continue
        for each in node.stream_directories.value:
            if each.config is not None:
                found.setdefault(each.account, Counter())[node.name] += 1
    return found


def _is_valid(cluster: Cluster, key: str) -> bool:
    """Return whether every server accepts the newest JWT of an account: other checks report one that is refused."""
    account = cluster.account(key)
    if account is None or account.token.grants_jetstream is False:
        return False
    if validity(account.token.not_before, account.token.expires_at, cluster.observed_at, 0) is not None:
        return False
    operators = [node.operator.value for node in cluster.nodes if isinstance(node.operator, Seen)]
    return not any(account_flaw(account.token, key, operator) for operator in operators)


def _without_jwt(cluster: Cluster, account: str, on: dict[str, int], token: Token | None, streams: _Streams) -> Finding:
    kept = _kept_jwt(cluster, account)
    token = token or (kept[1] if kept else None)
    said = validity(None, token.expires_at, cluster.observed_at, 0) if token is not None else None
    name = token_words(token) if token is not None else short_key(account)
    cause = "The resolvers have removed it." if said else "The account was deleted, or its JWT has expired or was lost."
    # a server whose file was merely removed goes on with the JWT in its memory
    is_refused = bool(said or kept)
    running = tuple(node.name for node in cluster.nodes if not node.is_down)
    paths = {node.name: node.store.value.path for node in cluster.nodes if isinstance(node.store, Seen)}
    return node_finding(
        title=f"The JWT of account {name} {said[1]}" if said else f"No resolver has the JWT of account {name}",
        detail=f"{cause} The servers {'refuse' if is_refused else 'may refuse'} its users. After the next restart, "
        "they will not load its streams.",
        subject=Subject("account", account),
        evidence=(
            EvidenceEntry(node, "JSZ", "the JWT of the account in the resolver", f"{plural(count, 'stream')}, no JWT")
            for node, count in sorted(on.items())
        ),
        remedies=_remedies(cluster, streams, account, paths, running, kept),
        claims=(Claim(ClaimKind.LOGIN_FAILS, tuple(sorted(on)), (account,)),) if is_refused else (),
    )


def _not_loaded(cluster: Cluster, account: str, on: dict[str, int]) -> Finding:
    nodes = tuple(sorted(on))
    title = f"Restart Symphony on {listing(nodes)}, one node at a time, until all servers have loaded the account"
    return node_finding(
        title=f"No server has loaded the streams of account {account_words(cluster, account)}",
        detail=f"{listing(nodes)} {'has' if len(nodes) == 1 else 'have'} them on disk, and the JWT is valid. "
        "After an account was deleted or expired, a server loads its streams only when it restarts.",
        subject=Subject("account", account),
        evidence=(
            EvidenceEntry(node, "JSZ", f"{plural(count, 'stream')}, as on disk", "none")
            for node, count in sorted(on.items())
        ),
        remedies=Remedy(title, restart_commands(nodes, wait=WAIT_UP), Risk.DISRUPTIVE),
    )


@one_sample("it reports past events")
@check("AC006", name="resolver-fetch-off", severity=Severity.WARNING, needs=(Kind.SERVER,))
def resolver_fetch_off(cluster: Cluster, *, margin_seconds: float = 0.1) -> Iterator[Finding | Gap]:
    """A server was reloaded since its start: it does not fetch missing account JWTs until it restarts.

    What it means: a server requests the JWT of an unknown account from the other servers. After a reload of the
    configuration it no longer does. It then refuses the users of a new account, and creates no replicas for it, until
    the periodic exchange delivers the JWT. A reload does not apply changes of the resolver's interval, timeout and
    directory either.

    How it is seen: VARZ reports when the configuration was last loaded. On a server that was never reloaded, this is
    the start time. Without VARZ, the log shows a reload after the last start.

    What else it could be: a program reloads the server regularly, for example to renew certificates.

    By hand: restart one node at a time, and wait until each is healthy.

    Verify: `nats server request variables --name NODE` shows config_load_time equal to start.
    """
    values = yield from require(cluster, lambda node: node.server)
    for node in cluster.nodes:
        if seen := values.get(node.name):
            since = seen.value.config_loaded_at - seen.value.started_at
            where = seen.where
            if since <= margin_seconds:
                continue
            expected = "config_load_time equal to the start time"
            actual = f"{since:,.0f} s after the start"
        elif node.is_up and (where := _reload_log(node)):
            expected = "no reload since the start"
            actual = "Reloaded server configuration"
        else:
            continue
        yield node_finding(
            title=f"The server of {node.name} was reloaded and no longer fetches missing account JWTs",
            detail="Until its next restart, it receives new accounts only through the periodic exchange.",
            evidence=EvidenceEntry(node.name, where, expected, actual),
            remedies=restart((node.name,), "it then fetches missing account JWTs again"),
        )


def _reload_log(node: Node) -> str:
    """Return the log that shows a reload after the last start or end in all logs of a node; empty if none does."""
    entries = (
        (each.until, log.path if each.kind is EntryKind.RELOADED else "")
        for log in items_of(node.log)
        for each in (log.history.entries if log.history else ())
        if each.kind in {EntryKind.RELOADED, EntryKind.STARTED, EntryKind.STOPPED, EntryKind.KILLED, EntryKind.EXITED}
    )
    return max(entries, default=(0.0, ""))[1]
