"""The actions that give every resolver the newest valid JWT of an account: by a push, or else by a copy of its file.

CLAIMS.UPDATE accepts expired, older and foreign JWTs with code 200, so this module validates the JWT first. A resolver
compares a pushed JWT with the one that it last wrote, not with its file. So it does not rewrite a deleted or damaged
file. To force that, the JWT is pushed with a trailing newline, which changes its hash, and then again without.
"""

from __future__ import annotations

import time
from collections.abc import Iterable, Mapping, Sequence
from hashlib import sha256
from typing import Any

from msgspec.structs import replace

from symphony_doctor.errors import DoctorError
from symphony_doctor.formats.nats.jwt import decode, untimely
from symphony_doctor.formats.nats.jwt_change import JwtChangeError, claims_of, issued_at, trusted_jwts
from symphony_doctor.jetstream.account_edit import editing
from symphony_doctor.jetstream.resolvers import DELETE, LOOKUP, UPDATE, look_up
from symphony_doctor.model.action import Access, Action, ActionIO, Refusal, RepairFailed, RepairRefused, Step
from symphony_doctor.model.cluster import Cluster, Node
from symphony_doctor.model.command import Operation
from symphony_doctor.model.evidence import Seen
from symphony_doctor.model.finding import Risk
from symphony_doctor.model.identity import Token
from symphony_doctor.model.keys import system_account, trusted_signers
from symphony_doctor.model.lookup import items_of
from symphony_doctor.model.steps import Restart
from symphony_doctor.repairs.actions._words import (
    account_words,
    client_of,
    location_of,
    missing_parameters,
    running_nodes,
)
from symphony_doctor.safety.gate import Gate


def _plan(parameters: Mapping[str, str], cluster: Cluster) -> tuple[Step, ...] | Refusal:
    lacking = missing_parameters(parameters, "account")
    system = system_account(cluster)
    if lacking or system is None:
        return Refusal(lacking or "the system account is unknown")
    if not running_nodes(cluster):
        return Refusal("no server is known to be up")
    key = parameters["account"]
    tokens = {node.name: token for node in cluster.nodes if (token := _held(node, key)) is not None}
    files = {tokens[it.name]: path for it in reversed(cluster.nodes) if it.name in tokens and (path := _path(it, key))}
    if not tokens and parameters.get("file") == "symphony.config":
        configs = ((it, it.symphony_config.value) for it in cluster.nodes if isinstance(it.symphony_config, Seen))
        files = {each.value: location_of(node, config.path) for node, config in configs for each in config.tokens}
    valid = [token for token in (*tokens.values(), *files) if push_obstacle(token, key, cluster) is None]
    if not valid:
        reasons = sorted({why for token in tokens.values() if (why := push_obstacle(token, key, cluster))})
        return Refusal(f"no node has a valid JWT of the account: {'; '.join(reasons) or 'none found'}")
    newest = max(valid, key=lambda token: token.issued_at or 0)
    if any(token.issued_at == newest.issued_at and token.digest != newest.digest for token in valid):
        return Refusal("two different JWTs of the account were issued in the same second; the correct one is unknown")
    lacking_nodes = [node for node in cluster.nodes if _differs(node, key, tokens.get(node.name), newest)]
    if not lacking_nodes:
        return Refusal("all resolvers already have the newest JWT of the account")
    paths = tuple(path for node in lacking_nodes if (path := _path(node, key)) is not None)
    source = files.get(newest, "")
    restarts = tuple(Restart(node=node.name) for node in lacking_nodes if _started_without(node, key))
    step = Step(
        action="account.push",
        parameters=(
            ("account", key),
            ("digest", newest.digest),
            ("servers", str(len(running_nodes(cluster)))),
            ("source", source),
            ("files", "\n".join(paths)),
            ("trusted", "\n".join(sorted(trusted_signers(cluster)))),
        ),
        title=f"Push the JWT of {account_words(cluster, key)} to all resolvers",
        where=f"resolvers of {', '.join(node.name for node in lacking_nodes)}",
        changes=tuple(
            f"{node.name}: {_words(tokens.get(node.name), key, cluster)} -> {_words(newest, key, cluster)}"
            for node in lacking_nodes
        ),
        risk=Risk.SAFE,
        access=Access(system, (UPDATE, DELETE, LOOKUP.format(key))),
        afterwards=restarts,
        waits=bool(restarts),
    )
    if not source or not _files_suffice(cluster, key, newest):
        return (step,)
    if any(_is_trusted(it, key, cluster) and (it.issued_at or 0) > (newest.issued_at or 0) for it in tokens.values()):
        return Refusal("the newest JWT of the account is not valid now, which can be a lock. Reissue it if it is not")
    return (_as_copy(step, cluster, lacking_nodes),)


