"""Converts frozen structs to JSON values and back, by their annotations. A decoded value equals the original.

A field with its default value is omitted. A value of one of several classes is ``{"ClassName": {...}}``. A tuple is
a list, a frozenset a sorted list, and an enumeration its value. The JSON never decides what is imported or called:
only the annotations name classes. ``stores`` has the compact form of the streams and accounts of a node.

``Codec.read`` takes a value from a stream, and reads long lists item by item. A hostile file is therefore refused at
its first invalid item, and a valid one is in memory only once.

The decoders of msgspec cannot do this work. They accept a union of structs only with a tag inside the object, which
released bundles do not have. They also read a whole document at once, and reject lone surrogates from file names.
"""

from __future__ import annotations

import io
import json
import types
from collections.abc import Callable
from enum import Enum
from functools import cache, partial
from typing import Any, Union, cast, get_args, get_origin

from msgspec import NODEFAULT, Struct
from msgspec.structs import FieldInfo, fields, replace

from symphony_doctor.model.accounts import AccountFile
from symphony_doctor.model.evidence import Missing
from symphony_doctor.model.identity import Token
from symphony_doctor.model.jetstream import StreamConfig, StreamDirectory, StreamState
from symphony_doctor.sources.bundles import stores
from symphony_doctor.sources.bundles.json_stream import JsonStream

Convert = Callable[[Any], Any]
Read = Callable[[JsonStream], Any]


class CodecError(ValueError):
    """A JSON value has the wrong type. ``path`` is its place, such as ``.nodes[3].name``."""

    def __init__(self, expected: str, found: str) -> None:
        super().__init__(expected, found)
        self.expected = expected
        self.found = found
        self.path = ""

    def __str__(self) -> str:
        """Name the place, what was expected there and what was found, never a value."""
        return f"${self.path}: expected {self.expected}, found {self.found}"


class Codec(Struct, frozen=True):
    """The conversions of one type to JSON values and back. ``decode`` and ``read`` raise ``CodecError``.

    ``read_parts`` reads a value from a stream piece by piece; without it, the value is read at once. ``is_large``
    means that the type contains evidence, which can have any size, so that even an item of a list is read piece by
    piece.
    """

    encode: Convert
    decode: Convert
    read_parts: Read | None = None
    is_large: bool = False

    def read(self, stream: JsonStream) -> Any:  # noqa: ANN401 - a value of the type
        """Take the next value from a stream."""
        return self.decode(stream.value()) if self.read_parts is None else self.read_parts(stream)


@cache
def codec(kind: object) -> Codec:
    """Return the codec of a type, and cache it. Raises ``TypeError`` for a type that a bundle cannot contain."""
    origin = get_origin(kind)
    if origin in {Union, types.UnionType}:
        return _union_codec(get_args(kind))
    if origin is tuple:
        return _tuple_codec(get_args(kind))
    if origin is frozenset:
        return _frozenset_codec(get_args(kind)[0])
    if _is_struct(kind):
        return _struct_codec(kind)
    if isinstance(kind, type):
        if issubclass(kind, Enum):
            return _enum_codec(kind)
        if kind in _SCALARS:
            return _scalar_codec(kind)
    raise TypeError(f"{kind!r} cannot be written to a bundle")


_SCALARS: dict[type, tuple[type, ...]] = {str: (str,), bool: (bool,), int: (int,), float: (float, int)}
_MAX_BITS = 64
_TYPE_NAMES = {
    dict: "an object",
    list: "a list",
    str: "a string",
    bool: "true or false",
    int: "an integer",
    float: "a number",
}


def _describe_value(value: object) -> str:
    return "null" if value is None else _TYPE_NAMES.get(type(value), type(value).__name__)


def _unchanged(value: object) -> object:
    """Encode a value that the JSON writer accepts as it is. That includes a tuple of such values."""
    return value


def _scalar_codec(kind: type) -> Codec:
    """Return the codec of ``str``, ``bool``, ``int`` or ``float``. It refuses integers of more than 64 bits."""
    accepted = _SCALARS[kind]

    def decode(value: object) -> object:
        # compare the exact type, because isinstance would accept a bool as an int
        if type(value) not in accepted:
            raise CodecError(_TYPE_NAMES[kind], _describe_value(value))
        if type(value) is int and value.bit_length() > _MAX_BITS:
            raise CodecError(f"a number of {_MAX_BITS} bits", "a larger number")
        return value

    return Codec(_unchanged, decode)


