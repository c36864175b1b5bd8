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
_LARGEST: Final = 64 * 1024 * 1024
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
        """Fetch the profiles of all servers concurrently, one profile at a time per server."""

        async def of(server_id: str, answers: ServerAnswers) -> None:
            own = [each for each in connections if each.server_id == server_id]
            # a dead host would cost another timeout
            if not own and not any(isinstance(each, Seen) for each in _responses(answers)):
                return
            connection = (own or connections)[0]
            for name in _OPTIONS if self.is_asked else (GOROUTINES,) if _is_stalled(answers) else ():
                options = _OPTIONS[name]
                profiling_seconds = CPU_SECONDS if "duration" in options else 0
                deadline = Deadline.after(seconds + profiling_seconds)
                found = await connection.ask(
                    server_id, "PROFILEZ", _Profilez, _content, deadline, is_recorded=False, **options
                )
                self.found[server_id, name] = found if isinstance(found, Missing) else found.value

        if connections:
            await asyncio.gather(*(of(*each) for each in servers.items()))


def _responses(answers: ServerAnswers) -> tuple[Evidence[object], ...]:
    return answers.server, answers.routes, answers.jetstream, answers.meta_group, answers.health


def _is_stalled(answers: ServerAnswers) -> bool:
    return any(isinstance(each, Missing) and each.reason is Reason.REQUEST_TIMED_OUT for each in _responses(answers))


class _Profilez(Struct):
    profile: bytes | None = None
    error: str = ""


def _content(answer: _Profilez) -> Evidence[bytes]:
    """Return a profile unpacked, so that the search for secrets sees its texts."""
    content = answer.profile or b""
    if content.startswith(_GZIP):
        unpacker = zlib.decompressobj(wbits=31)
        try:
            content = unpacker.decompress(content, _LARGEST)
        except zlib.error:
            content = b""
        content = content if unpacker.eof else b""
    if not content:
        return Missing.of(Reason.UNEXPECTED_RESPONSE, "PROFILEZ", f"an error: {answer.error or 'no valid profile'}")
    return Seen(content, "PROFILEZ")