def _files_suffice(cluster: Cluster, key: str, newest: Token) -> bool:
    """Tell whether a JWT can be copied instead: the system account is missing, and the files show enough."""
    # only the system account can ask a resolver
    if any(isinstance(node.resolver_accounts, Seen) for node in cluster.nodes):
        return False
    for node in cluster.nodes:
        files = node.account_files
        config = node.nats_config
        store = node.store
        if not isinstance(files, Seen) or not isinstance(config, Seen):
            # it may have a newer JWT, or have deleted the account; a node that is down cannot be asked either
            if node.is_down:
                continue
            return False
        own = [each for each in files.value if each.account == key]
        # such a deletion leaves no file behind
        is_hard = any((each.key, each.shown) == ("resolver.hard_delete", "true") for each in config.value.settings)
        deleted = store.value.deleted_accounts if isinstance(store, Seen) else ()
        was_deleted = any(it.subject == key and (it.issued_at or 0) >= (newest.issued_at or 0) for it in deleted)
        if any(each.is_unread for each in own) or (not own and (is_hard or was_deleted)):
            return False
    return any(_path(node, key) and _held(node, key) != newest for node in cluster.nodes)


def _as_copy(push: Step, cluster: Cluster, lacking: Sequence[Node]) -> Step:
    """Turn a push into a copy of the file, which a server reads whenever it does not have the account in memory.

    Once the file is new, no exchange replaces an older JWT in memory (``saveIfNewer``), and no check sees it. So that
    copy is made only with a restart. If the gate does not agree to one, the push stays.
    """
    key = push["account"]
    changes = {node.name: words for node, words in zip(lacking, push.changes, strict=True) if _path(node, key)}
    stale = [node.name for node in lacking if not node.is_down and _is_trusted(_held(node, key), key, cluster)]
    if any(Gate(cluster, is_preview=True).objections((name,), Operation.RESTART) for name in stale):
        return push
    return replace(
        push,
        action="account.copy",
        parameters=(*push.parameters, ("node", next(iter(changes))), ("nodes", ",".join(stale))),
        title=f"Copy the JWT of {account_words(cluster, key)} to {', '.join(changes)}",
        where=push["files"].replace("\n", ", "),
        changes=tuple(changes.values()),
        access=None,
        afterwards=tuple(dict.fromkeys((*push.afterwards, *(Restart(node=name) for name in stale)))),
        waits=push.waits or bool(stale),
    )


def _started_without(node: Node, key: str) -> bool:
    """Tell whether a server has not loaded the stored streams of an account. It does so only at its start."""
    if not node.is_up or all(each.account != key for each in items_of(node.stream_directories)):
        return False
    if isinstance(node.jetstream, Seen) and any(each.account == key for each in node.jetstream.value.streams):
        return False
    lines = (each for log in items_of(node.log) for each in log.repeated or ())
    return any(each.account == key and not (each.stream or each.is_refusal) for each in lines)


def _is_trusted(token: Token | None, key: str, cluster: Cluster) -> bool:
    """Tell whether the servers accept a JWT, at least at some time."""
    return token is not None and push_obstacle(replace(token, expires_at=None, not_before=None), key, cluster) is None


def push_obstacle(token: Token, key: str, cluster: Cluster) -> str | None:
    """Return the reason why a JWT must not be pushed; ``None`` if it may be."""
    if token.kind != "account" or token.subject != key:
        return "it is not a JWT of this account"
    if not token.signature_valid:
        return "its signature is not valid"
    if token.issuer not in trusted_signers(cluster):
        return "it is not signed by this cluster's operator"
    return untimely(token.expires_at, token.not_before, cluster.observed_at)


def _held(node: Node, key: str) -> Token | None:
    return next((account.token for account in items_of(node.account_claims) if account.key == key), None)


def _differs(node: Node, key: str, token: Token | None, newest: Token) -> bool:
    if token is not None:
        return token.digest != newest.digest
    # a server that lists the account may have the JWT, unless its files were read and show that it is damaged
    listed = isinstance(node.accounts, Seen) and key in node.accounts.value
    return not listed or isinstance(node.account_files, Seen)


def _path(node: Node, key: str) -> str | None:
    files = node.account_files
    return location_of(node, f"{files.where}/{key}.jwt") if isinstance(files, Seen) else None


def _words(token: Token | None, key: str, cluster: Cluster) -> str:
    if token is None:
        return "missing or unreadable"
    flaw = push_obstacle(token, key, cluster)
    issued = (
        time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(token.issued_at)) if token.issued_at else "at an unknown time"
    )
    return f"issued {issued}, {token.digest[:12]}" + (f" ({flaw})" if flaw else "")


async def _apply(step: Step, action_io: ActionIO) -> str:
    servers = int(step["servers"])
    client = client_of(action_io)
    taken = 0

    async def send() -> None:
        nonlocal taken
        taken = await _push(action_io, text, servers)
        if await look_up(client, step["account"], servers) != [text] * servers:
            await _push(action_io, text + b"\n", servers)
            taken = await _push(action_io, text, servers)

    async with editing(client, step["account"], step["trusted"].split("\n")) as edit:
        text = await _text(step, action_io, servers)
        _judge(text, step, action_io.now)
        action_io.began({"digest": step["digest"], "files": await _before(step, action_io)})
        try:
            await edit.push(decode(text, kind="account"), servers, send=send)
        except JwtChangeError as error:
            raise RepairFailed(str(error)) from None
    return f"{taken} of {servers} resolvers accepted the JWT" if taken else "another program has pushed a JWT meanwhile"


