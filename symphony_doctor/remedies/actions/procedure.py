"""Procedures on several nodes: the commands of a remedy, executed in their order as people would.

Nothing is deleted. What is replaced is renamed first, and an undo gives it its name back. A command that only a person
can execute, such as one that needs the credentials of a tenant, makes the whole procedure one for people.
"""

from __future__ import annotations

import asyncio
import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from enum import StrEnum
from typing import Any, Final

import msgspec
from msgspec import Struct
from msgspec.structs import replace

from symphony_doctor.errors import DoctorError
from symphony_doctor.formats.nats.config.option_kinds import duration
from symphony_doctor.model.action import Action, ActionIO, Refusal, RepairFailed, RepairRefused, Step
from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.command import EDITOR, Command, Operation, SettingChange, without_sudo
from symphony_doctor.model.finding import Remedy, Risk
from symphony_doctor.remedies.actions.config import edited
from symphony_doctor.safety.only_copies import Holdings, OnlyCopy
from symphony_doctor.safety.refusal import danger_words

PROCEDURE: Final = "nodes.procedure"

_MARK: Final = re.compile(r"(?<=\.before-)\d{8}-\d{6}")
"""The time in the name of what is moved aside: each report has another one."""

_STEP: Final = "STEP"
_LOOKS: Final = frozenset({"ls", "find", "findmnt", "df", "du", "journalctl", "cat", "grep", "stat"})
_CHANGES: Final = frozenset({"mv", "cp", "mkdir", "tar"})
_EDITS: Final = frozenset({"set", "add", "remove"})
_SERVICES: Final = {"systemctl": 1, "docker": 2}
"""Service managers, with the place of what they are to do among their arguments."""

_WAIT: Final = ("symphony-doctor", "run", "--select")


class Kind(StrEnum):
    """What one instruction does."""

    SERVICE = "service"
    RUN = "run"
    SEND = "send"
    CONFIGURE = "configure"
    EDIT = "edit"
    WAIT = "wait"
    PAUSE = "pause"


class Instruction(Struct, frozen=True):
    """One command as it is executed. ``other`` is the node that reads what ``node`` sends, with ``reading``."""

    kind: Kind
    node: str = ""
    arguments: tuple[str, ...] = ()
    other: str = ""
    reading: tuple[str, ...] = ()
    change: SettingChange | None = None


class Replaced(Struct, frozen=True):
    """A path of a node that a procedure replaces, and its former content's name; ``is_new`` where there was none."""

    node: str
    path: str
    kept: str
    is_new: bool = False


def is_procedure(remedy: Remedy) -> bool:
    """Tell whether a remedy is more than looks, one action or a restart: a change on nodes, or a wait."""
    commands = [each for each in remedy.commands if isinstance(each, Command) and not each.is_shell_line]
    if remedy.action is not None or not commands or len(commands) < len(remedy.commands):
        return False
    # servers repair some faults by themselves, and a repair waits for that
    return all(without_sudo(each.arguments)[:3] == _WAIT for each in commands) or any(
        each.configuration_of is not None
        or each.operation is Operation.STOP
        or without_sudo(each.arguments)[:1] in {(name,) for name in _CHANGES}
        for each in commands
    )


def parameters_of(remedy: Remedy) -> dict[str, str]:
    """Return what the action is given for a remedy."""
    found = instructions(remedy.commands)
    if isinstance(found, Refusal):
        return {"refused": found.reason}
    return {
        "title": remedy.title,
        "risk": remedy.risk,
        "instructions": _MARK.sub(_STEP, msgspec.json.encode(found).decode()),
    }


def instructions(commands: Iterable[Command | str]) -> tuple[Instruction, ...] | Refusal:
    """Translate commands for people; refuse what cannot be executed without one."""
    found: list[Instruction] = []
    configured: set[str | None] = set()
    for command in commands:
        if isinstance(command, str):
            return Refusal("the doctor does not run its commands. Run them by hand")
        if command.arguments[:1] == (EDITOR,) and command.change is None and command.node in configured:
            continue  # names and addresses are set already
        each = _instruction(command)
        if isinstance(each, Refusal):
            return each
        if command.configuration_of is not None:
            configured.add(command.node)
        # the same for another service manager, or two times the same wait
        if each is not None and each != (found[-1] if found else None):
            found.append(each)
    return tuple(found)


