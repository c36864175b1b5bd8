"""The steps of a probe in their order: logins, messages, bucket. The bucket is removed whatever happens before."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Coroutine, Iterable, Sequence
from contextlib import suppress
from functools import partial
from itertools import product

import msgspec
from msgspec.structs import replace

from symphony_doctor.diagnosis.probe.bucket import TemporaryBucket
from symphony_doctor.diagnosis.probe.client import Client, Message, StepError
from symphony_doctor.diagnosis.probe.login import Logins
from symphony_doctor.formats.position import NOT_JSON
from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.evidence import Missing, Reason
from symphony_doctor.model.probe import NOT_TRIED, ProbeClient, ProbeStep
from symphony_doctor.sources.nats.monitoring import Envelope
from symphony_doctor.sources.nats.own_users import INCLUDE_UNUSED, STATZ
from symphony_doctor.sources.nats.tenants import COUNTING_SECONDS
from symphony_doctor.sources.path_targets import ClientTarget
from symphony_doctor.sources.progress import ProgressControl

_LOGIN_PATIENCE_SECONDS = 0.5
_STEP_PATIENCE_SECONDS = 0.02


class Prober:
    """One probe of a cluster. Without a ``bucket``, it writes nothing."""

    def __init__(
        self, cluster: Cluster, addresses: Sequence[ClientTarget], logins: Logins, bucket: TemporaryBucket | None
    ) -> None:
        """Prepare one client for each node, followed by one for each of the public ``addresses``."""
        self._bucket = bucket
        self._may_reach_limit = logins.may_reach_limit
        self._running_servers = sum(node.is_up for node in cluster.nodes)
        self._results = [ProbeClient(node.name) for node in cluster.nodes]
        self._results += [ProbeClient(address.endpoint.url, is_public=True) for address in addresses]
        self._logins: list[Callable[[], Awaitable[tuple[ProbeClient, Client | None]]]] = [
            *(partial(logins.to_node, node) for node in cluster.nodes),
            *(partial(logins.to_public, address) for address in addresses),
        ]
        self._clients: dict[int, Client] = {}
        """the clients that have logged in, by their index in the two lists"""

    async def run(self, control: ProgressControl, seconds: float) -> tuple[ProbeClient, ...]:
        """Return the steps of each client, as far as they got before ``control`` ended the probe."""
        try:
            await control.do("probe", "logging in", seconds, self._log_in, lambda _: None)
            await control.do("probe", "sending messages", seconds, self._exchange_messages, lambda _: None)
            if self._bucket is not None and self._clients:
                use_bucket = partial(self._use_bucket, self._bucket)
                await control.do("probe", "writing and reading the bucket", seconds, use_bucket, lambda _: None)
        finally:
            if self._bucket is not None:
                with control.reporting_activity("probe", "removing the bucket", seconds):
                    await self._bucket.remove(self._best_client)
        return tuple(self._results)

    async def _log_in(self) -> None:
        """Log in at each node and public address. Then let the clients show other probes that this one runs."""

        async def log_in(index: int) -> None:
            self._results[index], client = await self._logins[index]()
            if client is not None:
                self._clients[index] = client
                if self._may_reach_limit:
                    await _wait_until_counted(client, self._running_servers)

        patience = None if self._may_reach_limit else _LOGIN_PATIENCE_SECONDS
        await _in_turn(map(log_in, range(len(self._logins))), patience)
        # logins can end in any order
        self._clients = dict(sorted(self._clients.items()))
        if self._bucket is not None:
            await self._bucket.announce(self._clients.values())

    async def _exchange_messages(self) -> None:
        """Send a message from each client to each client, itself included, and record each outcome with the sender."""

        async def deliver(sender: int, receiver: int) -> None:
            try:
                seconds = await self._clients[sender].deliver(self._clients[receiver])
                step = ProbeStep(seconds)
            except StepError as error:
                step = error.step
            steps_by_receiver = dict(self._results[sender].messages)
            steps_by_receiver[self._results[receiver].name] = step
            self._results[sender] = replace(self._results[sender], messages=tuple(steps_by_receiver.items()))

        # list all receivers first, so that the results are complete and in order even after an interrupt
        untried = tuple((self._results[index].name, NOT_TRIED) for index in self._clients)
        for index in self._clients:
            self._results[index] = replace(self._results[index], messages=untried)
        deliveries = (deliver(sender, receiver) for sender, receiver in product(self._clients, repeat=2))
        await _in_turn(deliveries, _STEP_PATIENCE_SECONDS)  # one after another, but a slow one holds up no others

    async def _use_bucket(self, bucket: TemporaryBucket) -> None:
        """Create the bucket. Let each client write its own index as a key, and then read the key of the next client."""

        async def write(index: int) -> None:
            step = await bucket.write(self._clients[index], key=index)
            self._results[index] = replace(self._results[index], write=step)

        async def read(index: int, written_keys: list[int]) -> None:
            # the last client reads the key of the first
            next_key = next((key for key in written_keys if key > index), written_keys[0])
            step = await bucket.read(self._clients[index], next_key)
            self._results[index] = replace(self._results[index], read=step)

        await bucket.create(self._best_client())
        if not bucket.result.create.is_passed:
            return
        await _in_turn(map(write, self._clients), _STEP_PATIENCE_SECONDS)
        written_keys = [index for index in self._clients if self._results[index].write.is_passed]
        if written_keys:
            await _in_turn((read(index, written_keys) for index in self._clients), _STEP_PATIENCE_SECONDS)

    def _best_client(self) -> Client:
        """Return the client that reaches most others: a node that is cut off cannot change streams."""

        def rank(index: int) -> tuple[bool, int]:
            is_connected = self._clients[index].lost is None
            reached_clients = sum(step.is_passed for _, step in self._results[index].messages)
            return is_connected, reached_clients

        return self._clients[max(self._clients, key=rank)]


async def _wait_until_counted(client: Client, server_count: int) -> None:
    """Wait until the servers have learned of a login. A request follows that news through the routes."""
    senders: set[str] = set()

    def have_all_responded(reply: Message) -> bool:
        with suppress(*NOT_JSON):
            senders.add(msgspec.json.decode(reply.data, type=Envelope[object]).server.id)
        return len(senders) >= server_count

    try:
        await client.request(STATZ, INCLUDE_UNUSED, is_final=have_all_responded)
    except StepError:
        await asyncio.sleep(COUNTING_SECONDS)


async def _in_turn(steps: Iterable[Coroutine[None, None, None]], patience: float | None) -> None:
    """Begin each step when the one before has ended, or after ``patience`` seconds.

    So a time is the cluster's and not that of the doctor's other steps, and timeouts do not add up.
    """
    async with asyncio.TaskGroup() as tasks:
        for step in steps:
            await asyncio.wait({tasks.create_task(step)}, timeout=patience)


def with_rejected_user(clients: Sequence[ProbeClient]) -> tuple[ProbeClient, ...]:
    """Return the results of a probe. If no login has succeeded, blame each rejection on the credentials."""
    if any(client.login.is_passed for client in clients):
        return tuple(clients)

    def blame_credentials(login: ProbeStep) -> ProbeStep:
        if login.failure is None or login.failure.reason is not Reason.CREDENTIALS_REFUSED:
            return login
        return ProbeStep(failure=Missing.of(Reason.NOT_ACCEPTED, name=login.failure.name))

    return tuple(replace(client, login=blame_credentials(client.login)) for client in clients)
