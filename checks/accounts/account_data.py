"""Accounts whose data clients cannot reach: on disk, in the resolvers and in the running servers."""

from __future__ import annotations

from collections import Counter, defaultdict
from itertools import chain
from typing import NamedTuple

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
    JetStream,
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
    Server,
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
from symphony_doctor.internal_api import (
    EntryKind,
    by_key,
    identity_in,
    items_of,
    node_finding,
    node_of,
    one_sample,
    require,
    server_versions,
)

from ..common.causes import AT_RISK, DIVIDED, of_same_account, on_same_node
from ..common.trust import account_flaw, validity
from ..common.wording import account_text, listing, short_key, token_text, verb
from ..remedies.commands import WAIT_UP, push_commands, restart, restart_commands
from ..remedies.paths import part_backup_path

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
    accounts_by_node, account_gaps = known(cluster, lambda node: node.accounts)
    yield from account_gaps
    system_accounts = yield from require(cluster, lambda node: node.system_account)
    if not system_accounts:
        return  # the directory of the system account would look orphaned
    if any(gap.node in stores for gap in account_gaps):
        return  # the store of a node was read, but not the list of accounts to compare it with

    known_accounts = _distinct_values(system_accounts) | _accounts_of_any_node(accounts_by_node)
    if account_gaps:
        yield from _orphans_despite_unread_nodes(cluster, stores, known_accounts)
    else:
        for _account, finding in _orphan_findings(cluster, stores, known_accounts):
            yield finding


def _distinct_values(values_by_node: Mapping[str, Seen[str]]) -> set[str]:
    return {seen.value for seen in values_by_node.values()}


def _accounts_of_any_node(accounts_by_node: Mapping[str, Seen[frozenset[str]]]) -> set[str]:
    return set(chain.from_iterable(seen.value for seen in accounts_by_node.values()))


def _orphan_findings(
    cluster: Cluster, stores: Mapping[str, Seen[Store]], known_accounts: set[str]
) -> Iterator[tuple[str, Finding]]:
    """Yield each account that has data in ``stores`` but is not among ``known_accounts``, with its finding."""
    stores_by_orphan = _stores_by_unknown_account(stores, known_accounts)
    if not stores_by_orphan:
        return
    inventory = _stream_inventory(cluster)
    for account, orphan_stores in sorted(stores_by_orphan.items()):
        yield account, _orphan_finding(cluster, account, orphan_stores, inventory)


def _orphans_despite_unread_nodes(
    cluster: Cluster, stores: Mapping[str, Seen[Store]], known_accounts: set[str]
) -> Iterator[Finding]:
    """Report orphaned account data cautiously, because a node that was not read may have the JWT of the account.

    An account is not reported if the meta group has assigned a stream to it, or if a symphony.config names it. Deleting
    the streams of an account is advised only if a resolver shows that the account was deleted.
    """
    with_assigned_streams = {stream.account for stream in cluster.streams if stream.assigned}
    if not with_assigned_streams:
        return  # the log of the meta group shows no streams at all, so it cannot tell which accounts are in use
    identities = filter(None, (identity_in(node, "symphony.config") for node in cluster.nodes))
    in_use = with_assigned_streams.union(*(identity.accounts for identity in identities))
    for account, finding in _orphan_findings(cluster, stores, known_accounts | in_use):
        if _deleted_jwt(cluster, account) is not None:
            yield finding
        else:
            harmless = tuple(remedy for remedy in finding.remedies if remedy.risk is not Risk.DESTRUCTIVE)
            yield replace(finding, remedies=harmless)


def _stores_by_unknown_account(
    stores: Mapping[str, Seen[Store]], known_accounts: set[str]
) -> dict[str, dict[str, Seen[Store]]]:
    """Return the stores that have the directory of an unknown account, by that account and then by node."""
    stores_by_account: dict[str, dict[str, Seen[Store]]] = {}
    for node, store in stores.items():
        for directory in store.value.accounts:
            if is_account_key(directory) and directory not in known_accounts:
                stores_by_account.setdefault(directory, {})[node] = store
    return stores_by_account


def _is_blamed_by_health_check(cluster: Cluster, name: str, account: str) -> bool:
    """Return whether a server names the account as the reason why it is not healthy."""
    health = node_of(cluster, name).health
    return isinstance(health, Seen) and any(account in problem for problem in health.value.problems)


class _DeletedJwt(NamedTuple):
    """The file KEY.jwt.deleted of a node's resolver: the account's last JWT, or only the time of its deletion."""

    node: str
    token: Token


