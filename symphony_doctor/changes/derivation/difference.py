"""The difference between two versions of a configuration file, setting by setting and without secrets."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from msgspec import Struct

from symphony_doctor.changes.derivation.nats_model import settings_of
from symphony_doctor.formats import json_places, symphony_config
from symphony_doctor.formats.nats.salvage import parse_without_includes, readable_part
from symphony_doctor.formats.nats.settings import nats_settings
from symphony_doctor.formats.position import FormatError
from symphony_doctor.formats.secrets import harmless
from symphony_doctor.formats.secrets.harmless import Rule
from symphony_doctor.model.identity import Flaw
from symphony_doctor.model.words import cut_middle
from symphony_doctor.safety.file_damage import NATS

_MASK: Final = "(not shown)"
_JWT: Final = "(a JWT)"
_MAX_KEY_CHARACTERS: Final = 60


class _Entry(Struct, frozen=True):
    """A setting: its plain value for comparing, and its key and value for display."""

    value: str
    key: str
    shown: str


def difference(file: str, old: str, new: str) -> list[str]:
    """Return a line for each setting that is removed (``-``) or added (``+``). A changed one has both."""
    before = _entries(file, old)
    after = _entries(file, new)
    lines: list[str] = []
    for path in dict.fromkeys((*after, *before)):
        removed = before.get(path)
        added = after.get(path)
        if removed is not None and added is not None and removed.value == added.value:
            continue  # unchanged
        if removed is not None:
            lines.append(f"- {removed.key}: {removed.shown}")
        if added is not None:
            lines.append(f"+ {added.key}: {added.shown}")
    return lines


def _entries(file: str, text: str) -> dict[tuple[str, ...], _Entry]:
    try:
        return dict(_nats_entries(readable_part(text)) if file == NATS else _symphony_entries(file, text))
    except FormatError:
        return {}


def _nats_entries(text: str) -> Iterator[tuple[tuple[str, ...], _Entry]]:
    """Yield each setting of a nats.config with its path. The file is read twice: plain to compare, masked to show."""

    def show(path: tuple[str, ...], value: str, rule: Rule) -> tuple[str, bool]:
        return (_JWT, True) if value.startswith("eyJ") else harmless.shown(rule, value, lambda _: _MASK, names=path)

    flaw = Flaw("", "")
    masked = nats_settings(parse_without_includes(text, NATS), NATS, lambda _: flaw, lambda _: flaw, show).settings
    for plain, shown in zip(settings_of(text).settings, masked, strict=True):
        yield plain.path, _Entry(plain.shown, _key(shown.path), shown.shown)


def _symphony_entries(file: str, text: str) -> Iterator[tuple[tuple[str, ...], _Entry]]:
    masked = symphony_config.parse(text.encode(), file, lambda _: _MASK).settings
    for plain, shown in zip(json_places.leaves(text, file), masked, strict=True):
        is_jwt = shown.display.startswith("eyJ")
        yield plain.path, _Entry(plain.spelling, _key(shown.path), _JWT if is_jwt else shown.display)


def _key(path: tuple[str, ...]) -> str:
    return cut_middle(".".join(path), _MAX_KEY_CHARACTERS)
