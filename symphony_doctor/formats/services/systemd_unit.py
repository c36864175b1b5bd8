"""Parser of systemd unit files and drop-ins: assignments, specifiers and command lines."""

from __future__ import annotations

import shlex
from collections.abc import Iterable, Mapping

from msgspec import Struct

from symphony_doctor.formats.patterns import lazy_pattern


def split(text: str) -> list[str]:
    """Split a text into words; one with a quote that never ends is split at its spaces."""
    try:
        return shlex.split(text)
    except ValueError:
        return text.split()


_PREFIXES = "@-:+!|"
"""The special prefixes of the executable in ExecStart."""

_SPECIFIER = lazy_pattern(r"%(.)")
_SHELL = lazy_pattern(r"(?:\S*/)?(?:ba|da)?sh -[a-z]*c")
_COMMAND_END = lazy_pattern(r"&&|;(?=\s*\S)")
_LAUNCHER = lazy_pattern(r"exec|(?:.*/)?env")
_ASSIGNMENT = lazy_pattern(r"\w+=")
_SERVICE_IN_CGROUP = lazy_pattern(r"/(\w[\w:.@\\-]*)\.service(?=/|$)")


class UnitFile(Struct, frozen=True):
    """The values of each key in [Service]. An empty assignment resets the key, as in systemd."""

    settings: Mapping[str, tuple[str, ...]]

    def last(self, key: str) -> str:
        """Return the last value of a key; empty if it is not set."""
        values = self.settings.get(key, ())
        return values[-1] if values else ""

    def words(self, key: str) -> list[str]:
        """Return all values of a key, split as systemd does: quoted parts are one word."""
        words: list[str] = []
        for value in self.settings.get(key, ()):
            words += split(value)
        return words


def parse(texts: Iterable[str]) -> UnitFile:
    """Return the settings in [Service] of a unit file and its drop-ins, which come after it in ``texts``.

    As in systemd, each assignment adds a value, an empty one resets the key, and an invalid line is ignored.
    """
    settings: dict[str, list[str]] = {}
    for text in texts:
        section = ""
        for line in _lines(text):
            if line.startswith("["):
                section = line.strip("[]")
                continue
            key, equals, value = line.partition("=")
            if section != "Service" or not equals:
                continue
            values = settings.setdefault(key.strip(), [])
            if value.strip():
                values.append(value.strip())
            else:
                values.clear()
    return UnitFile({key: tuple(values) for key, values in settings.items()})


def _lines(text: str) -> Iterable[str]:
    """Yield logical lines: join those that end in a backslash, and skip comments between them."""
    continued = ""
    for raw in text.splitlines():
        line = raw.strip()
        if line.startswith(("#", ";")):
            continue
        if line.endswith("\\"):
            continued += line[:-1] + " "
            continue
        if continued or line:
            yield (continued + line).strip()
        continued = ""
    if continued:
        yield continued.strip()


def command_of(line: str) -> list[str]:
    """Return the program and the arguments that a line of ExecStart runs, also behind ``env`` or ``sh -c``.

    Of several commands in ``sh -c``, take the last.
    """
    words = split(line)
    words[:1] = [word.lstrip(_PREFIXES) for word in words[:1]]
    if _SHELL.fullmatch(" ".join(words[:2])) and words[2:]:
        words = split(_COMMAND_END.split(words[2])[-1])
    while words and (_LAUNCHER.fullmatch(words[0]) or _ASSIGNMENT.match(words[0])):
        words = words[1:]
    return words


def unit_in_cgroup(lines: Iterable[str]) -> str:
    """Return the system service that the lines of /proc/PID/cgroup name, without ``.service``; empty if none."""
    for line in lines:
        services = _SERVICE_IN_CGROUP.findall(line)
        if services and "/user@" not in line:
            return str(services[-1])
    return ""


def replace_specifiers(text: str, specifiers: Mapping[str, str]) -> str:
    """Replace specifiers such as ``%i``; one that is not known stays as it is."""
    return _SPECIFIER.sub(lambda match: specifiers.get(match[1], match[0]), text)
