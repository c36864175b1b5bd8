"""The session of every change: plan, confirm, lock, diagnose again, run, record.

A command plans with a ``ChangeSession``, and runs its own phases in ``async with session.change() as change``.
Only that ``Change`` can stop a node.
"""

from __future__ import annotations

import copy
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Collection, Iterable, Sequence
from contextlib import AbstractAsyncContextManager, asynccontextmanager, nullcontext
from pathlib import Path
from typing import Final, Protocol

from msgspec.structs import replace

from symphony_doctor.changes import services
from symphony_doctor.changes.access import RepairAccess
from symphony_doctor.changes.dialogue import APPLY, Dialogue
from symphony_doctor.changes.journal import default_directory, open_journal
from symphony_doctor.changes.locks import Locks
from symphony_doctor.changes.node_shell import NodeShell
from symphony_doctor.changes.repair_access import repair_access_of, shells_of
from symphony_doctor.changes.repair_options import RepairOptions
from symphony_doctor.changes.temporary_keys import TemporaryKeys
from symphony_doctor.errors import NotDoneError
from symphony_doctor.model import timing
from symphony_doctor.model.action import RepairFailed
from symphony_doctor.model.check import Check
from symphony_doctor.model.cluster import Cluster, with_earlier
from symphony_doctor.model.command import Operation
from symphony_doctor.model.evidence import Seen
from symphony_doctor.model.report import Report
from symphony_doctor.model.words import join_names
from symphony_doctor.polling import poll
from symphony_doctor.safety.gate import Consent, Gate, Objection
from symphony_doctor.safety.passing import seconds_to_wait
from symphony_doctor.sources.deadline import pause_after
from symphony_doctor.sources.request import Request

Diagnosis = tuple[Report, Cluster]

_PAUSE: Final = 0.5


class Declined(NotDoneError):  # noqa: N818 - named by what it is
    """The plan was not confirmed."""


class Outdated(NotDoneError):  # noqa: N818 - named by what it is
    """The cluster changed after planning, so the plan was not applied."""

    def __init__(self, difference: str) -> None:
        super().__init__(f"The cluster changed since the plan: {difference}. Run the same command again for a new plan")


class GateRefused(NotDoneError, RepairFailed):  # noqa: N818 - named by what it is
    """The gate objects, so the nodes were not touched."""

    def __init__(self, names: Iterable[str], operation: Operation, objection: Objection) -> None:
        nodes = tuple(names)
        verb = "stopped" if operation is Operation.STOP else f"{operation}ed"
        super().__init__(f"{join_names(nodes)} {'were' if nodes[1:] else 'was'} not {verb}: {objection.sentence}")


class Observer(Protocol):
    """The source of fresh evidence."""

    async def observe(self, request: Request) -> Cluster:
        """Return the present state."""

    async def diagnose(self, request: Request, checks: Sequence[Check], wait: float | None) -> Diagnosis:
        """Return the present state with the findings of some checks."""


