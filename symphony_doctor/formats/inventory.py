"""Parser of the inventory, ``symphony-doctor.toml``. These classes are its schema.

A syntax error names its line and column. Any other error names the key path, what was expected, and a similar key;
never a value. Paths and addresses stay as they were written, and are validated where they are used.
"""

from __future__ import annotations

import difflib
import re
import tomllib
from collections.abc import Iterator, Mapping
from datetime import date
from itertools import chain
from types import NoneType, UnionType
from typing import Annotated, Any, Final, Literal, TypeAlias, Union, get_args, get_origin, get_type_hints

import msgspec
from msgspec import Meta, Struct

from symphony_doctor.formats.json_places import text_of
from symphony_doctor.formats.position import FilePosition, FormatError

TomlPath: TypeAlias = tuple[str | int, ...]
"""The keys that lead to a value; in a list, the index."""

_MAX_DOTS: Final = 1000
"""Maximum dots in a line: tomllib takes quadratic time in the number of parts of a key."""

_ERROR_POSITION: Final = re.compile(r" \(at (?:line (\d+), column (\d+)|end of document)\)$")

Text = Annotated[str, Meta(min_length=1)]
Number = Annotated[float, Meta(ge=0, le=1e15)]


class NodeTable(Struct, frozen=True, forbid_unknown_fields=True, rename="kebab"):
    """A node: the location of its files, its addresses, or both."""

    dir: Annotated[
        Text | None,
        Meta(description="Symphony directory of the node: a path, or an ssh://, docker:// or k8s:// URL."),
    ] = None
    ssh: Annotated[Text | None, Meta(description="[USER@]HOST[:PORT] of the host with `dir`.")] = None
    sudo: Annotated[bool | None, Meta(description="Read on that host with passwordless sudo.")] = None
    nats: Annotated[Text | None, Meta(description="Client address of its NATS server.")] = None
    ui: Annotated[Text | None, Meta(description="Address of its UI, http://HOST:PORT.")] = None
    service: Annotated[
        Text | None, Meta(description="Command to start and stop the node; {action} is start or stop.")
    ] = None
    log: Annotated[
        Text | tuple[Text, ...] | None, Meta(description="Log of the node, if it differs from logfile in nats.config.")
    ] = None


class MuteTable(Struct, frozen=True, forbid_unknown_fields=True, rename="kebab"):
    """A known finding that is muted until a date."""

    code: Annotated[Text, Meta(description="Code of the check.")]
    object: Annotated[Text, Meta(description="Name of the object of the finding; `*` and `?` work.")]
    reason: Annotated[Text, Meta(description="Reason for the mute.")]
    until: Annotated[date, Meta(description="Last day of the mute, in UTC.")]
    severity: Annotated[
        Literal["critical", "error", "warning", "info"] | None,
        Meta(description="Highest severity that is muted. Default: the severity of the check."),
    ] = None
    account: Annotated[Text | None, Meta(description="Public key of the account of the object.")] = None


class Profile(Struct, frozen=True, forbid_unknown_fields=True, rename="kebab"):
    """The nodes, the credentials and the check settings for one cluster."""

    nodes: Annotated[dict[str, NodeTable], Meta(description="Nodes by name.")] = {}
    servers: Annotated[tuple[Text, ...], Meta(description="Client addresses of NATS servers.")] = ()
    url: Annotated[
        Text | tuple[Text, ...] | None,
        Meta(description="Public addresses of the cluster: https://HOST, wss://HOST/PATH or nats://HOST:PORT."),
    ] = None
    creds: Annotated[
        Text | tuple[Text, ...] | None, Meta(description="Credentials files, the one of the system account first.")
    ] = None
    nkey: Annotated[Text | None, Meta(description="File with the nkey seed of a user.")] = None
    context: Annotated[Text | None, Meta(description="Context of the nats command line.")] = None
    tlsca: Annotated[Text | None, Meta(description="CA certificate file.")] = None
    tlscert: Annotated[Text | None, Meta(description="Client certificate file.")] = None
    tlskey: Annotated[Text | None, Meta(description="Key file for `tlscert`.")] = None
    load_balancers: Annotated[
        tuple[Text, ...], Meta(description="Configuration files of nginx, HAProxy, Caddy or Traefik.")
    ] = ()
    extensions: Annotated[
        tuple[Text, ...], Meta(description="Names of the NATS services of extensions that must respond.")
    ] = ()
    backups: Annotated[Text | None, Meta(description="Directory of `backup save`, on this machine.")] = None
    thresholds: Annotated[
        dict[str, dict[str, Number]],
        Meta(description="Thresholds of checks by code and name; `checks explain CODE` lists them."),
    ] = {}
    mutes: Annotated[tuple[MuteTable, ...], Meta(description="Muted findings.")] = ()


