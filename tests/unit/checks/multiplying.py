"""A snapshot with many more accounts or streams, each with the faults of the one that it is a copy of."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, TypeAlias

from msgspec import Struct
from msgspec.structs import replace

from symphony_doctor.model.accounts import Account, AccountFile
from symphony_doctor.model.cluster import Cluster, HeldStream
from symphony_doctor.model.evidence import Seen
from symphony_doctor.model.identity import Token
from symphony_doctor.model.jetstream import (
    Assignment,
    Consumer,
    JetStream,
    MetaStore,
    Position,
    Store,
    StoredConsumer,
    StreamConfig,
    StreamDirectory,
    StreamState,
    UnusedStore,
)
from symphony_doctor.model.server import Server
from symphony_doctor.testing import rebuilt

Copy: TypeAlias = Callable[[Any, str], Any]
"""Return the copy of an item with some letters in its name; ``None`` if items of its kind are not copied."""

_OF_A_STREAM = (Assignment, Position, StoredConsumer, Consumer)
_WITH_LISTS = (Seen, JetStream, Store, MetaStore, UnusedStore, Server)


def accounts(item: Any, letters: str) -> Any:
    """Copy an account and all that it has."""
    match item:
        case str() if len(item) == 56:
            return f"{item[:-8]}ZZZZZ{letters}"
        case (str() as key, int() as clients):
            return accounts(key, letters), clients
        case Token(kind="account"):
            return replace(item, subject=accounts(item.subject, letters), digest=letters + item.digest[3:])
        case Account():
            return replace(item, key=accounts(item.key, letters), token=accounts(item.token, letters))
        case AccountFile() if key := accounts(item.account, letters):
            return replace(item, name=f"{key}.jwt", token=accounts(item.token, letters) or item.token)
        case HeldStream():
            return replace(item, account=accounts(item.account, letters), state=accounts(item.state, letters))
    is_owned = isinstance(item, (StreamState, StreamDirectory, *_OF_A_STREAM))
    return replace(item, account=accounts(item.account, letters)) if is_owned else None


def streams(item: Any, letters: str) -> Any:
    """Copy a stream within its account."""
    match item:
        case StreamConfig():
            return replace(item, name=item.name + letters)
        case HeldStream():
            return replace(item, config=streams(item.config, letters), state=streams(item.state, letters))
        case StreamState():
            return replace(item, config=streams(item.config, letters))
        case StreamDirectory():
            return replace(item, name=item.name + letters, config=streams(item.config, letters))
    return replace(item, stream=item.stream + letters) if isinstance(item, _OF_A_STREAM) else None


def multiplied(cluster: Cluster, copy: Copy, times: int) -> Cluster:
    """Return the snapshot with so many copies of its ``accounts`` or ``streams``."""
    every = ["".join(chr(ord("A") + number // 26**at % 26) for at in range(3)) for number in range(times)]

    def fields(value: Struct) -> Any:
        return replace(value, **{name: grown(getattr(value, name)) for name in value.__struct_fields__})

    def grown(value: object) -> object:
        if isinstance(value, tuple | frozenset):
            copies = [found for letters in every for item in value if (found := copy(item, letters))]
            return type(value)((*value, *copies) if copies else map(grown, value))
        return fields(value) if isinstance(value, _WITH_LISTS) else value

    found = replace(rebuilt(cluster, map(fields, cluster.nodes)), symphony_account=cluster.symphony_account)
    if isinstance(cluster.earlier, Seen):
        return replace(found, earlier=replace(cluster.earlier, value=multiplied(cluster.earlier.value, copy, times)))
    return found
