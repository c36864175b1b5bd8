"""Profiles of the Go runtime of each server (PROFILEZ), for a support bundle."""

from __future__ import annotations

import asyncio
import zlib
from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Final

from msgspec import Struct, field

from symphony_doctor.model.evidence import Evidence, Missing, Reason, Seen
from symphony_doctor.sources.deadline import Deadline
from symphony_doctor.sources.observation import ServerAnswers

if TYPE_CHECKING:
    from symphony_doctor.sources.nats.connection import Connection

GOROUTINES: Final = "goroutine.txt"
CPU_SECONDS: Final = 5

_OPTIONS: Final[Mapping[str, Mapping[str, int | str]]] = {
    # debug=1 groups equal stacks: one stack per goroutine can exceed the size that a server sends to a client
    GOROUTINES: {"name": "goroutine", "debug": 1},
    "heap.pprof": {"name": "heap"},
    "cpu.pprof": {"name": "cpu", "duration": CPU_SECONDS * 10**9},
}
_MAX_PROFILE_BYTES: Final = 64 * 1024 * 1024
_GZIP: Final = b"\x1f\x8b"


class Profiles(Struct):
    """The profiles of a run, by the id of the server and the name of the file. They are not compressed.

    Without ``is_asked``, only servers that left a request unanswered are asked, and only for their goroutines.
    """

    is_asked: bool
    found: dict[tuple[str, str], Evidence[bytes]] = field(default_factory=dict)

    async def fetch(
        self, connections: Sequence[Connection], servers: Mapping[str, ServerAnswers], seconds: float
    ) -> None:
        """Fetch the profiles of all ``servers`` concurrently into ``found``. Do nothing without a connection."""
        if connections:
            await asyncio.gather(
                *(self._fetch_from(server_id, answers, connections, seconds) for server_id, answers in servers.items())
            )

    async def _fetch_from(
        self, server_id: str, answers: ServerAnswers, connections: Sequence[Connection], seconds: float
    ) -> None:
        """Fetch the wanted Go profiles of one server (PROFILEZ), one at a time, and store each, or its failure.

        ``answers`` are the server's earlier responses. Each request may take ``seconds``, plus the time for which a
        CPU profile measures.
        """
        connection = _choose_connection(server_id, answers, connections)
        if connection is None:
            return
        for file_name in self._wanted_profiles(answers):
            options = _OPTIONS[file_name]
            profiling_seconds = CPU_SECONDS if "duration" in options else 0
            deadline = Deadline.after(seconds + profiling_seconds)
            response = await connection.ask(
                server_id, "PROFILEZ", _Profilez, _unpack_profile, deadline, is_recorded=False, **options
            )
            self.found[server_id, file_name] = response if isinstance(response, Missing) else response.value

    def _wanted_profiles(self, answers: ServerAnswers) -> tuple[str, ...]:
        if self.is_asked:
            return tuple(_OPTIONS)
        return (GOROUTINES,) if _is_stalled(answers) else ()


def _choose_connection(server_id: str, answers: ServerAnswers, connections: Sequence[Connection]) -> Connection | None:
    """Return a direct connection to a server, or else another one, from which the request goes through a route.

    Return ``None`` if there is no direct connection and the server has given no ``answers`` so far, because a dead
    host would cost another timeout.
    """
    for connection in connections:
        if connection.server_id == server_id:
            return connection
    has_responded = any(isinstance(response, Seen) for response in _responses(answers))
    return connections[0] if has_responded else None


def _responses(answers: ServerAnswers) -> tuple[Evidence[object], ...]:
    return answers.server, answers.routes, answers.jetstream, answers.meta_group, answers.health


def _is_stalled(answers: ServerAnswers) -> bool:
    return any(
        isinstance(response, Missing) and response.reason is Reason.REQUEST_TIMED_OUT
        for response in _responses(answers)
    )


class _Profilez(Struct):
    profile: bytes | None = None
    error: str = ""


def _unpack_profile(answer: _Profilez) -> Evidence[bytes]:
    """Return a profile without its gzip compression, so that the search for secrets sees its texts.

    A profile that is empty, damaged or too large is returned as missing, with the server's error if it has sent one.
    """
    content = answer.profile or b""
    if content.startswith(_GZIP):
        unpacker = zlib.decompressobj(wbits=31)  # 31 selects the gzip format
        try:
            content = unpacker.decompress(content, _MAX_PROFILE_BYTES)
        except zlib.error:
            content = b""
        content = content if unpacker.eof else b""  # without its end, it is cut off or exceeds the limit
    if not content:
        return Missing.of(Reason.UNEXPECTED_RESPONSE, "PROFILEZ", f"an error: {answer.error or 'no valid profile'}")
    return Seen(content, "PROFILEZ")
