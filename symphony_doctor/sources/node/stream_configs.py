"""Parsing of stream configurations, with a cache for those that differ only in the stream's name or account."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable
from typing import Any, Final, TypeVar, cast

import msgspec
from msgspec import Struct
from msgspec.structs import replace

from symphony_doctor.formats.nats import stream_meta
from symphony_doctor.formats.position import NOT_JSON
from symphony_doctor.model.jetstream import OWN_NAME, StreamConfig, StreamDirectory
from symphony_doctor.model.names import is_account_key

T = TypeVar("T")


class Interner:
    """Interned tuples: equal ones share one value."""

    def __init__(self) -> None:
        self._values: list[tuple[object, ...]] = []

    def __call__(self, value: tuple[T, ...]) -> tuple[T, ...]:
        """Return the first value that was equal."""
        interned = next((earlier for earlier in self._values if earlier == value), None)
        if interned is None:
            self._values.append(value)
            return value
        return cast("tuple[T, ...]", interned)


_HEAD: Final = re.compile(rb'\{(?:"Created":"[^"\\]*",)?"name":"((?:KV_|OBJ_)?([A-Za-z0-9_-]+))"')
"""The start of a configuration as the server writes it: with the creation time in meta.inf, without it in JSZ."""

_EXTERNAL_SUBJECT: Final = re.compile(r"(?:mirror|sources\.\d+)\.external\.(?:api|deliver)")

_MAX_CACHED_BYTES: Final = 2_048
"""Largest configuration that is cached, in bytes. A typical one has 600."""

_MAX_REPLICAS: Final = 99

_MAX_CACHED: Final = 5_000
"""Most cached templates. Even a large cluster has few configurations that differ in more than the name."""


class _SimilarConfigs(Struct):
    """Configurations whose JSON differs only in the stream's name.

    ``is_general`` means that the name recurs only in subjects, so a further configuration needs no parsing.
    The threads of all nodes add to ``by_name``, so it must not be iterated.
    """

    first: StreamConfig
    by_name: dict[bytes, StreamConfig]
    is_general: bool


class _Template(Struct):
    """The configuration of a mirror or source, whose only use of its ``account`` is in the subjects to its origin."""

    config: StreamConfig
    account: str
    by_account: dict[str, StreamConfig] = {}

    def for_account(self, account: str) -> StreamConfig:
        """Return the same configuration in another account. It shares the settings that do not name the account."""
        if account not in self.by_account:
            settings = []
            for setting in self.config.settings:
                path, value = setting
                settings.append((path, value.replace(self.account, account)) if self.account in value else setting)
            self.by_account[account] = replace(self.config, settings=tuple(settings))
        return self.by_account[account]


def _count_in_external_subjects(config: StreamConfig, account: str) -> int:
    """Count how often an account's key occurs in the external subjects of a stream's mirror or sources."""
    return sum(value.count(account) for path, value in config.settings if _EXTERNAL_SUBJECT.fullmatch(path))


class StreamConfigReader:
    """A caching parser of stream configurations. For most streams of a large cluster, it only extracts the name."""

    def __init__(self, fingerprint: Callable[[str], str]) -> None:
        self._fingerprint = fingerprint
        self._similar_configs: dict[bytes, _SimilarConfigs] = {}
        self._templates: dict[tuple[bytes, ...], _Template] = {}
        self._accounts: dict[tuple[str, bytes], tuple[StreamDirectory, ...]] = {}
        self.once = Interner()

    def __call__(self, data: bytes, file: str) -> StreamConfig:
        """Return the configuration in a meta.inf. Raises ``FormatError``, which names the file, if it is invalid."""
        return self._read_cached(data, lambda: stream_meta.parse(data, file, self._fingerprint))

    def answered(self, data: bytes, name: str, account: str = "") -> StreamConfig:
        """Return the configuration of the stream ``name`` from the JSON of a server's response.

        Symphony gives each user the same mirrors, except for the key of the user's ``account`` in a subject. So the
        first such mirror becomes a template, from which those of other accounts are made without parsing.
        """
        may_use_template = account and len(data) <= _MAX_CACHED_BYTES
        text_around_account = tuple(data.split(account.encode())) if may_use_template else (data,)
        mentions = len(text_around_account) - 1
        if not mentions or not is_account_key(account):
            return self._read_cached(data, lambda: self._parse_response(data, name))
        template = self._templates.get(text_around_account)
        if template is not None:
            return template.for_account(account)

        config = self._parse_response(data, name)
        # a template replaces the account only in external subjects, so it must not occur anywhere else
        if _count_in_external_subjects(config, account) == mentions and len(self._templates) < _MAX_CACHED:
            self._templates[text_around_account] = _Template(config, account)
        return config

    def account(
        self, name: str, digest: bytes, read: Callable[[], Iterable[StreamDirectory]]
    ) -> tuple[StreamDirectory, ...]:
        """Return the streams of an account, cached by ``digest`` unless that is empty.

        An account with a broken stream is not cached, because the error names the file on one node.
        """
        streams = self._accounts.get((name, digest))
        if streams is None:
            streams = tuple(read())
            if digest and all(stream.config is not None for stream in streams):
                self._accounts[name, digest] = streams
        return streams

    def _read_cached(self, data: bytes, parse: Callable[[], StreamConfig]) -> StreamConfig:
        """Return the stream configuration in the JSON ``data``. Call ``parse`` only if the cache cannot provide it.

        Most streams differ only in their names. So the key of the cache is the JSON after the name, with a NUL
        wherever the name recurs. A cache entry has the ``first`` configuration with that key, and all results so far
        ``by_name``.

        An entry ``is_general`` if the name recurs only in subjects, where the parsed settings have the placeholder
        ``OWN_NAME``. Another stream then gets a renamed copy of ``first``. Otherwise each name is parsed once.
        """
        head = _HEAD.match(data) if len(data) <= _MAX_CACHED_BYTES else None
        if head is None:
            return parse()
        # for example KV_orders and orders: the subjects of a bucket have its name without KV_ or OBJ_
        name, name_without_prefix = head.groups()
        cache_key = data[head.end() :].replace(name_without_prefix, b"\0")
        similar = self._similar_configs.get(cache_key)
        if similar is None:
            config = parse()
            mentions_in_subjects = sum(value.count(OWN_NAME) for _, value in config.settings)
            if len(self._similar_configs) < _MAX_CACHED:
                is_name_only_in_subjects = cache_key.count(b"\0") == mentions_in_subjects
                self._similar_configs[cache_key] = _SimilarConfigs(config, {name: config}, is_name_only_in_subjects)
            return config
        if name not in similar.by_name:
            similar.by_name[name] = replace(similar.first, name=name.decode()) if similar.is_general else parse()
        return similar.by_name[name]

    def _parse_response(self, data: bytes, name: str) -> StreamConfig:
        """Parse the configuration in a server's response. Whatever is invalid or missing gets its default."""
        try:
            config: Any = msgspec.json.decode(data)
        except NOT_JSON:
            config = None
        if not isinstance(config, dict):
            config = {"name": name}
        mirror = config.get("mirror")
        sources = config.get("sources")
        if not isinstance(sources, list):
            sources = []
        replicas = config.get("num_replicas")
        return StreamConfig(
            name=str(config.get("name", "")),
            storage=str(config.get("storage", "file")),
            num_replicas=min(max(1, replicas), _MAX_REPLICAS) if isinstance(replicas, int) else 1,
            mirror=str(mirror.get("name", "")) if isinstance(mirror, dict) else None,
            sources=tuple(str(source.get("name", "")) for source in sources if isinstance(source, dict)),
            settings=stream_meta.canonical(config, self._fingerprint),
        )
