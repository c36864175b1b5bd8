"""The actions that give every resolver the newest valid JWT of an account: by a push, or else by a copy of its file.

CLAIMS.UPDATE accepts expired, older and foreign JWTs with code 200, so this module validates the JWT first. A resolver
compares a pushed JWT with the one that it last wrote, not with its file. So it does not rewrite a deleted or damaged
file. To force that, the JWT is pushed with a trailing newline, which changes its hash, and then again without.
"""

from __future__ import annotations

import time
from collections.abc import Collection, Iterable, Mapping, Sequence
from hashlib import sha256
from typing import Any

from msgspec.structs import replace

from symphony_doctor.changes.jetstream.account_edit import editing
from symphony_doctor.changes.jetstream.resolvers import DELETE, LOOKUP, UPDATE, look_up
from symphony_doctor.changes.repairs.actions._shared import (
    account_label,
    client_of,
    location_of,
    missing_parameters,
    running_nodes,
)
from symphony_doctor.common.errors import DoctorError
from symphony_doctor.formats.nats.jwt import decode, untimely
from symphony_doctor.formats.nats.jwt_change import JwtChangeError, claims_of, issued_at, trusted_jwts
from symphony_doctor.model.action import Access, Action, ActionIO, ActionStep, Refusal, RepairFailed, RepairRefused
from symphony_doctor.model.cluster import Cluster, Node
from symphony_doctor.model.command import Operation
from symphony_doctor.model.configuration import NatsConfig
from symphony_doctor.model.evidence import Seen
from symphony_doctor.model.finding import Risk
from symphony_doctor.model.identity import Token
from symphony_doctor.model.keys import system_account, trusted_signers
from symphony_doctor.model.lookup import items_of
from symphony_doctor.model.steps import Restart
from symphony_doctor.safety.gate import Gate


def _plan(parameters: Mapping[str, str], cluster: Cluster) -> tuple[ActionStep, ...] | Refusal:
    """Plan to give every resolver the newest valid JWT of an account: by a push, or else by a copy of its file."""
    if lacking := missing_parameters(parameters, "account"):
        return Refusal(lacking)
    system = system_account(cluster)
    if system is None:
        return Refusal("the system account is unknown")
    if not running_nodes(cluster):
        return Refusal("no server is known to be up")
    return _plan_for_account(parameters["account"], system, parameters.get("file"), cluster)


def _plan_for_account(
    account: str, system: str, fallback: str | None, cluster: Cluster
) -> tuple[ActionStep, ...] | Refusal:
    """Find the newest valid JWT of an account, and plan the step that brings it to the resolvers which lack it.

    The JWT normally comes from another resolver. If none has one, ``fallback`` can name symphony.config as the
    source. The step pushes the JWT with a login to the ``system`` account, or copies its file if the doctor has no
    such login.

    A copy is refused if the operator has signed a later JWT that has expired or is not valid yet. Such a JWT may
    lock the account on purpose, and the copy would unlock it.
    """
    token_by_node = _tokens_by_node(account, cluster)
    if not token_by_node and fallback == "symphony.config":
        file_by_token = _symphony_configs_by_token(cluster)
    else:
        file_by_token = _resolver_files_by_token(token_by_node, account, cluster)
    newest = _newest_valid(token_by_node.values(), file_by_token, account, cluster)
    if isinstance(newest, Refusal):
        return newest
    outdated_nodes = _outdated_nodes(account, newest, token_by_node, cluster)
    if not outdated_nodes:
        return Refusal("all resolvers already have the newest JWT of the account")

    source_file = file_by_token.get(newest, "")
    step = _push_step(account, newest, source_file, outdated_nodes, token_by_node, system, cluster)
    if not source_file or not _can_copy_instead(cluster, account, newest):
        return (step,)
    if _may_be_locked(account, newest, token_by_node.values(), cluster):
        return Refusal("the newest JWT of the account is not valid now, which can be a lock. Reissue it if it is not")
    return (_as_copy(step, cluster, outdated_nodes),)


def _outdated_nodes(account: str, newest: Token, token_by_node: Mapping[str, Token], cluster: Cluster) -> list[Node]:
    """Return the nodes whose resolvers lack the ``newest`` JWT of an account."""
    return [node for node in cluster.nodes if _lacks_newest(node, account, token_by_node.get(node.name), newest)]