def _instruction(command: Command) -> Instruction | Refusal | None:
    node, words = command.node or "", without_sudo(command.arguments)
    if command.configuration_of is not None:
        return Instruction(Kind.CONFIGURE, node, (command.configuration_of,))
    if command.withheld:
        return Refusal(command.withheld)
    if command.change is not None and command.change.operation in _EDITS:
        # where it stands in the file is for people
        return Instruction(Kind.EDIT, node, words[1:], change=replace(command.change, line=0, old=""))
    if words[:1] == (EDITOR,):
        return Refusal(f"edit {' and '.join(words[1:])} by hand")
    if not words or (words[0] in _LOOKS and not command.then):
        return None
    if words[0] in _SERVICES and command.operation is not None:
        return Instruction(Kind.SERVICE, node, (words[_SERVICES[words[0]]],))
    if words[:3] == _WAIT:
        return Instruction(Kind.WAIT, arguments=(words[3], words[words.index("--wait") + 1]))
    if words[0] == "sleep":
        return Instruction(Kind.PAUSE, arguments=words[1:2])
    return _changing(command, node, words)


def _changing(command: Command, node: str, words: tuple[str, ...]) -> Instruction | Refusal:
    """Translate a command that changes files, on the host that ``ssh`` names where it does."""
    if words[0] == "ssh" and not command.pipe:
        node, words = words[1], without_sudo(words[2:])
    if words[:1] not in {(name,) for name in _CHANGES} or command.then or command.input:
        return Refusal(f"do this by hand: {command.comment or words[0]}")
    if not command.pipe:
        return Instruction(Kind.RUN, node, words)
    other, reading = node, without_sudo(command.pipe)
    if reading[0] == "ssh":
        other, reading = reading[1], without_sudo(reading[2:])
    return Instruction(Kind.SEND, node, words, other, reading)


def _plan(parameters: Mapping[str, str], cluster: Cluster) -> tuple[Step, ...] | Refusal:
    if "instructions" not in parameters:
        return Refusal(parameters.get("refused", "the proposal has no instructions"))
    every = msgspec.json.decode(parameters["instructions"], type=tuple[Instruction, ...])
    unknown = [name for each in every for name in (each.node, each.other) if name and cluster.node(name) is None]
    if unknown:
        return Refusal(f"{unknown[0]} is not a node of the cluster")
    # a node that is only copied from keeps running, also during an undo
    changed = (each.other or each.node for each in every if each.kind is not Kind.RUN or each.arguments[0] != "cp")
    nodes = tuple(dict.fromkeys(filter(None, changed)))
    running = [node.name for node in cluster.nodes if node.is_up]
    services = ((Operation(each.arguments[0]), each.node) for each in every if each.kind is Kind.SERVICE)
    lost = Holdings(cluster).lost_in_turn(services)
    risk = Risk.DESTRUCTIVE if any(isinstance(each, OnlyCopy) for each in lost) else Risk(parameters["risk"])
    costs = (f"loses {each.words}" if isinstance(each, OnlyCopy) else danger_words(each) for each in lost)
    return (
        Step(
            action=PROCEDURE,
            parameters=(
                ("instructions", parameters["instructions"]),
                ("nodes", ",".join(nodes)),
                ("running", ",".join(name for name in running if name in nodes)),
            ),
            title=parameters["title"],
            where=", ".join(nodes) or "the cluster",
            changes=(*_described(every), *costs),
            risk=risk,
            confirm=nodes[0] if risk is Risk.DESTRUCTIVE else "",
        ),
    )


def _described(every: Iterable[Instruction]) -> Iterator[str]:
    for each in every:
        words = " ".join(each.arguments)
        if each.kind is Kind.SERVICE:
            yield f"{each.node}: {words} Symphony"
        elif each.kind is Kind.CONFIGURE:
            yield f"{each.node}: copy symphony.config and nats.config from {words}, but keep its own name and addresses"
        elif change := each.change:
            yield f"{each.node}: {words}: {change.operation} {change.key} {change.value}"
        elif each.kind is Kind.SEND:
            yield f"{each.node}: {words} | {each.other}: {' '.join(each.reading)}"
        elif each.kind is Kind.RUN:
            yield f"{each.node}: {words}"
        elif each.kind is Kind.WAIT:
            yield f"wait up to {each.arguments[1]} until {each.arguments[0]} finds no problem"


