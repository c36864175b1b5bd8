"""Connections of the system account, and responses that rarely change: ``--watch`` keeps them between diagnoses."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Awaitable, Callable, Coroutine, Mapping
from contextlib import AsyncExitStack
from typing import TYPE_CHECKING, Any, Final, NamedTuple, Self, TypeAlias

from msgspec import Struct

from symphony_doctor.model.client_path import ClientPath
from symphony_doctor.model.identity import Flaw, Token
from symphony_doctor.model.jetstream import StreamConfig
from symphony_doctor.model.server import Greeting
from symphony_doctor.sources.deadline import Deadline
from symphony_doctor.sources.hedging import first_of
from symphony_doctor.sources.nats.credentials import Credentials

if TYPE_CHECKING:
    from symphony_doctor.sources.nats.connection import Connection

LIFETIME: Final = 600.0
"""Seconds after which everything is dropped: only a new login shows that a server still accepts one."""

PATHS_LIFETIME: Final = 60.0
"""Seconds after which the client paths are tested again."""

StreamConfigs: TypeAlias = Mapping[tuple[str, str], tuple[StreamConfig, int]]
"""By account and name of a stream: its configuration, and the API level that it needs."""


class KnownConfigs(Struct, frozen=True):
    """The stream configurations of a server, read after it had applied entry ``index`` of the meta group."""

    index: int
    configs: StreamConfigs


class _CachedPaths(NamedTuple):
    """The client paths as they were tested at the monotonic time ``tested_at``, with the state of the servers then."""

    tested_at: float
    state: object
    paths: tuple[ClientPath, ...]


class Session:
    """Connections by address, the JWTs of the resolvers, and stream configurations by the id of their server."""

    def __init__(self) -> None:
        self.tokens: Mapping[bytes, Token | Flaw] = {}
        self.configs: dict[str, KnownConfigs] = {}
        self._cached_paths: _CachedPaths | None = None
        self._connections: dict[tuple[str, str], Connection] = {}
        self._exit_stacks: dict[tuple[str, str], AsyncExitStack] = {}
        self._used_keys: set[tuple[str, str]] = set()
        self._began = time.monotonic()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self._close(set(self._exit_stacks))

    async def connection(
        self, address: str, credentials: Credentials, greeting: Greeting, deadline: Deadline, *, is_given: bool = False
    ) -> Connection:
        """Return a connection to the server that has just greeted at an address. Raises ``RefusedError``.

        An earlier connection of the same user is reused if it leads to that server and still works. An address that
        ``is_given`` may be a load balancer's, so a slow login there gets further attempts beside it.
        """
        from symphony_doctor.sources.nats.connection import Connection, connect  # noqa: PLC0415 - imports nats-py

        if isinstance(credentials.connection, Connection):
            return credentials.connection
        # users of several accounts can come from one file
        key = (address, f"{credentials.label} {credentials.account}")
        # mark the connection as one that this sample uses
        self._used_keys.add(key)
        earlier = self._connections.get(key)
        if earlier is not None and earlier.server_id == greeting.server_id and await earlier.resume(deadline):
            return earlier
        # close the earlier connection, if there is one
        await self._close({key})
        stack = self._exit_stacks[key] = AsyncExitStack()

        def log_in() -> Coroutine[Any, Any, Connection]:
            return stack.enter_async_context(connect(address, credentials, greeting, deadline))

        # ``first_of`` starts a further login after each tenth of the time, and takes the first that ends
        self._connections[key] = await (first_of(log_in, deadline.seconds) if is_given else log_in())
        return self._connections[key]

    async def paths(
        self, state: object, walk: Callable[[], Awaitable[tuple[ClientPath, ...]]]
    ) -> tuple[ClientPath, ...]:
        """Return the client paths, which are the results of connecting to the cluster's addresses as a client does.

        ``walk`` makes these connections. Its last result is reused unless it is old, a public address was reached and
        failed, or ``state``, any comparable summary of the cluster, has changed since.
        """
        cached = self._cached_paths
        if cached is not None:
            is_recent = time.monotonic() - cached.tested_at < PATHS_LIFETIME
            # a public address that was reached and then failed; one that cannot be reached from here does not count
            has_broken_path = any(
                path.failure is not None and path.is_public and not path.is_unreachable for path in cached.paths
            )
            if cached.state == state and is_recent and not has_broken_path:
                return cached.paths
        tested_at = time.monotonic()
        paths = await walk()
        self._cached_paths = _CachedPaths(tested_at, state, paths)
        return paths

    async def tidy(self) -> None:
        """Close the connections that were not used since the last call; after ``LIFETIME``, drop everything."""
        if time.monotonic() - self._began >= LIFETIME:
            self.tokens = {}
            self.configs = {}
            self._used_keys = set()
            self._began = time.monotonic()
        unused = self._exit_stacks.keys() - self._used_keys
        self._used_keys = set()
        await self._close(unused)

    async def _close(self, keys: set[tuple[str, str]]) -> None:
        for key in keys:
            self._connections.pop(key, None)
        stacks = [self._exit_stacks.pop(key) for key in keys if key in self._exit_stacks]
        await asyncio.gather(*(stack.aclose() for stack in stacks), return_exceptions=True)
