"""The part of `remove-node` that changes streams, account by account, and compares them with the ledger."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Sequence
from typing import Final, TypeVar

from msgspec import Struct
from msgspec.structs import replace

from symphony_doctor.changes.jetstream import evacuation, ledger, scaling
from symphony_doctor.changes.jetstream.concurrency import AT_ONCE
from symphony_doctor.changes.jetstream.errors import FAILURES
from symphony_doctor.changes.jetstream.ledger import Ledger, Servers
from symphony_doctor.changes.repairs.scaling_guard import ScalingGuard
from symphony_doctor.changes.session.temporary_keys import AccountClients, TemporaryKeys
from symphony_doctor.model import timing
from symphony_doctor.model.action import Access, RepairFailed
from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.lookup import by_key
from symphony_doctor.model.raft import peer_id
from symphony_doctor.model.scaling_mark import without_scaling_note
from symphony_doctor.model.words import join_names
from symphony_doctor.safety.ledger import LedgerRecord, StreamCopy
from symphony_doctor.safety.removal import MIN_FAULT_TOLERANT, RemovalPlan, StreamPlan, Treatment

T = TypeVar("T")


_USER_LIFETIME_SECONDS: Final = 24 * 3600.0
"""Lifetime in seconds of a user. Servers disconnect expired users, and large streams take hours."""

_LISTING_SECONDS: Final = 30.0
"""Seconds in which a server must list all streams of an account."""

_ACKNOWLEDGED_CLEANUP_SECONDS: Final = timing.INTEREST_CLEANUP + ledger.SETTLE
"""Seconds for which a replica can keep acknowledged messages."""

_ACCOUNTS_AT_ONCE: Final = 8


class StreamWork(Struct, frozen=True):
    """The work on the streams of one plan, in the state of the cluster that the plan was made from.

    Each method logs in again, so that no account has a temporary signing key while a node stops. Methods that change
    streams raise ``RepairFailed`` after all other streams are done.
    """

    removal: RemovalPlan
    cluster: Cluster
    keys: TemporaryKeys

    def clients(self) -> AccountClients:
        """Return the means to log in at the remaining nodes."""
        return self.keys.clients(self.cluster, _USER_LIFETIME_SECONDS, self.removal.remaining)

    async def record(self) -> tuple[LedgerRecord, ...]:
        """Record the state of streams before the removal, so that ``compare`` can show that nothing was lost.

        Return one record for each account that the plan changes, or that the doctor can read without a temporary key.
        """

        async def record_account(account_ledger: Ledger, plans: Sequence[StreamPlan]) -> LedgerRecord:
            # these streams have no leader until the peer is removed, because it has one of their two replicas
            blocked = {plan.name for plan in plans if plan.is_blocked}
            return await account_ledger.record(plans[0].account, (plan.name for plan in plans), blocked)

        return tuple(await self._for_each_account(self._streams_to_record(), record_account))

    def _streams_to_record(self) -> list[StreamPlan]:
        """Return all streams of the accounts whose state is recorded before the removal.

        An account is recorded if the plan changes one of its streams, or if the doctor can log in to it without adding
        a temporary signing key.
        """
        changed_accounts = {plan.account for plan in self.removal.streams if plan.changes}
        return [
            plan
            for plan in self.removal.streams
            if plan.account in changed_accounts or self.keys.repair_access.has_key(plan.account, self.cluster)
        ]

    async def prepare(self) -> None:
        """Add replicas to the streams and consumers that have too few, or move them, while the node still runs.

        A stream that moves through a second replica needs two plans: one adds that replica, and the next removes the
        old one.
        """
        doubled = [plan for plan in self.removal.unprepared if plan.needs_second_replica and plan.had > 1]
        durable_servers = await self._await_durable_replicas(doubled)

        async def prepare_stream(account_ledger: Ledger, plan: StreamPlan) -> None:
            """Move a stream off the node or add replicas, and replicate the consumers that its plan lists."""
            if plan in doubled:
                await self._leave_second_replica(account_ledger, plan, durable_servers)
            elif plan.needs_second_replica:
                # the way back to one replica would be refused while the sources send
                await scaling.check_sources_idle(account_ledger.account, await account_ledger.account.stream(plan.name))
                await scaling.scale(account_ledger.account, plan.name, 2)
            elif plan.treatment is Treatment.MOVE and account_ledger.servers is not None:
                system = account_ledger.servers.system
                await evacuation.move(account_ledger.account, system, plan.account, plan.name, self.removal.server)
            elif plan.treatment is Treatment.RAISE or plan.is_marked:
                # a marked stream has an interrupted scaling to finish; no stream loses a replica yet
                present_replicas = plan.had
                await scaling.scale(account_ledger.account, plan.name, max(present_replicas, plan.replicas))
            if plan.consumers:
                await evacuation.replicate_consumers(account_ledger.account, plan.name, plan.consumers)

        await self._for_each_stream(self.removal.unprepared, prepare_stream)

    async def _await_durable_replicas(self, plans: Iterable[StreamPlan]) -> set[str]:
        """Wait until no crash can delete the replicas of some streams on the remaining nodes. Return their servers."""

        async def servers_of(account_ledger: Ledger, account_plans: Sequence[StreamPlan]) -> set[str]:
            names = (plan.name for plan in account_plans)
            record = await account_ledger.record(account_plans[0].account, names)
            return set().union(*(stream.members for stream in record.streams))

        servers = set[str]().union(*await self._for_each_account(plans, servers_of)) - {self.removal.server}
        if servers:
            self.keys.notify(
                f"Waiting up to a minute until the new replicas on {join_names(sorted(servers))} are durable"
            )
            async with self.clients() as clients:
                await evacuation.await_meta_snapshots(await clients.system((evacuation.RAFTZ,)), servers)
        return servers

    async def _leave_second_replica(self, account_ledger: Ledger, plan: StreamPlan, durable_servers: set[str]) -> None:
        """Remove a stream's replica from the leaving node, if its second one is equal and on a durable server."""
        # an interrupted call may not have finished this
        await scaling.scale(account_ledger.account, plan.name, 2)
        record = await account_ledger.record(plan.account, (plan.name,))
        if differences := await _differences(account_ledger, record, (plan,)):
            raise RepairFailed("\n".join(differences))
        for stream in record.streams:
            for target in durable_servers.intersection(stream.members):
                await evacuation.hand_over(account_ledger.account, plan.name, target)

    async def protect(self) -> None:
        """Prepare interest streams and consumers for the new replicas that the removal of the peer gives them."""

        async def protect_stream(account_ledger: Ledger, plan: StreamPlan) -> None:
            """Replicate the listed consumers, and protect the messages of a stream whose replica is replaced."""
            for peer, _ in self.removal.peers:
                if plan.consumers:
                    await evacuation.replicate_consumers(account_ledger.account, plan.name, plan.consumers, dead=peer)
                if plan.treatment is Treatment.REPLACE:
                    # gives an interest stream limits retention, if its server needs that
                    await evacuation.protect_before_replacement(account_ledger.account, plan.name, peer)

        affected = (*self.removal.treated(Treatment.REPLACE), *self.removal.treated(Treatment.LOWER))
        # a stream without a leader takes no change; `compare` refills a new replica that has dropped messages
        at_risk = [plan for plan in affected if (plan.is_interest or plan.consumers) and not plan.is_blocked]
        await self._for_each_stream(at_risk, protect_stream)

    async def complete(self, records: Iterable[LedgerRecord]) -> None:
        """After the removal of the peer, wait for the new replicas, and give each stream its planned count.

        This covers the streams that the plan changes, and all others in the accounts of the ``records``: a stream that
        has its new replica already may not have filled it yet.
        """
        recorded_accounts = {record.account for record in records}
        plans = (plan for plan in self.removal.streams if plan.changes or plan.account in recorded_accounts)
        # interest streams go first: after `protect`, they keep acknowledged messages until they are scaled
        interest_first = sorted(plans, key=lambda plan: not plan.is_interest)
        await self._for_each_stream(interest_first, self._complete_stream)

    async def _complete_stream(self, account_ledger: Ledger, plan: StreamPlan) -> None:
        """Wait until the removed peers' replicas are replaced, then scale a stream and its consumers as planned.

        Lowering the replica count is refused if the replica that is sure to stay lacks messages.
        """
        for peer in (self.removal.peer, *map(peer_id, self.removal.further_servers)):
            await evacuation.await_replacement(account_ledger.account, plan.name, peer)
        if plan.treatment is Treatment.LOWER:
            await ScalingGuard(account_ledger, plan.account, ()).record(plan.name, plan.replicas)
        await scaling.scale(account_ledger.account, plan.name, plan.replicas)
        if plan.consumers:
            await evacuation.replicate_consumers(account_ledger.account, plan.name, plan.consumers)

    async def compare(self, records: Iterable[LedgerRecord]) -> list[str]:
        """Compare the streams with their record on every server, and return the differences."""
        records_by_account = {record.account: record for record in records}

        async def compare_account(account_ledger: Ledger, plans: Sequence[StreamPlan]) -> list[str]:
            record = records_by_account[plans[0].account]
            return await _differences(account_ledger, record, plans)

        recorded_streams = [plan for plan in self.removal.streams if plan.account in records_by_account]
        differences = []
        for account_differences in await self._for_each_account(recorded_streams, compare_account):
            differences.extend(account_differences)
        return differences

    async def _for_each_stream(
        self, streams: Iterable[StreamPlan], work: Callable[[Ledger, StreamPlan], Awaitable[None]]
    ) -> None:
        """Run ``work`` for all streams, a few at a time, each with the ledger of its account."""
        semaphore = asyncio.Semaphore(AT_ONCE)

        async def work_on_stream(account_ledger: Ledger, plan: StreamPlan) -> None:
            async with semaphore:
                await work(account_ledger, plan)

        async def work_on_account(account_ledger: Ledger, plans: Sequence[StreamPlan]) -> None:
            await _run_all((f"stream {plan.name}", work_on_stream(account_ledger, plan)) for plan in plans)

        await self._for_each_account(streams, work_on_account)

    async def _for_each_account(
        self, streams: Iterable[StreamPlan], work: Callable[[Ledger, Sequence[StreamPlan]], Awaitable[T]]
    ) -> list[T]:
        """Log in to the accounts of the streams, a few at a time, and return the result of ``work`` for each.

        ``work`` gets the plans of one account's streams, and a ``Ledger``, which reads and compares their replicas.
        """
        plans_by_account = by_key((plan.account, plan) for plan in streams)
        if not plans_by_account:
            return []
        semaphore = asyncio.Semaphore(_ACCOUNTS_AT_ONCE)
        seconds = max(self.keys.seconds, _LISTING_SECONDS)
        async with self.clients() as clients:
            system = await clients.system((*ledger.SYSTEM_SUBJECTS, f"{evacuation.MOVE}.*.*"))
            running_nodes = [node for node in self.cluster.nodes if node.is_up]
            servers = Servers(system, len(running_nodes), seconds)

            async def work_on_account(account: str) -> T:
                async with semaphore, clients.client(Access(account, ledger.subjects("*"))) as client:
                    # the removal deletes no stream, so one that has gone is attributed to a client
                    account_ledger = Ledger(client, servers, allows_deletion=True, notify=self.keys.notify)
                    return await work(account_ledger, plans_by_account[account])

            tasks = []
            for account, plans in plans_by_account.items():
                tasks.append((f"account {plans[0].account_name}", work_on_account(account)))
            return await _run_all(tasks)


