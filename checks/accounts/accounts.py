"""Account JWTs: on every node, the same on every node, valid, and granting JetStream."""

from __future__ import annotations

from collections.abc import Callable, Collection, Generator, Iterable
from datetime import UTC, datetime
from functools import cache
from itertools import chain
from typing import NamedTuple

from msgspec import Struct
from msgspec.structs import replace
from symphony_doctor.api import (
    AccountFile,
    AnyStep,
    BackupLocation,
    Cluster,
    EvidenceEntry,
    EvidenceState,
    Finding,
    Flaw,
    Gap,
    Iterator,
    Kind,
    Mapping,
    Missing,
    MoveAside,
    Node,
    OperatorIdentity,
    Remedy,
    RequestEffect,
    Run,
    Seen,
    SettingChange,
    Severity,
    Subject,
    Token,
    check,
    held_streams,
    is_account_key,
    known,
)
from symphony_doctor.internal_api import about_members, gaps_in, is_absent, items_of, node_finding, node_of, require

from ..common.causes import DIVIDED, on_same_node
from ..common.deletions import partial_deletions
from ..common.ongoing_complaints import duration
from ..common.trust import account_flaw, account_issuers, is_trusted, partly_listed_keys, retired_keys
from ..common.unread import read_first
from ..common.wording import account_text, listing, verb
from ..remedies.commands import edit, option, push_account, reissue
from ..remedies.paths import parent

_VALID_JWT_QUESTION = "whether a node has a valid JWT"


class _ResolverFile(Struct, frozen=True, gc=False):
    """A file in the resolver directory of a node, and the operator that this node trusts, if that is known."""

    file: AccountFile
    operator: OperatorIdentity | None


class _JwtLocation(NamedTuple):
    """A node, and the path of an account JWT on it."""

    node: str
    path: str


class _Resolver(NamedTuple):
    """The keys of the accounts that the resolver of a node has, and where they were read."""

    accounts: frozenset[str]
    where: str


@about_members
@check(
    "AC001",
    name="account-jwt-missing",
    severity=Severity.ERROR,
    transient=True,
    needs=(Kind.ACCOUNTS,),
    explained_by=(*DIVIDED, *on_same_node("CF006", "CF004", "JS037", "JS038", "AC010", "JS017", "AC006", "DL002")),
    affects_requests=RequestEffect.CERTAIN,
)
def account_jwt_missing(cluster: Cluster, *, spreading_seconds: int = 120) -> Iterator[Finding | Gap]:
    """The JWT of an account is missing on some nodes, or the JWT of the Symphony account on all nodes.

    What it means: a running server keeps the accounts that it has loaded, and asks the other nodes for a missing JWT.
    If that fails, users of the account cannot log in through the node, and it creates no replicas of their streams
    ('jetstream not enabled for account', err_code 10039).

    How it is seen: the file names in each node's resolver directory. Without files, the list that each resolver reports
    (CLAIMS.LIST). All accounts in symphony.config must be included, and all that own a stream.

    What else it could be: an account that was created less than the resolver's interval ago, 2 minutes by default. The
    finding mentions this until spreading_seconds after the JWT was issued; use --wait 2m to check again. Servers delete
    the file of an expired account; ID006 reports that.

    By hand: push the newest valid JWT to all servers, first with an additional line end. A server compares a pushed JWT
    with the last one that it wrote, not with its file. If the server was reloaded since its start, restart it, or it
    does not fetch missing JWTs. If a node answers 'permission denied', make the user that runs Symphony the owner of
    its accounts/ directory and all files in it.

    Verify: `nats req --replies 0 --raw '$SYS.REQ.CLAIMS.LIST' ''` shows the account for every server.
    """
    resolvers = yield from _read_resolvers(cluster)
    yield from _never_pushed_findings(cluster, resolvers)

    expected = _expected_accounts(cluster, resolvers)
    if all(len(resolver.accounts) == len(expected) for resolver in resolvers.values()):
        return  # every node has every account

    valid_files = _newest_valid_files(cluster)
    new_accounts = _recently_issued_accounts(cluster, spreading_seconds)
    for account in sorted(expected - _accounts_not_to_push(cluster, resolvers, valid_files)):
        lacking = _nodes_without_account(account, resolvers)
        # a server ignores files whose name is not the key of an account
        if not lacking or not is_account_key(account):
            continue
        detail = _describe_effect(cluster, account, lacking)
        if account in new_accounts:
            detail += f" The JWT is new and may still propagate. Check again in {duration(spreading_seconds)}."
        yield node_finding(
            title=f"The JWT of account {account_text(cluster, account)} is missing on {listing(lacking)}",
            detail=detail,
            subject=Subject("account", account),
            nodes=lacking,
            evidence=_presence_evidence(account, resolvers),
            remedies=_missing_jwt_remedies(cluster, account, lacking, resolvers, valid_files.get(account)),
        )


