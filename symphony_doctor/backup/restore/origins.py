"""The origins of mirrors and of streams with sources, which give the order of a restore."""

from __future__ import annotations

import re
from collections.abc import Callable, Hashable, Iterable, Mapping, Sequence
from typing import Any, TypeVar

from msgspec import Struct

from symphony_doctor.formats.backup_manifest import SavedStream
from symphony_doctor.jetstream.server_reports import StreamRecord

Key = tuple[str, str]
"""The public key of an account, and the name of a stream."""

AnyStream = SavedStream | StreamRecord
T = TypeVar("T", bound=Hashable)


class OriginIndex(Struct, frozen=True):
    """Finds the streams that another one follows. ``imports`` are those in the JWT of each account."""

    imports: Mapping[str, Sequence[Mapping[str, Any]]] = {}

    def find(self, account: str, origin: Mapping[str, Any]) -> Key:
        """Return the stream that a ``mirror`` or an entry of ``sources`` means; without an account if it is remote."""
        name = origin.get("name", "")
        api = (origin.get("external") or {}).get("api", "").rstrip(".")
        if api in {"", "$JS.API"}:
            return account, name
        for each in self.imports.get(account, ()):
            pattern = re.sub(r"\$\d+", "*", each.get("local_subject") or each.get("subject", ""))
            tokens = zip(pattern.split("."), f"{api}.CONSUMER.CREATE.{name}".split("."), strict=False)
            if each.get("type") == "service" and all(one in {"*", ">", other} for one, other in tokens):
                return each.get("account", ""), name
        return "", name

    def origins(self, stream: AnyStream) -> list[Key]:
        """Return the origins of a stream, in the order of its sources."""
        return [self.find(stream.account, each) for each in upstreams(stream.config)]


def upstreams(config: Mapping[str, Any]) -> Sequence[Mapping[str, Any]]:
    """Return the ``mirror`` or the ``sources`` of a stream."""
    return [config["mirror"]] if config.get("mirror") else config.get("sources") or ()


def in_waves(items: Iterable[T], needs: Callable[[T], Iterable[T]]) -> list[list[T]]:
    """Group items so that each comes after those that it needs. Items that need each other come last."""
    left = {each: set(needs(each)) - {each} for each in items}
    waves = []
    while left:
        wave = [each for each, needed in left.items() if not any(other in left for other in needed)] or list(left)
        waves.append(wave)
        for each in wave:
            del left[each]
    return waves
