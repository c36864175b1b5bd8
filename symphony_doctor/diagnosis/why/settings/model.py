"""A field of the table, an owner of fields, and a setting: the value that one owner has for one field."""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Mapping
from enum import Enum, StrEnum, auto
from typing import Any, Final

from msgspec import Struct

from symphony_doctor.diagnosis.why.clients import Involvement
from symphony_doctor.diagnosis.why.context import RequestContext
from symphony_doctor.diagnosis.why.operations import ClientOperation
from symphony_doctor.diagnosis.why.responses import ConnectedClient, ConsumerState, Hop, ImportOrExport
from symphony_doctor.model.jetstream import Stream
from symphony_doctor.model.sizes import format_size
from symphony_doctor.model.timing import NANOSECONDS
from symphony_doctor.model.words import capitalised, first_few
from symphony_doctor.output.reports._words import clock
from symphony_doctor.output.reports.text.page import cut

_MAX_VALUE_CHARACTERS: Final = 60
_TIME_UNITS: Final = ((3600, "h"), (60, "min"))


class OwnerKind(Enum):
    """A type of the server that has fields."""

    USER = auto()
    ACCOUNT = auto()
    STORAGE = auto()
    """the JetStream limits of an account, or of one of its tiers"""
    EXPORT = auto()
    MAPPING = auto()
    STREAM = auto()
    OTHER_STREAM = auto()
    """a stream of the account that takes a subject of the request's stream"""
    ORIGIN = auto()
    """the ``mirror`` of a stream, or one of its ``sources``"""
    CONSUMER = auto()
    SERVER = auto()
    HEADERS = auto()
    """the headers of a client's message"""


class ValueUnit(StrEnum):
    """How a value is shown."""

    PLAIN = "plain"
    BYTES = "bytes"
    NANOSECONDS = "nanoseconds"
    UNIX_TIME = "Unix time"
    HIDDEN = "hidden"
    """free text of a tenant, which can contain a secret"""


class MappedSubject(Struct, frozen=True):
    """A ``subject`` of the request, and the entry of an account's mappings that matches it."""

    subject: str
    source: str
    destinations: tuple[ImportOrExport, ...]


class SettingOwner(Struct, frozen=True, kw_only=True):
    """Something on the path of a request that has settings. ``values`` is its JSON.

    ``label`` names it, as in ``stream ORDERS``. ``prefix`` is the place of ``values`` in the document that the operator
    edits. The remaining fields are the state with which conditions compare its settings.
    """

    kind: OwnerKind
    label: str
    link: str
    values: Mapping[str, Any]
    prefix: str = ""
    is_jwt: bool = False
    is_request: bool = False
    """the values are those that the client has sent"""
    involvement: Involvement = Involvement.CERTAIN
    account: str = ""
    node: str = ""
    stream: Stream | None = None
    """the stream itself, or the one from which a consumer, a mirror or a source selects messages"""
    consumer: ConsumerState | None = None
    hop: Hop | None = None
    """the subject behind an export, with its subscribers"""
    mapped: MappedSubject | None = None
    peer: ConnectedClient | None = None
    """the latest connection of a user"""

    def get(self, path: str) -> Any:  # noqa: ANN401 - JSON
        """Return the value at a dotted path; ``None`` if it is absent."""
        value: Any = self.values
        for key in path.split("."):
            value = value.get(key) if isinstance(value, Mapping) else None
        return value


SettingCondition = Callable[["RequestSetting"], bool]


def never(_: RequestSetting) -> bool:
    """Return false for every setting."""
    return False


def is_changed(setting: RequestSetting) -> bool:
    """Tell whether a value is not empty, and differs from the one that its absence means."""
    return bool(setting.value) and setting.value != setting.field.absent