def _read_resolvers(cluster: Cluster) -> Generator[Gap, None, dict[str, _Resolver]]:
    """Return the accounts in the resolver of each node, and yield a gap for each node where they are unknown.

    A node without a resolver directory counts as a resolver with no accounts. If it has no nats.config either, it is
    a new node that needs no accounts yet, and is left out.
    """
    accounts_by_node = yield from require(cluster, lambda node: node.accounts)
    resolvers = {node: _Resolver(seen.value, seen.where) for node, seen in accounts_by_node.items()}
    for node in cluster.nodes:
        if is_absent(node.accounts) and not is_absent(node.nats_config):
            resolvers[node.name] = _Resolver(frozenset(), node.accounts.where)
    return resolvers


def _accounts_in_any(resolvers: Mapping[str, _Resolver]) -> set[str]:
    return set(chain.from_iterable(resolver.accounts for resolver in resolvers.values()))


def _nodes_without_account(account: str, resolvers: Mapping[str, _Resolver]) -> tuple[str, ...]:
    return tuple(sorted(node for node, resolver in resolvers.items() if account not in resolver.accounts))


def _expected_accounts(cluster: Cluster, resolvers: Mapping[str, _Resolver]) -> set[str]:
    """Return the accounts that every resolver should have: those that any resolver has, or may have.

    A running node that was not read may have the JWT of any account that owns a stream. If all nodes were read and
    none has that JWT, another check (AC005) reports the account.
    """
    expected = _accounts_in_any(resolvers)
    if _unread_running_nodes(cluster):
        expected.update(stream.account for stream in cluster.streams if stream.assigned or stream.by_leader)
    return expected


def _recently_issued_accounts(cluster: Cluster, seconds: int) -> set[str]:
    """Return the keys of the accounts whose JWT was issued less than ``seconds`` before the observation."""
    issued_at = {account.key: account.token.issued_at or 0 for account in cluster.accounts}
    return {key for key, time in issued_at.items() if cluster.observed_at - time < seconds}


def _unread_running_nodes(cluster: Cluster) -> list[str]:
    """Return the running nodes for which the doctor has no list of accounts."""
    return [node.name for node in cluster.nodes if isinstance(node.accounts, Missing) and node.is_up]


def _accounts_not_to_push(
    cluster: Cluster, resolvers: Mapping[str, _Resolver], valid_files: Mapping[str, _JwtLocation]
) -> set[str]:
    """Return the accounts whose JWT a node may rightly lack, because it is invalid, expired or deleted."""
    # no node needs a JWT that every node refuses, such as one of a discarded operator (AC003)
    files, _ = _files_by_account(cluster)
    refused = files.keys() - valid_files.keys()

    # a server deletes the file of an expired account (ID006)
    now = cluster.observed_at
    expired = {
        account.key for account in cluster.accounts if account.token.expires_at and account.token.expires_at <= now
    }

    return refused | expired | _deleted_accounts(cluster, resolvers)