def _deleted_jwt(cluster: Cluster, account: str) -> _DeletedJwt | None:
    """Return the JWT that a resolver has kept of a deleted account; ``None`` if there is none that has not expired."""
    for node in cluster.nodes:
        if not isinstance(node.store, Seen):
            continue
        for token in node.store.value.deleted_accounts:
            has_expired = token.expires_at and token.expires_at <= cluster.observed_at
            if token.subject == account and not has_expired:
                return _DeletedJwt(node.name, token)
    return None


def _orphan_finding(
    cluster: Cluster, account: str, stores: dict[str, Seen[Store]], inventory: _StreamInventory
) -> Finding:
    """Return the finding that ``stores``, given by node, have data of an account whose JWT no node has.

    It is an error if a server's health check already fails because of that account.
    """
    nodes = tuple(sorted(stores))
    deleted_jwt = _deleted_jwt(cluster, account)
    if deleted_jwt:
        owner = f"deleted account {token_text(deleted_jwt.token)}"
        detail = ""
    else:
        owner = f"unknown account {short_key(account)}"
        detail = "The account was deleted, its JWT has expired, or its JWT was lost. "
    is_unhealthy = any(_is_blamed_by_health_check(cluster, node, account) for node in nodes)
    if is_unhealthy:
        detail += "Its streams make the servers unhealthy."
    else:
        detail += "After the next restart, its streams will make the servers unhealthy."
    store_paths = {node: stores[node].value.path for node in nodes}
    return node_finding(
        title=f"{listing(nodes)} {verb(len(nodes), 'has', 'have')} orphaned data of {owner}",
        detail=detail,
        subject=Subject("account", account),
        evidence=(
            EvidenceEntry(node, stores[node].where, "directories of known accounts", f"{account}/") for node in nodes
        ),
        remedies=_remedies(cluster, inventory, account, store_paths, nodes, deleted_jwt),
        # None leaves the severity of the check
        severity=Severity.ERROR if is_unhealthy else None,
        decision="Decide whether the account is still needed. The report has the steps for both cases",
    )


class _StreamInventory(Struct, frozen=True):
    """The streams that the nodes have, and those that the meta group knows."""

    stored_by_account: Mapping[str, frozenset[StreamKey]]
    assigned: frozenset[StreamKey]
    are_assignments_complete: bool
    """they were read from a disk. The servers leave the streams of unknown accounts out of their reports"""


def _stream_inventory(cluster: Cluster) -> _StreamInventory:
    """Gather the stored and the assigned streams, once for all accounts."""
    stored = chain.from_iterable(held_streams(node) for node in cluster.nodes)
    stored_by_account = by_key((key.account, key) for key in stored)
    meta_logs = [node.store.value.meta for node in cluster.nodes if isinstance(node.store, Seen)]
    return _StreamInventory(
        stored_by_account={account: frozenset(keys) for account, keys in stored_by_account.items()},
        assigned=frozenset(Prediction(cluster).assignments or ()),
        are_assignments_complete=any(isinstance(log, Seen) and log.value.assignments is not None for log in meta_logs),
    )


def _remedies(
    cluster: Cluster,
    inventory: _StreamInventory,
    account: str,
    store_paths: Mapping[str, str],
    nodes_to_restart: Iterable[str],
    deleted_jwt: _DeletedJwt | None,
) -> tuple[Remedy, ...]:
    """Return two remedies for an account with data and without a JWT: one brings it back, the other removes its data.

    Both depend on whether the meta group knows its streams. A restarted server deletes those that it does not know,
    and a purge reaches only those that it knows.
    """
    # the streams of the account on the disks, and those of them that the meta group knows
    stored = inventory.stored_by_account.get(account, frozenset())
    assigned = stored & inventory.assigned
    if stored == assigned:
        bring_back = _push_and_restart(account, store_paths, nodes_to_restart, deleted_jwt)
    else:
        bring_back = _push_without_restart(account, store_paths)
    is_certainly_unassigned = stored and not assigned and inventory.are_assignments_complete
    if is_certainly_unassigned:
        remove_data = _move_directories_aside(cluster, account, store_paths)
    else:
        remove_data = _purge(account, is_deleted=deleted_jwt is not None)
    return bring_back, remove_data


