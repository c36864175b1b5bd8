"""Frozen structs to JSON values and back, by their annotations; what comes back equals what went in.

A field that has its default is left out. A value of one of several classes is ``{"ClassName": {...}}``; a tuple is
a list, a frozenset a sorted list, an enumeration its value. Nothing in the JSON names what is imported or called:
the classes are those of the annotations alone. Streams and accounts of a node are written as ``stores`` says.

``read`` takes a value from a stream: long lists item by item, so that what somebody made to be large is refused at its
first odd item, and what is as expected is there once.
"""

from __future__ import annotations

import io
import json
import types
from collections.abc import Callable
from enum import Enum
from functools import cache
from typing import Any, Union, cast, get_args, get_origin

from msgspec import NODEFAULT, Struct
from msgspec.structs import FieldInfo, fields, replace

from symphony_doctor.bundles import stores
from symphony_doctor.bundles.json_stream import JsonStream
from symphony_doctor.model.accounts import AccountFile
from symphony_doctor.model.evidence import Missing
from symphony_doctor.model.identity import Token
from symphony_doctor.model.jetstream import StreamConfig, StreamDirectory, StreamState

Convert = Callable[[Any], Any]
Read = Callable[[JsonStream], Any]


class CodecError(ValueError):
    """A JSON value is not of the expected kind: where, as ``$.nodes[3].name``, and what was expected."""

    def __init__(self, expected: str, found: str) -> None:
        super().__init__(expected, found)
        self.expected = expected
        self.found = found
        self.path = ""

    def __str__(self) -> str:
        """Name the place, what was expected there and what was found, never a value."""
        return f"${self.path}: expected {self.expected}, found {self.found}"


