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

    def __call__(cls, *values: Any, **keywords: Any) -> Any:  # noqa: ANN401, N805 - a metaclass
        """Create a struct. Positional arguments have the order of the API version that the caller's module declares."""
        fields = cls.__struct_fields__
        inserted = _INSERTED.get(cls.__name__)
        order_matters = inserted is not None and not inserted.isdisjoint(fields[: len(values)])
        if inserted and order_matters and declared_version(sys._getframe(1).f_globals) == 1:  # noqa: SLF001 - the caller
            version_1_fields = [field for field in fields if field not in inserted]
            values_by_field = dict(zip(version_1_fields[: len(values)], values, strict=True))
            return super().__call__(**values_by_field, **keywords)
        if keywords:
            keywords = _with_current_names(cls, keywords)
        return super().__call__(*values, **keywords)

    @property
    def __signature__(cls) -> inspect.Signature:  # noqa: N805 - a metaclass
        """Return the signature: the fields, followed by the keywords of version 1."""
        current: inspect.Signature = vars(StructMeta)["__signature__"].__get__(cls)
        version_1_keywords = (
            current.parameters[field].replace(name=name, kind=inspect.Parameter.KEYWORD_ONLY)
            for name, field in _RENAMED.get(cls.__name__, {}).items()
        )
        return current.replace(parameters=(*current.parameters.values(), *version_1_keywords))


def _with_current_names(struct_class: type, keywords: dict[str, Any]) -> dict[str, Any]:
    """Return keyword arguments in which the current field names replace those of version 1."""
    new_names = _RENAMED.get(struct_class.__name__, {}) if isinstance(struct_class, Version1Arguments) else {}
    return {new_names.get(name, name): value for name, value in keywords.items()}


def replace(struct: S, /, **changes: object) -> S:
    """Return a copy of a struct with some fields changed. Accepts the field names of version 1 too."""
    if "why" in changes and "why" in _RENAMED.get(type(struct).__name__, {}):
        # clear the fields that would be added to the sentence in ``why``
        changes = {"reason": None, "part": "", **changes}
    return structs.replace(struct, **_with_current_names(type(struct), changes))
