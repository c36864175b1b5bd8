"""The state of a stream and its durable consumers, and the fingerprint that shows whether it has changed."""

from __future__ import annotations

import hashlib
from collections.abc import Mapping
from typing import Any, Final

import msgspec
from msgspec import Struct
from nats.aio.client import Client

from symphony_doctor.formats.backup_manifest import SavedConsumer
from symphony_doctor.jetstream.servers import ask_jetstream
from symphony_doctor.safety.ledger import is_durable

NOT_FOUND: Final = 10059

ELECTION: Final = 12.0
"""Seconds to wait for a leader."""

_STATE: Final = ("messages", "bytes", "first_seq", "last_seq", "first_ts", "last_ts")


class LiveStream(Struct, frozen=True):
    """STREAM.INFO, and CONSUMER.INFO of each durable consumer. ``unanswered`` are consumers without a leader."""

    info: dict[str, Any]
    consumers: tuple[dict[str, Any], ...] = ()
    unanswered: tuple[str, ...] = ()

    @property
    def config(self) -> dict[str, Any]:
        """Return the stream's configuration."""
        return dict(self.info["config"])

    @property
    def last(self) -> int:
        """Return the last sequence."""
        return int(self.info["state"]["last_seq"])

    @property
    def saved_consumers(self) -> tuple[SavedConsumer, ...]:
        """Return the consumers as the manifest has them."""
        return tuple(
            SavedConsumer(
                name=each["name"],
                config=each["config"],
                acknowledged=each["ack_floor"]["stream_seq"],
                delivered=each["delivered"]["stream_seq"],
                created=each.get("created", ""),
                pending=each.get("num_ack_pending", 0),
                deliveries=each["delivered"]["consumer_seq"],
            )
            for each in self.consumers
        )

    @property
    def fingerprint(self) -> str:
        """Return a digest of everything that a snapshot depends on; empty if a part is unknown.

        Messages never change and sequences only grow, so every deletion changes the counts. ``created`` distinguishes a
        stream from an earlier one of the same name.
        """
        state = [self.info["state"].get(key) for key in _STATE]
        content = msgspec.json.encode((self.info["created"], self.config, state, self.saved_consumers), order="sorted")
        return "" if self.unanswered else hashlib.sha256(content).hexdigest()


async def read_stream(client: Client, name: str, seconds: float = ELECTION) -> LiveStream:
    """Query a stream and its consumers. Raises ``RequestFailed``, with the code ``NOT_FOUND`` if it does not exist."""
    info = await ask_jetstream(client, f"STREAM.INFO.{name}", {}, seconds=seconds)
    if not info["state"].get("consumer_count"):
        return LiveStream(info)
    found, unanswered = await read_pages(client, f"CONSUMER.LIST.{name}", "consumers")
    durable = {each["name"]: each for each in found if is_durable(each["config"]) and not each["config"].get("direct")}
    return LiveStream(info, tuple(durable[each] for each in sorted(durable)), tuple(unanswered))


async def read_pages(client: Client, subject: str, key: str) -> tuple[list[Any], list[str]]:
    """Return all items of a paged list, and the names of those that did not respond. Raises ``RequestFailed``."""
    found: list[Any] = []
    unanswered: list[str] = []
    offset = 0
    while True:
        page: Mapping[str, Any] = await ask_jetstream(client, subject, {"offset": offset}, seconds=ELECTION)
        found += page.get(key) or ()
        unanswered += page.get("missing") or ()
        offset += page["limit"]
        if offset >= page["total"] or not page["limit"]:
            return found, unanswered