def _may_be_locked(account: str, newest_valid: Token, tokens: Iterable[Token], cluster: Cluster) -> bool:
    """Tell whether the operator has signed one of the ``tokens`` of an account later than its newest valid JWT.

    That later JWT has expired or is not valid yet. It may lock the account on purpose, so a copy must not replace it.
    """
    trusted_tokens = [token for token in tokens if _is_trusted(token, account, cluster)]
    return any(_issue_time(token) > _issue_time(newest_valid) for token in trusted_tokens)


def _tokens_by_node(account: str, cluster: Cluster) -> dict[str, Token]:
    """Return the JWT of an account for each node that has one."""
    tokens = {}
    for node in cluster.nodes:
        token = _token_on(node, account)
        if token is not None:
            tokens[node.name] = token
    return tokens


def _resolver_files_by_token(tokens: Mapping[str, Token], account: str, cluster: Cluster) -> dict[Token, str]:
    """Return the location of a file for each version of an account's JWT. ``tokens`` has the JWT of each node."""
    files = {}
    # in reverse, so that the first node with a version wins
    for node in reversed(cluster.nodes):
        location = _jwt_location(node, account)
        if location and node.name in tokens:
            files[tokens[node.name]] = location
    return files


def _symphony_configs_by_token(cluster: Cluster) -> dict[Token, str]:
    """Return every JWT in the nodes' symphony.config, with the location of the last file that contains it."""
    files = {}
    for node in cluster.nodes:
        if isinstance(node.symphony_config, Seen):
            config = node.symphony_config.value
            for token in config.tokens:
                files[token.value] = location_of(node, config.path)
    return files


def _newest_valid(
    node_tokens: Collection[Token], file_tokens: Iterable[Token], account: str, cluster: Cluster
) -> Token | Refusal:
    """Return the newest JWT that may be pushed for an account. Refuse if none may, or if two are equally new.

    ``node_tokens`` are the account's JWTs in the resolvers. ``file_tokens`` come from files and can be of any account,
    so a refusal does not list their flaws.
    """
    valid = [token for token in (*node_tokens, *file_tokens) if why_not_pushable(token, account, cluster) is None]
    if not valid:
        return Refusal(f"no node has a valid JWT of the account: {_describe_flaws(node_tokens, account, cluster)}")
    newest = max(valid, key=_issue_time)
    is_ambiguous = any(token.issued_at == newest.issued_at and token.digest != newest.digest for token in valid)
    if is_ambiguous:
        return Refusal("two different JWTs of the account were issued in the same second; the correct one is unknown")
    return newest


def _describe_flaws(tokens: Iterable[Token], account: str, cluster: Cluster) -> str:
    """List the different reasons why these JWTs must not be pushed for an account, or say that none was found."""
    flaws = {why_not_pushable(token, account, cluster) for token in tokens}
    reasons = sorted(flaw for flaw in flaws if flaw)
    return "; ".join(reasons) or "none found"


def _issue_time(token: Token) -> float:
    """Return when a JWT was issued, in Unix seconds. One without a time counts as the oldest."""
    return token.issued_at or 0


def _push_step(
    account: str,
    newest: Token,
    source_file: str,
    outdated_nodes: Sequence[Node],
    tokens: Mapping[str, Token],
    system: str,
    cluster: Cluster,
) -> ActionStep:
    """Return the step that pushes the ``newest`` JWT of an account, with a login to the ``system`` account.

    ``source_file`` contains that JWT; if it is empty, the step asks the resolvers for it. ``tokens`` has the present
    JWT by node name. A node that has not loaded the account's streams must restart afterwards.
    """
    new_description = _describe_token(newest, account, cluster)
    changes = []
    files = []
    restarts = []
    for node in outdated_nodes:
        old_description = _describe_token(tokens.get(node.name), account, cluster)
        changes.append(f"{node.name}: {old_description} -> {new_description}")
        if location := _jwt_location(node, account):
            files.append(location)
        if _has_unloaded_streams(node, account):
            restarts.append(Restart(node=node.name))
    return ActionStep(
        action="account.push",
        parameters=(
            ("account", account),
            ("digest", newest.digest),
            ("servers", str(len(running_nodes(cluster)))),
            ("source", source_file),
            ("files", "\n".join(files)),
            ("trusted", "\n".join(sorted(trusted_signers(cluster)))),
        ),
        title=f"Push the JWT of {account_label(cluster, account)} to all resolvers",
        where=f"resolvers of {', '.join(node.name for node in outdated_nodes)}",
        changes=tuple(changes),
        risk=Risk.SAFE,
        access=Access(system, (UPDATE, DELETE, LOOKUP.format(account))),
        afterwards=tuple(restarts),
        waits=bool(restarts),
    )


