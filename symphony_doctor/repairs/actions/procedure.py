"""Applies the typed steps of a remedy, in their order.

Nothing is deleted. A replaced file is renamed first, and an undo renames it back. If one step needs a person, such as
one with the credentials of a tenant, the whole remedy is refused.
"""

from __future__ import annotations

import asyncio
import posixpath
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any, Final, TypeAlias, assert_never

import msgspec
from msgspec import Struct
from msgspec.structs import replace

from symphony_doctor.changes.session import GateRefused
from symphony_doctor.derivation.rebuilding import derive_files
from symphony_doctor.errors import DoctorError
from symphony_doctor.formats.patterns import lazy_pattern
from symphony_doctor.model.action import (
    PROCEDURE,
    REBUILDS,
    Action,
    ActionIO,
    Refusal,
    RepairFailed,
    RepairRefused,
    Step,
)
from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.command import doctor_command
from symphony_doctor.model.finding import Remedy, Risk
from symphony_doctor.model.plan import UNNUMBERED
from symphony_doctor.model.steps import (
    AnyStep,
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
    OkToStop,
    Pause,
    Restart,
    Start,
    Stop,
    Verbatim,
    Wait,
)
from symphony_doctor.model.words import join_names, plural
from symphony_doctor.repairs.actions._owners import change_owner, former_owners, restore_owners
from symphony_doctor.repairs.actions.config import edited
from symphony_doctor.safety.only_copies import Holdings, OnlyCopy
from symphony_doctor.safety.refusal import danger_words
from symphony_doctor.safety.server_files import ONLY_TESTED, untested, versions_in
from symphony_doctor.steps.render import MOVE_EXISTING, tar_members

_Executable: TypeAlias = (
    Stop | Start | Restart | Move | MoveAside | MakeDirectory | CopyFiles | CopyConfiguration | Edit | Wait | Pause
    | DeriveConfiguration | MoveTorn | ChangeOwner
)  # fmt: skip
_EDITS: Final = frozenset({"set", "unset", "add", "remove", "replace"})
_IN_STORE: Final = lazy_pattern(r"(?:^|/)jetstream/(?:A[A-Z2-7]{55}|[^/]+/(?:streams|_js_))(?:/|$)")
_PARTS_AT_ONCE: Final = 200
_NO_VERSION: Final = (
    f"no server responds, so the NATS version is unknown. {ONLY_TESTED}. If the log shows one of these, run the "
    "printed commands by hand"
)


class Replaced(Struct, frozen=True):
    """A ``path`` that a procedure replaces, and its backup ``kept``. With ``is_new``, the path did not exist."""

    node: str
    path: str
    kept: str
    is_new: bool = False


class FormerOwners(Struct, frozen=True):
    """A directory whose entries a procedure gives to another user. The file ``kept`` lists their former owners."""

    node: str
    path: str
    kept: str


def _stays_down(nodes: Sequence[str]) -> str:
    state = f"{nodes[0]} stays stopped, because its store may still be torn"
    if len(nodes) > 1:
        state = f"{join_names(nodes)} stay stopped, because a store may still be torn"
    return f"{state}. {doctor_command('run')} shows the next step"


def is_repeatable(steps: str) -> bool:
    """Tell whether a new plan continues the encoded steps of a procedure, wherever they were interrupted.

    That holds for the rebuild of one node, which leaves no step half done and moves nothing that it needs later.
    """
    try:
        every = _decoded(steps)
    except msgspec.DecodeError:
        return False
    copies = [step for step in every if isinstance(step, CopyFiles)]
    is_adding = all(step.members for step in copies)
    return (
        is_adding and len(_nodes(every)) == 1 and not any(isinstance(step, Move | CopyConfiguration) for step in every)
    )


def is_irreversible(steps: str) -> bool:
    """Tell whether the encoded steps of a procedure replace vanished stores, which an undo would empty again."""
    try:
        return _moves_torn_parts(_decoded(steps)) and not is_repeatable(steps)
    except msgspec.DecodeError:
        return False


