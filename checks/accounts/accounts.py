"""Account JWTs: on every node, the same on every node, valid, and granting JetStream."""

from __future__ import annotations

from collections.abc import Callable, Collection
from datetime import UTC, datetime
from functools import cache

from msgspec.structs import replace
from symphony_doctor.api import (
    AccountFile,
    AnyStep,
    Aside,
    Cluster,
    EvidenceEntry,
    Finding,
    Flaw,
    Gap,
    Iterator,
    Kind,
    Mapping,
    Missing,
    MoveAside,
    OperatorIdentity,
    Remedy,
    RequestEffect,
    Run,
    Seen,
    SettingChange,
    Severity,
    State,
    Subject,
    Token,
    check,
    held_streams,
    is_account_key,
    known,
)
from symphony_doctor.internal_api import gaps_in, is_absent, items_of, node_finding, node_of, require

from ..common.causes import DIVIDED, on_same_node
from ..common.deletions import partial_deletions
from ..common.ongoing_complaints import duration
from ..common.trust import account_flaw, account_issuers, is_trusted, partly_listed_keys, retired_keys
from ..common.unread import read_first
from ..common.wording import account_words, listing, verb
from ..remedies.commands import edit, option, push_account, reissue
from ..remedies.paths import parent

_ELSEWHERE = "whether a node has a valid JWT"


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
    values = yield from require(cluster, lambda node: node.accounts)
    unread = [node.name for node in cluster.nodes if isinstance(node.accounts, Missing) and node.is_up]
    # another node may have the JWT of an account with streams; where all nodes were read, AC005 reports it
    owners = {stream.account for stream in cluster.streams if stream.assigned or stream.by_leader} if unread else ()
    every = sorted(frozenset(owners).union(*(seen.value for seen in values.values())))
    held = {node: seen.value for node, seen in values.items()}
    where = {node: seen.where for node, seen in values.items()}
    for node in cluster.nodes:
        # without a resolver directory, or without nats.config, the node has no accounts
        is_new = is_absent(node.nats_config)
        if is_absent(node.accounts) and not is_new:
            held[node.name] = frozenset()
            where[node.name] = node.accounts.where
    yield from _never_pushed(cluster, held, where)
    if all(len(accounts) == len(every) for accounts in held.values()):
        return  # every node has every account
    paths = {account.key: account.where for account in cluster.accounts}
    valid = _valid_files(cluster)
    expired = {
        each.key
        for each in cluster.accounts
        if (each.token.expires_at or cluster.observed_at + 1) <= cluster.observed_at
    }
    new = {
        each.key for each in cluster.accounts if cluster.observed_at - (each.token.issued_at or 0) < spreading_seconds
    }
    # all JWTs of these accounts are invalid, as those of a discarded operator are
    refused = _files(cluster)[0].keys() - valid.keys()
    deleted = {each.token.subject for each in partial_deletions(cluster)}
    stores = (node.store.value for node in cluster.nodes if isinstance(node.store, Seen))
    deleted |= {each.subject for store in stores for each in store.deleted_accounts}.difference(*held.values())
    for account in every:
        # no node needs a JWT that every node refuses (AC003), and a push would undo a deletion (AC012)
        if account in refused or account in deleted:
            continue
        # a server deletes the file of an expired account (ID006), and takes no notice of other names
        if account in expired or not is_account_key(account):
            continue
        lacking = tuple(sorted(node for node, accounts in held.items() if account not in accounts))
        if not lacking:
            continue
        holder, file = valid.get(account, (None, paths.get(account, "")))
        push = push_account(file if "/" in file else f"accounts/{account}.jwt", account, holder)
        if holder is None and where[lacking[0]].startswith("/"):
            push = _push_from((sorted(held.keys() - lacking) or unread)[0], where[lacking[0]], account)
        yield node_finding(
            title=f"The JWT of account {account_words(cluster, account)} is missing on {listing(lacking)}",
            detail=(
                _effect(cluster, account, lacking)
                + (
                    f" The JWT is new and may still propagate. Check again in {duration(spreading_seconds)}."
                    if account in new
                    else ""
                )
            ),
            subject=Subject("account", account),
            nodes=lacking,
            evidence=(
                EvidenceEntry(node, where[node], f"{account}.jwt", "present" if account in held[node] else "missing")
                for node in sorted(held)
            ),
            # only a node that was not read can have the JWT
            remedies=(read_first(cluster, Kind.ACCOUNT_FILES, _ELSEWHERE) if len(lacking) == len(held) else ()) or push,
        )


