"""The part of `remove-node` that changes streams, account by account, and compares them with the ledger."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Sequence
from typing import Final, TypeVar

from msgspec import Struct
from msgspec.structs import replace

from symphony_doctor.changes.temporary_keys import AccountClients, TemporaryKeys
from symphony_doctor.jetstream import evacuation, ledger, scaling
from symphony_doctor.jetstream.concurrency import AT_ONCE
from symphony_doctor.jetstream.errors import FAILURES
from symphony_doctor.jetstream.ledger import Ledger, Servers
from symphony_doctor.model import timing
from symphony_doctor.model.action import Access, RepairFailed
from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.lookup import by_key
from symphony_doctor.model.scaling_mark import without_mark
from symphony_doctor.repairs.scaling_guard import ScalingGuard
from symphony_doctor.safety.ledger import Record, StreamCopy
from symphony_doctor.safety.removal import TOLERANT, Removal, StreamPlan, Treatment

T = TypeVar("T")


_LASTS: Final = 24 * 3600.0
"""Lifetime in seconds of a user. Servers disconnect expired users, and large streams take hours."""

_ALL_STREAMS: Final = 30.0
"""Seconds in which a server must list all streams of an account."""

_SWEEP: Final = timing.INTEREST_SWEEP + ledger.SETTLE
"""Seconds for which a replica can keep acknowledged messages."""

_ACCOUNTS_AT_ONCE: Final = 8


class StreamWork(Struct, frozen=True):
    """The work on the streams of one plan, in the state of the cluster that the plan was made from.

    Each method logs in again, so that no account has a temporary signing key while a node stops. Methods that change
    streams raise ``RepairFailed`` after all other streams are done.
    """

    removal: Removal
    cluster: Cluster
    keys: TemporaryKeys

    def clients(self) -> AccountClients:
        """Return the means to log in at the remaining nodes."""
        return self.keys.clients(self.cluster, _LASTS, self.removal.remaining)

    async def record(self) -> tuple[Record, ...]:
        """Record the streams of the accounts that change, and of those that need no temporary key."""
        changed = {each.account for each in self.removal.streams if each.changes}
        streams = [
            each
            for each in self.removal.streams
            if each.account in changed or self.keys.repair_access.has_key(each.account, self.cluster)
        ]

        async def one(book: Ledger, plans: Sequence[StreamPlan]) -> Record:
            return await book.record(plans[0].account, (each.name for each in plans))

        return tuple(await self._by_account(streams, one))

    async def prepare(self) -> None:
        """Give streams and consumers with few replicas more, or move them, while the node still runs."""

        async def one(book: Ledger, plan: StreamPlan) -> None:
            if plan.treatment is Treatment.MOVE and book.servers is not None:
                await evacuation.move(book.account, book.servers.system, plan.account, plan.name, self.removal.server)
            elif plan.treatment is Treatment.RAISE or plan.is_marked:
                await scaling.scale(book.account, plan.name, max(plan.had, plan.replicas))
            if plan.consumers:
                await evacuation.replicate_consumers(book.account, plan.name, plan.consumers)

        await self._by_stream(self.removal.unprepared, one)

    async def protect(self) -> None:
        """Prepare interest streams and consumers for the new replicas that the removal of the peer gives them."""
        peer = self.removal.peer

        async def one(book: Ledger, plan: StreamPlan) -> None:
            if plan.consumers:
                await evacuation.replicate_consumers(book.account, plan.name, plan.consumers, dead=peer)
            if plan.treatment is Treatment.REPLACE:
                await evacuation.hold(book.account, plan.name, peer)

        affected = (*self.removal.treated(Treatment.REPLACE), *self.removal.treated(Treatment.LOWER))
        await self._by_stream((each for each in affected if each.is_interest or each.consumers), one)

    async def complete(self, records: Iterable[Record]) -> None:
        """After the removal of the peer, wait for the new replicas, and give each stream its planned count."""
        # a stream that has its new replica already may not have filled it yet
        recorded = {each.account for each in records}

        async def one(book: Ledger, plan: StreamPlan) -> None:
            await evacuation.await_replacement(book.account, plan.name, self.removal.peer)
            if plan.treatment is Treatment.LOWER:
                # refuses if the copy that is sure to stay lacks messages
                await ScalingGuard(book, plan.account, ()).record(plan.name, plan.replicas)
            await scaling.scale(book.account, plan.name, plan.replicas)
            if plan.consumers:
                await evacuation.replicate_consumers(book.account, plan.name, plan.consumers)

        # held interest streams keep acknowledged messages, so they go first
        changed = (each for each in self.removal.streams if each.changes or each.account in recorded)
        await self._by_stream(sorted(changed, key=lambda each: not each.is_interest), one)

    async def compare(self, records: Iterable[Record]) -> list[str]:
        """Compare the streams with their record on every server, and return the differences."""
        by_account = {each.account: each for each in records}

        async def one(book: Ledger, plans: Sequence[StreamPlan]) -> list[str]:
            record = by_account[plans[0].account]
            counts = {each.name: each.had for each in plans}
            expected = [
                _expected(each, counts[each.name])
                for each in record.streams
                if each.name in counts and not _is_refilled(each, counts[each.name])
            ]
            swept = tuple(each for each in expected if without_mark(each.config).get("retention") != "limits")
            others = tuple(each for each in expected if each not in swept)
            parts = await asyncio.gather(
                book.verify(replace(record, streams=others), counts),
                replace(book, seconds=_SWEEP).verify(replace(record, streams=swept), counts),
            )
            found = dict.fromkeys(each for part in parts for each in part)
            return [f"account {plans[0].account_name}: {each.text}" for each in found]

        streams = (each for each in self.removal.streams if each.account in by_account)
        return [text for texts in await self._by_account(streams, one) for text in texts]

    async def _by_stream(
        self, streams: Iterable[StreamPlan], work: Callable[[Ledger, StreamPlan], Awaitable[None]]
    ) -> None:
        turns = asyncio.Semaphore(AT_ONCE)

        async def one(book: Ledger, plan: StreamPlan) -> None:
            async with turns:
                await work(book, plan)

        async def account(book: Ledger, plans: Sequence[StreamPlan]) -> None:
            await _all((f"stream {each.name}", one(book, each)) for each in plans)

        await self._by_account(streams, account)

    async def _by_account(
        self, streams: Iterable[StreamPlan], work: Callable[[Ledger, Sequence[StreamPlan]], Awaitable[T]]
    ) -> list[T]:
        accounts = by_key((each.account, each) for each in streams)
        if not accounts:
            return []
        turns = asyncio.Semaphore(_ACCOUNTS_AT_ONCE)
        seconds = max(self.keys.seconds, _ALL_STREAMS)
        async with self.clients() as clients:
            system = await clients.system((*ledger.SYSTEM_SUBJECTS, f"{evacuation.MOVE}.*.*"))
            servers = Servers(system, sum(node.is_up for node in self.cluster.nodes), seconds)

            async def one(key: str) -> T:
                async with turns, clients.client(Access(key, ledger.subjects("*"))) as client:
                    return await work(Ledger(client, servers, allows_deletion=True, tell=self.keys.tell), accounts[key])

            return await _all((f"account {plans[0].account_name}", one(key)) for key, plans in accounts.items())


async def _all(tasks: Iterable[tuple[str, Awaitable[T]]]) -> list[T]:
    """Run named tasks to their end. Raises ``RepairFailed`` with a line for each that failed."""
    named = list(tasks)
    results: list[T] = []
    failures: list[str] = []
    for (name, _), each in zip(
        named, await asyncio.gather(*(task for _, task in named), return_exceptions=True), strict=True
    ):
        if isinstance(each, FAILURES):
            failures += (line if name in line else f"{name}: {line}" for line in str(each).splitlines())
        elif isinstance(each, BaseException):
            raise each
        else:
            results.append(each)
    if failures:
        raise RepairFailed("\n".join(failures))
    return results


def _is_refilled(stream: StreamCopy, replicas: int) -> bool:
    """Tell whether a restart empties a mirror, which the gate permits only if its origin can refill it."""
    return replicas < TOLERANT and stream.config.get("storage") == "memory" and bool(stream.config.get("mirror"))


def _expected(stream: StreamCopy, replicas: int) -> StreamCopy:
    """Return the record of a stream as the plan leaves it: consumers with few replicas follow their stream."""
    consumers = tuple(
        replace(each, config={**each.config, "num_replicas": 0})
        if each.config.get("num_replicas", 0) < TOLERANT <= replicas
        else each
        for each in stream.consumers
    )
    return replace(stream, consumers=consumers)