class Codec(Struct, frozen=True):
    """Both directions for one type. ``decode`` and ``read`` raise ``CodecError``.

    ``is_large`` tells that evidence is in it, which may be of any size: in a list it is read piece by piece too.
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
    """Return the codec of a type, made once. Raises ``TypeError`` for a type that no evidence has."""
    origin = get_origin(kind)
    if origin in {Union, types.UnionType}:
        return _union(get_args(kind))
    if origin is tuple:
        return _tuple(get_args(kind))
    if origin is frozenset:
        return _frozenset(get_args(kind)[0])
    if _is_struct(kind):
        return _struct(kind)
    if isinstance(kind, type):
        if issubclass(kind, Enum):
            return _enumeration(kind)
        if kind in _SCALARS:
            return _scalar(kind)
    raise TypeError(f"{kind!r} cannot be written to a bundle")


_SCALARS: dict[type, tuple[type, ...]] = {str: (str,), bool: (bool,), int: (int,), float: (float, int)}
_MAX_BITS = 64
_NAMES = {
    dict: "an object",
    list: "a list",
    str: "a string",
    bool: "true or false",
    int: "an integer",
    float: "a number",
}


def _found(value: object) -> str:
    return "null" if value is None else _NAMES.get(type(value), type(value).__name__)


def _same(value: object) -> object:
    """Encode what is JSON as it is; so is a tuple of such: it becomes a list in the file."""
    return value


def _scalar(kind: type) -> Codec:
    accepted = _SCALARS[kind]

    def decode(value: object) -> object:
        # the exact type: a truth value is an integer to Python, and none to the model
        if type(value) not in accepted:
            raise CodecError(_NAMES[kind], _found(value))
        if type(value) is int and value.bit_length() > _MAX_BITS:
            raise CodecError(f"a number of {_MAX_BITS} bits", "a larger number")
        return value

    return Codec(_same, decode)


def _enumeration(kind: type[Enum]) -> Codec:
    members = {member.value: member for member in kind}

    def decode(value: object) -> Enum:
        found = members.get(value) if isinstance(value, str | int) else None
        if found is None:
            raise CodecError(f"one of {', '.join(map(str, members))}", _found(value))
        return found

    return Codec(lambda member: member.value, decode)


def _items(value: object, decode: Convert) -> list[Any]:
    if not isinstance(value, list):
        raise CodecError("a list", _found(value))
    found: list[Any] = []
    try:
        for item in value:
            found.append(decode(item))  # noqa: PERF401 - its length is the index in the message
    except CodecError as error:
        error.path = f"[{len(found)}]{error.path}"
        raise
    return found


def _read_items(stream: JsonStream, item: Codec) -> list[Any]:
    if stream.peek() != "[":
        raise CodecError("a list", _found(stream.value()))
    found: list[Any] = []
    try:
        for _ in stream.items():
            stream.add(found, item.read(stream) if item.is_large else _shared(stream.decoded(item.decode), stream.same))
    except CodecError as error:
        error.path = f"[{len(found)}]{error.path}"
        raise
    return found


def _shared(value: Any, same: dict[Any, Any]) -> Any:  # noqa: ANN401 - an item of any list
    """Return a value; streams that are set alike share one tuple of settings: see ``StreamConfig``."""
    if isinstance(value, StreamState | StreamDirectory) and value.config is not None:
        settings = same.setdefault(value.config.settings, value.config.settings)
        if settings is not value.config.settings:
            return replace(value, config=replace(value.config, settings=settings))
    return value


def _tuple(arguments: tuple[object, ...]) -> Codec:
    if arguments[-1] is Ellipsis:
        item = codec(arguments[0])
        plain = Codec(
            _same if item.encode is _same else lambda value: [item.encode(each) for each in value],
            lambda value: tuple(_items(value, item.decode)),
            lambda stream: stream.once(_read_items(stream, item)),
        )
        if arguments[0] is StreamDirectory:
            return _interned_codec(plain, codec(StreamConfig), stores.encode_streams, stores.read_streams)
        if arguments[0] is AccountFile:
            return _interned_codec(plain, codec(Token), stores.encode_accounts, stores.read_accounts)
        return plain
    items = tuple(map(codec, arguments))

    def decode(value: object) -> tuple[Any, ...]:
        if not isinstance(value, list) or len(value) != len(items):
            raise CodecError(f"a list of {len(items)}", _found(value))
        rest = iter(items)
        return tuple(_items(value, lambda each: next(rest).decode(each)))

    if all(each.encode is _same for each in items):
        return Codec(_same, decode)
    return Codec(lambda value: [each.encode(part) for each, part in zip(items, value, strict=True)], decode)


def _interned_codec(plain: Codec, shared: Codec, encode: Callable[..., object], read: Callable[..., object]) -> Codec:
    """Return the codec of what is written together where it is alike."""

    def parts(stream: JsonStream) -> object:
        if stream.peek() != "{":
            return plain.read(stream)
        try:
            return read(stream, plain.read, shared.decode)
        except (LookupError, TypeError):
            raise CodecError('the groups "alike" and "others"', "something else") from None

    def decoded(value: object) -> object:
        data = io.BytesIO(json.dumps(value).encode())
        return parts(JsonStream(data.read))

    return Codec(lambda value: encode(value, plain.encode, shared.encode), decoded, parts)


def _frozenset(argument: object) -> Codec:
    item = codec(argument)
    return Codec(
        lambda value: sorted(item.encode(each) for each in value),
        lambda value: frozenset(_items(value, item.decode)),
        lambda stream: frozenset(_read_items(stream, item)),
    )


def _union(arguments: tuple[object, ...]) -> Codec:
    classes = {_class(each): codec(each) for each in arguments if _is_struct(each)}
    others = [codec(each) for each in arguments if each is not type(None) and _class(each) not in classes]
    optional = type(None) in arguments
    if len(classes) > 1 and not others:
        inner = _tagged(classes)
    elif len(classes) + len(others) == 1:
        inner = next(iter((*classes.values(), *others)))
    else:
        raise TypeError(f"{arguments!r} cannot be told apart in a bundle")
    if not optional:
        return inner

    def decode(value: object) -> object:
        return None if value is None else inner.decode(value)

    return Codec(
        lambda value: None if value is None else inner.encode(value),
        decode,
        lambda stream: decode(stream.value()) if stream.peek() == "n" else inner.read(stream),
        inner.is_large,
    )


def _class(kind: object) -> type:
    return cast("type", get_origin(kind) or kind)


def _is_struct(kind: object) -> bool:
    made = get_origin(kind) or kind
    return isinstance(made, type) and issubclass(made, Struct)


def _tagged(classes: dict[type, Codec]) -> Codec:
    by_name = {each.__name__: inner for each, inner in classes.items()}

    def encode(value: object) -> dict[str, object]:
        return {type(value).__name__: classes[type(value)].encode(value)}

    def decode(value: object) -> object:
        if not isinstance(value, dict) or len(value) != 1:
            raise CodecError(f"an object with one of {', '.join(by_name)}", _found(value))
        name, content = next(iter(value.items()))
        if name not in by_name:
            raise CodecError(f"one of {', '.join(by_name)}", "a different name")
        return _at(name, by_name[name].decode, content)

    def read(stream: JsonStream) -> object:
        if stream.peek() != "{":
            return decode(stream.value())
        found: list[object] = []
        for name in stream.fields():
            if found or name not in by_name:
                raise CodecError(f"one of {', '.join(by_name)}", "a different name")
            found.append(_at(name, by_name[name].read, stream))
        return found[0] if found else decode({})

    return Codec(encode, decode, read, is_large=Missing in classes or any(each.is_large for each in by_name.values()))


def _at(name: str, read: Convert, source: object) -> object:
    """Read the value of a field; an error names the field."""
    try:
        return read(source)
    except CodecError as error:
        error.path = f".{name}{error.path}"
        raise


def _default(field: FieldInfo) -> object:
    return field.default_factory() if field.default_factory is not NODEFAULT else field.default


def _struct(kind: object) -> Codec:
    made = _class(kind)
    # the parameters of a generic class stand for whole fields, as in Seen[str]
    given = dict(zip(getattr(made, "__parameters__", ()), get_args(kind), strict=True))
    parts = [(field.name, codec(given.get(field.type, field.type)), _default(field)) for field in fields(made)]
    inners = {name: inner for name, inner, _ in parts}
    required = frozenset(name for name, _, default in parts if default is NODEFAULT)

    def encode(value: object) -> dict[str, object]:
        found: dict[str, object] = {}
        for name, inner, default in parts:
            content = getattr(value, name)
            if default is NODEFAULT or content != default:
                found[name] = inner.encode(content)
        return found

    return Codec(
        encode,
        lambda value: _build_struct(made, required, _decoded_fields(value, inners, required, made.__name__)),
        # a Missing is small and is not streamed: only all its fields together show whether an older schema wrote it
        None
        if made is Missing
        else lambda stream: _build_struct(made, required, _read_fields(stream, inners, made.__name__)),
        is_large=any(inner.is_large for inner in inners.values()),
    )


def _build_struct(kind: type, required: frozenset[str], arguments: dict[str, Any]) -> object:
    _must_have(required, arguments)
    return kind(**arguments)


def _must_have(required: frozenset[str], found: dict[str, Any]) -> None:
    if not required <= found.keys():
        raise CodecError(f"an object with {', '.join(sorted(required - found.keys()))}", "an object without it")


def _decoded_fields(value: object, inners: dict[str, Codec], required: frozenset[str], owner: str) -> dict[str, Any]:
    if not isinstance(value, dict):
        raise CodecError("an object", _found(value))
    # before anything in it is looked at: what lacks says more than what is odd
    _must_have(required, value)
    arguments: dict[str, Any] = {}
    for name, content in value.items():
        if name not in inners:
            raise CodecError(f"only fields of {owner}", "an unknown field")
        try:
            arguments[name] = inners[name].decode(content)
        except CodecError as error:
            error.path = f".{name}{error.path}"
            raise
    return arguments


def _read_fields(stream: JsonStream, inners: dict[str, Codec], owner: str) -> dict[str, Any]:
    if stream.peek() != "{":
        raise CodecError("an object", _found(stream.value()))
    arguments: dict[str, Any] = {}
    for name in stream.fields():
        if name not in inners or name in arguments:
            raise CodecError(f"only fields of {owner}", "an unknown field")
        arguments[name] = _at(name, inners[name].read, stream)
    return arguments