def _deleted_accounts(cluster: Cluster, resolvers: Mapping[str, _Resolver]) -> set[str]:
    """Return the accounts that were deleted, on all nodes or only on some. A push would undo the deletion."""
    deleted_somewhere: set[str] = set()
    for node in cluster.nodes:
        if isinstance(node.store, Seen):
            deleted_somewhere.update(token.subject for token in node.store.value.deleted_accounts)
    deleted_everywhere = deleted_somewhere.difference(*(resolver.accounts for resolver in resolvers.values()))
    deleted_partly = {deletion.token.subject for deletion in partial_deletions(cluster)}
    return deleted_everywhere | deleted_partly


def _presence_evidence(account: str, resolvers: Mapping[str, _Resolver]) -> Iterator[EvidenceEntry]:
    """Yield for each node whether its resolver has the JWT of an account."""
    for node, resolver in sorted(resolvers.items()):
        actual = "present" if account in resolver.accounts else "missing"
        yield EvidenceEntry(node, resolver.where, f"{account}.jwt", actual)


def _missing_jwt_remedies(
    cluster: Cluster,
    account: str,
    lacking: tuple[str, ...],
    resolvers: Mapping[str, _Resolver],
    valid_file: _JwtLocation | None,
) -> tuple[Remedy, ...]:
    """Return the remedy that pushes the JWT of an account, which the ``lacking`` nodes need, to all servers.

    ``valid_file`` is the newest valid JWT in the files that were read. Without one, the path of the file is guessed.
    If all nodes that were read lack the JWT, the remedy is to read the others first.
    """
    nodes_with_jwt = sorted(resolvers.keys() - lacking)
    if not nodes_with_jwt:
        read_other_nodes = read_first(cluster, Kind.ACCOUNT_FILES, _VALID_JWT_QUESTION)
        if read_other_nodes:
            return read_other_nodes
    if valid_file is not None:
        return (push_account(valid_file.path, account, valid_file.node),)

    # assume that the other nodes have their resolver directory at the same path
    directory = resolvers[lacking[0]].where
    if directory.startswith("/"):
        source_nodes = nodes_with_jwt or _unread_running_nodes(cluster)
        return (_push_from(source_nodes[0], directory, account),)
    # the list came from a request, so the resolver directory is unknown
    # use the file from which the account's claims were read, if any, or else the usual path
    claims = cluster.account(account)
    path = claims.where if claims is not None and "/" in claims.where else f"accounts/{account}.jwt"
    return (push_account(path, account, None),)


def _describe_effect(cluster: Cluster, account: str, names: Collection[str]) -> str:
    """Describe the effect of a missing or invalid file of an account on some nodes.

    It is never certain: a server keeps the accounts that it has loaded, and can fetch a missing JWT from its peers.
    """
    nodes = [node_of(cluster, name) for name in names]
    refusal = f"its users may be unable to log in through {listing(names)}"
    if all(isinstance(node.jetstream, Seen) and account in node.jetstream.value.accounts for node in nodes):
        servers = verb(len(nodes), "server still has", "servers still have")
        return f"The running {servers} the account in memory. After a restart, {refusal}."
    if all(node.is_down for node in nodes):
        return f"After the next start, {refusal}."
    return f"Now or after a restart, {refusal}."


def _push_from(node: str, directory: str, account: str) -> Remedy:
    """Return the remedy that pushes a JWT from an unread node, assuming the resolver ``directory`` of another one."""
    push = push_account(f"{directory}/{account}.jwt", account, node)
    return replace(push, title=push.title.replace("JWT to", f"JWT on {node} to"))