def _push_and_restart(
    account: str, store_paths: Mapping[str, str], nodes: Iterable[str], deleted_jwt: _DeletedJwt | None
) -> Remedy:
    """Return the remedy that brings an account back: push its JWT, and restart ``nodes``, which then load its streams.

    It pushes the JWT that a resolver has kept of a deleted account. Without one, the operator must reissue it.
    """
    if deleted_jwt and deleted_jwt.token.kind == "account":
        file = f"accounts/{account}.jwt.deleted"
        task = "Push the JWT that a resolver has kept"
        pushing_node = deleted_jwt.node
    else:
        file = f"{account}.jwt"
        task = f"Reissue the account's JWT, save it as {file}, and push it"
        pushing_node = None
    list_streams = [
        Inspect(("ls", "-l", NodePath(f"{path}/{account}/streams")), node=node) for node, path in store_paths.items()
    ]
    find_jwts = on_each(store_paths, Inspect(("find", NodePath("accounts"), "-path", f"*/{account}.jwt*")))
    push = [replace(command, node=pushing_node) for command in push_commands(file)]
    return Remedy(
        f"{task}, with system-account credentials",
        (*list_streams, *find_jwts, *push, *restart_commands(nodes, wait=WAIT_UP)),
        Risk.DISRUPTIVE,
        condition=_IS_NEEDED,
        follow_ups=("Restart the nodes one at a time",),
    )


def _push_without_restart(account: str, paths: Mapping[str, str]) -> Remedy:
    """Return the remedy that pushes an account's JWT and forbids a restart, which could delete its streams.

    Once the account is known again, DL001 has the procedure that keeps them.
    """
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
    """Return the remedy that deletes an account's streams. It is automatic only if a resolver shows the deletion."""
    return Remedy(
        "Delete its streams on all servers, with system-account credentials",
        (Nats(("req", f"$JS.API.ACCOUNT.PURGE.{account}", ""), is_system=True),),
        Risk.DESTRUCTIVE,
        "account.purge" if is_deleted else None,
        (("account", account),) if is_deleted else (),
        is_choice=True,
        condition=_IS_UNWANTED,
    )