def _nodes(steps: Iterable[_Executable]) -> tuple[str, ...]:
    """Return the nodes that some steps change. A node that is only copied from keeps running, also during an undo."""
    names = (step.to if isinstance(step, CopyFiles) else step.node for step in steps)
    return tuple(dict.fromkeys(filter(None, names)))


def is_procedure(remedy: Remedy) -> bool:
    """Return whether a remedy without an action stops nodes or changes their files, or only waits for the servers."""
    steps = remedy.procedure
    if remedy.action is not None or not steps:
        return False
    return all(isinstance(each, Wait) and each.codes for each in steps) or any(
        isinstance(each, Stop | Move | MoveTorn | ChangeOwner | MakeDirectory | CopyFiles | CopyConfiguration)
        for each in steps
    )


def parameters_of(remedy: Remedy) -> dict[str, str]:
    """Return the parameters of the action for a remedy: its steps, or why a person must take them."""
    found: list[_Executable] = []
    for step in remedy.procedure:
        if reason := _why_by_hand(step):
            return {"refused": reason}
        if isinstance(step, _Executable):
            found.append(replace(step, heading="", discards=None))
    try:
        steps = msgspec.json.encode(found).decode()
    except UnicodeEncodeError:
        return {"refused": "a file name is not valid UTF-8. Do this by hand"}
    return {"title": remedy.title, "risk": remedy.risk, "steps": steps, REBUILDS: remedy.rebuilds}


def _why_by_hand(step: AnyStep) -> str:
    if isinstance(step, OkToStop):
        return step.refusal
    if isinstance(step, Edit) and (step.change is None or step.change.operation not in _EDITS):
        return f"edit {' and '.join(step.files)} by hand"
    if isinstance(step, Verbatim):
        command = step.command
        return command.withheld or (
            "the doctor does not run its commands. Run them by hand" if command.arguments else ""
        )
    if isinstance(step, _Executable) or step.only_reads:
        return ""
    return f"do this by hand: {step.heading}" if step.heading else "one of its commands needs a person"


def steps_in(step: Step) -> tuple[_Executable, ...]:
    """Return the typed steps of a planned step; none unless it is a procedure."""
    return _decoded(step["steps"]) if step.action == PROCEDURE else ()


def _decoded(text: str) -> tuple[_Executable, ...]:
    return msgspec.json.decode(text, type=tuple[_Executable, ...])


def _plan(parameters: Mapping[str, str], cluster: Cluster) -> tuple[Step, ...] | Refusal:
    if "steps" not in parameters:
        return Refusal(parameters.get("refused", "the remedy has no steps"))
    every = _decoded(parameters["steps"])
    nodes = _nodes(every)
    unknown = [name for name in (*nodes, *(each.node for each in every)) if name and cluster.node(name) is None]
    if unknown:
        return Refusal(f"{unknown[0]} is not a node of the cluster")
    if any(map(_changes_part_of_store, every)):
        versions = versions_in(cluster)
        if reason := untested(versions) if versions else _NO_VERSION:
            return Refusal(reason)
    running = [node.name for node in cluster.nodes if node.is_up]
    lost = Holdings(cluster).lost_in_turn((each.operation, each.node) for each in every if each.operation and each.node)
    risk = Risk.DESTRUCTIVE if any(isinstance(each, OnlyCopy) for each in lost) else Risk(parameters["risk"])
    costs = (f"loses {each.words}" if isinstance(each, OnlyCopy) else danger_words(each) for each in lost)
    return (
        Step(
            action=PROCEDURE,
            parameters=(
                ("nodes", ",".join(nodes)),
                ("running", ",".join(name for name in running if name in nodes)),
                ("steps", parameters["steps"]),
                *([(REBUILDS, parameters[REBUILDS])] if parameters.get(REBUILDS) else []),
            ),
            title=parameters["title"],
            where=", ".join(nodes) or "the cluster",
            changes=(
                *(f"{each.node}: {text}" if each.node else text for each in every for text in _words(each)),
                *costs,
            ),
            risk=risk,
            confirm=nodes[0] if risk is Risk.DESTRUCTIVE else "",
        ),
    )