def _enum_codec(kind: type[Enum]) -> Codec:
    """Return the codec of an enumeration, whose members are written as their values."""
    members_by_value = {member.value: member for member in kind}

    def decode(value: object) -> Enum:
        member = members_by_value.get(value) if isinstance(value, str | int) else None
        if member is None:
            raise CodecError(f"one of {', '.join(map(str, members_by_value))}", _describe_value(value))
        return member

    return Codec(lambda member: member.value, decode)


def _decode_items(value: object, decode: Convert) -> list[Any]:
    """Decode each item of a JSON list. The path of a ``CodecError`` gets the index of the invalid item."""
    if not isinstance(value, list):
        raise CodecError("a list", _describe_value(value))
    items: list[Any] = []
    try:
        for item in value:
            items.append(decode(item))  # noqa: PERF401 - its length is the index in the message
    except CodecError as error:
        error.path = f"[{len(items)}]{error.path}"
        raise
    return items


def _read_items(stream: JsonStream, item_codec: Codec) -> list[Any]:
    """Read a list from a stream, item by item. The path of a ``CodecError`` gets the index of the invalid item."""
    if stream.peek() != "[":
        raise CodecError("a list", _describe_value(stream.value()))
    items: list[Any] = []
    try:
        for _ in stream.items():
            # an item that can have any size is read piece by piece. A small one is parsed at once, and shares equal
            # stream settings with earlier items to save memory
            if item_codec.is_large:
                item = item_codec.read(stream)
            else:
                item = _with_interned_settings(stream.decoded(item_codec.decode), stream.interned)
            # appends the item, and raises if the list exceeds its limit
            stream.add(items, item)
    except CodecError as error:
        error.path = f"[{len(items)}]{error.path}"
        raise
    return items


def _with_interned_settings(value: Any, interned: dict[Any, Any]) -> Any:  # noqa: ANN401 - an item of any list
    """Let streams with equal settings share one tuple, as ``StreamConfig`` expects. Other values stay unchanged."""
    if isinstance(value, StreamState | StreamDirectory) and value.config is not None:
        settings = interned.setdefault(value.config.settings, value.config.settings)
        if settings is not value.config.settings:
            return replace(value, config=replace(value.config, settings=settings))
    return value


def _tuple_codec(arguments: tuple[object, ...]) -> Codec:
    """Return the codec of a tuple. The streams and the accounts of a node get their compact form."""
    has_fixed_length = arguments[-1] is not Ellipsis
    if has_fixed_length:
        return _fixed_tuple_codec(arguments)
    item_type = arguments[0]
    plain = _sequence_codec(codec(item_type))
    if item_type is StreamDirectory:
        return _interned_codec(plain, codec(StreamConfig), stores.encode_streams, stores.read_streams)
    if item_type is AccountFile:
        return _interned_codec(plain, codec(Token), stores.encode_accounts, stores.read_accounts)
    return plain


def _sequence_codec(item_codec: Codec) -> Codec:
    """Return the codec of ``tuple[Item, ...]``."""

    def encode(items: tuple[Any, ...]) -> list[Any]:
        return [item_codec.encode(item) for item in items]

    return Codec(
        encode=_unchanged if item_codec.encode is _unchanged else encode,
        decode=lambda value: tuple(_decode_items(value, item_codec.decode)),
        read_parts=lambda stream: stream.once(_read_items(stream, item_codec)),
    )


def _fixed_tuple_codec(item_types: tuple[object, ...]) -> Codec:
    """Return the codec of a tuple with one type for each position, such as ``tuple[str, int]``."""
    item_codecs = tuple(map(codec, item_types))

    def encode(items: tuple[Any, ...]) -> list[Any]:
        return [item_codec.encode(item) for item_codec, item in zip(item_codecs, items, strict=True)]

    def decode(value: object) -> tuple[Any, ...]:
        if not isinstance(value, list) or len(value) != len(item_codecs):
            raise CodecError(f"a list of {len(item_codecs)}", _describe_value(value))
        # each item is decoded by the next codec in turn
        remaining_codecs = iter(item_codecs)
        return tuple(_decode_items(value, lambda item: next(remaining_codecs).decode(item)))

    # if no item needs a conversion, the tuple is written as it is
    is_json_already = all(item_codec.encode is _unchanged for item_codec in item_codecs)
    return Codec(_unchanged if is_json_already else encode, decode)


