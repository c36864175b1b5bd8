"""The steps of a probe in their order: logins, messages, bucket. The bucket is removed whatever happens before."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Coroutine, Iterable, Sequence
from functools import partial

from msgspec.structs import replace

from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.evidence import Missing, Reason
from symphony_doctor.model.probe import NOT_TRIED, ProbeClient, ProbeStep
from symphony_doctor.probe.bucket import Bucket
from symphony_doctor.probe.client import Client, StepError
from symphony_doctor.probe.login import Logins
from symphony_doctor.sources.path_targets import Target
from symphony_doctor.sources.progress import ProgressControl

_NEXT_LOGIN = 0.5
_NEXT_STEP = 0.02


class Prober:
    """One probe of a cluster. Without a ``bucket``, it writes nothing."""

    def __init__(self, cluster: Cluster, addresses: Sequence[Target], logins: Logins, bucket: Bucket | None) -> None:
        self._bucket = bucket
        self._results = [ProbeClient(node.name) for node in cluster.nodes]
        self._results += (ProbeClient(each.endpoint.url, is_public=True) for each in addresses)
        self._logins: list[Callable[[], Awaitable[tuple[ProbeClient, Client | None]]]] = [
            *(partial(logins.to_node, each) for each in cluster.nodes),
            *(partial(logins.to_public, each) for each in addresses),
        ]
        self._clients: dict[int, Client] = {}

    async def run(self, control: ProgressControl, seconds: float) -> tuple[ProbeClient, ...]:
        """Return the steps of each client, as far as they got before ``control`` ended the probe."""
        try:
            await control.do("probe", "logging in", seconds, self._log_in, lambda _: None)
            await control.do("probe", "sending messages", seconds, self._exchange, lambda _: None)
            if self._bucket is not None and self._clients:
                using = partial(self._use, self._bucket)
                await control.do("probe", "writing and reading the bucket", seconds, using, lambda _: None)
        finally:
            if self._bucket is not None:
                with control.telling("probe", "removing the bucket", seconds):
                    await self._bucket.remove(self._best_client)
        return tuple(self._results)

    async def _log_in(self) -> None:
        async def log_in(at: int) -> None:
            self._results[at], client = await self._logins[at]()
            if client is not None:
                self._clients[at] = client

        await _in_turn(map(log_in, range(len(self._logins))), _NEXT_LOGIN)
        self._clients = dict(sorted(self._clients.items()))
        if self._bucket is not None:
            await self._bucket.announce(self._clients.values())

    async def _exchange(self) -> None:
        async def deliver(sender: int, receiver: int) -> None:
            try:
                step = ProbeStep(await self._clients[sender].deliver(self._clients[receiver]))
            except StepError as error:
                step = error.step
            messages = dict(self._results[sender].messages) | {self._results[receiver].name: step}
            self._results[sender] = replace(self._results[sender], messages=tuple(messages.items()))

        pending = tuple((self._results[at].name, NOT_TRIED) for at in self._clients)
        for at in self._clients:
            self._results[at] = replace(self._results[at], messages=pending)
        await _in_turn((deliver(one, other) for one in self._clients for other in self._clients), _NEXT_STEP)

    async def _use(self, bucket: Bucket) -> None:
        async def write(at: int) -> None:
            step = await bucket.write(self._clients[at], at)
            self._results[at] = replace(self._results[at], write=step)

        async def read(at: int, key: int) -> None:
            step = await bucket.read(self._clients[at], key)
            self._results[at] = replace(self._results[at], read=step)

        await bucket.create(self._best_client())
        if bucket.result.create.is_passed:
            await _in_turn(map(write, self._clients), _NEXT_STEP)
            keys = [at for at in self._clients if self._results[at].write.is_passed]
            # each client reads what the next one wrote
            others = ((at, next((key for key in keys if key > at), keys[0])) for at in self._clients if keys)
            await _in_turn((read(at, key) for at, key in others), _NEXT_STEP)

    def _best_client(self) -> Client:
        """Return the client that reaches most others: a node that is cut off cannot change streams."""

        def rank(at: int) -> tuple[bool, int]:
            return self._clients[at].lost is None, sum(step.is_passed for _, step in self._results[at].messages)

        return self._clients[max(self._clients, key=rank)]


async def _in_turn(steps: Iterable[Coroutine[None, None, None]], patience: float) -> None:
    """Begin each step when the one before has ended, or after ``patience`` seconds.

    So a time is the cluster's and not that of the doctor's other steps, and timeouts do not add up.
    """
    async with asyncio.TaskGroup() as tasks:
        for each in steps:
            await asyncio.wait({tasks.create_task(each)}, timeout=patience)


def with_rejected_user(clients: Sequence[ProbeClient]) -> tuple[ProbeClient, ...]:
    """Return the results, with the given credentials at fault and not the cluster if no server accepted them."""
    if any(each.login.is_passed for each in clients):
        return tuple(clients)

    def login(step: ProbeStep) -> ProbeStep:
        if step.failure is None or step.failure.reason is not Reason.CREDENTIALS_REFUSED:
            return step
        return ProbeStep(failure=Missing.of(Reason.NOT_ACCEPTED, name=step.failure.name))

    return tuple(replace(each, login=login(each.login)) for each in clients)