def _can_copy_instead(cluster: Cluster, account: str, newest: Token) -> bool:
    """Tell whether to copy the file with the ``newest`` JWT of an account, instead of pushing the JWT.

    That holds if the doctor lacks the system account, which a push needs, the files rule out a later change of the
    account, and some resolver directory that was read lacks this JWT.
    """
    # only the system account can list the accounts of a resolver, so such a list proves that access
    has_system_access = any(isinstance(node.resolver_accounts, Seen) for node in cluster.nodes)
    if has_system_access:
        return False
    if any(_may_have_later_change(node, account, newest) for node in cluster.nodes):
        return False
    return any(_jwt_location(node, account) and _token_on(node, account) != newest for node in cluster.nodes)


def _may_have_later_change(node: Node, account: str, newest: Token) -> bool:
    """Tell whether a node may have a later JWT of an account than ``newest``, or may have deleted the account since.

    ``newest`` was chosen from all JWT files that were read, so a later JWT can only be in a file that was not read.
    """
    if not isinstance(node.account_files, Seen) or not isinstance(node.nats_config, Seen):
        # Without the node's files, anything is possible. But a node that is down does not count, because a push
        # could not ask it for its JWT either.
        return not node.is_down
    jwt_files = [file for file in node.account_files.value if file.account == account]
    if jwt_files:
        return any(file.is_unread for file in jwt_files)
    return _deletes_without_trace(node.nats_config.value) or _has_deleted_since(node, account, newest)


def _deletes_without_trace(config: NatsConfig) -> bool:
    """Tell whether the resolver has ``hard_delete``, with which it keeps no file of an account that it deletes."""
    return any(setting.key == "resolver.hard_delete" and setting.shown == "true" for setting in config.settings)


def _has_deleted_since(node: Node, account: str, newest: Token) -> bool:
    """Tell whether a node's resolver has deleted a JWT of an account that is at least as new as ``newest``."""
    deleted_tokens = node.store.value.deleted_accounts if isinstance(node.store, Seen) else ()
    return any(token.subject == account and _issue_time(token) >= _issue_time(newest) for token in deleted_tokens)


def _as_copy(push: ActionStep, cluster: Cluster, outdated_nodes: Sequence[Node]) -> ActionStep:
    """Turn the step that pushes a JWT into one that copies its file to the ``outdated_nodes``.

    A server that runs with an older JWT of the account in memory does not read the new file, so it must restart
    after the copy. If the safety gate refuses such a restart, the push is returned unchanged.
    """
    account = push["account"]
    changes_by_node = {}
    nodes_to_restart = []
    for node, change in zip(outdated_nodes, push.changes, strict=True):
        if _jwt_location(node, account):
            changes_by_node[node.name] = change
        if _may_have_jwt_in_memory(node, account, cluster):
            nodes_to_restart.append(node.name)
    for name in nodes_to_restart:
        if Gate(cluster, is_preview=True).gate_refusals((name,), Operation.RESTART):
            return push

    # The planner reads two parameters: it checks that the doctor can reach the files of "node", and may stop "nodes".
    first_node, *_ = changes_by_node
    restarts = [Restart(node=name) for name in nodes_to_restart]
    return replace(
        push,
        action="account.copy",
        parameters=(*push.parameters, ("node", first_node), ("nodes", ",".join(nodes_to_restart))),
        title=f"Copy the JWT of {account_label(cluster, account)} to {', '.join(changes_by_node)}",
        where=push["files"].replace("\n", ", "),
        changes=tuple(changes_by_node.values()),
        access=None,
        afterwards=tuple(dict.fromkeys((*push.afterwards, *restarts))),
        waits=push.waits or bool(restarts),
    )


def _may_have_jwt_in_memory(node: Node, account: str, cluster: Cluster) -> bool:
    """Tell whether a node that is not down has a JWT of the account which its server accepts.

    The server keeps such a JWT in memory, and does not notice that its file changes (nats-server, ``saveIfNewer``).
    """
    return not node.is_down and _is_trusted(_token_on(node, account), account, cluster)