class Inventory(Profile, frozen=True, forbid_unknown_fields=True, rename="kebab"):
    """The whole file. A profile overrides the top-level keys; thresholds and mutes are merged."""

    profiles: Annotated[dict[str, Profile], Meta(description="Further clusters or settings.")] = {}


class InventoryError(Exception):
    """All errors of an invalid inventory, one on each line."""

    def __init__(self, file: str, *faults: str) -> None:
        super().__init__("\n".join(f"{file}: {fault}" for fault in faults))


class InventoryFile(Struct, frozen=True):
    """An inventory and the name of its file."""

    inventory: Inventory
    name: str

    def said(self, path: TomlPath) -> str:
        """Return the file name and the key path, with which a message about a value begins."""
        return f"{self.name}: {dotted(path)}"


def read_inventory(raw: bytes, file: str) -> InventoryFile:
    """Parse an inventory. Raises ``FormatError`` for invalid TOML, and ``InventoryError`` for invalid content."""
    text, _ = text_of(raw, file)
    values = _read_toml(text, file)
    if faults := tuple(_faults(values, Inventory, ())):
        raise InventoryError(file, *faults)
    return InventoryFile(msgspec.convert(values, Inventory), file)


def _read_toml(text: str, file: str) -> dict[str, Any]:
    """Parse TOML. Raises ``FormatError`` for a syntax error, and for a text that is too costly to parse."""
    lines = text.split("\n")
    for number, content in enumerate(lines, 1):
        if content.count(".") > _MAX_DOTS:
            raise FormatError(FilePosition(file, number, 1), f"at most {_MAX_DOTS:,} dots in a line", "more")
    try:
        return tomllib.loads(text)
    except tomllib.TOMLDecodeError as error:
        raise _syntax_error(str(error), lines, file) from None
    except (RecursionError, ValueError):
        # nested too deeply, or a number with more digits than Python reads
        raise FormatError(FilePosition(file, 1, 1), "TOML with fewer levels and shorter numbers", "more") from None


def _syntax_error(message: str, lines: list[str], file: str) -> FormatError:
    """Convert an error message of tomllib. Before Python 3.14, only the message has the position."""
    place = _ERROR_POSITION.search(message)
    if place and place[1]:
        position = FilePosition(file, int(place[1]), int(place[2]))
    else:
        position = FilePosition(file, len(lines), len(lines[-1]) + 1)  # the end of the file
    reason = _ERROR_POSITION.sub("", message)
    return FormatError(position, "valid TOML", f"an error: {reason[:1].lower()}{reason[1:]}")


def schema() -> dict[str, Any]:
    """Return the JSON Schema of the file, for editors."""
    generated: dict[str, Any] = msgspec.json.decode(msgspec.json.encode(msgspec.json.schema(Inventory)))
    return {
        "$schema": "https://json-schema.org/draft/2020-12/schema",
        "title": "symphony-doctor.toml",
        "description": "Inventory of symphony-doctor; see docs/inventory.md.",
        **generated,
    }


