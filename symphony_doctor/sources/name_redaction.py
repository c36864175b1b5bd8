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
    earlier_observations = seen.earlier.observations if seen.earlier is not None else ()
    observations = (*seen.observations, *earlier_observations)
    names: set[str] = set()
    for collection in _distinct_collections(observations):
        names.update(item.name for item in collection if not _is_named_by_key(item))
    names.update(answers.server_name or "" for answers in observations if isinstance(answers, ServerAnswers))
    # scan all names in one call: there may be a hundred thousand, and a secret among them is rare
    all_names = "\n".join(names)
    if redact(all_names) == all_names:
        return seen
    return with_texts(seen, cache(redact))


def _distinct_collections(
    observations: Iterable[Observation],
) -> Iterable[tuple[StreamDirectory | AccountFile | StreamConfig, ...]]:
    """Return each collection of streams or account files once. Most nodes have equal ones, which are interned."""
    by_identity = {}
    for observation in observations:
        for collection in _named_collections(observation):
            by_identity[id(collection)] = collection
    return by_identity.values()


def _is_named_by_key(named: StreamDirectory | AccountFile | StreamConfig) -> bool:
    """Tell whether it is the file of an account's JWT, under the public key of that account."""
    token = named.token if type(named) is AccountFile else None
    return type(token) is Token and token.kind == "account" and named.name == f"{token.subject}.jwt"


def names_in(observations: Iterable[Observation]) -> Iterator[str]:
    """Yield the names that streams, buckets and accounts were given."""
    for collection in _distinct_collections(observations):
        for item in collection:
            if isinstance(item, AccountFile):
                if isinstance(item.token, Token):
                    yield item.token.name
                continue
            yield item.name
            bucket = item.name.removeprefix("KV_").removeprefix("OBJ_")
            if bucket != item.name:
                yield bucket


def places_in(observations: Iterable[Observation]) -> Iterator[str]:
    """Yield the names of hosts, servers, users and directories. They are public, and must not be masked."""
    for observation in observations:
        if isinstance(observation, ServerAnswers):
            host, _, _ = observation.address.rpartition(":")
            yield from filter(None, (observation.server_name, observation.address, host))
            if isinstance(observation.server, Seen):
                yield observation.server.value.cluster_name or ""
        elif isinstance(observation, NodeFiles):
            yield from _places_of_node(observation)


def _places_of_node(node: NodeFiles) -> Iterator[str]:
    """Yield the name and the directory of a node, and the hosts, names and users in its nats.config."""
    _, _, folder_name = node.directory.rpartition("/")
    yield from (node.given_name or "", node.directory, folder_name)
    if not isinstance(node.nats_config, Seen):
        return
    config = node.nats_config.value
    yield from (setting.shown.strip('"') for setting in config.settings if setting.path[-1:] in _PUBLIC_SETTINGS)
    if config.cluster is not None:
        for route in config.cluster.routes:
            yield from (route.host, route.address)


_PUBLIC_SETTINGS: Final = frozenset({("host",), ("name",), ("server_name",), ("user",), ("username",)})


def _named_collections(seen: Observation) -> Iterator[tuple[StreamDirectory | AccountFile | StreamConfig, ...]]:
    """Yield the collections in an observation whose items users have named: streams and account files."""
    if isinstance(seen, NodeFiles):
        yield from _named_collections_in_files(seen)
    elif isinstance(seen, StreamListing) and isinstance(seen.streams, Seen):
        yield tuple(stream.config for stream in seen.streams.value)
    elif isinstance(seen, ServerAnswers) and isinstance(seen.jetstream, Seen):
        yield tuple(stream.config for stream in seen.jetstream.value.streams)


def _named_collections_in_files(files: NodeFiles) -> Iterator[tuple[StreamDirectory | AccountFile | StreamConfig, ...]]:
    """Yield a node's stream directories, its account files, and the streams that its meta group has assigned."""
    if isinstance(files.stream_directories, Seen):
        yield files.stream_directories.value
    if isinstance(files.account_files, Seen):
        yield files.account_files.value
    if isinstance(files.store, Seen) and isinstance(files.store.value.meta, Seen):
        assignments = files.store.value.meta.value.assignments or ()
        yield tuple(assignment.config for assignment in assignments if assignment.config is not None)
