"""The streams that mirrors and sources copy from."""

from __future__ import annotations

from functools import cache

from msgspec import Struct
from symphony_doctor.api import Cluster, Iterator, Stream, StreamState
from symphony_doctor.internal_api import retention, setting_values, stored_subjects, timing

_MAX_MIRROR_DEPTH = 4
"""Mirrors of mirrors that are followed; a configuration can have a circle."""


class OriginLink(Struct, frozen=True):
    """A mirror, or one source of a stream, with its origin. ``path`` is ``mirror`` or ``sources.N`` in the settings."""

    stream: Stream
    path: str
    origin: Stream

    @property
    def is_mirror(self) -> bool:
        """Tell whether the stream is a mirror."""
        return self.path == "mirror"

    @property
    def filters(self) -> tuple[str, ...]:
        """Return the subjects that are copied; none if all are."""
        return setting_values(self.stream.config, rf"{self.path}\.(filter_subject|subject_transforms\.\d+\.src)")

    @property
    def has_start(self) -> bool:
        """Tell whether the origin's messages before some sequence or time are left out."""
        return any(
            retention.setting(self.stream.config, f"{self.path}.{key}") for key in ("opt_start_seq", "opt_start_time")
        )


class OriginLinks:
    """Finds origins. One in another cluster or JetStream domain, or one that is ambiguous, has no link."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        # each user has mirrors of the same few buckets
        self._stream = cache(cluster.stream)
        self._exporters = cache(self._exporters_to)

    def __iter__(self) -> Iterator[OriginLink]:
        """Yield the links of all streams."""
        for stream in self._cluster.streams:
            if stream.config.mirror is not None or stream.config.sources:
                yield from self.of(stream)

    def of(self, stream: Stream) -> Iterator[OriginLink]:
        """Yield the links of one stream."""
        config = stream.config
        names = {"mirror": config.mirror} | {f"sources.{index}": source for index, source in enumerate(config.sources)}
        for path, name in names.items():
            if name is not None and (origin := self._origin(stream, path, name)) is not None:
                yield OriginLink(stream, path, origin)

    def possible_origins(self) -> Iterator[tuple[str, StreamState]]:
        """Yield the name and the state of each stream that can be the origin of a mirror, judged by its name alone.

        A mirror that agrees with all streams of its origin's name needs no link. That is most of a large cluster.
        """
        mirrored_names = {stream.config.mirror for stream in self._cluster.streams}
        for stream in self._cluster.streams:
            name = stream.config.name
            if name in mirrored_names and stream.config.mirror != name and stream.state is not None:
                yield name, stream.state

    def subjects(self, stream: Stream) -> tuple[str, ...] | None:
        """Return patterns for all subjects that new messages of a stream can have; ``None`` if they are unknown."""
        for _ in range(_MAX_MIRROR_DEPTH):
            link = next(self.of(stream), None) if stream.config.mirror is not None else None
            if link is None or setting_values(stream.config, r".*transform.*\.dest"):
                return stored_subjects(stream.config)
            stream = link.origin
        return None

    def _origin(self, stream: Stream, path: str, name: str) -> Stream | None:
        """Return the stream ``name`` that the mirror or source at ``path`` copies; ``None`` unless exactly one fits."""
        api_prefix = retention.setting(stream.config, f"{path}.external.api")
        if api_prefix.startswith("$JS."):
            return None  # the origin is in another JetStream domain
        is_in_other_account = bool(api_prefix) or name == stream.name
        accounts = self._exporters(stream.account) if is_in_other_account else (stream.account,)
        lookups = (self._stream(account, name) for account in accounts)
        candidates = [origin for origin in lookups if origin is not None]
        return candidates[0] if len(candidates) == 1 else None

    def _exporters_to(self, key: str) -> frozenset[str]:
        """Return the accounts from which one imports; the Symphony account if that is unknown or if there are none."""
        account = self._cluster.account(key)
        imports = account.token.imports if account is not None else None
        exporters = {exporter for exporter, _ in imports or ()} or {self._cluster.symphony_account or key}
        return frozenset(exporters - {key})


def is_replaced(mirror: StreamState, origin: StreamState) -> bool:
    """Tell whether a mirror has messages of a former origin, which was deleted and created again.

    The mirror then waits for the sequence after its last one, and reports no lag.
    """
    created = origin.created_at - timing.CLOCK_TOLERANCE
    # an origin that was restored from a backup, or that is a mirror, has older messages itself
    is_older = origin.config.mirror is not None or 0 < origin.first_at < created
    return bool(mirror.messages) and 0 < mirror.first_at < created and not is_older