def _interned_codec(
    plain: Codec, common_part: Codec, encode_groups: Callable[..., object], read_groups: Callable[..., object]
) -> Codec:
    """Return the codec of a list whose similar items are written in groups, with their ``common_part`` only once.

    The groups are a JSON object. A JSON list is the ``plain`` form, which is read too.

    ``encode_groups`` and ``read_groups`` convert between the list and the groups. They get the conversions for a plain
    list and for a common part.
    """

    def encode(value: object) -> object:
        return encode_groups(value, plain.encode, common_part.encode)

    def read(stream: JsonStream) -> object:
        if stream.peek() != "{":
            return plain.read(stream)
        try:
            return read_groups(stream, plain.read, common_part.decode)
        except (LookupError, TypeError):
            raise CodecError('the groups "alike" and "others"', "something else") from None

    def decode(value: object) -> object:
        # `read_groups` needs a stream, so turn the parsed value back into one
        data = io.BytesIO(json.dumps(value).encode())
        return read(JsonStream(data.read))

    return Codec(encode, decode, read)


def _frozenset_codec(item_type: object) -> Codec:
    item_codec = codec(item_type)
    return Codec(
        lambda value: sorted(item_codec.encode(item) for item in value),
        lambda value: frozenset(_decode_items(value, item_codec.decode)),
        lambda stream: frozenset(_read_items(stream, item_codec)),
    )


def _union_codec(member_types: tuple[object, ...]) -> Codec:
    """Return the codec of a union: one type or several structs, and optionally ``None``.

    Raises ``TypeError`` for any other union, because its members could not be told apart in JSON.
    """
    struct_codecs = {_class_of(member): codec(member) for member in member_types if _is_struct(member)}
    other_codecs = [codec(member) for member in member_types if member is not types.NoneType and not _is_struct(member)]
    if len(struct_codecs) > 1 and not other_codecs:
        inner = _tagged_codec(struct_codecs)  # it writes the name of the class with each value
    elif len(struct_codecs) + len(other_codecs) == 1:
        [inner] = [*struct_codecs.values(), *other_codecs]
    else:
        raise TypeError(f"{member_types!r} cannot be told apart in a bundle")
    return _optional_codec(inner) if types.NoneType in member_types else inner


def _optional_codec(inner: Codec) -> Codec:
    """Return a codec that also accepts ``None``, which is ``null`` in JSON."""

    def encode(value: object) -> object:
        return None if value is None else inner.encode(value)

    def decode(value: object) -> object:
        return None if value is None else inner.decode(value)

    def read(stream: JsonStream) -> object:
        is_null = stream.peek() == "n"
        return decode(stream.value()) if is_null else inner.read(stream)

    return Codec(encode, decode, read, inner.is_large)


def _class_of(kind: object) -> type:
    return cast("type", get_origin(kind) or kind)


def _is_struct(kind: object) -> bool:
    origin = get_origin(kind) or kind
    return isinstance(origin, type) and issubclass(origin, Struct)


def _tagged_codec(codec_by_class: dict[type, Codec]) -> Codec:
    """Return the codec of a union of structs. In JSON, a value is an object whose one key is the name of its class.

    For example, a ``Missing`` becomes ``{"Missing": {...}}``.
    """
    codec_by_name = {cls.__name__: inner for cls, inner in codec_by_class.items()}
    one_of_names = f"one of {', '.join(codec_by_name)}"

    def encode(value: object) -> dict[str, object]:
        return {type(value).__name__: codec_by_class[type(value)].encode(value)}

    def decode(value: object) -> object:
        if not isinstance(value, dict) or len(value) != 1:
            raise CodecError(f"an object with {one_of_names}", _describe_value(value))
        [(name, content)] = value.items()
        if name not in codec_by_name:
            raise CodecError(one_of_names, "a different name")
        return _read_field(name, codec_by_name[name].decode, content)

    read = partial(_read_tagged, codec_by_name, one_of_names, decode)
    # a union with `Missing` is evidence, which can have any size; a large type is read piece by piece
    is_evidence = Missing in codec_by_class
    return Codec(encode, decode, read, is_large=is_evidence or any(inner.is_large for inner in codec_by_name.values()))