def _effect(cluster: Cluster, account: str, names: Collection[str]) -> str:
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
    """Push the JWT of a node whose files were not read: it has the same directory as a node that was."""
    push = push_account(f"{directory}/{account}.jwt", account, node)
    return replace(push, title=push.title.replace("JWT to", f"JWT on {node} to"))


def _never_pushed(cluster: Cluster, held: Mapping[str, frozenset[str]], where: Mapping[str, str]) -> Iterator[Finding]:
    """Report accounts of symphony.config that no resolver has: nsc preloads the system account alone."""
    if not any(held.values()) or len(held) < len(cluster.nodes):
        return
    known_accounts = frozenset[str]().union(*held.values())
    named: dict[str, Token] = {}
    for node in cluster.nodes:
        operator = node.operator.value if isinstance(node.operator, Seen) else None
        if isinstance(node.preload, Missing) and not node.preload.is_absence:
            continue
        known_accounts |= {each.account for each in items_of(node.preload)}
        for located in node.symphony_config.value.tokens if isinstance(node.symphony_config, Seen) else ():
            token = located.value
            if token.kind == "account" and account_flaw(token, token.subject, operator) is None:
                named[token.subject] = token
    for key, token in sorted(named.items()):
        if key in known_accounts:
            continue
        yield node_finding(
            title=f"The JWT of account {token.name or key} in symphony.config is missing on all nodes",
            detail="Symphony may be unable to log in to NATS and to create its buckets.",
            subject=Subject("account", key),
            evidence=(EvidenceEntry(node, where[node], f"{key}.jwt", "missing") for node in sorted(held)),
            remedies=Remedy(
                "Push the account's JWT from the host with the operator's keys, or add it to resolver_preload on "
                "each node",
                (Run(("nsc", "push", *option("--account", token.name or key))),),
                action="account.push",
                parameters=(("account", key), ("file", "symphony.config")),
                # the copy in symphony.config may lack later revocations
                is_choice=True,
            ),
        )


def _valid_files(cluster: Cluster) -> dict[str, tuple[str, str]]:
    """Return node and file of the newest valid JWT of each account: a server accepts whatever is pushed to it."""
    files, _ = _files(cluster)
    found: dict[str, tuple[str, str]] = {}
    for account, held in files.items():
        valid = {
            node: file.token.issued_at or 0
            for node, (file, operator) in sorted(held.items())
            if isinstance(file.token, Token) and account_flaw(file.token, account, operator) is None
        }
        if valid:
            newest = max(valid, key=lambda node: valid[node])
            found[account] = newest, _path(cluster, newest, account)
    return found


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
    files, gaps = _files(cluster)
    yield from gaps
    for account, held in sorted(files.items()):
        if len({id(file.token) for file, _ in held.values()}) == 1:
            continue  # nearly always
        # nodes of different operators have nothing to compare: each holds what its own operator signed
        by_operator: dict[frozenset[str], dict[str, Token]] = {}
        for node, (file, operator) in held.items():
            if isinstance(file.token, Token) and account_flaw(file.token, account, operator) is None:
                trusted = frozenset(operator.keys if operator else ())
                by_operator.setdefault(trusted, {})[node] = file.token
        for tokens in by_operator.values():
            if len({token.digest for token in tokens.values()}) > 1:
                yield _differing(cluster, account, tokens, {node: _path(cluster, node, account) for node in tokens})


def _version(token: Token) -> str:
    issued = f"issued {datetime.fromtimestamp(token.issued_at, UTC):%Y-%m-%d %H:%M:%S} UTC" if token.issued_at else ""
    return f"{issued or 'no issue time'}, digest {token.digest[:12]}"