def _has_unloaded_streams(node: Node, account: str) -> bool:
    """Tell whether a running server has streams of an account on disk, but has loaded none of them.

    A server loads stored streams only at its start. Its log must confirm that it has a problem with the account.
    """
    if not node.is_up:
        return False
    if not any(directory.account == account for directory in items_of(node.stream_directories)):
        return False
    loaded_streams = node.jetstream.value.streams if isinstance(node.jetstream, Seen) else ()
    if any(stream.account == account for stream in loaded_streams):
        return False
    return _logs_problem_with_account(node, account)


def _logs_problem_with_account(node: Node, account: str) -> bool:
    """Tell whether a node's log repeats a line about the account itself, not about a stream or a refused client."""
    for log in items_of(node.log):
        for line in log.repeated or ():
            if line.account == account and not line.stream and not line.is_refusal:
                return True
    return False


def _is_trusted(token: Token | None, account: str, cluster: Cluster) -> bool:
    """Tell whether the servers accept a JWT for an account, apart from its period of validity."""
    if token is None:
        return False
    timeless = replace(token, expires_at=None, not_before=None)
    return why_not_pushable(timeless, account, cluster) is None


def why_not_pushable(token: Token, account: str, cluster: Cluster) -> str | None:
    """Return the reason why a JWT must not be pushed; ``None`` if it may be."""
    if token.kind != "account" or token.subject != account:
        return "it is not a JWT of this account"
    if not token.signature_valid:
        return "its signature is not valid"
    if token.issuer not in trusted_signers(cluster):
        return "it is not signed by this cluster's operator"
    return untimely(token.expires_at, token.not_before, cluster.observed_at)


def _token_on(node: Node, account: str) -> Token | None:
    """Return the JWT that a node has for an account; ``None`` if none was read."""
    for claims in items_of(node.account_claims):
        if claims.key == account:
            return claims.token
    return None


def _lacks_newest(node: Node, account: str, token: Token | None, newest: Token) -> bool:
    """Tell whether a node needs the ``newest`` JWT of an account. ``token`` is the one that was read from the node."""
    if token is not None:
        return token.digest != newest.digest
    # No JWT was read. If the node lists the account and its files were not read, it may still have the JWT. If they
    # were read, the JWT is missing or damaged.
    is_listed = isinstance(node.accounts, Seen) and account in node.accounts.value
    return not is_listed or isinstance(node.account_files, Seen)


def _jwt_location(node: Node, account: str) -> str | None:
    """Return the location for an account's JWT in a node's resolver; ``None`` if that directory was not read."""
    if not isinstance(node.account_files, Seen):
        return None
    return location_of(node, f"{node.account_files.where}/{account}.jwt")


def _describe_token(token: Token | None, account: str, cluster: Cluster) -> str:
    """Describe a JWT for the plan: its time of issue, its fingerprint, and any reason not to push it."""
    if token is None:
        return "missing or unreadable"
    issued = "at an unknown time"
    if token.issued_at:
        issued = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(token.issued_at))
    description = f"issued {issued}, {token.digest[:12]}"
    if flaw := why_not_pushable(token, account, cluster):
        description += f" ({flaw})"
    return description


async def _push(step: ActionStep, action_io: ActionIO) -> str:
    """Validate the planned JWT again, back up the files of the resolvers, and push it to all of them."""
    server_count = int(step["servers"])
    client = client_of(action_io)
    accepted = 0

    async def send() -> None:
        """Send the JWT, and force a rewrite of the files if any resolver does not return it afterwards."""
        nonlocal accepted
        accepted = await _send_to_resolvers(action_io, jwt_text, server_count)
        stored = await look_up(client, step["account"], server_count)
        if stored != [jwt_text] * server_count:
            # A resolver skips a JWT with the same hash as the one that it wrote last, even if its file is damaged
            # since. So send the JWT with a newline, which changes the hash, and then send the exact JWT again.
            await _send_to_resolvers(action_io, jwt_text + b"\n", server_count)
            accepted = await _send_to_resolvers(action_io, jwt_text, server_count)

    async with editing(client, step["account"], _operator_keys(step)) as edit:
        jwt_text = await _fetch_planned_jwt(step, action_io, server_count)
        _require_valid(jwt_text, step, action_io.now)
        backups = await _back_up_files(step, action_io)
        action_io.began({"digest": step["digest"], "files": backups})
        try:
            await edit.push(decode(jwt_text, kind="account"), server_count, send=send)
        except JwtChangeError as error:
            raise RepairFailed(str(error)) from None
    # ``edit.push`` does not call ``send`` if another program has pushed a JWT meanwhile; the count then stays 0
    if not accepted:
        return "another program has pushed a JWT meanwhile"
    return f"{accepted} of {server_count} resolvers accepted the JWT"


