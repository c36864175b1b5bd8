"""The origins of mirrors and of streams with sources, which give the order of a restore."""

from __future__ import annotations

from collections.abc import Callable, Hashable, Iterable, Mapping
from typing import Any, TypeVar

Key = tuple[str, str]
"""The public key of an account, and the name of a stream."""

T = TypeVar("T", bound=Hashable)


class OriginIndex:
    """The streams of a backup by name, to find those that another stream follows."""

    def __init__(self, configs: Mapping[Key, Mapping[str, Any]]) -> None:
        self._keys = frozenset(configs)
        self._originals: dict[str, list[Key]] = {}
        for key, config in configs.items():
            if not config.get("mirror"):
                self._originals.setdefault(key[1], []).append(key)

    def find(self, account: str, origin: Mapping[str, Any]) -> list[Key]:
        """Return the streams that a ``mirror`` or an entry of ``sources`` can mean.

        For an origin in another account, these are the streams of that name in all other accounts.
        """
        name, api = origin.get("name", ""), (origin.get("external") or {}).get("api", "")
        if not api:
            return [(account, name)] if (account, name) in self._keys else []
        if api.startswith("$JS."):
            return []  # another JetStream domain
        return [each for each in self._originals.get(name, ()) if each[0] != account]

    def origins(self, account: str, config: Mapping[str, Any]) -> list[Key]:
        """Return the possible origins of a stream."""
        every = [config["mirror"]] if config.get("mirror") else config.get("sources") or ()
        return [key for each in every for key in self.find(account, each)]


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