class Field(Struct, frozen=True):
    """A row of the table. ``name`` is the dotted path in the JSON of an owner."""

    name: str
    absent: Any = None
    """the value that a server uses if the field is absent"""
    operations: frozenset[ClientOperation] = frozenset()
    """the operations that it restricts. With none, it matters only after one of its ``errors``"""
    effect: str = ""
    """what the setting does to a request"""
    fix: str = ""
    unit: ValueUnit = ValueUnit.PLAIN
    restricts: SettingCondition = is_changed
    """whether the setting can affect an operation. The next two conditions are tried only then"""
    fails: SettingCondition = never
    """whether each such operation fails"""
    is_suspect: SettingCondition = never
    """whether the state suggests that it causes a timeout or a wrong result, but it can be intended"""
    errors: str = ""
    """a regular expression for the errors that the setting causes"""
    depends_on_connection: bool = False
    """it can refuse the doctor and admit the client, or the reverse"""
    is_limit: bool = False
    """of several limits that cause the same error, the smallest applies"""
    usage: Callable[[RequestSetting], int | None] | None = None
    """how much of a limit is used; ``None`` if that is unknown"""
    evidence: Callable[[RequestSetting], str] | None = None
    """sentences on the state that the setting applies to"""
    usual: Any = None
    """a default of servers that restricts every request, and so is shown only after one of its ``errors``"""
    link: str = ""
    """the link at which it acts, if that is not the link of its owner"""
    words: str = ""
    """a regular expression for the errors that refuse this field in a request, if its name does not find them"""

    def causes(self, error: str) -> bool:
        """Tell whether the setting can cause an error."""
        return bool(self.errors) and re.search(f"(?i){self.errors}", error) is not None


class RequestSetting(Struct, frozen=True):
    """A field as one owner has it."""

    field: Field
    owner: SettingOwner
    context: RequestContext

    @property
    def name(self) -> str:
        """Return the path of the field in the document that the operator edits."""
        return self.owner.prefix + self.field.name

    @property
    def is_absent(self) -> bool:
        """Tell whether the owner omits the field."""
        return self.owner.get(self.field.name) is None

    @property
    def value(self) -> Any:  # noqa: ANN401 - JSON
        """Return the value in effect."""
        return self.field.absent if self.is_absent else self.owner.get(self.field.name)

    @property
    def number(self) -> int:
        """Return the value if it is a whole number, else -1, which means no limit."""
        return self.value if type(self.value) is int else -1

    @property
    def link(self) -> str:
        """Return the link at which the setting acts."""
        return self.field.link or self.owner.link

    @property
    def assignment(self) -> str:
        """Return ``name = value``; for an object, that of each of its parts."""
        if isinstance(self.value, Mapping) and self.value and self.field.unit is not ValueUnit.HIDDEN:
            return first_few(
                (f"{self.name}.{key} = {format_setting_value(part)}" for key, part in self.value.items()), 3
            )
        return f"{self.name} = {format_setting_value(self.value, self.field.unit)}"

    @property
    def statement(self) -> str:
        """Return a sentence without a full stop that names the owner, the field and its value."""
        place = capitalised(f"the JWT of {self.owner.label}" if self.owner.is_jwt else self.owner.label)
        if not self.is_absent:
            return f"{place} has {self.assignment}"
        if self.field.absent is None:
            return f"{place} has no {self.name}"
        verb = "omits" if self.owner.is_jwt or self.owner.is_request else "does not set"
        return f"{place} {verb} {self.name}, which means {format_setting_value(self.value, self.field.unit)}"


def format_setting_value(value: object, unit: ValueUnit = ValueUnit.PLAIN) -> str:
    """Return a value as a screen shows it: with its unit, and cut to a part of a line."""
    if unit is ValueUnit.HIDDEN and value:
        return "(a text)"
    if isinstance(value, list | tuple) and value:
        return first_few((format_setting_value(part, unit) for part in value), 3)
    if type(value) is int and 0 < value < 2**63:
        return _format_number(value, unit)
    if value is None or value in ("", [], (), {}):
        return "none"
    text = value if isinstance(value, str) else json.dumps(value, sort_keys=True)
    return cut(text, _MAX_VALUE_CHARACTERS)


def _format_number(number: int, unit: ValueUnit) -> str:
    """Return a positive number with its unit. A duration gets the largest unit that divides it exactly."""
    if unit is ValueUnit.BYTES:
        return format_size(number)
    if unit is ValueUnit.UNIX_TIME:
        return f"{clock(number)} UTC"
    if unit is not ValueUnit.NANOSECONDS:
        return str(number)
    for seconds, name in _TIME_UNITS:
        if number % (seconds * NANOSECONDS) == 0:
            return f"{number // (seconds * NANOSECONDS):.0f} {name}"
    return f"{number / NANOSECONDS:.9f}".rstrip("0").rstrip(".") + " s"
