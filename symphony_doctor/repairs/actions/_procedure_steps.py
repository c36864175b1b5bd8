"""The work of a procedure on the nodes: prepare its files, execute single steps, and restore the replaced paths."""

from __future__ import annotations

import asyncio
import posixpath
from collections.abc import Iterable, Mapping, Sequence
from typing import Final, TypeAlias, assert_never

from msgspec import Struct

from symphony_doctor.derivation.rebuilding import derive_files
from symphony_doctor.errors import DoctorError
from symphony_doctor.model.action import (
    ActionIO,
    RepairFailed,
    RepairRefused,
)
from symphony_doctor.model.plan import UNNUMBERED
from symphony_doctor.model.steps import (
    Aside,
    ChangeOwner,
    CopyConfiguration,
    CopyFiles,
    DeriveConfiguration,
    Edit,
    MakeDirectory,
    Move,
    MoveAside,
    MoveTorn,
    Pause,
    Restart,
    Start,
    Stop,
    Wait,
)
from symphony_doctor.repairs.actions._config_edits import edited
from symphony_doctor.repairs.actions._owners import change_owner
from symphony_doctor.steps.render import MOVE_EXISTING, tar_members

Executable: TypeAlias = (
    Stop | Start | Restart | Move | MoveAside | MakeDirectory | CopyFiles | CopyConfiguration | Edit | Wait | Pause
    | DeriveConfiguration | MoveTorn | ChangeOwner
)  # fmt: skip

_PARTS_AT_ONCE: Final = 200


class Replaced(Struct, frozen=True):
    """A ``path`` that a procedure replaces, and its backup ``kept``. With ``is_new``, the path did not exist."""

    node: str
    path: str
    kept: str
    is_new: bool = False


def marked_path(path: str | Aside, mark: str = UNNUMBERED) -> str:
    return path.marked(mark) if isinstance(path, Aside) else path


async def compose_contents(every: Sequence[Executable], action_io: ActionIO) -> list[Mapping[str, bytes]]:
    """Return the files that each step writes, by path."""
    replaced = frozenset(each.node or "" for each in every if isinstance(each, CopyConfiguration))
    found: list[Mapping[str, bytes]] = []
    latest: dict[tuple[str | None, str], bytes] = {}
    for each in every:
        if isinstance(each, CopyConfiguration):
            found.append(await action_io.configuration(each.node or "", each.source, replaced))
        elif isinstance(each, DeriveConfiguration):
            found.append({file.path: file.content for file in await derive_files(each, action_io.node)})
        elif isinstance(each, Edit) and each.change is not None:
            node = action_io.node(each.node or "")
            path = node.path(each.files[0])
            content = latest.get((each.node, path)) or await node.read(path)
            if content is None:
                raise RepairRefused(f"{path} no longer exists")
            found.append({path: edited(content, path, each.change)})
        else:
            found.append({})
        latest |= {(each.node, path): content for path, content in found[-1].items()}
    return found


async def paths_to_replace(
    every: Sequence[Executable], contents: Iterable[Mapping[str, bytes]], action_io: ActionIO
) -> tuple[Replaced, ...]:
    """Return the paths that a procedure replaces, once for each host, in their state before the first step."""
    found: dict[tuple[str, str], Replaced] = {}
    mark = action_io.mark
    for each, files in zip(every, contents, strict=True):
        name = each.to if isinstance(each, CopyFiles) else each.node or ""
        new = {path: f"{path}.before-{mark}" for path in files}
        if isinstance(each, Move):
            node = action_io.node(name)
            path = node.path(each.path)
            # a directory that is made only so that the move succeeds belongs to root, and must not come back
            is_new = MakeDirectory(each.path, node=name) in every and not await node.exists(path)
            found.setdefault((node.host, path), Replaced(name, path, node.path(marked_path(each.target, mark)), is_new))
        elif isinstance(each, CopyFiles):
            path = action_io.node(name).path(marked_path(each.target, mark))
            new[path] = f"{path}.copy-{mark}"
        for path, kept in new.items():
            node = action_io.node(name)
            if (node.host, path) not in found:
                found[node.host, path] = Replaced(name, path, kept, is_new=not await node.exists(path))
    return tuple(found.values())


async def execute_step(  # noqa: C901 - one case for each type
    step: Executable, files: Mapping[str, bytes], action_io: ActionIO, awaited: str = ""
) -> None:
    """Take one step. A wait concerns the ``awaited`` node, else the whole cluster."""
    if isinstance(step, Wait):
        await action_io.until_healthy(step.codes.split(","), step.minutes * 60.0, awaited)
        return
    if isinstance(step, Pause):
        await asyncio.sleep(step.seconds)
        return
    node = action_io.node(step.node or "")
    match step:
        case Stop() | Start() | Restart():
            for verb in {Stop: ("stop",), Start: ("start",), Restart: ("stop", "start")}[type(step)]:
                await node.control(verb)
        case Move():
            target = node.path(marked_path(step.target, action_io.mark))
            await node.execute(("mkdir", "-p", posixpath.dirname(target)))
            await node.execute(("mv", "-T", node.path(step.path), target))
        case MoveTorn():
            await _move_torn(step, action_io)
        case ChangeOwner():
            await change_owner(node, step)
        case MakeDirectory():
            await node.execute(("mkdir", "-p", node.path(step.path)))
        case CopyFiles():
            await _copy(step, action_io)
        case CopyConfiguration() | DeriveConfiguration() | Edit():
            for path, content in files.items():
                await node.write(path, content, f"{path}.before-{action_io.mark}")
        case _:
            assert_never(step)


async def _move_torn(step: MoveTorn, action_io: ActionIO) -> None:
    node = action_io.node(step.node or "")
    store = node.path(step.store)
    target = node.path(step.target.marked(action_io.mark))
    for first in range(0, len(step.parts), _PARTS_AT_ONCE):
        parts = step.parts[first : first + _PARTS_AT_ONCE]
        await node.run(MOVE_EXISTING, store, target, *parts, what=f"move the torn parts of {store}")


async def _copy(step: CopyFiles, action_io: ActionIO) -> None:
    node = action_io.node(step.node or "")
    other = action_io.node(step.to)
    path = node.path(marked_path(step.path, action_io.mark))
    target = other.path(marked_path(step.target, action_io.mark))
    destination = target
    if not step.members:
        if node.host == other.host:
            await node.copy(path, target)
            return
        if not await other.exists(target):
            # only a complete copy gets the name: a server would start with half of a store
            destination = f"{target}.part"
            await other.execute(("rm", "-rf", "--", destination))
        await other.execute(("mkdir", "-p", destination))
    pack = ("tar", "-C", path, "-c", *tar_members(step.members))
    await action_io.send(step.node or "", pack, step.to, ("tar", "-C", destination, "-xp"))
    if destination != target:
        await other.execute(("mv", "-T", destination, target))


async def restore_paths(
    replaced: Sequence[Replaced], nodes: Iterable[str], running: Iterable[str], action_io: ActionIO
) -> None:
    for name in nodes:
        await action_io.node(name).control("stop")
    for each in reversed(replaced):
        await action_io.node(each.node).put_back(each.path, each.kept, is_new=each.is_new)
    failures = []
    for name in running:
        try:
            await action_io.node(name).control("start")
        except DoctorError as error:
            failures.append(str(error))
    if failures:
        raise RepairFailed(f"all files were restored, but {'; '.join(failures)}")