def _changes_part_of_store(step: _Executable) -> bool:
    """Tell whether a step relies on the layout of a store. To move or copy a whole store does not."""
    if isinstance(step, MoveTorn):
        return True
    if isinstance(step, CopyFiles):
        return any(_IN_STORE.search(f"{_marked(step.target)}/{each}") for each in step.members or ("",))
    return isinstance(step, Move) and any(_IN_STORE.search(_marked(each)) for each in (step.path, step.target))


def _marked(path: str | Aside, mark: str = UNNUMBERED) -> str:
    return path.marked(mark) if isinstance(path, Aside) else path


def _words(step: _Executable) -> Iterator[str]:  # noqa: C901 - one case for each type
    """Yield the description of a step for the plan."""
    if isinstance(step, Stop | Start | Restart):
        yield f"{'start' if isinstance(step, Start) else step.operation} Symphony"
    elif isinstance(step, Move):
        yield f"move {step.path} to {_marked(step.target)}"
    elif isinstance(step, MoveTorn):
        yield f"move what is left of {plural(len(step.parts), 'torn part')} of {step.store} to {_marked(step.target)}"
    elif isinstance(step, ChangeOwner):
        yield f"give {step.path}{' and its content' if step.is_tree else ''} to user {step.user}"
    elif isinstance(step, CopyFiles):
        what = f"{', '.join(step.members)} in " if step.members not in {(), (".",)} else ""
        yield f"copy {what}{_marked(step.path)} to {_marked(step.target)} on {step.to}"
    elif isinstance(step, CopyConfiguration):
        yield f"copy symphony.config and nats.config from {step.source}, but keep its own name and addresses"
    elif isinstance(step, DeriveConfiguration):
        yield from (f"derive {damaged.file} from {join_names(damaged.sources)}" for damaged in step.files)
    elif isinstance(step, Edit) and (change := step.change):
        yield f"{step.files[0]}: {change.operation} {change.key} {change.value}"
    elif isinstance(step, Wait):
        yield f"wait up to {step.minutes}m until {step.codes} finds no problem"
    elif isinstance(step, Pause):
        yield f"wait {step.seconds} s"


async def _apply(step: Step, action_io: ActionIO) -> str:
    every = _decoded(step["steps"])
    if all(isinstance(each, Wait) for each in every):
        for each in every:
            await _execute(each, {}, action_io)
        return "the servers repaired it by themselves"
    # compose all files first, so that an error comes before any change
    contents = await _contents(every, action_io)
    replaced = await _replaced(every, contents, action_io)
    nodes, running = (tuple(filter(None, step[name].split(","))) for name in ("nodes", "running"))
    owners = [await _record_owners(each, action_io) for each in every if isinstance(each, ChangeOwner)]
    before = {"replaced": replaced, "owners": owners, "nodes": nodes, "running": running}
    action_io.began(msgspec.to_builtins(before))
    # another node may need a repair of its own, which comes next
    awaited = nodes[0] if is_repeatable(step["steps"]) else ""
    has_started = False
    stopped = list[str]()
    try:
        for each, files in zip(every, contents, strict=True):
            has_started |= isinstance(each, Start | Restart)
            await _execute(each, files, action_io, awaited)
            stopped += [each.node or ""] if isinstance(each, Stop) else []
    except DoctorError as error:
        if has_started:
            raise RepairFailed(f"{error}. {doctor_command('fix undo', action_io.mark)} restores all files") from None
        if isinstance(error, GateRefused):
            nodes, running = tuple(stopped), tuple(name for name in running if name in stopped)
        if stopped and _moves_torn_parts(every):
            raise RepairFailed(f"{error}. {_stays_down(stopped)}") from None
        if replaced or stopped:
            await _put_back(replaced, nodes, running, action_io)
        raise RepairFailed(f"{error}; all files were restored" if replaced else str(error)) from None
    return _result(every, replaced)


