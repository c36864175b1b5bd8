"""The state that the steps of `remove-node` share: the newest plan, and the facts that its record keeps."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Final

import msgspec
from msgspec import Struct
from msgspec.structs import replace

from symphony_doctor.changes.nodes.shell import NodeShell
from symphony_doctor.changes.session import journal as journals
from symphony_doctor.changes.session.runner.record import PlanJob, open_record
from symphony_doctor.changes.session.session import ChangeSession
from symphony_doctor.common.polling import poll
from symphony_doctor.legacy.removals import continue_earlier_removal
from symphony_doctor.model.action import Refusal, RepairRefused
from symphony_doctor.model.keys import system_account
from symphony_doctor.model.kubernetes import StatefulSet
from symphony_doctor.model.stateful_sets import pod_name_of, stateful_set_of
from symphony_doctor.safety.ledger import LedgerRecord
from symphony_doctor.safety.only_copies import OnlyCopy
from symphony_doctor.safety.removal import Key, RemovalPlan, Unready, find_node, plan_removal
from symphony_doctor.workflows.remove_node_streams import StreamWork

SETTLE_SECONDS: Final = 120.0
"""Seconds in which the cluster must follow a change."""


class RemovalFacts(Struct, frozen=True):
    """The facts that a later call cannot read from the cluster."""

    records: str = ""
    """the file with the ledger's records of the streams"""
    addresses: tuple[str, ...] = ()
    """the node's route addresses, which still identify it after it has stopped"""
    is_emptied: bool = False
    """the doctor has stopped the node after it verified that no data exists only there"""
    doubled: tuple[Key, ...] = ()
    """the streams that get a second replica only for their move"""
    differences: tuple[str, ...] = ()
    """how the streams differed from their records at the last comparison"""


