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
from types import NoneType, UnionType
from typing import Annotated, Any, Final, Literal, TypeAlias, Union, get_args, get_origin, get_type_hints

import msgspec
from msgspec import Meta, Struct

from symphony_doctor.formats.json_places import text_of
from symphony_doctor.formats.position import FormatError, Position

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
        super().__init__("\n".join(f"{file}: {each}" for each in faults))


class InventoryFile(Struct, frozen=True):
    """An inventory and the name of its file."""

    inventory: Inventory
    name: str

    def said(self, path: TomlPath) -> str:
        """Return the file name and the key path, with which a message about a value begins."""
        return f"{self.name}: {dotted(path)}"


def read_inventory(raw: bytes, file: str) -> InventoryFile:
    """Parse an inventory. Raises ``FormatError`` for invalid TOML, and ``InventoryError`` for invalid content."""
    values = _read_toml(text_of(raw, file)[0], file)
    if faults := tuple(_faults(values, Inventory, ())):
        raise InventoryError(file, *faults)
    return InventoryFile(msgspec.convert(values, Inventory), file)


def _read_toml(text: str, file: str) -> dict[str, Any]:
    lines = text.split("\n")
    for number, content in enumerate(lines, 1):
        if content.count(".") > _MAX_DOTS:
            raise FormatError(Position(file, number, 1), f"at most {_MAX_DOTS:,} dots in a line", "more")
    try:
        return tomllib.loads(text)
    except tomllib.TOMLDecodeError as error:
        # before Python 3.14, only the message has the position
        found = _ERROR_POSITION.search(str(error))
        words = _ERROR_POSITION.sub("", str(error))
        line, column = (int(found[1]), int(found[2])) if found and found[1] else (len(lines), len(lines[-1]) + 1)
        reason = f"an error: {words[:1].lower()}{words[1:]}"
        raise FormatError(Position(file, line, column), "valid TOML", reason) from None
    except (RecursionError, ValueError):
        # nested too deeply, or a number with more digits than Python reads
        raise FormatError(Position(file, 1, 1), "TOML with fewer levels and shorter numbers", "more") from None


def schema() -> dict[str, Any]:
    """Return the JSON Schema of the file, for editors."""
    made: dict[str, Any] = msgspec.json.decode(msgspec.json.encode(msgspec.json.schema(Inventory)))
    return {
        "$schema": "https://json-schema.org/draft/2020-12/schema",
        "title": "symphony-doctor.toml",
        "description": "Inventory of symphony-doctor; see docs/inventory.md.",
        **made,
    }


def dotted(path: TomlPath) -> str:
    """Return a path as people write it: ``mutes[0].code``."""
    text = "".join(f"[{part}]" if isinstance(part, int) else f".{part}" for part in path)
    return text.removeprefix(".")


def suggest(word: str, known: tuple[str, ...]) -> str:
    """Return a hint with the closest known word, or with all known words if none is close."""
    found = difflib.get_close_matches(word.lower(), known, 1)
    return f"did you mean {found[0]}?" if found else f"expected one of {', '.join(known)}"


def _faults(value: object, kind: Any, path: TomlPath) -> Iterator[str]:  # noqa: ANN401 - a type hint
    options = _options(kind)
    if isinstance(value, dict):
        table = next((each for each in options if _is_table(each)), None)
        if table is not None:
            yield from _in_table(value, table, path)
            return
    if isinstance(value, list):
        items = next((each for each in options if get_origin(each) is tuple), None)
        if items is not None:
            for index, item in enumerate(value):
                yield from _faults(item, get_args(items)[0], (*path, index))
            return
    try:
        msgspec.convert(value, kind)
    except msgspec.ValidationError:
        expected = " or ".join(dict.fromkeys(map(_words, options)))
        yield f"{dotted(path)}: expected {expected}, found {_found(value)}"