async def _copy(step: ActionStep, action_io: ActionIO) -> str:
    """Validate the planned JWT again, back up the files of the resolvers, and write it into these files."""
    old_contents = {path: await action_io.read(path) for path in step["files"].split("\n")}
    source_content = await action_io.read(step["source"])
    candidates = [content for content in (source_content, *old_contents.values()) if content]
    jwt_text = _select_planned_jwt(candidates, step)
    _require_valid(jwt_text, step, action_io.now)
    backups = await _back_up_files(step, action_io)
    action_io.began({"digest": step["digest"], "files": backups})

    for path, old_content in old_contents.items():
        is_intact = _is_intact(old_content, step)
        if old_content is not None and not is_intact:
            # a damaged file may have another owner, so it is deleted: a new file belongs to the server's user
            await action_io.replace(path, old_content, None, keep=False)
        expected = old_content if is_intact else None
        await action_io.replace(path, expected, jwt_text, keep=False)
    return f"wrote {', '.join(old_contents)}"


def _operator_keys(step: ActionStep) -> list[str]:
    """Return the public keys that may sign an account JWT, as the plan has recorded them."""
    return step["trusted"].split("\n")


async def _fetch_planned_jwt(step: ActionStep, action_io: ActionIO, server_count: int) -> bytes:
    """Return the exact JWT that was planned, from its source file or else from a resolver."""
    candidates = []
    if step["source"]:
        source_content = await _read_if_reachable(action_io, step["source"])
        if source_content is not None:
            candidates.append(source_content)
    responses = await look_up(client_of(action_io), step["account"], server_count)
    if len(responses) < server_count:
        # a resolver that did not respond may have a newer JWT, which a push would overwrite
        raise RepairRefused(f"only {len(responses)} of {server_count} resolvers reported their JWT")
    return _select_planned_jwt([*candidates, *responses], step)


def _select_planned_jwt(contents: Iterable[bytes], step: ActionStep) -> bytes:
    """Return the JWT with the step's digest from the ``contents`` of files and resolver responses.

    Raises ``RepairRefused`` if it is missing, or if a trusted JWT with other claims is at least as new.
    """
    jwts = list(trusted_jwts(contents, step["account"], _operator_keys(step)))
    matching = [jwt for jwt in jwts if sha256(jwt.text.encode()).hexdigest() == step["digest"]]
    if not matching:
        raise RepairRefused("the cluster changed since the plan: the planned JWT no longer exists")
    planned = matching[0]
    for other in jwts:
        if issued_at(other) >= issued_at(planned) and claims_of(other) != claims_of(planned):
            raise RepairRefused("the cluster changed since the plan: the account has a newer JWT")
    return planned.text.encode()


def _require_valid(jwt_text: bytes, step: ActionStep, now: float) -> None:
    """Raise ``RepairRefused`` unless the operator has signed a JWT for the step's account, and it is valid ``now``."""
    jwt = decode(jwt_text, kind="account")
    is_authentic = jwt.subject == step["account"] and jwt.signature_valid and jwt.issuer in _operator_keys(step)
    if not is_authentic:
        raise RepairRefused("the JWT is not signed by this cluster's operator for the account")
    if flaw := untimely(jwt.expires_at, jwt.not_before, now):
        raise RepairRefused(f"cannot push the JWT: {flaw}")


async def _read_if_reachable(action_io: ActionIO, path: str) -> bytes | None:
    try:
        return await action_io.read(path)
    except (RepairRefused, DoctorError):
        return None  # the file is on a host without access


async def _back_up_files(step: ActionStep, action_io: ActionIO) -> dict[str, str | None]:
    """Back up the readable files that a step overwrites. Return each backup by path; ``None`` for a missing file."""
    backups: dict[str, str | None] = {}
    for path in filter(None, step["files"].split("\n")):
        try:
            content = await action_io.read(path)
        except (RepairRefused, DoctorError):
            continue
        backups[path] = None if content is None else action_io.keep(content)
    return backups


