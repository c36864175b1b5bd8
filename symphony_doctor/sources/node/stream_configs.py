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
        self._known: list[tuple[object, ...]] = []

    def __call__(self, value: tuple[T, ...]) -> tuple[T, ...]:
        """Return the first value that was equal."""
        known = next((each for each in self._known if each == value), None)
        if known is None:
            self._known.append(value)
            return value
        return cast("tuple[T, ...]", known)


_HEAD: Final = re.compile(rb'\{(?:"Created":"[^"\\]*",)?"name":"((?:KV_|OBJ_)?([A-Za-z0-9_-]+))"')
"""The start of a configuration as the server writes it: with the creation time in meta.inf, without it in JSZ."""

_EXTERNAL_SUBJECT: Final = re.compile(r"(?:mirror|sources\.\d+)\.external\.(?:api|deliver)")

_LONGEST: Final = 2_048
"""Largest configuration that is cached, in bytes. A typical one has 600."""

_MAX_REPLICAS: Final = 99

_MAX_CACHED: Final = 5_000
"""Most cached templates. Even a large cluster has few configurations that differ in more than the name."""


class _Alike(Struct):
    """Configurations whose JSON differs only in the stream's name, by that name.

    ``is_general`` means that the name recurs only in subjects, so a further configuration needs no parsing.
    The threads of all nodes add to ``known``, so it must not be iterated.
    """

    first: StreamConfig
    known: dict[bytes, StreamConfig]
    is_general: bool


class _Template(Struct):
    """The configuration of a mirror or source, whose only use of its ``account`` is in the subjects to its origin."""

    config: StreamConfig
    account: str
    known: dict[str, StreamConfig] = {}

    def for_account(self, account: str) -> StreamConfig:
        """Return the same configuration in another account. It shares the settings that do not name the account."""
        if account not in self.known:
            settings = tuple(
                (setting[0], setting[1].replace(self.account, account)) if self.account in setting[1] else setting
                for setting in self.config.settings
            )
            self.known[account] = replace(self.config, settings=settings)
        return self.known[account]


class StreamConfigReader:
    """A caching parser of stream configurations. For most streams of a large cluster, it only extracts the name."""

    def __init__(self, fingerprint: Callable[[str], str]) -> None:
        self._fingerprint = fingerprint
        self._alike: dict[bytes, _Alike] = {}
        self._templates: dict[tuple[bytes, ...], _Template] = {}
        self._accounts: dict[tuple[str, bytes], tuple[StreamDirectory, ...]] = {}
        self.once = Interner()

    def __call__(self, data: bytes, file: str) -> StreamConfig:
        """Return the configuration in a meta.inf. Raises ``FormatError``, which names the file, if it is invalid."""
        return self._read(data, lambda: stream_meta.parse(data, file, self._fingerprint))

    def answered(self, data: bytes, name: str, account: str = "") -> StreamConfig:
        """Return the configuration of the stream ``name`` from the JSON of a server's response.

        Symphony gives each user the same mirrors, except for the key of the user's ``account`` in a subject.
        """
        around_account = tuple(data.split(account.encode())) if account and len(data) <= _LONGEST else (data,)
        if len(around_account) == 1 or not is_account_key(account):
            return self._read(data, lambda: self._of_api(data, name))
        template = self._templates.get(around_account)
        if template is not None:
            return template.for_account(account)
        config = self._of_api(data, name)
        uses = sum(value.count(account) for path, value in config.settings if _EXTERNAL_SUBJECT.fullmatch(path))
        if uses == len(around_account) - 1 and len(self._templates) < _MAX_CACHED:
            self._templates[around_account] = _Template(config, account)
        return config

    def account(
        self, name: str, digest: bytes, read: Callable[[], Iterable[StreamDirectory]]
    ) -> tuple[StreamDirectory, ...]:
        """Return the streams of an account, cached by ``digest`` unless that is empty.

        An account with a broken stream is not cached, because the error names the file on one node.
        """
        known = self._accounts.get((name, digest))
        if known is None:
            known = tuple(read())
            if digest and all(each.config is not None for each in known):
                self._accounts[name, digest] = known
        return known

    def _read(self, data: bytes, parse: Callable[[], StreamConfig]) -> StreamConfig:
        head = _HEAD.match(data) if len(data) <= _LONGEST else None
        if head is None:
            return parse()
        name, own = head.groups()
        rest = data[head.end() :].replace(own, b"\0")
        alike = self._alike.get(rest)
        if alike is None:
            config = parse()
            in_subjects = sum(value.count(OWN_NAME) for _, value in config.settings)
            if len(self._alike) < _MAX_CACHED:
                self._alike[rest] = _Alike(config, {name: config}, rest.count(b"\0") == in_subjects)
            return config
        found = alike.known.get(name)
        if found is None:
            found = alike.known[name] = replace(alike.first, name=name.decode()) if alike.is_general else parse()
        return found

    def _of_api(self, data: bytes, name: str) -> StreamConfig:
        try:
            config: Any = msgspec.json.decode(data)
        except NOT_JSON:
            config = None
        if not isinstance(config, dict):
            config = {"name": name}
        mirror = config.get("mirror")
        sources = config.get("sources")
        replicas = config.get("num_replicas")
        return StreamConfig(
            name=str(config.get("name", "")),
            storage=str(config.get("storage", "file")),
            num_replicas=min(max(1, replicas), _MAX_REPLICAS) if isinstance(replicas, int) else 1,
            mirror=str(mirror.get("name", "")) if isinstance(mirror, dict) else None,
            sources=tuple(
                str(source.get("name", ""))
                for source in (sources if isinstance(sources, list) else ())
                if isinstance(source, dict)
            ),
            settings=stream_meta.canonical(config, self._fingerprint),
        )