async def _run_all(tasks: Iterable[tuple[str, Awaitable[T]]]) -> list[T]:
    """Run named tasks concurrently, each to its end. Raises ``RepairFailed`` with a line for each that failed."""
    named_tasks = list(tasks)
    outcomes = await asyncio.gather(*(task for _, task in named_tasks), return_exceptions=True)
    results: list[T] = []
    failures: list[str] = []
    for (name, _), outcome in zip(named_tasks, outcomes, strict=True):
        if isinstance(outcome, FAILURES):
            lines = str(outcome).splitlines()
            failures.extend(line if name in line else f"{name}: {line}" for line in lines)
        elif isinstance(outcome, BaseException):
            raise outcome
        else:
            results.append(outcome)
    if failures:
        raise RepairFailed("\n".join(failures))
    return results


async def _differences(account_ledger: Ledger, record: LedgerRecord, plans: Sequence[StreamPlan]) -> list[str]:
    """Compare the planned streams of one account with their ``record``, and return a sentence for each difference.

    The record is their state before the removal. Mirrors in memory that a restart empties are skipped.
    """
    current_replicas_by_stream = {plan.name: plan.had for plan in plans}
    with_limits_retention = []
    with_other_retention = []
    for stream in record.streams:
        replicas = current_replicas_by_stream.get(stream.name)
        if replicas is None or _is_emptied_mirror(stream, replicas):
            continue  # the newest plan no longer has the stream, or a restart empties it
        expected = _expected_record(stream, replicas)
        if without_scaling_note(expected.config).get("retention") == "limits":
            with_limits_retention.append(expected)
        else:
            with_other_retention.append(expected)

    # replicas of interest and work-queue streams remove acknowledged messages late, so they get longer to agree
    slow_ledger = replace(account_ledger, seconds=_ACKNOWLEDGED_CLEANUP_SECONDS)
    limits_differences, other_differences = await asyncio.gather(
        account_ledger.verify(replace(record, streams=tuple(with_limits_retention)), current_replicas_by_stream),
        slow_ledger.verify(replace(record, streams=tuple(with_other_retention)), current_replicas_by_stream),
    )
    unique_differences = dict.fromkeys((*limits_differences, *other_differences))
    return [f"account {plans[0].account_name}: {difference.text}" for difference in unique_differences]


def _is_emptied_mirror(stream: StreamCopy, replicas: int) -> bool:
    """Tell whether a stream is a mirror in memory with so few replicas that a restart empties it.

    The gate permits such a restart only if the mirror's origin can refill it.
    """
    return (
        replicas < MIN_FAULT_TOLERANT and stream.config.get("storage") == "memory" and bool(stream.config.get("mirror"))
    )


def _expected_record(stream: StreamCopy, replicas: int) -> StreamCopy:
    """Return the record of a stream as the plan leaves it, if the stream has so many ``replicas``.

    If the stream has enough of them, consumers with too few get ``num_replicas`` 0: they follow the stream's count.
    """
    consumers = []
    for consumer in stream.consumers:
        has_few_replicas = consumer.config.get("num_replicas", 0) < MIN_FAULT_TOLERANT
        if has_few_replicas and replicas >= MIN_FAULT_TOLERANT:
            consumers.append(replace(consumer, config={**consumer.config, "num_replicas": 0}))
        else:
            consumers.append(consumer)
    return replace(stream, consumers=tuple(consumers))