def _differing(cluster: Cluster, account: str, tokens: dict[str, Token], paths: dict[str, str]) -> Finding:
    newest = max(tokens.values(), key=lambda token: (token.issued_at or 0, token.digest))
    model = min(node for node, token in tokens.items() if token.digest == newest.digest)
    odd = tuple(sorted(node for node, token in tokens.items() if token.digest != newest.digest))
    tied = len({token.digest for token in tokens.values() if token.issued_at == newest.issued_at}) > 1
    state = f"on {listing(odd)} differs from that on {model}" if tied else f"is outdated on {listing(odd)}"
    return node_finding(
        title=f"The JWT of account {account_words(cluster, account)} {state}",
        detail=(
            "Both were issued in the same second. Find out which one is correct before you push it."
            if tied
            else f"{model} has a newer one. Limits and permissions may depend on the node."
        ),
        subject=Subject("account", account),
        nodes=odd,
        evidence=(
            EvidenceEntry(node, paths[node], _version(newest), _version(token))
            for node, token in sorted(tokens.items())
        ),
        remedies=push_account(paths[model], account, model),
    )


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
    files, gaps = _files(cluster)
    yield from gaps
    # AC009 reports them, once for each key
    issuers = account_issuers(cluster)
    of_retired_keys = {account for accounts in retired_keys(cluster).values() for account in accounts}
    of_retired_keys |= {account for key in partly_listed_keys(cluster) for account in issuers[key]}
    has_data = _data_test(cluster)
    valid = cache(lambda: _valid_files(cluster))
    foreign = _foreign_accounts(cluster, issuers, has_data)
    for issuer, accounts in foreign.items():
        yield _of_another_operator(cluster, issuer, accounts)
    of_retired_keys |= {account for accounts in foreign.values() for account in accounts}
    for account, held in sorted(files.items()):
        if account in of_retired_keys:
            continue
        # nearly always all nodes hold one JWT and trust one operator
        alike = {(id(file.token), id(operator)): (file.token, operator) for file, operator in held.values()}
        if not any(account_flaw(token, account, operator) for token, operator in alike.values()):
            continue
        flaws = {
            node: flaw
            for node, (file, operator) in held.items()
            if (flaw := account_flaw(file.token, account, operator)) is not None
        }
        if not is_account_key(account):
            yield _stray(account, {node: [_path(cluster, node, account)] for node in sorted(held)})
            continue
        nodes = tuple(sorted(flaws))
        good = valid().get(account)
        bad = {node: [_path(cluster, node, account)] for node in nodes}
        yield node_finding(
            title=f"The JWT of account {account_words(cluster, account)} is not valid on {listing(nodes)}",
            detail=f"On {nodes[0]} it {flaws[nodes[0]]}. {_effect(cluster, account, nodes)}",
            subject=Subject("account", account),
            nodes=nodes,
            evidence=(
                EvidenceEntry(
                    node,
                    _path(cluster, node, account),
                    "a valid JWT of the account",
                    flaws.get(node, f"valid, {file.size} bytes"),
                )
                for node, (file, _) in sorted(held.items())
            ),
            remedies=push_account(good[1], account, good[0])
            if good
            else read_first(cluster, Kind.ACCOUNT_FILES, _ELSEWHERE)
            or _without_valid(account, bad, has_data=has_data(account)),
            severity=None if good or has_data(account) else Severity.WARNING,
        )


def _foreign_accounts(
    cluster: Cluster, issuers: dict[str, set[str]], has_data: Callable[[str], bool]
) -> dict[str, list[str]]:
    """Return keys of other operators that signed several accounts, all of them without data here."""
    # a node whose operator is unknown may trust the key
    known = [node for node in cluster.nodes if isinstance(node.operator, Seen)]
    judged = {each.key for node in known for each in items_of(node.account_claims)}
    operators = {node.operator.value for node in cluster.nodes if isinstance(node.operator, Seen)}
    foreign = {
        issuer: sorted(accounts)
        for issuer, accounts in sorted(issuers.items())
        if len(accounts & judged) > 1 and not any(is_trusted(issuer, operator) for operator in operators)
    }
    return {issuer: accounts for issuer, accounts in foreign.items() if not any(map(has_data, accounts))}