def _move_directories_aside(cluster: Cluster, account: str, paths: Mapping[str, str]) -> Remedy:
    """Return the remedy that moves an account's directory out of each store. ``paths`` are the stores, by node."""
    return Remedy(
        "Move its directory out of the store: the meta group does not know its streams",
        tuple(
            MoveAside(f"{path}/{account}", part_backup_path(node_of(cluster, node), account), node=node)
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
    accounts_by_node, account_gaps = known(cluster, lambda node: node.accounts)
    yield from account_gaps
    servers = yield from require(cluster, lambda node: node.jetstream)
    system_accounts_by_node = yield from require(cluster, lambda node: node.system_account)
    if not accounts_by_node or not servers:
        return

    system_accounts = _distinct_values(system_accounts_by_node)
    with_jwt = _accounts_of_any_node(accounts_by_node)
    for node in cluster.nodes:
        # a copied resolver directory can be outdated, so add the accounts that the running server reports
        with_jwt.update(items_of(node.resolver_accounts))
    served_streams = _count_served_streams(servers)

    # a JWT is certainly missing only if the accounts of all nodes are known
    if not account_gaps:
        yield from _missing_jwt_findings(cluster, servers, served_streams, with_jwt | system_accounts)

    # a server also lists the accounts that it has loaded without any stream
    loaded_accounts = set(served_streams).union(*(seen.value.accounts for seen in servers.values()))
    yield from _not_loaded_findings(cluster, with_jwt - system_accounts - loaded_accounts)


def _not_loaded_findings(cluster: Cluster, unloaded_accounts: set[str]) -> Iterator[Finding]:
    """Report each of the ``unloaded_accounts`` that the servers should load: it has stored streams and a usable JWT."""
    for account, counts_by_node in sorted(_count_stored_streams(cluster).items()):
        if account in unloaded_accounts and _has_usable_jwt(cluster, account):
            yield _not_loaded_finding(cluster, account, counts_by_node)


def _count_served_streams(servers: Mapping[str, Seen[JetStream]]) -> dict[str, Counter[str]]:
    """Count the streams that the servers report, by account and then by node."""
    counts: defaultdict[str, Counter[str]] = defaultdict(Counter)
    for node, jetstream in servers.items():
        for state in jetstream.value.streams:
            counts[state.account][node] += 1
    return dict(counts)


def _count_stored_streams(cluster: Cluster) -> dict[str, Counter[str]]:
    """Count the readable stream directories, by account and then by node.

    Only nodes whose server has reported all its streams count, so that the two can be compared.
    """
    counts: defaultdict[str, Counter[str]] = defaultdict(Counter)
    for node in cluster.nodes:
        if not isinstance(node.stream_directories, Seen) or not isinstance(node.jetstream, Seen):
            continue
        # ``reported_accounts`` returns a set only for a truncated JSZ response
        is_report_complete = node.jetstream.value.enabled and reported_accounts(node.jetstream) is None
        if not is_report_complete:
            continue
        for directory in node.stream_directories.value:
            if directory.config is not None:
                counts[directory.account][node.name] += 1
    return dict(counts)


def _has_usable_jwt(cluster: Cluster, key: str) -> bool:
    """Tell whether the newest JWT of an account allows JetStream, is in date, and is accepted by every server.

    Other checks report a JWT that is not.
    """
    account = cluster.account(key)
    if account is None or account.token.grants_jetstream is False:
        return False
    if validity(account.token.not_before, account.token.expires_at, cluster.observed_at, 0) is not None:
        return False
    operators = [node.operator.value for node in cluster.nodes if isinstance(node.operator, Seen)]
    return not any(account_flaw(account.token, key, operator) for operator in operators)


def _missing_jwt_findings(
    cluster: Cluster,
    servers: Mapping[str, Seen[JetStream]],
    served_streams: Mapping[str, Counter[str]],
    known_accounts: set[str],
) -> Iterator[Finding]:
    """Yield a finding for each account with served streams that is neither in ``known_accounts`` nor preloaded.

    ``served_streams`` counts the streams that the servers report, by account and node.
    """
    without_jwt = served_streams.keys() - known_accounts
    for node in cluster.nodes:
        without_jwt -= {entry.account for entry in items_of(node.preload)}
    if not without_jwt:
        return
    # a server keeps the last JWT of an account in memory, and reports it as "unresolved" once its resolver lacks it
    last_jwts: dict[str, Token] = {}
    for jetstream in servers.values():
        last_jwts.update((token.subject, token) for token in jetstream.value.unresolved)
    inventory = _stream_inventory(cluster)
    for account in sorted(without_jwt):
        yield _missing_jwt_finding(cluster, account, served_streams[account], last_jwts.get(account), inventory)


def _missing_jwt_finding(
    cluster: Cluster, account: str, counts_by_node: dict[str, int], last_jwt: Token | None, inventory: _StreamInventory
) -> Finding:
    """Return the finding that servers have streams of an account, counted by node, and no resolver has its JWT.

    Its users are certainly refused only if the JWT has expired, or the account was deleted. A server whose file was
    merely removed continues with the JWT in its memory.

    ``last_jwt`` is that JWT in memory, if a server has reported it.
    """
    deleted_jwt = _deleted_jwt(cluster, account)
    token = last_jwt or _token_of(deleted_jwt)
    name = token_text(token) if token is not None else short_key(account)
    expiry_text = _describe_past_expiry(token, cluster.observed_at)
    if expiry_text:
        title = f"The JWT of account {name} {expiry_text}"
        cause = "The resolvers have removed it."
    else:
        title = f"No resolver has the JWT of account {name}"
        cause = "The account was deleted, or its JWT has expired or was lost."

    claims: tuple[Claim, ...] = ()
    refuse = "may refuse"
    if expiry_text or deleted_jwt:
        claims = (Claim(ClaimKind.LOGIN_FAILS, tuple(sorted(counts_by_node)), (account,)),)
        refuse = "refuse"
    running_nodes = _names_of_nodes_not_down(cluster)
    store_paths = _store_paths_by_node(cluster)
    return node_finding(
        title=title,
        detail=f"{cause} The servers {refuse} its users. After the next restart, they will not load its streams.",
        subject=Subject("account", account),
        evidence=(
            EvidenceEntry(node, "JSZ", "the JWT of the account in the resolver", f"{plural(count, 'stream')}, no JWT")
            for node, count in sorted(counts_by_node.items())
        ),
        remedies=_remedies(cluster, inventory, account, store_paths, running_nodes, deleted_jwt),
        claims=claims,
    )


def _names_of_nodes_not_down(cluster: Cluster) -> tuple[str, ...]:
    """Return the names of the nodes that run, or whose state is unknown."""
    return tuple(node.name for node in cluster.nodes if not node.is_down)


def _store_paths_by_node(cluster: Cluster) -> dict[str, str]:
    """Return the path of the JetStream store of each node whose store was read."""
    return {node.name: node.store.value.path for node in cluster.nodes if isinstance(node.store, Seen)}


def _token_of(deleted_jwt: _DeletedJwt | None) -> Token | None:
    """Return the JWT that a resolver has kept of a deleted account. It still gives the account's name and dates."""
    return deleted_jwt.token if deleted_jwt else None


def _describe_past_expiry(token: Token | None, now: float) -> str | None:
    """Return a text such as "expired 3 days ago", or ``None`` if the JWT is unknown or has not expired."""
    if token is None:
        return None
    expiry = validity(None, token.expires_at, now, soon_days=0)
    if expiry is None:
        return None
    _severity, text = expiry
    return text


def _not_loaded_finding(cluster: Cluster, account: str, counts_by_node: dict[str, int]) -> Finding:
    """Return the finding that no server has loaded the streams of a valid account, which are counted on the disks."""
    nodes = tuple(sorted(counts_by_node))
    task = f"Restart Symphony on {listing(nodes)}, one node at a time, until all servers have loaded the account"
    return node_finding(
        title=f"No server has loaded the streams of account {account_text(cluster, account)}",
        detail=f"{listing(nodes)} {verb(len(nodes), 'has', 'have')} them on disk, and the JWT is valid. "
        "After an account was deleted or expired, a server loads its streams only when it restarts.",
        subject=Subject("account", account),
        evidence=(
            EvidenceEntry(node, "JSZ", f"{plural(count, 'stream')}, as on disk", "none")
            for node, count in sorted(counts_by_node.items())
        ),
        remedies=Remedy(task, restart_commands(nodes, wait=WAIT_UP), Risk.DISRUPTIVE),
    )


@one_sample("it reports past events")
@check("AC006", name="resolver-fetch-off", severity=Severity.WARNING, needs=(Kind.SERVER,))
def resolver_fetch_off(cluster: Cluster, *, margin_seconds: float = 0.1) -> Iterator[Finding | Gap]:
    """A server was reloaded since its start: it does not fetch missing account JWTs until it restarts.

    What it means: a server requests the JWT of an unknown account from the other servers. After a reload of the
    configuration it no longer does. It then refuses the users of a new account, and creates no replicas for it, until
    the periodic exchange delivers the JWT. A reload does not apply changes of the resolver's interval, timeout and
    directory either. nats-server 2.15.4 and later keep fetching, and get no finding.

    How it is seen: VARZ reports when the configuration was last loaded. On a server that was never reloaded, this is
    the start time. Without VARZ, the log shows a reload after the last start.

    What else it could be: a program reloads the server regularly, for example to renew certificates.

    By hand: restart one node at a time, and wait until each is healthy.

    Verify: `nats server request variables --name NODE` shows config_load_time equal to start.
    """
    servers = yield from require(cluster, lambda node: node.server)
    for node in cluster.nodes:
        if isinstance(node.version, Seen) and node.version.value not in server_versions.RELOAD_ENDS_FETCHING:
            continue
        server = servers.get(node.name)
        # VARZ decides if the server has answered, else the log. None means that there was no reload
        evidence = _reload_in_report(node, server, margin_seconds) if server else _reload_in_log(node)
        if evidence is None:
            continue
        yield node_finding(
            title=f"The server of {node.name} was reloaded and no longer fetches missing account JWTs",
            detail="Until its next restart, it receives new accounts only through the periodic exchange.",
            evidence=evidence,
            remedies=restart((node.name,), "it then fetches missing account JWTs again"),
        )


def _reload_in_report(node: Node, server: Seen[Server], margin_seconds: float) -> EvidenceEntry | None:
    """Return the evidence that a server loaded its configuration later than its start; ``None`` if it did not."""
    delay = server.value.config_loaded_at - server.value.started_at
    if delay <= margin_seconds:
        return None
    expected = "config_load_time equal to the start time"
    return EvidenceEntry(node.name, server.where, expected, f"{delay:,.0f} s after the start")


def _reload_in_log(node: Node) -> EvidenceEntry | None:
    """Return the evidence that the logs of a running node show a reload after its last start or end; else ``None``."""
    if not node.is_up:
        return None
    # the time of each event, with the path of its log if it is a reload
    events: list[tuple[float, str]] = []
    for log in items_of(node.log):
        entries = log.history.entries if log.history else ()
        for entry in entries:
            if entry.kind is EntryKind.RELOADED:
                events.append((entry.until, log.path))
            elif entry.kind in {EntryKind.STARTED, EntryKind.STOPPED, EntryKind.KILLED, EntryKind.EXITED}:
                events.append((entry.until, ""))
    # only the latest event counts. Its path is empty if it is a start or an end
    _, log_with_reload = max(events, default=(0.0, ""))
    if not log_with_reload:
        return None
    return EvidenceEntry(node.name, log_with_reload, "no reload since the start", "Reloaded server configuration")