def _never_pushed_findings(cluster: Cluster, resolvers: Mapping[str, _Resolver]) -> Iterator[Finding]:
    """Yield a finding for each account of symphony.config that no node has, in its resolver or preloaded.

    That happens because nsc preloads only the system account. The resolvers of all nodes must have been read.
    """
    # an account counts as missing only if every resolver was read, and at least one of them has any account
    in_resolvers = _accounts_in_any(resolvers)
    if not in_resolvers or len(resolvers) < len(cluster.nodes):
        return
    not_preloaded = _configured_but_not_preloaded(cluster)
    for key in sorted(not_preloaded.keys() - in_resolvers):
        name = not_preloaded[key].name or key
        yield node_finding(
            title=f"The JWT of account {name} in symphony.config is missing on all nodes",
            detail="Symphony may be unable to log in to NATS and to create its buckets.",
            subject=Subject("account", key),
            evidence=_presence_evidence(key, resolvers),
            remedies=Remedy(
                "Push the account's JWT from the host with the operator's keys, or add it to resolver_preload on "
                "each node",
                (Run(("nsc", "push", *option("--account", name))),),
                action="account.push",
                parameters=(("account", key), ("file", "symphony.config")),
                # the operator must decide, because the copy in symphony.config may lack later revocations
                is_choice=True,
            ),
        )


def _configured_but_not_preloaded(cluster: Cluster) -> dict[str, Token]:
    """Return the account JWTs in symphony.config, by key, that no nats.config has in its resolver_preload."""
    preloaded: set[str] = set()
    configured: dict[str, Token] = {}
    for node in cluster.nodes:
        if isinstance(node.preload, Missing) and not node.preload.is_absence:
            continue  # its resolver_preload was not read, and may contain the accounts of its symphony.config
        preloaded.update(entry.account for entry in items_of(node.preload))
        configured.update((token.subject, token) for token in _accounts_in_symphony_config(node))
    return {key: token for key, token in configured.items() if key not in preloaded}


def _accounts_in_symphony_config(node: Node) -> Iterator[Token]:
    """Yield the account JWTs in the symphony.config of a node that its server would accept."""
    if not isinstance(node.symphony_config, Seen):
        return
    operator = node.operator.value if isinstance(node.operator, Seen) else None
    for located in node.symphony_config.value.tokens:
        token = located.value
        if token.kind == "account" and account_flaw(token, token.subject, operator) is None:
            yield token


def _newest_valid_files(cluster: Cluster) -> dict[str, _JwtLocation]:
    """Return where the newest valid JWT of each account is. A server accepts any push, even of an older JWT."""
    files, _ = _files_by_account(cluster)
    newest_files = {}
    for account, files_by_node in files.items():
        issue_times = {}
        for node, stored in sorted(files_by_node.items()):
            token = stored.file.token
            if isinstance(token, Token) and account_flaw(token, account, stored.operator) is None:
                issue_times[node] = token.issued_at or 0
        if issue_times:
            newest_node = max(issue_times, key=lambda node: issue_times[node])
            newest_files[account] = _JwtLocation(newest_node, _jwt_path(cluster, newest_node, account))
    return newest_files


@check(
    "AC002",
    name="account-jwt-differs",
    severity=Severity.WARNING,
    needs=(Kind.ACCOUNT_FILES, Kind.OPERATOR),
    explained_by=DIVIDED,
    compares=True,
    affects_requests=RequestEffect.LIKELY,
)
def account_jwt_differs(cluster: Cluster) -> Iterator[Finding | Gap]:
    """The nodes hold different JWTs of one account.

    What it means: the limits and permissions of the account depend on the node.

    How it is seen: files with the same name differ between the resolver directories, and each contains a valid JWT. The
    JWT with the latest issue time is the newest.

    What else it could be: a change made less than the resolver's interval ago, 2 minutes by default.

    By hand: copy the newer file over the older one, and push it to all servers. A push alone does not change the file
    if the server has that JWT in memory. A server also accepts an older JWT in place of a newer one, so push the right
    one.

    Verify: `sha256sum accounts/KEY.jwt` is the same on every node.
    """
    files, gaps = _files_by_account(cluster)
    yield from gaps
    for account, files_by_node in sorted(files.items()):
        # equal files share one token object, so this settles nearly all accounts quickly
        if len({id(stored.file.token) for stored in files_by_node.values()}) == 1:
            continue
        for tokens_by_node in _valid_tokens_per_operator(account, files_by_node):
            digests = {token.digest for token in tokens_by_node.values()}
            if len(digests) > 1:
                yield _differing_jwt_finding(cluster, account, tokens_by_node)


