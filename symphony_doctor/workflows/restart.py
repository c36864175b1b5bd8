"""The command ``restart``: choose the nodes, show what it costs, ask, and restart them under the locks."""

from __future__ import annotations

import time
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import nullcontext
from enum import StrEnum
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from symphony_doctor.changes.leaders import meta_leader
from symphony_doctor.changes.node_shell import NodeShell
from symphony_doctor.changes.restart_record import RestartRecord, open_record
from symphony_doctor.changes.restarter import Phase, Restarter, RestartFailed, in_order, operation_for
from symphony_doctor.changes.session import Change, ChangeSession, Declined, GateRefused, Outdated
from symphony_doctor.changes.system_access import KeyFailed, KeyPlan, adding_key, lacks_system_account, plan_key
from symphony_doctor.changes.unfinished_work import WorkFile, identity_of
from symphony_doctor.errors import UsageError
from symphony_doctor.formats.printable import one_line
from symphony_doctor.join.text import wrapped
from symphony_doctor.model import timing
from symphony_doctor.model.action import Refusal
from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.command import Operation, confirmation
from symphony_doctor.model.evidence import Seen
from symphony_doctor.model.keys import trusted_signers
from symphony_doctor.model.lookup import node_of
from symphony_doctor.model.words import first_few, plural
from symphony_doctor.reports._words import listing
from symphony_doctor.safety.blind_restart import is_blind, is_cut_off, lacking_files
from symphony_doctor.safety.gate import Consent, Gate, Ground, Objection
from symphony_doctor.safety.recovery import server_id
from symphony_doctor.safety.removal import TOLERANT
from symphony_doctor.workflows.access_step import (
    diagnosis,
    keys_lines,
    offer,
    ssh_option,
)
from symphony_doctor.workflows.begun_work import restart_work

FAILED = 1
INCOMPLETE = 3

_ELECTIONS: Final = 2 * timing.ELECTION
"""Seconds for which the gate waits for leaders: a refusal halfway costs more than the wait."""

_MAX_LOSSES: Final = 20
_COSTS: Final = {
    "--allow-pause": "With --allow-pause, streams with 1 or 2 replicas pause with their node.",
    "--allow-unknown": "With --allow-unknown, unseen streams may pause, or lose data in memory.",
    "--system-key": "With --system-key, the first restart adds a signing key to the system account,\n"
    "so that the doctor sees all streams. The key stays until `fix undo`.",
}
_REACH: Final = "Use --ssh or --node, or run this command on each host in turn"


class RestartOptions(Struct, frozen=True):
    """The options of ``restart``. Without ``names``, all nodes are meant. ``within`` is in seconds."""

    names: tuple[str, ...]
    command: str
    consent: Consent
    within: float
    resumes: bool


class State(StrEnum):
    """The state of a node in the result."""

    PLANNED = "planned"
    RESTARTED = "restarted"
    SKIPPED = "skipped"
    """an earlier call has restarted it"""
    REFUSED = "refused"
    FAILED = "failed"
    UNREACHABLE = "unreachable"


class NodeResult(Struct):
    """A node in the output of ``--json``. ``commands`` control its service, ``objections`` are those of the gate."""

    name: str
    state: State
    version_before: str | None
    version: str | None
    commands: tuple[str, ...] = ()
    objections: tuple[str, ...] = ()


class Result(Struct):
    """The output of ``--json``. ``message`` is the last one that a person sees."""

    status: int
    dry_run: bool
    message: str
    nodes: list[NodeResult]