def dotted(path: TomlPath) -> str:
    """Return a path as people write it: ``mutes[0].code``."""
    text = "".join(f"[{part}]" if isinstance(part, int) else f".{part}" for part in path)
    return text.removeprefix(".")


def suggest(word: str, known: tuple[str, ...]) -> str:
    """Return a hint with the closest known word, or with all known words if none is close."""
    closest = difflib.get_close_matches(word.lower(), known, 1)
    return f"did you mean {closest[0]}?" if closest else f"expected one of {', '.join(known)}"


def _faults(value: object, kind: Any, path: TomlPath) -> Iterator[str]:  # noqa: ANN401 - a type hint
    """Yield a message for each part of a TOML value that does not fit the type hint ``kind``.

    Tables and lists are examined entry by entry, because msgspec would report only the first fault.
    """
    allowed_types = _allowed_types(kind)
    if isinstance(value, dict) and (table_type := next(filter(_is_table, allowed_types), None)) is not None:
        yield from _table_faults(value, table_type, path)
    elif isinstance(value, list) and (list_type := next(filter(_is_list, allowed_types), None)) is not None:
        item_type = get_args(list_type)[0]
        for index, item in enumerate(value):
            yield from _faults(item, item_type, (*path, index))
    else:
        try:
            msgspec.convert(value, kind)
        except msgspec.ValidationError:
            expected = " or ".join(dict.fromkeys(map(_describe_type, allowed_types)))
            yield f"{dotted(path)}: expected {expected}, found {_describe_value(value)}"


def _is_list(kind: object) -> bool:
    """Tell whether a type hint stands for a TOML list. The inventory stores lists as tuples."""
    return get_origin(kind) is tuple


def _table_faults(table: Mapping[str, object], kind: Any, path: TomlPath) -> Iterator[str]:  # noqa: ANN401
    """Yield the faults of a table. ``kind`` is a ``dict``, whose keys the user chooses, or a struct with fixed keys."""
    if get_origin(kind) is not dict:
        yield from _struct_faults(table, kind, path)
        return
    _, value_type = get_args(kind)
    for key, value in table.items():
        if not key.strip():
            yield f"{dotted(path)}: expected a name, found an empty key"
        yield from _faults(value, value_type, (*path, key))


def _struct_faults(table: Mapping[str, object], struct: type[Struct], path: TomlPath) -> Iterator[str]:
    """Yield the invalid values, the unknown keys and the missing keys of a table with fixed keys."""
    hints = get_type_hints(struct, include_extras=True)
    toml_keys = struct.__struct_encode_fields__
    type_by_key = {key: hints[field] for key, field in zip(toml_keys, struct.__struct_fields__, strict=True)}
    for key, value in table.items():
        if key in type_by_key:
            yield from _faults(value, type_by_key[key], (*path, key))
        else:
            where = f" in {dotted(path)}" if path else ""
            yield f"unknown key {key!r}{where}: {suggest(key, tuple(type_by_key))}"
    # the fields without a default come first
    required_count = len(toml_keys) - len(struct.__struct_defaults__)
    missing_keys = [key for key in toml_keys[:required_count] if key not in table]
    if missing_keys:
        yield f"{dotted(path)} has no {' and no '.join(missing_keys)}"


def _allowed_types(kind: Any) -> tuple[Any, ...]:  # noqa: ANN401 - a type hint
    """Return the types that a hint allows, without ``Annotated`` metadata and ``None``."""
    if get_origin(kind) is Annotated:
        return _allowed_types(get_args(kind)[0])
    if get_origin(kind) in {UnionType, Union}:
        alternatives = chain.from_iterable(map(_allowed_types, get_args(kind)))
        return tuple(alternative for alternative in alternatives if alternative is not NoneType)
    return (kind,)


def _is_table(kind: Any) -> bool:  # noqa: ANN401 - a type hint
    return get_origin(kind) is dict or (isinstance(kind, type) and issubclass(kind, Struct))


