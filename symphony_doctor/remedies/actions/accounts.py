"""The action that pushes the newest valid JWT of an account to every resolver.

CLAIMS.UPDATE accepts expired, older and foreign JWTs with code 200, so this module validates the JWT first. A resolver
compares a pushed JWT with the one that it last wrote, not with its file. So it does not rewrite a deleted or damaged
file. To force that, the JWT is pushed with a trailing newline, which changes its hash, and then again without.
"""

from __future__ import annotations

import time
from collections.abc import Iterable, Mapping
from hashlib import sha256
from typing import Any

from symphony_doctor.errors import DoctorError
from symphony_doctor.formats.nats.jwt import decode, untimely
from symphony_doctor.formats.nats.jwt_change import claims_of, issued_at, trusted_jwts
from symphony_doctor.jetstream.resolvers import LOOKUP, UPDATE, look_up
from symphony_doctor.model.action import Access, Action, ActionIO, Refusal, RepairFailed, RepairRefused, Step
from symphony_doctor.model.cluster import Cluster, Node
from symphony_doctor.model.evidence import Seen
from symphony_doctor.model.finding import Risk
from symphony_doctor.model.identity import Token
from symphony_doctor.model.keys import system_account, trusted_signers
from symphony_doctor.remedies.actions._words import (
    account_words,
    client_of,
    location_of,
    missing_parameters,
    running_nodes,
)


def _plan(parameters: Mapping[str, str], cluster: Cluster) -> tuple[Step, ...] | Refusal:
    lacking = missing_parameters(parameters, "account")
    system = system_account(cluster)
    if lacking or system is None:
        return Refusal(lacking or "the system account is unknown")
    if not running_nodes(cluster):
        return Refusal("no server is known to be up")
    key = parameters["account"]
    tokens = {node.name: token for node in cluster.nodes if (token := _held(node, key)) is not None}
    valid = [token for token in tokens.values() if push_obstacle(token, key, cluster) is None]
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
    source = next(
        (path for node in cluster.nodes if tokens.get(node.name) == newest and (path := _path(node, key))), ""
    )
    return (
        Step(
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
            access=Access(system, (UPDATE, LOOKUP.format(key))),
        ),
    )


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
    claims = node.account_claims.value if isinstance(node.account_claims, Seen) else ()
    return next((account.token for account in claims if account.key == key), None)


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
    text = await _text(step, action_io, servers)
    _judge(text, step, action_io.now)
    action_io.began({"digest": step["digest"], "files": await _before(step, action_io)})
    taken = await _push(action_io, text, servers)
    if await look_up(client_of(action_io), step["account"], servers) != [text] * servers:
        await _push(action_io, text + b"\n", servers)
        taken = await _push(action_io, text, servers)
    return f"{taken} of {servers} resolvers accepted the JWT"


async def _text(step: Step, action_io: ActionIO, servers: int) -> bytes:
    """Return the exact JWT that was planned, from its source file or else from a resolver."""
    source = await _read(action_io, step["source"]) if step["source"] else None
    candidates = [] if source is None else [source]
    response = await look_up(client_of(action_io), step["account"], servers)
    if len(response) < servers:
        # a resolver that did not respond may have a newer JWT, which a push would overwrite
        raise RepairRefused(f"only {len(response)} of {servers} resolvers reported their JWT")
    candidates += response
    for content in candidates:
        text = content.rstrip(b"\r\n")
        if sha256(text).hexdigest() == step["digest"]:
            newer = _newer(candidates, text, step)
            if newer:
                raise RepairRefused("the cluster changed since the plan: the account has a newer JWT")
            return text
    raise RepairRefused("the cluster changed since the plan: the planned JWT no longer exists")


def _newer(candidates: Iterable[bytes], text: bytes, step: Step) -> bool:
    """Tell whether a push would replace a JWT that is not older."""
    chosen = decode(text)
    return any(
        issued_at(other) >= issued_at(chosen) and claims_of(other) != claims_of(chosen)
        for other in trusted_jwts(candidates, step["account"], step["trusted"].split("\n"))
    )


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
)