class RemovalState:
    """The removal of one node. Its entry in the record stays unfinished until nothing is left to the operator."""

    action = "node.remove"

    removal: RemovalPlan
    """the newest plan"""

    def __init__(self, name: str, session: ChangeSession) -> None:
        """Load the progress of an earlier call, if its removal of the node ``name`` is unfinished."""
        self.where = name
        self.title = f"Remove {name} from the cluster"
        self.session = session
        self.record = open_record(session.journal, PlanJob.of(system_account(session.cluster) or "", self.action, name))
        continue_earlier_removal(self.record, self, is_dry_run=session.options.dry_run)
        last_entry = self.record.last_of(self)
        self.is_continued = last_entry is not None
        # ``facts`` are what a later call cannot read from the cluster, so the journal keeps them; invalid ones are
        # dropped
        try:
            self.facts = msgspec.convert(last_entry.before if last_entry else {}, RemovalFacts)
        except msgspec.ValidationError:
            self.facts = RemovalFacts()
        self.addresses = set(self.facts.addresses)
        self.stream_records: tuple[LedgerRecord, ...] = ()
        """the state of each account's streams before the removal, for later comparisons"""
        self.advice: list[str] = []
        """the operator's tasks after the removal"""
        self.manual_steps: list[str] = []
        """the parts of the removal that the doctor could not do"""
        self.accepted_losses: frozenset[OnlyCopy] = frozenset()
        """the data that only this node has, as named in the confirmed plan"""
        self.accepts_doubts = False
        """the confirmed plan has warned that further data may be lost"""
        self.is_start_needed = False
        """the removal can neither go on nor be given up before the node runs again"""
        self.is_peer_removed = False
        self.accepted_differences: tuple[str, ...] = ()
        """the differences from the first records that the operator has accepted in this call"""

    def note(self, message: str, **changes: object) -> None:
        """Change some ``facts``, and write them to the journal with a message for `fix log`."""
        self.facts = replace(self.facts, **changes)
        self.record.write(self, journals.PLANNED, message, msgspec.to_builtins(self.facts))

    def store_stream_records(self, records: tuple[LedgerRecord, ...]) -> None:
        """Store the ledger's records of the streams next to the journal."""
        self.stream_records = records
        path = self.session.journal.keep(msgspec.json.encode(records))
        self.note("streams recorded", records=str(path), differences=())

    def load_stream_records(self) -> tuple[LedgerRecord, ...] | None:
        """Return the records that an earlier call has stored; ``None`` without a readable file."""
        try:
            return msgspec.json.decode(Path(self.facts.records).read_bytes(), type=tuple[LedgerRecord, ...])
        except (OSError, msgspec.DecodeError):
            return None

    async def plan(self, until: Callable[[RemovalPlan], bool] = lambda _: True) -> RemovalPlan:
        """Plan the remaining work from the last observation, keep the plan as ``removal``, and return it.

        Observe and plan again while the cluster is unready, as in an election, or while the plan does not satisfy
        ``until``. When the time is over, a plan that does not satisfy it is kept anyway. Raises ``RepairRefused`` if
        the removal is impossible, or if the cluster stays unready.
        """
        session = self.session
        unready_reason = ""
        async for attempt in poll(SETTLE_SECONDS, every=1):
            cluster = await session.observe() if attempt.count > 1 else session.cluster
            can_log_in = partial(session.access.can_log_in, cluster=cluster)
            plan = plan_removal(cluster, self.where, can_log_in, self.addresses, self.facts.doubled)
            if isinstance(plan, Unready):
                if not unready_reason:
                    self._announce_wait(plan)
                unready_reason = plan.reason
                continue
            if isinstance(plan, Refusal):
                raise RepairRefused(plan.reason)
            if not until(plan) and attempt.reserve_retry():
                continue
            return self._keep_plan(plan)
        raise RepairRefused(unready_reason)

    def _announce_wait(self, unready: Unready) -> None:
        """Print why the doctor waits for the cluster, without the sentence of the reason that suggests a command."""
        without_command, _, _ = unready.reason.partition(". `")
        self.session.dialogue.notify(f"Waiting up to {SETTLE_SECONDS:g} s: {without_command}")

    def _keep_plan(self, plan: RemovalPlan) -> RemovalPlan:
        """Store a plan as ``removal``, remember its addresses, and return the stored plan.

        Its doubts about a loss of data are dropped if the doctor stopped the node itself, after it had seen that the
        other nodes have all of the node's data.
        """
        self.addresses.update(plan.addresses)
        self.removal = replace(plan, doubts=()) if self.facts.is_emptied else plan
        return self.removal

    async def replan(self, until: Callable[[RemovalPlan], bool] = lambda _: True) -> RemovalPlan:
        """Observe the cluster, and ``plan`` again."""
        await self.session.observe()
        return await self.plan(until)

    @property
    def has_unaccepted_loss(self) -> bool:
        """Tell whether the newest plan may lose data beyond the losses that the operator has confirmed."""
        # `lost` is known to exist only on the node; `doubts` are reasons why more data may
        if self.removal.doubts and not self.accepts_doubts:
            return True
        return not self.accepted_losses.issuperset(self.removal.lost)

    @property
    def streams(self) -> StreamWork:
        """Return the work on the streams of the newest plan."""
        return StreamWork(self.removal, self.session.cluster, self.session.keys)

    @property
    def shell(self) -> NodeShell | None:
        """Return the shell that stops the node, if any. A pod has none, because its StatefulSet would start it."""
        shell = self.session.shells.get(self.removal.node)
        return shell if shell is not None and shell.pod is None else None

    @property
    def stateful_set(self) -> StatefulSet | None:
        """Return the StatefulSet of the nodes, if they are its pods."""
        return stateful_set_of(self.session.cluster)

    @property
    def is_pod_wanted(self) -> bool:
        """Tell whether the node is a pod that its StatefulSet would create again."""
        cluster = self.session.cluster
        stateful_set = self.stateful_set
        if stateful_set is None:
            return False
        node = find_node(cluster, self.where, self.addresses)
        return node is not None and pod_name_of(cluster, node) in stateful_set.wanted_pods

    async def exclude_directories(self, places: set[str | None]) -> None:
        """Stop reading some node directories and observe again, unless no directory would remain."""
        directories = self.session.request.directories
        remaining = tuple(directory for directory in directories if directory.place not in places)
        # the operator may work on the removed node, whose directory then is the only way to the others
        if remaining and remaining != directories:
            self.session.read_from(replace(self.session.request, directories=remaining))
            await self.session.observe()