def _result(steps: Sequence[_Executable], replaced: Sequence[Replaced]) -> str:
    results = []
    if any(isinstance(step, ChangeOwner) for step in steps):
        results.append("corrected the owner of the data")
    if _moves_torn_parts(steps):
        results.append("the node copies its torn parts from the other nodes")
    if replaced or not results:
        results.append(f"replaced {plural(len(replaced), 'path')}; the old content is kept")
    return "; ".join(results)


def _moves_torn_parts(steps: Iterable[_Executable]) -> bool:
    return any(isinstance(step, MoveTorn) for step in steps)


async def _record_owners(step: ChangeOwner, action_io: ActionIO) -> FormerOwners:
    name = step.node or ""
    node = action_io.node(name)
    return FormerOwners(name, node.path(step.path), action_io.keep(await former_owners(node, step)))


async def _contents(every: Sequence[_Executable], action_io: ActionIO) -> list[Mapping[str, bytes]]:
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


async def _replaced(
    every: Sequence[_Executable], contents: Iterable[Mapping[str, bytes]], action_io: ActionIO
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
            found.setdefault((node.host, path), Replaced(name, path, node.path(_marked(each.target, mark)), is_new))
        elif isinstance(each, CopyFiles):
            path = action_io.node(name).path(_marked(each.target, mark))
            new[path] = f"{path}.copy-{mark}"
        for path, kept in new.items():
            node = action_io.node(name)
            if (node.host, path) not in found:
                found[node.host, path] = Replaced(name, path, kept, is_new=not await node.exists(path))
    return tuple(found.values())


async def _execute(  # noqa: C901 - one case for each type
    step: _Executable, files: Mapping[str, bytes], action_io: ActionIO, awaited: str = ""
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
            target = node.path(_marked(step.target, action_io.mark))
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
    path = node.path(_marked(step.path, action_io.mark))
    target = other.path(_marked(step.target, action_io.mark))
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


async def _put_back(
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


async def _undo(step: Step, before: Mapping[str, Any], action_io: ActionIO) -> str:
    replaced = msgspec.convert(before["replaced"], type=tuple[Replaced, ...])
    owners = msgspec.convert(before.get("owners", ()), type=tuple[FormerOwners, ...])
    is_refilled = is_repeatable(step["steps"]) and _moves_torn_parts(_decoded(step["steps"]))
    if is_irreversible(step["steps"]):
        raise RepairRefused("an undo would start these nodes with empty stores, which can outvote the data")
    if not replaced and not owners and not is_refilled:
        raise RepairRefused("nothing to undo: no file was replaced")
    action_io.began(before)
    nodes = before["nodes"]
    running = before["running"]
    results = []
    if replaced:
        await _put_back(replaced, nodes, () if is_refilled else running, action_io)
        results.append(f"restored {plural(len(replaced), 'path')} on {', '.join(nodes)}")
    elif owners and not running:
        await _put_back((), nodes, (), action_io)
    for former in reversed(owners):
        await restore_owners(action_io.node(former.node), former.path, await action_io.read(former.kept) or b"")
    if owners:
        results.append(f"restored the former owners on {', '.join(nodes)}")
    if is_refilled:
        results.append("the torn parts of the store stay aside, because a server could lead with them")
    if is_refilled and replaced:
        results.append(_stays_down(nodes))
    return "; ".join(results)


procedure = Action(
    name=PROCEDURE,
    title="Stop nodes, replace files or directories, and start the nodes again",
    plan=_plan,
    apply=_apply,
    undo=_undo,
    needs_quorum=False,
    repairs_identity=True,
    reveals_faults=True,
    stops_are_gated=True,
    undo_stops_all_nodes=True,
)