def _describe_type(kind: Any) -> str:  # noqa: ANN401 - a type hint
    """Describe a type of the schema for the user, as it follows the word "expected" in an error message."""
    if get_origin(kind) is Literal:
        return f"one of {', '.join(get_args(kind))}"
    if get_origin(kind) is tuple:
        item_hint = get_args(kind)[0]
        item_type = _allowed_types(item_hint)[0]
        return "a list of tables" if _is_table(item_type) else "a list of strings"
    if _is_table(kind):
        return "a table"
    descriptions = {
        str: "a string in quotes",
        bool: "true or false",
        float: "a number from 0 to 1e15",
        date: "a date such as 2027-01-31",
    }
    return descriptions[kind]


def _describe_value(value: object) -> str:
    """Describe the type of a value. The value itself could be a misplaced secret."""
    kinds = (
        (bool, "true or false"),
        (str, "a string" if value else "an empty string"),
        (int | float, "a number"),
        (dict, "a table"),
        (list, "a list"),
    )
    return next((description for kind, description in kinds if isinstance(value, kind)), "a date or a time")


_GROUPS: Final = (("nodes", "servers"), ("creds", "nkey", "context"), ("tlscert", "tlskey"))
"""Groups of keys. A profile that sets one key of a group inherits none of the others from the top level."""

_KEYS: Final = {name: name.replace("_", "-") for name in Profile.__struct_fields__}


class SelectedProfile(Struct, frozen=True):
    """An inventory with its selected profile, if any."""

    file: InventoryFile
    profile: str | None

    def value(self, name: str) -> Any:  # noqa: ANN401 - of whatever type the field is
        """Return the value of a field of ``Profile``."""
        table, _ = self._table(name)
        return getattr(table, name)

    def path(self, name: str) -> TomlPath:
        """Return the key path of a field's effective value."""
        _, table_path = self._table(name)
        return (*table_path, _KEYS[name])

    @property
    def thresholds(self) -> Iterator[tuple[str, str, float, TomlPath]]:
        """Yield code, name, value and key path of each threshold: first the top level's, then the profile's."""
        for table, path in self._tables:
            for code, values_by_name in table.thresholds.items():
                for name, value in values_by_name.items():
                    yield code, name, value, (*path, "thresholds", code, name)

    @property
    def mutes(self) -> Iterator[tuple[MuteTable, TomlPath]]:
        """Yield each mute with its key path."""
        for table, path in self._tables:
            for index, mute in enumerate(table.mutes):
                yield mute, (*path, "mutes", index)

    @property
    def _tables(self) -> tuple[tuple[Profile, TomlPath], ...]:
        """Return the top-level table, then that of the selected profile, each with its key path."""
        top_level: tuple[Profile, TomlPath] = (self.file.inventory, ())
        if self.profile is None:
            return (top_level,)
        return top_level, (self.file.inventory.profiles[self.profile], ("profiles", self.profile))

    def _table(self, name: str) -> tuple[Profile, TomlPath]:
        """Return the table that a field is taken from, with its key path.

        That is the selected profile if it sets the field or another of the same group, else the top level.
        """
        profile, path = self._tables[-1]
        related_fields: tuple[str, ...] = next((group for group in _GROUPS if name in group), (name,))
        if name == "backups":
            # a profile with its own nodes is another cluster, whose backups must not mix with these
            related_fields = (name, "nodes", "servers", "context")
        is_set_in_profile = any(getattr(profile, field) for field in related_fields)
        return (profile, path) if is_set_in_profile else self._tables[0]


def choose(file: InventoryFile, profile: str | None) -> SelectedProfile:
    """Select a profile, or the top level for ``None``. Raises ``InventoryError`` for an unknown profile."""
    profiles = tuple(file.inventory.profiles)
    if profile is not None and profile not in profiles:
        hint = suggest(profile, profiles) if profiles else "the file has no profiles"
        raise InventoryError(file.name, f"unknown profile {profile!r}: {hint}")
    return SelectedProfile(file, profile)
