"""The origins of mirrors and of streams with sources, which give the order of a restore."""

from __future__ import annotations

import re
from collections.abc import Callable, Hashable, Iterable, Mapping, Sequence
from typing import Any, TypeVar

from msgspec import Struct

from symphony_doctor.changes.jetstream.server_reports import StreamRecord
from symphony_doctor.formats.backup_manifest import SavedStream

Key = tuple[str, str]
"""The public key of an account, and the name of a stream."""

AnyStream = SavedStream | StreamRecord
T = TypeVar("T", bound=Hashable)


class OriginIndex(Struct, frozen=True):
    """Finds the streams that another one follows. ``imports`` are those in the JWT of each account."""

    imports: Mapping[str, Sequence[Mapping[str, Any]]] = {}

    def find(self, account: str, origin: Mapping[str, Any]) -> Key:
        """Return the stream to which a ``mirror`` or an entry of ``sources`` in an account refers.

        The returned account is empty if no import leads to the stream, as for one in another JetStream domain.
        """
        name = origin.get("name", "")
        external = origin.get("external") or {}
        api_prefix = external.get("api", "").rstrip(".")
        if api_prefix in {"", "$JS.API"}:
            return account, name
        for account_import in self.imports.get(account, ()):
            if _imports_service(account_import, f"{api_prefix}.CONSUMER.CREATE.{name}"):
                return account_import.get("account", ""), name
        return "", name

    def origins(self, stream: AnyStream) -> list[Key]:
        """Return the origins of a stream, in the order of its sources."""
        return [self.find(stream.account, origin) for origin in upstreams(stream.config)]


def _imports_service(account_import: Mapping[str, Any], subject: str) -> bool:
    """Tell whether an import is a service that matches ``subject``, as far as the shorter of both has tokens."""
    local_subject = account_import.get("local_subject") or account_import.get("subject", "")
    pattern = re.sub(r"\$\d+", "*", local_subject)  # $1 refers to a wildcard of the exported subject
    if account_import.get("type") != "service":
        return False
    token_pairs = zip(pattern.split("."), subject.split("."), strict=False)
    return all(pattern_token in {"*", ">", token} for pattern_token, token in token_pairs)


def upstreams(config: Mapping[str, Any]) -> Sequence[Mapping[str, Any]]:
    """Return the ``mirror`` or the ``sources`` of a stream."""
    if config.get("mirror"):
        return [config["mirror"]]
    return config.get("sources") or ()


def in_waves(keys: Iterable[T], dependencies_of: Callable[[T], Iterable[T]]) -> list[list[T]]:
    """Group keys into waves, so that each comes after its dependencies. Keys that depend on a cycle come last."""
    waiting = {key: set(dependencies_of(key)) - {key} for key in keys}
    waves = []
    while waiting:
        wave = [key for key, dependencies in waiting.items() if waiting.keys().isdisjoint(dependencies)]
        if not wave:
            # each remaining key depends on a cycle
            wave = list(waiting)
        waves.append(wave)
        for key in wave:
            del waiting[key]
    return waves