class RollingRestart:
    """One call of ``restart``."""

    def __init__(self, session: ChangeSession, options: RestartOptions) -> None:
        self._session = session
        self._options = options
        self._tell = session.dialogue.tell
        session.elections = min(options.within, _ELECTIONS)
        self._nodes: dict[str, NodeResult] = {}
        self._consent = options.consent
        self._key: KeyPlan | None = None

    async def run(self) -> Result:
        """Plan, confirm and restart. Raises ``UsageError`` and ``LockedError`` before anything is changed."""
        session = self._session
        options = self._options
        _, cluster = await session.diagnose()
        shells = session.shells
        unread = [name for name in options.names if name not in shells and cluster.node(name)]
        if unread and ssh_option(session):
            raise UsageError(f"{listing(unread)} cannot be restarted from here.\n{self._next_step(options.names)}")
        names = _chosen(cluster, shells, options)
        record = self._record(cluster, names)
        begun = {name for name in names if _has_begun(record, cluster, name, options.command)}
        done = {name for name, each in record.last.items() if each.phase == Phase.DONE and node_of(cluster, name).is_up}
        left = in_order(cluster, (name for name in names if name not in done), begun)
        turns = [name for name in left if not (name in begun and node_of(cluster, name).is_up)]
        first = self._plan_access(turns)
        left = in_order(cluster, sorted(left, key=lambda name: name != first), begun)
        others = [] if options.names else [node.name for node in cluster.nodes if node.name not in shells]
        for name in (*sorted(done), *left, *others):
            state = State.SKIPPED if name in done else State.PLANNED if name in left else State.UNREACHABLE
            self._nodes[name] = NodeResult(name, state, _version(cluster, name), None)
        for name in left:
            self._nodes[name].commands = _commands(shells[name], cluster, options.command, has_begun=name in begun)
        objections = await self._objections(left, begun)
        self._show(shells, objections, self._notes(record, begun - done))
        if refusal := self._refusal(objections, turns):
            step = self._next_step([*turns, *others])
            return self._result(FAILED, f"{refusal}{step}\nNothing was changed.")
        if self._session.options.dry_run:
            return self._result(0, "Dry run: nothing was changed.")
        consent = self._with_losses(objections)
        if self._in_state(State.REFUSED):
            return self._result(FAILED, "Nothing was changed.")
        try:
            async with session.change() as change:
                if self._record(cluster, names).last != record.last:
                    raise UsageError("another symphony-doctor has restarted nodes since the plan. Nothing was changed")
                return await self._recorded_restart(change, consent, record, left, begun)
        except (Declined, Outdated, KeyFailed, GateRefused, RestartFailed) as error:
            return self._result(FAILED, f"{error}.")

    def _record(self, cluster: Cluster, names: Iterable[str]) -> RestartRecord:
        options = self._options
        identity = identity_of(cluster)
        return open_record(
            self._session.journal, names, options.command, identity=identity, now=time.time(), resumes=options.resumes
        )

    def _needed(self, names: Sequence[str]) -> list[str]:
        """Return the options that these restarts need for their pauses and their access, beyond the given ones."""
        session = self._session
        cluster = self._session.cluster
        given = self._options.consent
        gate = Gate(cluster, is_preview=True)
        up = [each for each in cluster.nodes if each.name in names and each.is_up]
        serving = [each.name for each in up if gate.serves((each.name,))]
        pauses = any(gate.stopping((name,)).stopped_consumers for name in serving) or any(
            each.stream.config.num_replicas < TOLERANT and name in each.stream.listed_by | each.stream.assigned
            for name in serving
            for each in gate.stopping((name,)).unavailable
        )
        needed = ["--allow-pause"] if pauses and not given.pauses else []
        if given.unknown or not is_blind(cluster) or not any(gate.stopping((name,)).unknown for name in serving):
            return needed
        # the others work without such a node, and it may be unable to pass a key on
        if all(is_cut_off(cluster, each) and not lacking_files(cluster, each) for each in up):
            return needed if self._key else [*needed, "--allow-unknown"]
        can_add = lacks_system_account(cluster, session.access) and session.access.holders(
            trusted_signers(cluster), cluster
        )
        return [*needed, "--system-key"] if can_add and not session.options.system_key else needed

    def _plan_access(self, turns: Sequence[str]) -> str:
        """Plan the key and the consent that options give or a terminal proposes. Return the node of the key."""
        session = self._session
        cluster = self._session.cluster
        given = self._consent
        proposed = self._needed(turns) if session.dialogue.can_ask else []
        pauses = "--allow-pause" in proposed
        unknown = "--allow-unknown" in proposed
        self._consent = replace(given, pauses=given.pauses or pauses, unknown=given.unknown or unknown)
        if (session.options.system_key or "--system-key" in proposed) and lacks_system_account(cluster, session.access):
            if isinstance(key := plan_key(cluster, session.access, session.shells, turns), Refusal):
                self._tell("\n".join(wrapped(f"Cannot add the key: {key.reason}.")))
            else:
                self._key = key
        return self._key.node if self._key else ""

    def _next_step(self, names: Sequence[str]) -> str:
        """Return the command with all options that these restarts need; if none would work, the one that shows why."""
        session = self._session
        cluster = self._session.cluster
        ssh = ssh_option(self._session)
        names = [name for name in in_order(cluster, names) if ssh or name in session.shells]
        needed = self._needed(names)
        gate = Gate(cluster, is_preview=True)
        sees = self._consent.unknown or session.options.system_key or bool({*needed} - {"--allow-pause"})
        consent = Consent(pauses=True, unknown=sees, losses=frozenset(names))
        away = _away(cluster)
        # while a node is away, only its own restart can be judged
        judged = [name for name in names if name in away] or names
        if any(name not in session.shells or lacking_files(cluster, node_of(cluster, name)) for name in names):
            needed[:0] = ssh
        if needed and not any(gate.without_consent((name,), Operation.RESTART, consent) for name in judged):
            costs = (_COSTS[each] for each in needed if each in _COSTS and not session.dialogue.can_ask)
            return "\n".join((*costs, offer(session, needed)))
        causes = "".join(f"{name} is {'cut off' if node_of(cluster, name).is_up else 'down'}. " for name in away)
        return f"{causes}To find the cause, run:\n  {diagnosis(session)}"

    async def _objections(self, names: Sequence[str], begun: set[str]) -> dict[str, tuple[Objection, ...]]:
        """Return all objections to each node now, so that a refusal comes before the first restart.

        While an earlier node is down or catches up, only the losses of the later ones can be known.
        """
        found = dict[str, tuple[Objection, ...]]()
        is_whole = True
        for name in names:
            node = node_of(self._session.cluster, name)
            operation = operation_for(node, "" if name in begun else self._options.command)
            if name in begun and node.is_up:
                found[name] = ()
            else:
                if is_whole:
                    await self._session.objections((name,), operation, self._previewed(self._consent))
                every = Gate(self._session.cluster).objections((name,), operation)
                found[name] = tuple(each for each in every if is_whole or each.ground is Ground.MEMORY)
            is_whole &= node.is_up and name not in begun and not is_cut_off(self._session.cluster, node)
        return found

    def _open(self, consent: Consent, name: str, objections: Iterable[Objection]) -> list[Objection]:
        stop = Gate(self._session.cluster).stopping((name,))
        return [each for each in objections if not self._previewed(consent).covers(each, stop)]

    def _previewed(self, consent: Consent) -> Consent:
        """Return the consent for the plan. With a key, the gate sees all streams from the second restart on."""
        return replace(consent, unknown=True) if self._key else consent

    def _show(
        self, shells: Mapping[str, NodeShell], objections: Mapping[str, Sequence[Objection]], notes: Iterable[str]
    ) -> None:
        shown: set[Objection] = set()
        cluster = self._session.cluster
        leader = meta_leader(cluster)
        lines = [f"Restart {plural(len(objections), 'node')}, one at a time:"]
        for at, (name, found) in enumerate(objections.items(), 1):
            roles = ["meta leader"] * (name == leader) + ["down"] * (not node_of(cluster, name).is_up)
            roles += ["cut off"] * (node_of(cluster, name).is_up and name in _away(cluster))
            host = f" on {shells[name].control_host}" if shells[name].control_host else ""
            remark = f" ({', '.join(roles)})" if roles else ""
            lines.append(f"  {at}. {one_line(name + remark + host)}")
            lines += (f"     $ {one_line(each)}" for each in self._nodes[name].commands)
            self._nodes[name].objections = tuple(each.sentence for each in found)
            for each in (each for each in found if each not in shown or each.ground is not Ground.UNKNOWN):
                shown.add(each)
                most = _MAX_LOSSES if each.ground is Ground.MEMORY else 3
                reason = f"{each.text}: {first_few(each.items, most)}" if each.items else each.text
                lines += wrapped(f"{one_line(reason)}.", "     ")
        self._tell("\n".join((*lines, *(line for each in notes for line in wrapped(one_line(each))))))

    def _notes(self, record: RestartRecord, begun: set[str]) -> Iterator[str]:
        cluster = self._session.cluster
        if skipped := self._in_state(State.SKIPPED):
            at = max(record.last[name].at for name in skipped)
            yield f"An earlier call has restarted {listing(skipped)} ({at}). Use --no-resume to repeat that."
        if begun:
            ran = " and run the command" if self._options.command else ""
            yield f"An earlier call has stopped {listing(sorted(begun))}{ran}. Use --no-resume to repeat that."
        if unreachable := self._in_state(State.UNREACHABLE):
            yield f"{listing(unreachable)} cannot be restarted from here. {_REACH}."
        yield from self._key.lines if self._key else ()
        yield from keys_lines(self._session, (each.account for each in cluster.streams if each.config.num_replicas > 1))
        if self._consent.pauses and not self._options.consent.pauses:
            yield "Streams and consumers with 1 or 2 replicas pause while their node is down."
        if cluster.size == 1:
            yield "Symphony is unavailable while its only node restarts."
        elif is_blind(cluster) and self._key is None:
            yield "Without the system account, the meta leader is unknown, and only leaders report on replicas."

    def _refusal(self, objections: Mapping[str, Sequence[Objection]], turns: Sequence[str]) -> str:
        """Return the lines on what prevents the plan; empty if at most a loss must be confirmed."""
        given = replace(self._consent, losses=frozenset(objections))
        lines = dict[str, None]()
        away = _away(self._session.cluster)
        needed = [] if self._session.dialogue.can_ask else self._needed(turns)
        # the gate would refuse halfway, after a node that is away has returned
        for name in turns[1:] if needed and turns[0] in away else ():
            self._nodes[name].state = State.REFUSED
        for name, found in objections.items():
            left = self._open(given, name, found)
            if len(self._open(self._consent, name, found)) > len(left):
                lines[f"The restart of {name} loses data. To confirm it, add {confirmation(name)}"] = None
            # all else follows from a lost quorum
            for each in [each for each in left if each.ground is Ground.QUORUM] or left:
                self._nodes[name].state = State.REFUSED
                if each.ground is Ground.UNKNOWN and not needed and not away and not self._session.options.system_key:
                    lines[_COSTS["--allow-unknown"]] = None
                elif each.advice and not away and self._open(replace(given, pauses=True), name, (each,)):
                    lines[f"{each.advice}."] = None
        refused = self._in_state(State.REFUSED)
        return "\n".join((f"{listing(refused)} must not be restarted now.", *lines, "")) if refused else ""

    def _with_losses(self, objections: Mapping[str, Sequence[Objection]]) -> Consent:
        """Ask for the name of each node that loses data, and mark it as refused without that."""
        consent = self._consent
        for name, found in objections.items():
            if self._open(consent, name, found):
                if not self._session.dialogue.agrees_to_loss(f"Lose this data on {name}", name):
                    self._nodes[name].state = State.REFUSED
                    self._tell(f"The restart of {name} loses data. To confirm it, use {confirmation(name)}")
                consent = replace(consent, losses=consent.losses | {name})
        return consent

    async def _recorded_restart(
        self, change: Change, consent: Consent, record: RestartRecord, left: Sequence[str], begun: set[str]
    ) -> Result:
        """Restart the nodes, and let the next diagnosis know if this call ends before the last of them."""
        session = self._session
        work = restart_work(session, record.job, left, begun, self._options.command)
        with WorkFile(session.journal, session.dialogue.warn) as file:
            file.write(work)
            file.take_over(lambda earlier: None if earlier.is_same_job(work) else earlier)
            async with adding_key(change, self._key) if self._key else nullcontext():
                result = await self._restart(change, consent, record, left, begun)
            if result.status == FAILED:
                file.keep()
            return result

    async def _restart(
        self, change: Change, consent: Consent, record: RestartRecord, left: Sequence[str], begun: set[str]
    ) -> Result:
        def note(name: str, phase: Phase) -> None:
            record.note(name, phase, server_id(self._session.cluster, name) if phase is Phase.STOPPING else "")
            if phase is Phase.DONE:
                self._nodes[name].state = State.RESTARTED

        restarter = Restarter(change, consent, self._options.within, note)
        record.begin(left)
        try:
            await restarter.in_turn(left, self._options.command, begun=begun)
        except (GateRefused, RestartFailed) as error:
            self._nodes[restarter.current].state = State.FAILED
            record.fail(restarter.current, str(error))
            rest = self._in_state(State.PLANNED)
            untouched = f"Not restarted: {listing(rest)}. " if rest else ""
            step = "Run the same command again to continue."
            needed = self._needed([restarter.current, *rest]) if isinstance(error, GateRefused) else ()
            if needed and not self._session.dialogue.can_ask:
                step = self._next_step([restarter.current, *rest])
            return self._result(FAILED, f"{error}\n{untouched}{step}")
        return self._summary()

    def _summary(self) -> Result:
        cluster = self._session.cluster
        restarted = self._in_state(State.RESTARTED)
        versions = sorted({version for node in cluster.nodes if (version := _version(cluster, node.name))})
        text = f"Restarted {listing(restarted)}." + (f" The servers run {listing(versions)}." if versions else "")
        if unreachable := self._in_state(State.UNREACHABLE):
            return self._result(INCOMPLETE, f"{text}\nNot restarted: {listing(unreachable)}.")
        return self._result(0, text)

    def _in_state(self, state: State) -> list[str]:
        return [name for name, each in self._nodes.items() if each.state is state]

    def _result(self, status: int, message: str) -> Result:
        for name, each in self._nodes.items():
            each.version = _version(self._session.cluster, name)
        return Result(status, self._session.options.dry_run, message, list(self._nodes.values()))


