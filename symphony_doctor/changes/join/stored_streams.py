"""The stream directories of a node, and those that a join would omit because no server reports them.

A server does not load the streams of an account whose JWT has expired or was deleted. If a new cluster does not know
them, it deletes them once the JWT is back.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable
from typing import Final

from symphony_doctor.changes.derivation.node_files import NodeConfiguration, PlannedNode
from symphony_doctor.changes.jetstream.server_reports import StreamRecord
from symphony_doctor.changes.join.context import JoinFailed
from symphony_doctor.changes.nodes import files
from symphony_doctor.common.errors import InputError
from symphony_doctor.model.command import doctor_command, shell_line
from symphony_doctor.model.lookup import by_key
from symphony_doctor.model.words import first_few, plural

_MAX_NAMES: Final = 3

_Key = tuple[str, str]
"""The account and the name of a stream."""


async def stored_streams(node: NodeConfiguration) -> set[_Key]:
    """Return account and name of each stream directory in the store of a node."""
    script = (
        '[ -d "$1/jetstream" ] || exit 0; cd -- "$1/jetstream" || exit; '
        'for d in */streams/*/; do [ ! -d "$d" ] || printf "%s\\0" "$d"; done'
    )
    output = await node.shell.run(script, node.store, what=f"list {node.store}")
    return {_key_of(path) for path in output.decode("utf-8", "replace").split("\0") if path}


async def require_all_served(primary: PlannedNode, streams: Collection[StreamRecord]) -> None:
    """Raise ``InputError`` if the join would lose a stream of the primary, whose server reports ``streams``.

    That happens if a served file stream is not on its disk, if the account of a stored stream has no JWT, or if the
    disk has a stream that the server does not serve.
    """
    store = primary.before.store
    stored = await stored_streams(primary.before)
    if missing := [stream.name for stream in streams if stream.is_file and stream.key not in stored]:
        raise InputError(
            f"{primary.name} serves {len(missing)} streams that are not in {store}, such as {missing[0]}. A "
            f"restart loses them. {doctor_command('run')} shows how to keep them"
        )
    if orphaned := await _without_jwt((primary,), stored):
        raise InputError(await _orphan_refusal(primary, orphaned, streams))
    if unserved := stored - {stream.key for stream in streams}:
        raise InputError(
            f"{primary.name} has streams on its disk that its server does not serve: {_describe(unserved)}. "
            "A cluster would delete them. Check its log, and restart it if the account's JWT was renewed. "
            f"If they are not needed, move their directories out of {store}/jetstream"
        )


def require_all_recorded(primary: str, directories: Iterable[str], streams: Iterable[StreamRecord]) -> None:
    """Raise ``JoinFailed`` if the ``streams`` for the new cluster lack one of the stopped primary's ``directories``.

    The plan cannot rule that out: during an interruption, the primary can restart without loading an account.
    """
    if unrecorded := {_key_of(path) for path in directories} - {stream.key for stream in streams}:
        raise JoinFailed(
            f"{primary} has not loaded {_describe(unrecorded)}. A cluster would delete that data. "
            "The plan of a new join shows how to keep it"
        )


async def orphan_warning(members: Collection[PlannedNode]) -> str:
    """Return a warning if nodes of a cluster have streams of an account without a JWT; else an empty string."""
    stored: set[_Key] = set()
    for node in members:
        stored |= await stored_streams(node.before)
    orphaned = await _without_jwt(members, stored)
    if not orphaned:
        return ""
    return (
        f"WARNING: streams of accounts without a JWT are not moved, scaled or compared: {_describe(orphaned)}. "
        f"{doctor_command('run')} shows how to keep or delete them (AC005)."
    )


async def _without_jwt(nodes: Iterable[PlannedNode], streams: Iterable[_Key]) -> set[_Key]:
    """Return the streams whose account is in no resolver directory; none if the resolvers keep no files."""
    jwt_files: set[str] = set()
    for node in nodes:
        jwt_files.update(name for name in await node.shell.names(node.before.accounts) if name.endswith(".jwt"))
    if not jwt_files:
        return set()
    return {(account, name) for account, name in streams if f"{account}.jwt" not in jwt_files}


async def _orphan_refusal(primary: PlannedNode, orphaned: Collection[_Key], served: Iterable[StreamRecord]) -> str:
    """Return the message that refuses a join because the primary has streams of accounts without a JWT.

    It says how to keep the streams, and has a command for each account that moves its directory out of the store.
    """
    accounts = {account for account, _ in orphaned}
    # a server keeps the streams of an expired account open until it stops
    restart = f"restart {primary.name}, then " if any(stream.account in accounts for stream in served) else ""
    lines = [
        (
            f"{primary.name} has streams of {plural(len(accounts), 'account')} whose JWT has expired or was deleted: "
            f"{_describe(orphaned)}. A cluster would delete them when the JWT returns."
        ),
        (
            f"If an account is still needed, push its renewed JWT and restart {primary.name}. "
            f"Otherwise {restart}move its directory out of the store on {primary.name}:"
        ),
    ]
    folder = f"{primary.before.store}/jetstream"
    for account in sorted(accounts):
        moves = await files.move_commands(primary.shell, f"{folder}/{account}", f"{folder}.{account}", is_moved=True)
        lines.append("  " + " && ".join(shell_line("sudo", *move.printed) for move in moves))
    return "\n".join(lines)


def _describe(streams: Iterable[_Key]) -> str:
    """Name the first few streams of the first few accounts."""
    names_by_account = by_key(sorted(streams))
    parts = (f"{first_few(names, _MAX_NAMES)} (account {account})" for account, names in names_by_account.items())
    return first_few(parts, _MAX_NAMES)


def _key_of(directory: str) -> _Key:
    """Return the stream of a path that begins with ``ACCOUNT/streams/NAME``."""
    account, _, name = directory.split("/")[:3]
    return account, name
