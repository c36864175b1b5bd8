"""Validation of a parsed nats.config: unknown keys, wrong types, impossible values."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import Final

from msgspec import Struct

from symphony_doctor.formats.nats.config.option_kinds import (
    ACCOUNT,
    DURATIONS,
    RESOLVER,
    RESOLVERS,
    TOP,
    Kind,
    accepting_versions,
    account_jwt,
    block_of,
    peer_name,
    routes,
    scalar,
)
from symphony_doctor.formats.nats.config.tree import Array, Entry, Map, Scalar, Unknown, Value, has_unknown, one_or_many
from symphony_doctor.formats.position import FilePosition
from symphony_doctor.formats.secrets.harmless import is_key_name
from symphony_doctor.model.server_versions import REFUSES_SPACES_IN_NAMES

_NO_DIRECTORY: Final = "resolver: expected dir with a directory (key in lower case)"


class Problem(Struct, frozen=True):
    """A place that the server refuses, or only warns of: ``nats-server -t`` fails for both.

    ``since`` is the first version that refuses it, where older ones do not. ``key`` is the setting that identifies
    the server or its cluster, where that is the problem. ``lacks`` is the setting whose absence is the problem.
    """

    position: FilePosition
    message: str
    warning: bool = False
    since: str = ""
    key: str = ""
    lacks: str = ""
    until: tuple[str, ...] = ()
    """the first release of each series that accepts it, where newer ones do"""


def problems(config: Map) -> tuple[Problem, ...]:
    """Return everything that the server refuses, in the order of the file."""
    if not config.entries and config.unread is None:
        return (Problem(config.position, "the file sets nothing", warning=True),)
    unsorted = [*_check_block(config, TOP), *_check_store_dir(config)]
    return tuple(sorted(unsorted, key=lambda problem: (problem.position, problem.message)))


def without_variables(config: Map) -> Map:
    """Drop the keys that only define ``$variables``. Their values are validated where they are used."""
    options = (entry for entry in config.entries if not entry.referenced or entry.key.lower() in TOP)
    return Map(tuple(options), config.position, config.unread)


def _last_entries(block: Map) -> Iterable[Entry]:
    """Return the last entry of each key, which is the one that the server uses."""
    return {entry.key: entry for entry in block.entries}.values()


def _check_block(block: Map, kinds: Mapping[str, Kind]) -> Iterator[Problem]:
    """Yield the unknown keys and invalid values of a block. ``kinds`` has the validator of each allowed key."""
    # of a repeated key, only the last entry counts
    for entry in _last_entries(block):
        name = entry.key.lower()
        kind = kinds.get(name)
        if kind is not None:
            # ``block_of`` gives the allowed keys inside this entry, if it is a block
            yield from _check_entry(entry, name, kind, block_of(kinds, name))
            if versions := accepting_versions(kinds, name, entry.value):
                message = f"{name}: this setting needs NATS {' or '.join(versions.since)}"
                yield Problem(entry.position, message, until=versions.since)
        elif entry.referenced:
            continue  # the key defines a variable, and so can have any name
        elif entry.key.startswith("\ufeff"):
            yield Problem(entry.position, "the file begins with a byte order mark, which nats-server does not accept")
        else:
            shown_key = entry.key if is_key_name(entry.key) else "this key"  # it could be a password
            yield Problem(entry.position, f"unknown field {shown_key}")


def _check_entry(entry: Entry, name: str, kind: Kind, inner_kinds: Mapping[str, Kind] | None) -> Iterator[Problem]:
    """Yield the problem of one option's value or, if the value is of the right kind, the problems inside it.

    ``kind`` returns what the server expects if the value is invalid. ``inner_kinds`` has the validators for the keys
    of a nested block; without them, that block is not checked.
    """
    value = entry.value
    expected = kind(value)
    if expected is not None:
        # a value with an unresolved variable can be valid for the server
        if not has_unknown(value):
            yield Problem(value.position, f"{name}: expected {expected}")
        return
    if kind is peer_name and " " in str(scalar(value)):
        since = REFUSES_SPACES_IN_NAMES.since[0]
        yield Problem(value.position, f"{name}: from NATS {since} on, a name must not contain spaces", since=since)
    # the server accepts a duration without a unit, so that is only a warning
    if kind in DURATIONS and isinstance(scalar(value), int):
        yield Problem(value.position, f"{name}: expected a duration with a unit, such as 10s", warning=True)
    yield from _check_contents(value, name, kind, inner_kinds)


def _check_contents(value: Value, name: str, kind: Kind, inner_kinds: Mapping[str, Kind] | None) -> Iterator[Problem]:
    """Yield the problems inside the block or list that is the value of the option ``name``.

    ``kind`` is the validator that has accepted the value as a whole. ``inner_kinds`` has the validators for the keys of
    a nested block; without them, that block is not checked.
    """
    # accounts, resolver_preload and the resolver have validators of their own
    if isinstance(value, Map) and name in _SPECIAL_BLOCKS:
        yield from _SPECIAL_BLOCKS[name](value)
    elif inner_kinds:
        for item in one_or_many(value):
            if isinstance(item, Map):
                yield from _check_block(item, inner_kinds)
    # ``routes`` is the validator of a list of route URLs
    if kind is routes and isinstance(value, Array):
        yield from _check_duplicate_routes(value)


def _check_accounts(value: Map) -> Iterator[Problem]:
    for entry in _last_entries(value):
        if isinstance(entry.value, Map):
            yield from _check_block(entry.value, ACCOUNT)
        elif not entry.referenced and not isinstance(entry.value, Unknown):
            yield Problem(entry.value.position, "accounts: expected a map { ... } for each account")


def _check_duplicate_routes(value: Array) -> Iterator[Problem]:
    seen: set[object] = set()
    for item in value.items:
        if scalar(item) in seen:
            yield Problem(item.position, "routes: this route is in the list twice", warning=True)
        if not isinstance(item, Unknown):
            seen.add(scalar(item))


def _check_resolver(block: Map) -> Iterator[Problem]:
    """Yield the invalid values of a resolver block or, if all are valid and known, a conflict between them."""
    is_valid = True
    settings: dict[str, str] = {}
    for key, validate in RESOLVER.items():
        value = block.get(key, fold_case=False)  # in this block, the server heeds the case of keys
        # the key is absent, or its value is a variable that the doctor cannot resolve
        if value is None or isinstance(value, Unknown):
            continue
        settings[key] = str(scalar(value))
        # a validator returns None for a valid value, and otherwise describes what it expects
        expected = validate(value)
        if expected is not None:
            is_valid = False
            yield Problem(value.position, f"resolver {key}: expected {expected}")
    if is_valid and not has_unknown(block):
        conflict = _resolver_conflict(settings)
        if conflict:
            yield Problem(block.position, conflict, lacks="resolver.dir" if conflict == _NO_DIRECTORY else "")


def _resolver_conflict(settings: Mapping[str, str]) -> str | None:
    """Return why the settings of a resolver do not fit its type; ``None`` if they do. The values are texts."""
    resolver_type = settings.get("type", "").upper()
    if resolver_type in {"MEM", "MEMORY"}:
        return None
    if resolver_type not in {"FULL", "CACHE"}:
        return "resolver: expected type full, cache or memory (key in lower case)"
    if not settings.get("dir"):
        return _NO_DIRECTORY
    if resolver_type == "FULL":
        return _full_resolver_conflict(settings)
    return _cache_resolver_conflict(settings)


def _full_resolver_conflict(settings: Mapping[str, str]) -> str | None:
    """Return why the settings do not fit a resolver of type full; ``None`` if they do."""
    has_ttl = settings.get("ttl", "0") not in {"0", "0s"}
    if has_ttl:
        return "resolver: type full does not support ttl"
    allows_delete = settings.get("allow_delete") == "True"
    if "hard_delete" in settings and not allows_delete:
        return "resolver: hard_delete needs allow_delete"
    return None


def _cache_resolver_conflict(settings: Mapping[str, str]) -> str | None:
    """Return why the settings do not fit a resolver of type cache; ``None`` if they do."""
    has_interval = settings.get("interval", "0") not in {"0", "0s"}
    allows_delete = settings.get("allow_delete") == "True"
    if has_interval or allows_delete or "hard_delete" in settings:
        return "resolver: type cache does not support interval, allow_delete or hard_delete"
    return None


def _check_preload(value: Map) -> Iterator[Problem]:
    for entry in _last_entries(value):
        expected = account_jwt(entry.value)
        if expected is not None and not isinstance(entry.value, Unknown):
            yield Problem(entry.value.position, f"resolver_preload: expected {expected}")


def _check_store_dir(config: Map) -> Iterator[Problem]:
    """Refuse a storage directory that is named both at the top level and in the jetstream block."""
    block = config.get("jetstream")
    inner = block.get("store", "store_dir", "storedir") if isinstance(block, Map) else None
    outer = config.get("store_dir", "storedir")
    if isinstance(inner, Scalar) and isinstance(outer, Scalar):
        yield Problem(inner.position, "store_dir: also set at the top level")


_SPECIAL_BLOCKS: Final[Mapping[str, Callable[[Map], Iterator[Problem]]]] = {
    "accounts": _check_accounts,
    "resolver_preload": _check_preload,
    **dict.fromkeys(RESOLVERS, _check_resolver),
}
"""Validators for blocks whose keys are user-chosen names, or whose settings depend on each other."""