async def _apply(step: Step, action_io: ActionIO) -> str:
    text = step["instructions"].replace(f".before-{_STEP}", f".before-{action_io.mark}")
    every = msgspec.json.decode(text, type=tuple[Instruction, ...])
    if all(each.kind is Kind.WAIT for each in every):
        for each in every:
            await _execute(each, {}, action_io)
        return "the servers repaired it by themselves"
    # whatever cannot be composed is found out before anything is changed
    contents = await _contents(every, action_io)
    replaced = await _replaced(every, contents, action_io)
    nodes, running = (tuple(filter(None, step[name].split(","))) for name in ("nodes", "running"))
    action_io.began({"replaced": msgspec.to_builtins(replaced), "nodes": nodes, "running": running})
    has_started = False
    try:
        for each, files in zip(every, contents, strict=True):
            has_started |= each.kind is Kind.SERVICE and each.arguments != ("stop",)
            await _execute(each, files, action_io)
    except DoctorError as error:
        if has_started:
            raise RepairFailed(f"{error}. `symphony-doctor fix undo {action_io.mark}` restores all files") from None
        await _put_back(replaced, nodes, running, action_io)
        raise RepairFailed(f"{error}; all files were restored") from None
    return f"{len(replaced)} files and directories were replaced; the old ones are kept"


async def _contents(every: Sequence[Instruction], action_io: ActionIO) -> list[Mapping[str, bytes]]:
    """Return the files that each instruction writes, by path."""
    replaced = frozenset(each.node for each in every if each.kind is Kind.CONFIGURE)
    found: list[Mapping[str, bytes]] = []
    latest: dict[tuple[str, str], bytes] = {}
    for each in every:
        if each.kind is Kind.CONFIGURE:
            found.append(await action_io.configuration(each.node, each.arguments[0], replaced))
        elif each.change is not None:
            node = action_io.node(each.node)
            path = node.path(each.arguments[0])
            content = latest.get((each.node, path)) or await node.read(path)
            if content is None:
                raise RepairRefused(f"{path} no longer exists")
            found.append({path: edited(content, path, each.change)})
        else:
            found.append({})
        latest |= {(each.node, path): content for path, content in found[-1].items()}
    return found


async def _replaced(
    every: Iterable[Instruction], contents: Iterable[Mapping[str, bytes]], action_io: ActionIO
) -> tuple[Replaced, ...]:
    """Return what a procedure replaces, each path of a host once: as it is before the first instruction."""
    found: dict[tuple[str, str], Replaced] = {}
    for each, files in zip(every, contents, strict=True):
        name = each.other or each.node
        if each.kind is Kind.RUN and each.arguments[0] == "mv":
            node = action_io.node(name)
            *paths, target = (word for word in each.arguments[1:] if not word.startswith("-"))
            for path in map(node.path, paths):
                kept = f"{target}{path.rpartition('/')[2]}" if target.endswith("/") else target
                found.setdefault((node.host, path), Replaced(name, path, node.path(kept)))
            continue
        new = {path: f"{path}.before-{action_io.mark}" for path in files}
        if each.kind is Kind.SEND or (each.kind is Kind.RUN and each.arguments[0] == "cp"):
            target = each.reading[each.reading.index("-C") + 1] if each.reading else each.arguments[-1]
            path = action_io.node(name).path(target)
            new[path] = f"{path}.copy-{action_io.mark}"
        for path, kept in new.items():
            node = action_io.node(name)
            if (node.host, path) not in found:
                found[node.host, path] = Replaced(name, path, kept, is_new=not await node.exists(path))
    return tuple(found.values())


async def _execute(each: Instruction, files: Mapping[str, bytes], action_io: ActionIO) -> None:
    if each.kind is Kind.WAIT:
        checks, within = each.arguments
        await action_io.until_healthy(checks.split(","), duration(within) or 0.0)
        return
    if each.kind is Kind.PAUSE:
        await asyncio.sleep(float(each.arguments[0]))
        return
    node = action_io.node(each.node)
    if each.kind is Kind.SERVICE:
        for verb in ("stop", "start") if each.arguments == ("restart",) else each.arguments:
            await node.control(verb)
    elif each.kind is Kind.SEND:
        await action_io.send(each.node, each.arguments, each.other, each.reading)
    elif each.kind is Kind.RUN and each.arguments[0] == "cp":
        await node.copy(*map(node.path, each.arguments[-2:]))
    elif each.kind is Kind.RUN:
        await node.execute(each.arguments)
    for path, content in files.items():
        await node.write(path, content, f"{path}.before-{action_io.mark}")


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


async def _undo(_step: Step, before: Mapping[str, Any], action_io: ActionIO) -> str:
    replaced = msgspec.convert(before["replaced"], type=tuple[Replaced, ...])
    if not replaced:
        raise RepairRefused("nothing to undo: no file was replaced")
    action_io.began(before)
    await _put_back(replaced, before["nodes"], before["running"], action_io)
    return f"{len(replaced)} files and directories of {', '.join(before['nodes'])} were restored"


procedure = Action(
    name=PROCEDURE,
    title="Stop nodes, replace files or directories, and start the nodes again",
    plan=_plan,
    apply=_apply,
    undo=_undo,
    needs_quorum=False,
    repairs_identity=True,
)