def _valid_tokens_per_operator(account: str, files_by_node: dict[str, _ResolverFile]) -> list[dict[str, Token]]:
    """Return the valid JWTs of an account by node, in one group for each operator that the nodes trust.

    Only JWTs within a group are comparable, because each node rightly has the JWT that its own operator signed.
    """
    tokens_by_operator: dict[frozenset[str], dict[str, Token]] = {}
    for node, stored in files_by_node.items():
        token = stored.file.token
        if isinstance(token, Token) and account_flaw(token, account, stored.operator) is None:
            operator_keys = frozenset(stored.operator.keys if stored.operator else ())
            tokens_by_operator.setdefault(operator_keys, {})[node] = token
    return list(tokens_by_operator.values())


def _describe_version(token: Token) -> str:
    issued = f"issued {datetime.fromtimestamp(token.issued_at, UTC):%Y-%m-%d %H:%M:%S} UTC" if token.issued_at else ""
    return f"{issued or 'no issue time'}, digest {token.digest[:12]}"


def _differing_jwt_finding(cluster: Cluster, account: str, tokens_by_node: dict[str, Token]) -> Finding:
    """Return the finding on the nodes that lack the newest JWT of an account, with the remedy that pushes it.

    Issue times have whole seconds. If different JWTs share the latest one, the finding warns that either can be right.
    """
    tokens = tokens_by_node.values()
    newest = _newest_token(tokens)
    source_node = min(node for node, token in tokens_by_node.items() if token.digest == newest.digest)
    other_nodes = sorted(node for node, token in tokens_by_node.items() if token.digest != newest.digest)
    if _has_rival_of_same_second(newest, tokens):
        state = f"on {listing(other_nodes)} differs from that on {source_node}"
        detail = "Both were issued in the same second. Find out which one is correct before you push it."
    else:
        state = f"is outdated on {listing(other_nodes)}"
        detail = f"{source_node} has a newer one. Limits and permissions may depend on the node."
    return node_finding(
        title=f"The JWT of account {account_text(cluster, account)} {state}",
        detail=detail,
        subject=Subject("account", account),
        nodes=other_nodes,
        evidence=(
            EvidenceEntry(node, _jwt_path(cluster, node, account), _describe_version(newest), _describe_version(token))
            for node, token in sorted(tokens_by_node.items())
        ),
        remedies=push_account(_jwt_path(cluster, source_node, account), account, source_node),
    )


def _newest_token(tokens: Iterable[Token]) -> Token:
    """Return the JWT that was issued last. In a tie the digest decides, so that each run chooses the same JWT."""
    return max(tokens, key=lambda token: (token.issued_at or 0, token.digest))


def _has_rival_of_same_second(newest: Token, tokens: Iterable[Token]) -> bool:
    """Tell whether a different JWT was issued in the same second as ``newest``, so that either may be the later one."""
    return any(token.issued_at == newest.issued_at and token.digest != newest.digest for token in tokens)


