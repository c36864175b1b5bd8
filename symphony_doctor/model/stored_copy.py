"""The messages of a stream in one node's store, as verified against their checksums and the other replicas."""

from __future__ import annotations

from enum import StrEnum
from typing import Final

from msgspec import Struct

from symphony_doctor.model.evidence import Missing
from symphony_doctor.model.jetstream import own_name

MAX_BLOCK_BYTES: Final = 48 * 1024 * 1024
"""Bytes of a block. It has 8 MB at most, unless one message is larger; the server refuses a record above 32 MiB."""


def is_named(stream: str, names: tuple[str, ...]) -> bool:
    """Tell whether a stream is chosen by its own name or by that of its bucket. No names choose all streams."""
    return not names or stream in names or own_name(stream) in names


class DamageKind(StrEnum):
    """The way in which a message block is damaged."""

    RECORD = "record"
    """a record has a wrong checksum or a wrong length"""
    CUT_OFF = "cut off"
    """the file ends within a record"""
    COMPRESSION = "compression"
    """the file cannot be decompressed"""
    INCOMPLETE = "incomplete"
    """the file is missing, or lacks records that the node's index or its server lists"""


class BlockDamage(Struct, frozen=True):
    """A damaged place in the file ``msgs/<block>.blk``. ``offset`` counts uncompressed bytes."""

    block: int
    offset: int
    kind: DamageKind


class Affected(Struct, frozen=True):
    """Some messages of a stream: their number, the range of their sequences, and the first of their names.

    ``names`` are keys in a bucket, objects in an object store, and subjects in other streams.
    """

    count: int = 0
    first: int = 0
    last: int = 0
    names: tuple[str, ...] = ()
    name_count: int = 0


class StoredCopy(Struct, frozen=True, gc=False):
    """The result of verifying one replica on the disk of a node.

    ``size`` is the bytes of its blocks, of which ``unchecked`` were only compared, without their checksums.
    ``compared`` is the number of other replicas that it was compared with. ``affected`` are the messages that are
    damaged, missing, or different from those of the other replicas. With ``is_contested`` the replica can have
    messages that the others lack. ``unverified`` is why it was not verified in full.
    """

    account: str
    stream: str
    size: int = 0
    unchecked: int = 0
    compared: int = 0
    damage: tuple[BlockDamage, ...] = ()
    affected: Affected = Affected()
    is_contested: bool = False
    unverified: Missing | None = None

    @property
    def names(self) -> tuple[str, str]:
        """Return the name of the stream, and that of its bucket: `verify` accepts both."""
        return self.stream, own_name(self.stream)

    @property
    def is_faulty(self) -> bool:
        """Tell whether the replica is damaged, or differs from the others."""
        return bool(self.damage or self.affected.count)


class StoredCopies(Struct, frozen=True):
    """The verified replicas of a node.

    Unless ``is_requested``, these are only small ones, such as Symphony's buckets.
    ``names`` are the streams that were asked for; none for all.
    """

    copies: tuple[StoredCopy, ...]
    is_requested: bool = False
    names: tuple[str, ...] = ()
    counted: tuple[StoredCopy, ...] = ()
    """the replicas whose sequences were compared with those in the other stores, because a server does not report its
    replicas. ``affected`` are the messages that the replica lacks"""
