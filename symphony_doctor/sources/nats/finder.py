"""Client ports of the servers: the addresses that are known, and those that routes and greetings lead to."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable, Coroutine, Hashable
from functools import partial
from typing import Any

from msgspec.structs import replace

from symphony_doctor.model.evidence import Seen
from symphony_doctor.model.server import Greeting
from symphony_doctor.sources.nats.greetings import Greetings, unreachable_address
from symphony_doctor.sources.observation import Address, ServerAnswers
from symphony_doctor.sources.progress import ProgressControl
from symphony_doctor.sources.task_group import TaskGroup


def timeout_for_guess(seconds: float) -> float:
    """Return the timeout for a port that is only a guess: a firewall may drop its packets in a healthy cluster."""
    return min(seconds, max(1.0, seconds / 5))


class ServerFinder:
    """A reader of the INFO of each address as it is discovered. Several consumers can iterate over the results."""

    def __init__(self, tasks: TaskGroup, greetings: Greetings, control: ProgressControl, seconds: float) -> None:
        self.greetings = greetings
        self._tasks = tasks
        self._control = control
        self._seconds = seconds
        self._results: list[ServerAnswers] = []
        self._running_searches = 0
        self._changed = asyncio.Event()

    def search(self, key: Hashable, work: Callable[[], Coroutine[Any, Any, None]]) -> asyncio.Task[None]:
        """Start work that may find more addresses, unless it has begun before. Readers wait for it."""
        is_new = not self._tasks.has(key)
        task = self._tasks.begin(key, work())
        if is_new:
            self._running_searches += 1
            task.add_done_callback(self._on_search_ended)
        return task

    def ask(self, address: Address) -> None:
        """Read the INFO of a specified or configured address. A failure is a result, too."""
        self.search(("greet", address.text), partial(self._ask, address))

    def follow(self, address: Address, server_id: str = "", cluster: str = "") -> asyncio.Task[None]:
        """Try a guessed address. It is a result only if a new server responds, with that ID and cluster name if set."""
        return self.search(("greet", address.text), partial(self._follow, address, server_id, cluster))

    def has_found(self, server_id: str) -> bool:
        """Tell whether a server has greeted at some address."""
        return any(result.server_id == server_id for result in self._results)

    async def results(self) -> AsyncIterator[ServerAnswers]:
        """Yield the greeting or the failure of each address, until all searches have ended."""
        next_index = 0
        while next_index < len(self._results) or self._running_searches:
            if next_index < len(self._results):
                next_index += 1
                yield self._results[next_index - 1]
            else:
                await self._changed.wait()

    async def servers(self) -> AsyncIterator[tuple[ServerAnswers, Greeting]]:
        """Yield the results that have a greeting."""
        async for greeted in self.results():
            if isinstance(greeted.greeting, Seen):
                yield greeted, greeted.greeting.value

    async def _ask(self, address: Address) -> None:
        self._add(await self._read_greeting(address, self._seconds))

    async def _follow(self, address: Address, server_id: str, cluster: str) -> None:
        """Read the greeting at a guessed address, and add it if it is from a new server that is the wanted one."""
        try:
            async with asyncio.timeout(timeout_for_guess(self._seconds)):
                greeted = await self._read_greeting(address, timeout_for_guess(self._seconds))
        except TimeoutError:
            return  # the failure of a guess is not a result
        if not isinstance(greeted.greeting, Seen):
            return
        greeting = greeted.greeting.value
        is_wanted_server = server_id in {"", greeting.server_id} and cluster in {"", greeting.cluster}
        if is_wanted_server and not self.has_found(greeting.server_id):
            self._add(replace(greeted, is_found=True))

    async def _read_greeting(self, address: Address, seconds: float) -> ServerAnswers:
        reading = partial(self.greetings.of, address)
        return await self._control.do(
            address.who, "connecting", seconds, reading, partial(unreachable_address, address)
        )

    def _add(self, greeted: ServerAnswers) -> None:
        self._results.append(greeted)
        self._wake_readers()

    def _on_search_ended(self, _: object) -> None:
        self._running_searches -= 1
        self._wake_readers()

    def _wake_readers(self) -> None:
        self._changed.set()
        self._changed = asyncio.Event()