def _of_another_operator(cluster: Cluster, issuer: str, accounts: list[str]) -> Finding:
    """Report the accounts of another cluster together: they have one cause."""
    held: dict[str, list[str]] = {}
    keys = frozenset(accounts)
    for node in cluster.nodes:
        for file in items_of(node.account_files):
            if file.account in keys:
                held.setdefault(node.name, []).append(file.path(node.account_files.where))
    nodes = tuple(held)
    change = "set resolver.dir to a directory of this cluster alone"
    own = edit("nats.config", nodes, change, setting=SettingChange("resolver.dir"))
    return node_finding(
        title=f"{listing(nodes)} {verb(len(nodes), 'has', 'have')} {len(accounts)} accounts of another operator",
        detail="The nodes will refuse them. Two clusters may use one resolver directory, or the operator was replaced.",
        subject=Subject("operator key", issuer),
        evidence=(
            EvidenceEntry(node, paths[0], "signed by this cluster's operator", f"signed by {issuer}")
            for node, paths in held.items()
        ),
        remedies=(
            replace(own, condition="another cluster uses the same directory"),
            Remedy(
                f"Move these files aside on {listing(nodes)}: the accounts have no data",
                _move_aside(held),
                condition="no other cluster uses the directory",
            ),
        ),
        severity=Severity.WARNING,
    )


_MAX_MOVED = 50
"""Files in one remedy: a report of thousands of accounts stays readable."""


def _move_aside(files: Mapping[str, list[str]]) -> tuple[AnyStep, ...]:
    """Return the commands that move files of resolver directories to a new one beside them, by node."""
    return tuple(
        MoveAside(path, Aside(parent(paths[0]), f"/{path.rpartition('/')[2]}"), node=node)
        for node, paths in files.items()
        for path in paths[:_MAX_MOVED]
    )


def _data_test(cluster: Cluster) -> Callable[[str], bool]:
    """Return the test whether an account has streams or refused clients, or some node was not looked at."""
    is_unknown = any(gaps_in(node.name, node.stream_directories) for node in cluster.nodes)
    owners = cache(lambda: {each.account for node in cluster.nodes for each in held_streams(node)})
    refused = [client.user for node in cluster.nodes for client in items_of(node.lost_clients) if client.user]
    with_clients = {user.account or user.issuer for user in refused}
    return lambda account: is_unknown or account in with_clients or account in owners()


def _without_valid(account: str, files: Mapping[str, list[str]], *, has_data: bool) -> tuple[Remedy, ...]:
    """Renew the JWT of an account with data. Move a JWT without data aside, such as one of a former operator."""
    renewal = reissue(account, "a key that the operator JWT in nats.config lists")
    if has_data:
        return (renewal,)
    title = f"Move its file aside on {listing(files)}: the account has no data"
    return (
        Remedy(title, _move_aside(files), condition="the account is no longer needed"),
        replace(renewal, condition="the account is still needed", is_alternative=True),
    )


def _stray(name: str, files: Mapping[str, list[str]]) -> Finding:
    """Report a file whose name is no account's key, such as a copy: no account depends on it."""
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


def _path(cluster: Cluster, node: str, account: str) -> str:
    return f"{node_of(cluster, node).account_files.where}/{account}.jwt"


def _files(
    cluster: Cluster,
) -> tuple[dict[str, dict[str, tuple[AccountFile, OperatorIdentity | None]]], tuple[Gap, ...]]:
    """Return every account file by account and node, with the operator that node trusts."""
    values, gaps = known(cluster, lambda node: node.account_files)
    operators, more = known(cluster, lambda node: node.operator)
    files: dict[str, dict[str, tuple[AccountFile, OperatorIdentity | None]]] = {}
    changing: list[Gap] = []
    same: dict[OperatorIdentity | None, OperatorIdentity | None] = {}
    for node, seen in values.items():
        operator = operators[node].value if node in operators else None
        operator = same.setdefault(operator, operator)
        for file in seen.value:
            if file.is_unread:
                continue  # reported once, for the whole directory
            if isinstance(file.token, Flaw) and file.token.reason == State.CONTRADICTORY.value:
                changing.append(Gap(node, Missing(State.CONTRADICTORY, file.token.detail, file.path(seen.where))))
                continue
            files.setdefault(file.account, {})[node] = (file, operator)
    return files, (*gaps, *more, *changing)