def _read_tagged(codec_by_name: dict[str, Codec], one_of_names: str, decode: Convert, stream: JsonStream) -> object:
    """Read a struct from a JSON object whose only key is the name of its class, such as ``{"Missing": {...}}``.

    Raises ``CodecError`` for any other value. ``one_of_names`` lists the valid keys for that error. ``decode`` converts
    a complete value of the same union, and is called only to raise its error for a value of the wrong shape.
    """
    if stream.peek() != "{":
        return decode(stream.value())
    struct = None
    for name in stream.fields():
        is_second_key = struct is not None
        if is_second_key or name not in codec_by_name:
            raise CodecError(one_of_names, "a different name")
        struct = _read_field(name, codec_by_name[name].read, stream)
    if struct is None:
        return decode({})
    return struct


def _read_field(name: str, read: Convert, source: object) -> object:
    """Read the value of a field; an error names the field."""
    try:
        return read(source)
    except CodecError as error:
        error.path = f".{name}{error.path}"
        raise


def _default(field: FieldInfo) -> object:
    return field.default_factory() if field.default_factory is not NODEFAULT else field.default


def _struct_codec(kind: object) -> Codec:
    """Return the codec of a struct, which is written as an object without the fields that have their default.

    The codec can ``decode`` an object that is already parsed, or ``read`` it from a stream, field by field.
    """
    cls = _class_of(kind)
    # a type parameter of a generic struct always stands for a whole field, as in Seen[str]
    type_by_parameter = dict(zip(getattr(cls, "__parameters__", ()), get_args(kind), strict=True))
    struct_fields = fields(cls)
    field_codecs = {field.name: codec(type_by_parameter.get(field.type, field.type)) for field in struct_fields}
    layout = [(field.name, field_codecs[field.name], _default(field)) for field in struct_fields]
    required = frozenset(name for name, _, default in layout if default is NODEFAULT)

    def encode(value: object) -> dict[str, object]:
        members: dict[str, object] = {}
        for name, field_codec, default in layout:
            content = getattr(value, name)
            if default is NODEFAULT or content != default:
                members[name] = field_codec.encode(content)
        return members

    def decode(value: object) -> object:
        return _build_struct(cls, required, _decoded_fields(value, field_codecs, required, cls.__name__))

    def read(stream: JsonStream) -> object:
        return _build_struct(cls, required, _read_fields(stream, field_codecs, cls.__name__))

    # without `read_parts`, a struct is parsed at once. A `Missing` needs that: only all its fields together show
    # whether an older schema wrote it
    read_parts = None if cls is Missing else read
    return Codec(encode, decode, read_parts, is_large=any(inner.is_large for inner in field_codecs.values()))


def _build_struct(kind: type, required: frozenset[str], arguments: dict[str, Any]) -> object:
    _check_required(required, arguments)
    return kind(**arguments)


def _check_required(required: frozenset[str], members: dict[str, Any]) -> None:
    if not required <= members.keys():
        raise CodecError(f"an object with {', '.join(sorted(required - members.keys()))}", "an object without it")


def _decoded_fields(
    value: object, field_codecs: dict[str, Codec], required: frozenset[str], class_name: str
) -> dict[str, Any]:
    """Decode a JSON object into the arguments of a struct. Raises ``CodecError`` for a missing or unknown field."""
    if not isinstance(value, dict):
        raise CodecError("an object", _describe_value(value))
    # this comes first, because a missing field makes a more useful message than an invalid one
    _check_required(required, value)
    arguments: dict[str, Any] = {}
    for name, content in value.items():
        if name not in field_codecs:
            raise CodecError(f"only fields of {class_name}", "an unknown field")
        try:
            arguments[name] = field_codecs[name].decode(content)
        except CodecError as error:
            error.path = f".{name}{error.path}"
            raise
    return arguments


def _read_fields(stream: JsonStream, field_codecs: dict[str, Codec], class_name: str) -> dict[str, Any]:
    """Read an object from a stream as the arguments of a struct. An unknown or repeated field is a ``CodecError``."""
    if stream.peek() != "{":
        raise CodecError("an object", _describe_value(stream.value()))
    arguments: dict[str, Any] = {}
    for name in stream.fields():
        if name not in field_codecs or name in arguments:
            raise CodecError(f"only fields of {class_name}", "an unknown field")
        arguments[name] = _read_field(name, field_codecs[name].read, stream)
    return arguments