class ChangeSession:
    """One command's view of its cluster, with its journal and its locks.

    ``cluster`` is the newest state, and ``report`` the newest result of the ``checks``.
    """

    report: Report
    is_confirmed = False
    """the confirmation of the access covers the plan that follows it; a plan with a new cost resets this"""

    def __init__(
        self,
        request: Request,
        options: RepairOptions,
        dialogue: Dialogue,
        observer: Observer,
        checks: Sequence[Check] = (),
    ) -> None:
        self.request = request
        self.options = options
        self.dialogue = dialogue
        self.checks = checks
        self.journal = open_journal(options.journal or default_directory(request.environment), dialogue.secrets)
        self.locks = Locks(self.journal)
        self.cluster = Cluster(0.0, "", ())
        self.elections = timing.ELECTION
        """seconds for which the gate waits for leaders"""
        self.key_starts: dict[str, Callable[[], AbstractAsyncContextManager[None]]] = {}
        """what surrounds the next start of a node, so that it brings the key of the system account"""
        self._observer = observer
        self._slow_reads = request.slow_reads
        self._reporting: set[str] = set()

    def at(self, request: Request) -> ChangeSession:
        """Return a session for other nodes or addresses, which shares the journal and the locks."""
        other = copy.copy(self)
        other.request, other.cluster = request, Cluster(0.0, "", ())
        return other

    @property
    def access(self) -> RepairAccess:
        """Return the credentials and files that the command can use."""
        return repair_access_of(self.request, self.options, self.cluster)

    @property
    def shells(self) -> dict[str, NodeShell]:
        """Return the nodes whose files and services can be reached, by name."""
        return shells_of(self.request, self.options, self.cluster)

    @property
    def keys(self) -> TemporaryKeys:
        """Return the logins to accounts, which book their temporary keys in the journal."""
        are_lasting = self.options.lasting_keys
        return TemporaryKeys(self.access, self.journal, self.dialogue.warn, self.request.seconds, are_lasting)

    def remember(self, cluster: Cluster) -> Cluster:
        """Make a state the newest one, and return it."""
        self.cluster = cluster
        self.journal.cluster = f"{cluster.name}: {', '.join(node.name for node in cluster.nodes)}"
        self._reporting.update(node.name for node in cluster.nodes if isinstance(node.jetstream, Seen))
        return cluster

    def with_retries(self, request: Request) -> Request:
        """Return a request that retries slow reads, and shares its timeouts with all others of this command."""
        return replace(request, slow_reads=request.slow_reads or self._slow_reads)

    async def observe(self) -> Cluster:
        """Read the cluster again, without checks."""
        return self.remember(await self._observer.observe(self.with_retries(self.request)))

    async def diagnose(self, checks: Sequence[Check] | None = None, wait: float | None = None) -> Diagnosis:
        """Read the cluster again, and run some checks, by default all.

        With any ``wait``, this works like `run --wait`: findings count only if they last.
        """
        checks = self.checks if checks is None else checks
        self.report, cluster = await self._observer.diagnose(self.with_retries(self.request), checks, wait)
        return self.report, self.remember(cluster)

    async def wait_for(
        self, is_reached: Callable[[Report], bool], seconds: float, checks: Sequence[Check] | None = None
    ) -> bool:
        """Diagnose until a goal is reached or the time is over. Return true if it is reached."""
        async for attempt in poll(seconds):
            began = time.process_time()
            if is_reached((await self.diagnose(checks))[0]):
                return True
            attempt.every = pause_after(time.process_time() - began, _PAUSE)
        # no further round would tell a passing state from a fault
        return seconds > 0 and is_reached((await self.diagnose(checks, wait=0.0))[0])

    async def objections(self, names: Sequence[str], operation: Operation, consent: Consent) -> tuple[Objection, ...]:
        """Return the objections without consent that remain after elections, and after replicas have caught up."""
        if operation is not Operation.START and self.key_starts.keys() == {*names}:
            consent = replace(consent, unknown=True)
        gate = Gate(self.cluster)
        async for attempt in poll(every=timing.SAMPLE_PAUSE):
            if attempt.count > 1:
                earlier = self.cluster
                gate = Gate(self.remember(with_earlier(await self.observe(), earlier)))
            if attempt.waited >= seconds_to_wait(gate, names, operation, consent, self._reporting, self.elections):
                break
        return gate.without_consent(names, operation, consent)

    @asynccontextmanager
    async def change(
        self, question: str = APPLY, *, nodes: Collection[NodeShell | Path] | None = None, is_exclusive: bool = True
    ) -> AsyncIterator[Change]:
        """Confirm the plan that was made from ``cluster``, lock, and diagnose again. One block may be inside another.

        The ``question`` is empty if the command has its confirmation already. ``nodes`` must be locked, by default
        those that are up; all others are locked if they can be. A change that is not exclusive locks only the journal.
        Raises ``Declined``, ``LockedError`` or ``Outdated``.
        """
        if question and not self.is_confirmed and not self.dialogue.agrees(question):
            raise Declined("Nothing was changed")
        planned = self.cluster
        shells = self.shells
        reachable = [node for node in planned.nodes if is_exclusive and node.name in shells]
        required = [shells[node.name] for node in reachable if node.is_up] if nodes is None else nodes
        # the host of any other node may be gone
        others = [shells[node.name] for node in reachable if node.is_up or isinstance(node.nats_config, Seen)]
        async with self.locks.held(required, others):
            if planned.nodes:
                await self._require_nodes_of(planned)
                if await self.remove_left_keys():
                    await self._refresh()
            self.locks.has_changed = True
            yield Change(self)

    async def _require_nodes_of(self, planned: Cluster) -> None:
        # one request to a busy server can fail
        async for attempt in poll(every=_PAUSE):
            await self._refresh()
            up = [node for node in self.cluster.nodes if node.is_up]
            # a node can get its name from evidence that the plan did not have
            there = {node.name for node in up} | {node.client_url for node in up if node.client_url}
            lost = [each.name for each in planned.nodes if each.is_up and not {each.name, each.client_url} & there]
            if not lost:
                return
            if attempt.count > 1:
                raise Outdated(f"{join_names(lost)} {'are' if lost[1:] else 'is'} no longer up")

    async def _refresh(self) -> None:
        await (self.diagnose() if self.checks else self.observe())

    async def remove_left_keys(self) -> bool:
        """Remove the temporary signing keys of interrupted commands, except in a dry run. Return false if none."""
        if self.options.dry_run or not (keys := self.keys).left(self.cluster):
            return False
        async with self.locks.held():
            await keys.remove_left(self.cluster)
        return True


class Change:
    """A confirmed change that holds the locks. Only ``ChangeSession.change`` makes one.

    Its methods raise ``NodeFailed``.
    """

    def __init__(self, session: ChangeSession) -> None:
        self.session = session

    async def stop(
        self,
        nodes: Sequence[NodeShell],
        consent: Consent,
        operation: Operation = Operation.STOP,
        *,
        ready: Callable[[], Awaitable[None]] | None = None,
    ) -> None:
        """Read the cluster again, and stop or restart nodes if the gate agrees now. Raises ``GateRefused``.

        ``ready`` runs between the gate's agreement and the first stop.
        """
        names = [each.name for each in nodes]
        # no answer of the gate could prevent such a stop, and the wait for it would prolong the outage
        if names and not consent.is_outage:
            await self.session.observe()
            if found := await self.session.objections(names, operation, consent):
                raise GateRefused(names, operation, found[0])
        if ready is not None:
            await ready()
        for each in nodes:
            await self._control(each, operation)

    async def start(self, node: NodeShell) -> None:
        """Start a node."""
        await self._control(node, Operation.START)

    async def _control(self, node: NodeShell, operation: Operation) -> None:
        around = None if operation is Operation.STOP else self.session.key_starts.pop(node.name, None)
        async with around() if around else nullcontext():
            await services.control(node, operation)

    async def retire(self, node: NodeShell) -> str:
        """Keep a node that is down from starting again. Return the result; empty if its service cannot be disabled."""
        # its service manager may still try to start it, or its process may hang
        await self.stop([node], Consent(down=True))
        return await services.disable(node)
