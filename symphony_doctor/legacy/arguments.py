"""Lets the values of the model take the constructor arguments of version 1 of the API."""

from __future__ import annotations

import inspect
import sys
from collections.abc import Mapping
from typing import Any, Final, TypeVar

from msgspec import Struct, StructMeta, structs

S = TypeVar("S", bound=Struct)

_RENAMED: Final = {"Missing": {"why": "detail"}}
"""Keyword arguments of version 1, and the fields that they set, by class."""

_INSERTED: Final = {
    "Action": {"repairs_identity"},
    "Cluster": {"foreign_servers"},
    "Node": {"lost_clients", "disk_waits", "cpu_throttling", "memory_use", "pod"},
}
"""Fields that later versions put between those of version 1, by class. Add new fields at the end instead."""


def declared_version(namespace: Mapping[str, Any]) -> object:
    """Return ``API_VERSION`` of a module or of a package above it; ``None`` if none declares it."""
    name = str(namespace.get("__name__", ""))
    while "API_VERSION" not in namespace and "." in name:
        name = name.rpartition(".")[0]
        namespace = getattr(sys.modules.get(name), "__dict__", {})
    return namespace.get("API_VERSION")


class Version1Arguments(StructMeta):
    """Metaclass of the structs whose constructor also takes the arguments of version 1."""

    def __call__(cls, *values: Any, **named: Any) -> Any:  # noqa: ANN401, N805 - a metaclass
        """Create a value. Positional arguments have the order of the version that the caller's module declares."""
        fields = cls.__struct_fields__
        inserted = _INSERTED.get(cls.__name__)
        is_ambiguous = inserted is not None and not inserted.isdisjoint(fields[: len(values)])
        if inserted and is_ambiguous and declared_version(sys._getframe(1).f_globals) == 1:  # noqa: SLF001 - the caller
            order = [each for each in fields if each not in inserted][: len(values)]
            return super().__call__(**dict(zip(order, values, strict=True)), **named)
        return super().__call__(*values, **(_renamed(cls, named) if named else named))

    @property
    def __signature__(cls) -> inspect.Signature:  # noqa: N805 - a metaclass
        """Return the signature: the fields, followed by the keywords of version 1."""
        own: inspect.Signature = vars(StructMeta)["__signature__"].__get__(cls)
        earlier = (
            own.parameters[field].replace(name=name, kind=inspect.Parameter.KEYWORD_ONLY)
            for name, field in _RENAMED.get(cls.__name__, {}).items()
        )
        return own.replace(parameters=(*own.parameters.values(), *earlier))


def _renamed(kind: type, named: dict[str, Any]) -> dict[str, Any]:
    names = _RENAMED.get(kind.__name__, {}) if isinstance(kind, Version1Arguments) else {}
    return {names.get(name, name): value for name, value in named.items()}


def replace(struct: S, /, **changes: object) -> S:
    """Return a copy of a struct with some fields changed. Accepts the field names of version 1 too."""
    if "why" in changes and "why" in _RENAMED.get(type(struct).__name__, {}):
        # clear the fields that would be added to the sentence in ``why``
        changes = {"reason": None, "part": "", **changes}
    return structs.replace(struct, **_renamed(type(struct), changes))
