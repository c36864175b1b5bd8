"""JSZ by pages of accounts: all of them, each once, whatever their number."""

from __future__ import annotations

import asyncio
from typing import Any

import msgspec
import pytest

from symphony_doctor.model.evidence import Evidence, EvidenceState, Missing, Seen
from symphony_doctor.model.identity import Flaw
from symphony_doctor.model.jetstream import StreamState, reported_accounts
from symphony_doctor.sources.deadline import Deadline
from symphony_doctor.sources.nats import jsz
from symphony_doctor.sources.nats import server as server_questions
from symphony_doctor.sources.nats.server import PAGE
from symphony_doctor.sources.node.stream_configs import StreamConfigReader
from symphony_doctor.sources.reading import QueryContext


class Server:
    """A server with so many accounts, one stream each; one page can be made to fail."""

    def __init__(self, accounts: int, *, lost_at: int | None = None, total: int | None = None) -> None:
        self.names = [f"A{number:05}" for number in range(accounts)]
        self.total = accounts if total is None else total
        self.lost_at = lost_at
        self.offsets: list[int] = []

    async def ask(self, *request: Any, **options: Any) -> Evidence[Any]:
        """Answer one page; the third argument is the type of the answer, the fourth what is made of it."""
        _, _, answer, understand, _ = request
        offset = options["offset"]
        limit = options["limit"]
        self.offsets.append(offset)
        if offset == self.lost_at:
            return Missing(EvidenceState.TIMED_OUT, "JSZ was not answered in time")
        details = [
            {"name": name, "id": name, "stream_detail": [{"name": f"KV_{name}"}]}
            for name in self.names[offset : offset + limit]
        ]
        page = msgspec.convert({"total": self.total, "account_details": details}, answer)
        return Seen(understand(page), "JSZ")


class OldServer(Server):
    """A server before 2.11.2: it sorts its accounts only if the offset is not 0. Each stream has a consumer."""

    async def ask(self, *request: Any, **options: Any) -> Evidence[Any]:
        _, _, answer, understand, _ = request
        offset = options.get("offset", 0)
        names = [options["account"]] if "account" in options else self.names[offset:] if offset else self.names[::-1]
        stream = {"name": "S", "state": {"consumer_count": 1}, "consumer_detail": [{"name": "C"}]}
        details = [{"name": name, "stream_detail": [stream]} for name in names[: options["limit"]]]
        return Seen(understand(msgspec.convert({"account_details": details}, answer)), "JSZ")


def ask(server: Server) -> Evidence[Any]:
    way: Any = server
    reading = QueryContext(lambda _: Flaw("", ""), StreamConfigReader(str), str)
    return asyncio.run(server_questions._current_jetstream(way, "N1", reading, Deadline.after(5), "n1"))


@pytest.mark.parametrize("count", [0, 1, PAGE - 1, PAGE, PAGE + 1, 2 * PAGE, 2 * PAGE + 3])
@pytest.mark.parametrize("is_reported", [True, False], ids=["total", "no-total"])
def test_all_accounts_once(count: int, is_reported: bool) -> None:  # noqa: FBT001
    server = Server(count, total=None if is_reported else 0)
    jetstream = ask(server).get()
    assert jetstream.accounts == tuple(server.names)
    assert [stream.config.name for stream in jetstream.streams] == [f"KV_{name}" for name in server.names]
    assert server.offsets == list(range(0, max(1, count + (0 if is_reported else 1)), PAGE))


@pytest.mark.parametrize("count", [PAGE - 1, PAGE, PAGE + 1, PAGE + 2, 2 * PAGE + 3])
def test_all_accounts_once_if_the_first_page_is_not_sorted(count: int) -> None:
    server = OldServer(count)
    jetstream = ask(server).get()
    assert sorted(each.account for each in jetstream.streams) == server.names
    assert sorted(each.account for each in jetstream.consumers) == server.names


def test_pages_that_arrived_are_kept_and_known_to_be_a_part() -> None:
    server = Server(3 * PAGE, lost_at=2 * PAGE)
    found = ask(server)
    assert isinstance(found, Seen)
    assert found.value.accounts == tuple(server.names[: 2 * PAGE])
    assert found.lacking is not None
    assert found.lacking.state is EvidenceState.TIMED_OUT
    assert " 512 of 768 accounts" in found.lacking.why
    assert "within 5 s" in found.lacking.why
    assert "--timeout 20s" in found.lacking.why
    assert reported_accounts(found) == frozenset(server.names[: 2 * PAGE])


def test_without_the_first_page_nothing_is_known() -> None:
    found = ask(Server(3 * PAGE, lost_at=0))
    assert isinstance(found, Missing)
    assert found.state is EvidenceState.TIMED_OUT


def test_streams_whose_replicas_were_heard_in_the_same_tenth_of_a_second_share_them() -> None:
    def stream(name: str, active: int) -> dict[str, Any]:
        heard = {"name": "node2", "current": True, "active": active, "peer": "p2"}
        unheard = {"name": "node1", "active": 0, "lag": 3, "peer": "p1"}
        return {"name": name, "cluster": {"leader": "node3", "replicas": [heard, unheard]}}

    pages = jsz.JszPages(StreamConfigReader(str))
    details = [stream("KV_a", 10_000_000_001), stream("KV_b", 10_099_999_999), stream("KV_c", 1)]
    pages.add(msgspec.convert({"account_details": [{"name": "A", "stream_detail": details}]}, jsz.Jsz))
    first, second, third = pages.jetstream().streams

    assert first.replicas is second.replicas
    assert [(each.name, each.active, each.lag) for each in first.replicas] == [("node1", 0.0, 3), ("node2", 10.1, 0)]
    # heard a moment ago is not the same as never
    assert third.replicas[1].active == 0.1


def sample(streams: dict[str, tuple[int, int]], earlier: tuple[StreamState, ...] = ()) -> tuple[StreamState, ...]:
    """Return streams by name, each with its messages and the seconds since the last contact with its replica."""
    details = [
        {
            "name": name,
            "created": "2026-12-01T10:00:00.5Z",
            "state": {"messages": messages},
            "cluster": {"leader": "n1", "replicas": [{"name": "n2", "active": seconds * 10**9}]},
        }
        for name, (messages, seconds) in streams.items()
    ]
    pages = jsz.JszPages(StreamConfigReader(str), earlier=earlier)
    pages.add(msgspec.convert({"account_details": [{"name": "A", "stream_detail": details}]}, jsz.Jsz))
    return pages.jetstream().streams


def test_a_second_sample_shares_what_has_not_changed_and_loses_nothing() -> None:
    """A server lists the streams of an account in another order each time."""
    first = sample({"deleted": (1, 1), "idle": (5, 1), "busy": (5, 1)})
    now = {"busy": (6, 2), "new": (1, 2), "idle": (5, 2)}

    second = sample(now, first)

    assert second == sample(now)
    assert [each.replicas[0].active for each in second] == [2, 2, 2]
    assert second[2].created_at is first[1].created_at