@check(
    "AC003",
    name="account-jwt-invalid",
    severity=Severity.ERROR,
    needs=(Kind.ACCOUNT_FILES, Kind.OPERATOR),
    explained_by=DIVIDED,
    affects_requests=RequestEffect.CERTAIN,
)
def account_jwt_invalid(cluster: Cluster) -> Iterator[Finding | Gap]:
    """A file in a resolver directory is not a valid JWT of its account.

    What it means: the node refuses that account ('account validation failed'), unless its running server has loaded it
    before. Then it does so from its next start on.

    How it is seen: the doctor decodes every file. It checks kind and signature, compares the subject with the file
    name, and the issuer with the operator's keys. A server stores a JWT of another operator without an error. A file
    whose name is not the key of an account, such as a copy, is reported as info.

    What else it could be: the machine crashed and left an empty or truncated file.

    By hand: push the valid JWT of another node, first with an additional line end. A server compares a pushed JWT with
    the last one that it wrote, not with its file.

    Verify: `symphony-doctor run`, and a login of that user through that node.
    """
    files, gaps = _files_by_account(cluster)
    yield from gaps
    issuers = account_issuers(cluster)
    may_be_in_use = _make_usage_test(cluster)
    foreign_accounts = _foreign_accounts(cluster, issuers, may_be_in_use)
    for issuer, accounts in foreign_accounts.items():
        yield _foreign_accounts_finding(cluster, issuer, accounts)

    # accounts with an untrusted signing key get one finding for that key, instead of one for each account
    reported_by_issuer = _accounts_of_unlisted_keys(cluster, issuers).union(*foreign_accounts.values())
    valid_files = cache(lambda: _newest_valid_files(cluster))  # only a finding needs them
    for account, files_by_node in sorted(files.items()):
        if account in reported_by_issuer or not _has_any_flaw(account, files_by_node):
            continue
        if is_account_key(account):
            yield _invalid_jwt_finding(cluster, account, files_by_node, valid_files().get(account), may_be_in_use)
        else:
            paths = {node: [_jwt_path(cluster, node, account)] for node in sorted(files_by_node)}
            yield _stray_file_finding(account, paths)


def _accounts_of_unlisted_keys(cluster: Cluster, issuers: dict[str, set[str]]) -> set[str]:
    """Return the accounts whose signing key the operator's JWT lists on no node, or only on some nodes.

    ``issuers`` has the accounts that each key has signed.
    """
    accounts: set[str] = set()
    accounts.update(*retired_keys(cluster).values())
    accounts.update(*(issuers[key] for key in partly_listed_keys(cluster)))
    return accounts


def _has_any_flaw(account: str, files_by_node: Mapping[str, _ResolverFile]) -> bool:
    """Tell whether any node refuses its JWT of an account."""
    # nearly always, all nodes share one token object and one operator object, which are then verified only once
    distinct = {(id(stored.file.token), id(stored.operator)): stored for stored in files_by_node.values()}
    return any(account_flaw(stored.file.token, account, stored.operator) for stored in distinct.values())


def _invalid_jwt_finding(
    cluster: Cluster,
    account: str,
    files_by_node: Mapping[str, _ResolverFile],
    valid_file: _JwtLocation | None,
    may_be_in_use: Callable[[str], bool],
) -> Finding:
    """Return the finding that some nodes refuse their JWT file of an account, with the state of each node's file.

    ``valid_file`` is a valid JWT of the account on another node, and the remedy pushes it to all nodes. If no valid
    JWT is known, the operator must first read the nodes that were not read, because one of them may have it. The
    remedies for a lost JWT apply only after all nodes were read. For an unused account without a valid JWT, the
    finding is a warning.
    """
    flaws = {}
    evidence = []
    for node, stored in sorted(files_by_node.items()):
        flaw = account_flaw(stored.file.token, account, stored.operator)
        if flaw is not None:
            flaws[node] = flaw
        actual = flaws.get(node, f"valid, {stored.file.size} bytes")
        evidence.append(EvidenceEntry(node, _jwt_path(cluster, node, account), "a valid JWT of the account", actual))
    nodes = list(flaws)

    # None keeps the severity of the check
    severity = None
    if valid_file is not None:
        remedies: tuple[Remedy, ...] = (push_account(valid_file.path, account, valid_file.node),)
    else:
        is_used = may_be_in_use(account)
        paths = {node: [_jwt_path(cluster, node, account)] for node in nodes}
        # an unread node may have a valid JWT, so reading it comes first. This is empty if no such node is left
        read_other_nodes = read_first(cluster, Kind.ACCOUNT_FILES, _VALID_JWT_QUESTION)
        remedies = read_other_nodes or _remedies_without_valid_jwt(account, paths, has_data=is_used)
        if not is_used:
            severity = Severity.WARNING
    return node_finding(
        title=f"The JWT of account {account_text(cluster, account)} is not valid on {listing(nodes)}",
        detail=f"On {nodes[0]} it {flaws[nodes[0]]}. {_describe_effect(cluster, account, nodes)}",
        subject=Subject("account", account),
        nodes=nodes,
        evidence=evidence,
        remedies=remedies,
        severity=severity,
    )