async def _send_to_resolvers(action_io: ActionIO, jwt_text: bytes, server_count: int) -> int:
    """Send a JWT to all resolvers, and return how many have accepted it. Raises ``RepairFailed``."""
    confirmed, refusals = await client_of(action_io).change_all(UPDATE, jwt_text, server_count)
    if refusals:
        raise RepairFailed(f"a resolver refused the JWT: {refusals[0]}")
    if not confirmed:
        raise RepairFailed("no resolver responded")
    return confirmed


async def _undo(step: ActionStep, before: Mapping[str, Any], action_io: ActionIO) -> str:
    """Restore the JWT files of the resolvers after a push or a copy, and delete those that the step has created.

    ``before["files"]`` has the backup of each file by path; ``None`` if the file did not exist. A file that someone
    else has changed since the step is never overwritten.
    """
    backups: Mapping[str, str | None] = before.get("files") or {}
    if not backups:
        raise RepairRefused("resolvers keep the pushed JWT, and their files could not be read")
    old_contents = await _read_backups(action_io, backups)
    unrestored = await _read_unrestored_files(action_io, old_contents)
    restorable = _select_restorable(step, unrestored, old_contents)

    action_io.began({"files": dict.fromkeys(restorable, step["digest"])})
    for path, content in restorable.items():
        await action_io.replace(path, content, old_contents[path], keep=False)
    skipped_paths = [path for path in unrestored if path not in restorable]
    results = [f"restored {', '.join(path for path in backups if path not in skipped_paths)}"]
    results += (f"{path} changed meanwhile, and was not restored" for path in skipped_paths)
    return "; ".join(results)


async def _read_backups(action_io: ActionIO, backups: Mapping[str, str | None]) -> dict[str, bytes | None]:
    """Return the former content of each file by path, from its backup; ``None`` for a file that did not exist."""
    return {path: None if backup is None else await _read_backup(action_io, backup) for path, backup in backups.items()}


async def _read_unrestored_files(
    action_io: ActionIO, old_contents: Mapping[str, bytes | None]
) -> dict[str, bytes | None]:
    """Return the present content of each file that differs from its old content. Raises ``RepairRefused`` if none does.

    An earlier undo that failed midway may already have restored some of the files.
    """
    unrestored = {}
    for path, old_content in old_contents.items():
        content = await action_io.read(path)
        if content != old_content:
            unrestored[path] = content
    if not unrestored:
        raise RepairRefused("nothing to undo: all files have their former content")
    return unrestored


def _select_restorable(
    step: ActionStep, contents: Mapping[str, bytes | None], old_contents: Mapping[str, bytes | None]
) -> dict[str, bytes | None]:
    """Return those files whose present ``contents`` are still as the step has left them.

    If any other file has changed, the undo of a push is refused with ``RepairRefused``. A copy can have ended midway
    because of just such a change, so its undo is refused only if no file can be restored.
    """
    restorable = {
        path: content for path, content in contents.items() if _is_result_of(step, content, old_contents[path])
    }
    changed_paths = [path for path in contents if path not in restorable]
    can_undo_in_part = step.action == copy.name and bool(restorable)
    if changed_paths and not can_undo_in_part:
        raise RepairRefused(f"{changed_paths[0]} changed after the repair")
    return restorable


def _is_result_of(step: ActionStep, content: bytes | None, old_content: bytes | None) -> bool:
    """Tell whether a step explains the present ``content`` of a file. A copy first removes a damaged file."""
    if content is not None:
        return sha256(content.rstrip(b"\r\n")).hexdigest() == step["digest"]
    return step.action == copy.name and not _is_intact(old_content, step)


def _is_intact(content: bytes | None, step: ActionStep) -> bool:
    """Tell whether a file has a JWT of the step's account that the operator has signed."""
    return any(trusted_jwts([content or b""], step["account"], _operator_keys(step)))


async def _read_backup(action_io: ActionIO, path: str) -> bytes:
    content = await action_io.read(path)
    if content is None:
        raise RepairRefused(f"{path}, the backup copy, is missing")
    return content


push = Action(
    name="account.push",
    title="Push the newest valid JWT of an account to all resolvers",
    plan=_plan,
    apply=_push,
    undo=_undo,
    needs_quorum=False,
    pushes_jwt=True,
)

copy = replace(
    push,
    name="account.copy",
    title="Copy the newest valid JWT of an account to other nodes",
    apply=_copy,
    pushes_jwt=False,
    is_batchable=True,
)