async def _copy(step: Step, action_io: ActionIO) -> str:
    old = {path: await action_io.read(path) for path in step["files"].split("\n")}
    text = _planned([*filter(None, (await action_io.read(step["source"]), *old.values()))], step)
    _judge(text, step, action_io.now)
    action_io.began({"digest": step["digest"], "files": await _before(step, action_io)})
    for path, content in old.items():
        is_used = any(trusted_jwts([content or b""], step["account"], step["trusted"].split("\n")))
        if content is not None and not is_used:
            # whoever damaged it may own it; a new file belongs to the server's user
            await action_io.replace(path, content, None, keep=False)
        await action_io.replace(path, content if is_used else None, text, keep=False)
    return f"wrote {', '.join(old)}"


async def _text(step: Step, action_io: ActionIO, servers: int) -> bytes:
    """Return the exact JWT that was planned, from its source file or else from a resolver."""
    source = await _read(action_io, step["source"]) if step["source"] else None
    candidates = [] if source is None else [source]
    response = await look_up(client_of(action_io), step["account"], servers)
    if len(response) < servers:
        # a resolver that did not respond may have a newer JWT, which a push would overwrite
        raise RepairRefused(f"only {len(response)} of {servers} resolvers reported their JWT")
    return _planned([*candidates, *response], step)


def _planned(contents: Iterable[bytes], step: Step) -> bytes:
    """Return the planned JWT in some contents, unless it would replace one that is not older."""
    jwts = list(trusted_jwts(contents, step["account"], step["trusted"].split("\n")))
    chosen = next((each for each in jwts if sha256(each.text.encode()).hexdigest() == step["digest"]), None)
    if chosen is None:
        raise RepairRefused("the cluster changed since the plan: the planned JWT no longer exists")
    if any(issued_at(other) >= issued_at(chosen) and claims_of(other) != claims_of(chosen) for other in jwts):
        raise RepairRefused("the cluster changed since the plan: the account has a newer JWT")
    return chosen.text.encode()


def _judge(text: bytes, step: Step, now: float) -> None:
    jwt = decode(text, kind="account")
    if jwt.subject != step["account"] or not jwt.signature_valid or jwt.issuer not in step["trusted"].split("\n"):
        raise RepairRefused("the JWT is not signed by this cluster's operator for the account")
    flaw = untimely(jwt.expires_at, jwt.not_before, now)
    if flaw:
        raise RepairRefused(f"cannot push the JWT: {flaw}")


async def _read(action_io: ActionIO, path: str) -> bytes | None:
    try:
        return await action_io.read(path)
    except (RepairRefused, DoctorError):
        return None  # the file is on a host without access


async def _before(step: Step, action_io: ActionIO) -> dict[str, str | None]:
    """Back up the readable files that the servers will overwrite. Return the backup of each path."""
    kept: dict[str, str | None] = {}
    for path in filter(None, step["files"].split("\n")):
        try:
            content = await action_io.read(path)
        except (RepairRefused, DoctorError):
            continue
        kept[path] = None if content is None else action_io.keep(content)
    return kept


async def _push(action_io: ActionIO, text: bytes, servers: int) -> int:
    confirmed, refusals = await client_of(action_io).change_all(UPDATE, text, servers)
    if refusals or not confirmed:
        raise RepairFailed(f"a resolver refused the JWT: {refusals[0]}" if refusals else "no resolver responded")
    return confirmed


async def _undo(step: Step, before: Mapping[str, Any], action_io: ActionIO) -> str:
    files: Mapping[str, str | None] = before.get("files") or {}
    if not files:
        raise RepairRefused("resolvers keep the pushed JWT, and their files could not be read")
    old = {path: None if kept is None else await _kept(action_io, kept) for path, kept in files.items()}
    # an undo that failed midway has already restored some files
    current = {path: content for path in files if (content := await action_io.read(path)) != old[path]}
    if not current:
        raise RepairRefused("nothing to undo: all files have their former content")
    for path, content in current.items():
        if content is None or sha256(content.rstrip(b"\r\n")).hexdigest() != step["digest"]:
            raise RepairRefused(f"{path} changed after the repair")
    action_io.began({"files": dict.fromkeys(current, step["digest"])})
    for path, content in current.items():
        await action_io.replace(path, content, old[path], keep=False)
    return f"restored {', '.join(files)}"


async def _kept(action_io: ActionIO, path: str) -> bytes:
    content = await action_io.read(path)
    if content is None:
        raise RepairRefused(f"{path}, the backup copy, is missing")
    return content


push = Action(
    name="account.push",
    title="Push the newest valid JWT of an account to all resolvers",
    plan=_plan,
    apply=_apply,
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