def _foreign_accounts(
    cluster: Cluster, issuers: dict[str, set[str]], may_be_in_use: Callable[[str], bool]
) -> dict[str, list[str]]:
    """Return the accounts of other operators, by the key that signed them. ``issuers`` has the accounts of each key.

    A key counts if no node trusts it, it signed several accounts, and none of them is in use in this cluster.
    """
    operators = set()
    # only the accounts on nodes with a known operator are counted, because any other node may trust the key
    under_known_operator: set[str] = set()
    for node in cluster.nodes:
        if isinstance(node.operator, Seen):
            operators.add(node.operator.value)
            under_known_operator.update(account.key for account in items_of(node.account_claims))

    foreign = {}
    for issuer, accounts in sorted(issuers.items()):
        has_several_accounts = len(accounts & under_known_operator) > 1
        if not has_several_accounts or any(is_trusted(issuer, operator) for operator in operators):
            continue
        if not any(may_be_in_use(account) for account in accounts):
            foreign[issuer] = sorted(accounts)
    return foreign


def _foreign_accounts_finding(cluster: Cluster, issuer: str, accounts: list[str]) -> Finding:
    """Return one warning on all accounts that a key of another operator has signed, because they have one cause.

    Either two clusters share the resolver directory, or the files are left from a replaced operator. Each has a
    remedy.
    """
    paths_by_node: dict[str, list[str]] = {}
    keys = frozenset(accounts)
    for node in cluster.nodes:
        for file in items_of(node.account_files):
            if file.account in keys:
                paths_by_node.setdefault(node.name, []).append(file.path(node.account_files.where))
    nodes = tuple(paths_by_node)
    change = "set resolver.dir to a directory of this cluster alone"
    use_own_directory = edit("nats.config", nodes, change, setting=SettingChange("resolver.dir"))
    return node_finding(
        title=f"{listing(nodes)} {verb(len(nodes), 'has', 'have')} {len(accounts)} accounts of another operator",
        detail="The nodes will refuse them. Two clusters may use one resolver directory, or the operator was replaced.",
        subject=Subject("operator key", issuer),
        evidence=(
            EvidenceEntry(node, paths[0], "signed by this cluster's operator", f"signed by {issuer}")
            for node, paths in paths_by_node.items()
        ),
        remedies=(
            replace(use_own_directory, condition="another cluster uses the same directory"),
            Remedy(
                f"Move these files aside on {listing(nodes)}: the accounts have no data",
                _move_aside(paths_by_node),
                condition="no other cluster uses the directory",
            ),
        ),
        severity=Severity.WARNING,
    )


_MAX_MOVED_FILES = 50
"""Files in one remedy: a report of thousands of accounts stays readable."""


def _move_aside(paths_by_node: Mapping[str, list[str]]) -> tuple[AnyStep, ...]:
    """Return the commands that move files out of each node's resolver directory, into a new directory beside it."""
    commands = []
    for node, paths in paths_by_node.items():
        for path in paths[:_MAX_MOVED_FILES]:
            _, _, file_name = path.rpartition("/")
            commands.append(MoveAside(path, BackupLocation(parent(paths[0]), f"/{file_name}"), node=node))
    return tuple(commands)