def _in_table(value: Mapping[str, object], kind: Any, path: TomlPath) -> Iterator[str]:  # noqa: ANN401
    if get_origin(kind) is dict:
        for key, each in value.items():
            if not key.strip():
                yield f"{dotted(path)}: expected a name, found an empty key"
            yield from _faults(each, get_args(kind)[1], (*path, key))
        return
    hints = get_type_hints(kind, include_extras=True)
    fields = dict(zip(kind.__struct_encode_fields__, map(hints.__getitem__, kind.__struct_fields__), strict=True))
    for key, each in value.items():
        if key in fields:
            yield from _faults(each, fields[key], (*path, key))
        else:
            where = f" in {dotted(path)}" if path else ""
            yield f"unknown key {key!r}{where}: {suggest(key, tuple(fields))}"
    required = kind.__struct_encode_fields__[: len(fields) - len(kind.__struct_defaults__)]
    lacking = [key for key in required if key not in value]
    if lacking:
        yield f"{dotted(path)} has no {' and no '.join(lacking)}"


def _options(kind: Any) -> tuple[Any, ...]:  # noqa: ANN401 - a type hint
    """Return the types that a hint allows, without ``Annotated`` metadata and ``None``."""
    if get_origin(kind) is Annotated:
        return _options(get_args(kind)[0])
    if get_origin(kind) in {UnionType, Union}:
        return tuple(each for option in get_args(kind) for each in _options(option) if each is not NoneType)
    return (kind,)


def _is_table(kind: Any) -> bool:  # noqa: ANN401 - a type hint
    return get_origin(kind) is dict or (isinstance(kind, type) and issubclass(kind, Struct))


def _words(kind: Any) -> str:  # noqa: ANN401 - a type hint
    if get_origin(kind) is Literal:
        return f"one of {', '.join(get_args(kind))}"
    if get_origin(kind) is tuple:
        return "a list of tables" if _is_table(_options(get_args(kind)[0])[0]) else "a list of strings"
    if _is_table(kind):
        return "a table"
    words = {
        str: "a string in quotes",
        bool: "true or false",
        float: "a number from 0 to 1e15",
        date: "a date such as 2027-01-31",
    }
    return words[kind]


def _found(value: object) -> str:
    """Describe the type of a value. The value itself could be a misplaced secret."""
    kinds = (
        (bool, "true or false"),
        (str, "a string" if value else "an empty string"),
        (int | float, "a number"),
        (dict, "a table"),
        (list, "a list"),
    )
    return next((words for kind, words in kinds if isinstance(value, kind)), "a date or a time")


_GROUPS: Final = (("nodes", "servers"), ("creds", "nkey", "context"), ("tlscert", "tlskey"))
"""Groups of keys. A profile that sets one key of a group inherits none of the others from the top level."""

_KEYS: Final = {name: name.replace("_", "-") for name in Profile.__struct_fields__}


class Choice(Struct, frozen=True):
    """An inventory with its selected profile, if any."""

    file: InventoryFile
    profile: str | None

    def value(self, name: str) -> Any:  # noqa: ANN401 - of whatever type the field is
        """Return the value of a field of ``Profile``."""
        return getattr(self._table(name)[0], name)

    def path(self, name: str) -> TomlPath:
        """Return the key path of a field's effective value."""
        return (*self._table(name)[1], _KEYS[name])

    @property
    def thresholds(self) -> Iterator[tuple[str, str, float, TomlPath]]:
        """Yield code, name, value and key path of each threshold: first the top level's, then the profile's."""
        for table, path in self._tables:
            for code, named in table.thresholds.items():
                for name, value in named.items():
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
        outside: tuple[Profile, TomlPath] = (self.file.inventory, ())
        if self.profile is None:
            return (outside,)
        return outside, (self.file.inventory.profiles[self.profile], ("profiles", self.profile))

    def _table(self, name: str) -> tuple[Profile, TomlPath]:
        """Return the table that a field is taken from."""
        own, path = self._tables[-1]
        together: tuple[str, ...] = next((group for group in _GROUPS if name in group), (name,))
        if name == "backups":
            # a profile with its own nodes is another cluster, whose backups must not mix with these
            together = (name, "nodes", "servers", "context")
        return (own, path) if any(getattr(own, each) for each in together) else self._tables[0]


def choose(file: InventoryFile, profile: str | None) -> Choice:
    """Select a profile, or the top level for ``None``. Raises ``InventoryError`` for an unknown profile."""
    known = tuple(file.inventory.profiles)
    if profile is not None and profile not in known:
        hint = suggest(profile, known) if known else "the file has no profiles"
        raise InventoryError(file.name, f"unknown profile {profile!r}: {hint}")
    return Choice(file, profile)