def _chosen(cluster: Cluster, shells: Mapping[str, NodeShell], options: RestartOptions) -> list[str]:
    """Return the nodes to restart. Raises ``UsageError`` if a named one cannot be controlled, or none at all."""
    for name in options.names:
        if cluster.node(name) is None:
            nodes = ", ".join(node.name for node in cluster.nodes) or "none"
            raise UsageError(f"The cluster has no node {name}. Its nodes: {nodes}")
        if name not in shells:
            raise UsageError(f"{name} cannot be restarted from here. {_REACH}")
    names = list(dict.fromkeys(options.names or shells))
    if not names:
        raise UsageError(f"No node can be restarted from here. {_REACH}")
    for name in names:
        shell = shells[name]
        commands = shell.control_commands("restart")
        if not commands or commands[0].startswith("#"):
            raise UsageError(f"{name}: cannot restart its pod. Check the permission to list pods")
        if options.command and shell.pod is not None and not shell.works_while_stopped:
            raise UsageError(f"--run: the pod of {name} cannot be stopped, since it has no persistent volume")
        for other in shells.values():
            is_same = (other.control_host, other.control_commands("restart")) == (shell.control_host, commands)
            # the gate would be asked for one node, and another one would stop
            if is_same and other.name != name:
                raise UsageError(
                    f"`{'; '.join(commands)}` would restart both {name} and {other.name}. "
                    "Use --service with {node} or {directory}"
                )
    return names


def _has_begun(record: RestartRecord, cluster: Cluster, name: str, command: str) -> bool:
    """Tell whether an earlier call has stopped a node and run the command, so that only its start is left."""
    last = record.last.get(name)
    if last is None:
        return False
    if last.phase == Phase.STOPPING and not command:
        former = last.parameters.get("server")
        return bool(former) and server_id(cluster, name) not in {former, ""}
    return last.phase in {Phase.STARTING, Phase.DONE}


def _commands(shell: NodeShell, cluster: Cluster, command: str, *, has_begun: bool) -> tuple[str, ...]:
    node = node_of(cluster, shell.name)
    if has_begun and node.is_up:
        return ()
    if command and not has_begun:
        return *shell.control_commands(Operation.STOP), shell.filled(command), *shell.control_commands(Operation.START)
    return shell.control_commands(operation_for(node))


def _away(cluster: Cluster) -> list[str]:
    return [each.name for each in cluster.nodes if each.is_down or is_cut_off(cluster, each)]


def _version(cluster: Cluster, name: str) -> str | None:
    node = cluster.node(name)
    return node.version.value if node is not None and node.is_up and isinstance(node.version, Seen) else None