def _make_usage_test(cluster: Cluster) -> Callable[[str], bool]:
    """Return a function that tells whether an account may be in use: it has streams, or clients that were refused.

    If the streams of a node were not read, every account may be in use.
    """
    are_streams_unknown = any(gaps_in(node.name, node.stream_directories) for node in cluster.nodes)
    with_refused_clients = _accounts_with_refused_clients(cluster)

    @cache
    def accounts_with_streams() -> set[str]:
        streams = chain.from_iterable(held_streams(node) for node in cluster.nodes)
        return {stream.account for stream in streams}

    def may_be_in_use(account: str) -> bool:
        return are_streams_unknown or account in with_refused_clients or account in accounts_with_streams()

    return may_be_in_use


def _accounts_with_refused_clients(cluster: Cluster) -> set[str]:
    """Return the keys of the accounts of all users whose connections a server has refused."""
    accounts: set[str] = set()
    for node in cluster.nodes:
        refused_users = [client.user for client in items_of(node.lost_clients) if client.user]
        accounts |= {user.account or user.issuer for user in refused_users}
    return accounts


def _remedies_without_valid_jwt(account: str, files: Mapping[str, list[str]], *, has_data: bool) -> tuple[Remedy, ...]:
    """Return the remedies for an account of which no node has a valid JWT. ``files`` are its paths, by node.

    An account with data gets a new JWT. One without data, such as that of a former operator, can be moved aside.
    """
    renewal = reissue(account, "a key that the operator JWT in nats.config lists")
    if has_data:
        return (renewal,)
    title = f"Move its file aside on {listing(files)}: the account has no data"
    return (
        Remedy(title, _move_aside(files), condition="the account is no longer needed"),
        replace(renewal, condition="the account is still needed", is_alternative=True),
    )


def _stray_file_finding(name: str, files: Mapping[str, list[str]]) -> Finding:
    """Return the note on a .jwt file whose name is not the key of an account, such as a copy. No account needs it."""
    return node_finding(
        title=f"The resolver directory of {listing(files)} contains a stray file: {name}.jwt",
        detail="The server treats every .jwt file as an account, and offers this one to the other servers.",
        subject=Subject("file", f"{name}.jwt"),
        evidence=(
            EvidenceEntry(node, paths[0], "a file named after an account's public key", name)
            for node, paths in files.items()
        ),
        remedies=Remedy(f"Move the file out of the resolver directory on {listing(files)}", _move_aside(files)),
        severity=Severity.INFO,
    )


def _jwt_path(cluster: Cluster, node: str, account: str) -> str:
    return f"{node_of(cluster, node).account_files.where}/{account}.jwt"


def _files_by_account(cluster: Cluster) -> tuple[dict[str, dict[str, _ResolverFile]], tuple[Gap, ...]]:
    """Return the files of all resolver directories, by account and then by node, and the gaps in that evidence.

    A file that changed while it was read is a gap. Nodes with equal operators get the same operator object, so that
    callers can compare by identity.
    """
    files_by_node, file_gaps = known(cluster, lambda node: node.account_files)
    operators, operator_gaps = known(cluster, lambda node: node.operator)
    files: dict[str, dict[str, _ResolverFile]] = {}
    changing_gaps: list[Gap] = []
    interned_operators: dict[OperatorIdentity | None, OperatorIdentity | None] = {}
    for node, seen in files_by_node.items():
        operator = operators[node].value if node in operators else None
        operator = interned_operators.setdefault(operator, operator)
        for file in seen.value:
            if file.is_unread:
                continue  # it is reported once, as a gap of the whole directory
            if isinstance(file.token, Flaw) and file.token.reason == EvidenceState.CONTRADICTORY.value:
                changing_gaps.append(
                    Gap(node, Missing(EvidenceState.CONTRADICTORY, file.token.detail, file.path(seen.where)))
                )
                continue
            files.setdefault(file.account, {})[node] = _ResolverFile(file, operator)
    return files, (*file_gaps, *operator_gaps, *changing_gaps)
