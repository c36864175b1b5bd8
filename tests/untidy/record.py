"""What clients know about their data: the audit compares the servers with it."""

from __future__ import annotations

import time
from dataclasses import dataclass, field

from tests.untidy.data import Json


@dataclass(frozen=True)
class Message:
    """A stored message. No two messages of the data set have the same ``identity``."""

    subject: str
    data: bytes
    sequence: int
    sent: float = field(default_factory=time.monotonic)

    @property
    def identity(self) -> tuple[str, bytes]:
        return self.subject, self.data


@dataclass
class ConsumerRecord:
    """A durable consumer, with the stream sequences that its client acknowledged."""

    config: Json = field(default_factory=dict)
    acknowledged: set[int] = field(default_factory=set)
    """the server confirmed the acknowledgement"""
    attempted: set[int] = field(default_factory=set)
    """an acknowledgement was sent, confirmed or not"""
    held: set[int] = field(default_factory=set)
    """delivered, and left pending until the last audit"""
    repeated: list[int] = field(default_factory=list)
    """delivered after a confirmed acknowledgement"""
    may_restart: bool = False
    """its position was in memory only, and its loss is expected"""


@dataclass
class StreamRecord:
    """A stream, with the messages that it acknowledged."""

    config: Json = field(default_factory=dict)
    messages: list[Message] = field(default_factory=list)
    uncertain: set[tuple[str, bytes]] = field(default_factory=set)
    """published or deleted without a confirmation: these may be there or not"""
    consumers: dict[str, ConsumerRecord] = field(default_factory=dict)
    published: int = 0
    may_skip: bool = False
    """the loss of a few sourced messages was confirmed"""
    may_keep_more: bool = False
    """a replica may keep messages that all consumers have acknowledged. The last audit still finds missing ones"""
    may_be_lost: bool = False
    """it was in memory only, and its loss is expected"""
