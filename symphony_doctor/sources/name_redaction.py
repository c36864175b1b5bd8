"""Masking of secrets in the names of streams, accounts, files and servers, which users choose freely."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from functools import cache
from typing import Final

from symphony_doctor.model.accounts import AccountFile
from symphony_doctor.model.evidence import Seen
from symphony_doctor.model.identity import Token
from symphony_doctor.model.jetstream import StreamConfig, StreamDirectory, StreamListing
from symphony_doctor.model.texts import with_texts
from symphony_doctor.sources.observation import NodeFiles, Observation, ServerAnswers, Snapshot


def without_secrets(seen: Snapshot, redact: Callable[[str], str]) -> Snapshot:
    """Return the snapshot. If any name contains a secret, mask secrets in all its texts."""
    every = (*seen.observations, *(seen.earlier.observations if seen.earlier is not None else ()))
    # most nodes have equal stores and resolvers, which are interned, so process each object once
    distinct = {id(named): named for each in every for named in _named(each)}
    names = {each.name for named in distinct.values() for each in named if not _is_named_by_key(each)}
    names |= {each.server_name or "" for each in every if isinstance(each, ServerAnswers)}
    # scan all names in one call: there may be a hundred thousand, and a secret among them is rare
    joined = "\n".join(names)
    return seen if redact(joined) == joined else with_texts(seen, cache(redact))


def _is_named_by_key(named: StreamDirectory | AccountFile | StreamConfig) -> bool:
    """Tell whether it is the file of an account's JWT, under the public key of that account."""
    token = named.token if type(named) is AccountFile else None
    return type(token) is Token and token.kind == "account" and named.name == f"{token.subject}.jwt"


def names_in(observations: Iterable[Observation]) -> Iterator[str]:
    """Yield the names that streams, buckets and accounts were given."""
    distinct = {id(named): named for each in observations for named in _named(each)}
    for named in distinct.values():
        for each in named:
            if isinstance(each, AccountFile):
                if isinstance(each.token, Token):
                    yield each.token.name
                continue
            yield each.name
            bucket = each.name.removeprefix("KV_").removeprefix("OBJ_")
            if bucket != each.name:
                yield bucket


def places_in(observations: Iterable[Observation]) -> Iterator[str]:
    """Yield the names of hosts, servers, users and directories. They are public, and must not be masked."""
    for each in observations:
        if isinstance(each, ServerAnswers):
            yield from filter(None, (each.server_name, each.address, each.address.rpartition(":")[0]))
            if isinstance(each.server, Seen):
                yield each.server.value.cluster_name or ""
        if not isinstance(each, NodeFiles):
            continue
        yield from (each.given_name or "", each.directory, each.directory.rpartition("/")[2])
        if isinstance(each.nats_config, Seen):
            config = each.nats_config.value
            yield from (setting.shown.strip('"') for setting in config.settings if setting.path[-1:] in _PLACES)
            for route in config.cluster.routes if config.cluster is not None else ():
                yield from (route.host, route.address)


_PLACES: Final = frozenset({("host",), ("name",), ("server_name",), ("user",), ("username",)})


def _named(seen: Observation) -> Iterator[tuple[StreamDirectory | AccountFile | StreamConfig, ...]]:
    if isinstance(seen, NodeFiles):
        if isinstance(seen.stream_directories, Seen):
            yield seen.stream_directories.value
        if isinstance(seen.account_files, Seen):
            yield seen.account_files.value
        if isinstance(seen.store, Seen) and isinstance(meta := seen.store.value.meta, Seen):
            yield tuple(each.config for each in meta.value.assignments or () if each.config is not None)
    elif isinstance(seen, StreamListing) and isinstance(seen.streams, Seen):
        yield tuple(each.config for each in seen.streams.value)
    elif isinstance(seen, ServerAnswers) and isinstance(seen.jetstream, Seen):
        yield tuple(each.config for each in seen.jetstream.value.streams)
