"""The settings of a systemd unit: its files, its command lines and its environment files."""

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

ANSWER_SECONDS = 3
"""The time for systemctl or getent. The rest of a node is read after them, and needs time too."""

CREATED_BELOW = {
    "StateDirectory": "/var/lib", "ConfigurationDirectory": "/etc", "RuntimeDirectory": "/run",
    "LogsDirectory": "/var/log", "CacheDirectory": "/var/cache",
}  # fmt: skip
"""The settings with directories that systemd creates before a start, each with their base."""

_VARIABLE = lazy_pattern(r"\$\{(\w+)\}|\$(\w+)")
_QUOTED = r"""'[^']*'|"(?:\\.|[^"\\])*\""""
_VARIABLE_LINE = lazy_pattern(
    rf"(?ms)^[ \t]*(?P<name>[A-Za-z_]\w*)[ \t]*=[ \t]*(?P<quoted>{_QUOTED})?(?P<rest>(?:\\.|[^\\\n])*)"
)
_ESCAPE_IN_QUOTES = lazy_pattern(r'\\(?:\n|([\\"`$]))')
_ESCAPE = lazy_pattern(r"\\(?:\n|(.))")
_SHELL = lazy_pattern(r"(?:\S*/)?(?:ba|da)?sh -[a-z]*c")
_COMMAND_END = lazy_pattern(r"&&|;(?=\s*\S)")
_LAUNCHER = lazy_pattern(r"exec|(?:.*/)?env")
_ASSIGNMENT = lazy_pattern(r"\w+=")
_SERVICE_IN_CGROUP = lazy_pattern(r"/(\w[\w:.@\\-]*)\.service(?=/|$)")


class UnitSettings(Struct, frozen=True):
    """The values of each directive of a unit, and of the properties that systemd reports, such as ``LoadState``."""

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

    def is_on(self, key: str) -> bool:
        """Tell whether a boolean is true."""
        return self.last(key).lower() in {"yes", "true", "on", "1"}

    def created_directories(self, key: str) -> list[str]:
        """Return the paths for a key of ``CREATED_BELOW``. A value is NAME or NAME:SYMLINK."""
        return [f"{CREATED_BELOW[key]}/{value.partition(':')[0]}" for value in self.words(key)]


def parse(texts: Iterable[str]) -> UnitSettings:
    """Return the settings of a unit file and its drop-ins, which come after it in ``texts``.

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
            if section not in {"Unit", "Service"} or not equals:
                continue
            values = settings.setdefault(key.strip(), [])
            if value.strip():
                values.append(value.strip())
            else:
                values.clear()
    return UnitSettings({key: tuple(values) for key, values in settings.items()})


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
        words = split(_COMMAND_END.split(" ".join(words[2:]))[-1])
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


def variables_in(line: str) -> set[str]:
    """Return the names of the variables that a command line uses."""
    return {braced or bare for braced, bare in _VARIABLE.findall(line)}


def expand_variables(words: Iterable[str], variables: Mapping[str, str]) -> list[str]:
    """Replace the variables in a command. An unknown one is empty. The value of ``$NAME`` is split into words."""
    command = []
    for word in words:
        expanded = _VARIABLE.sub(lambda match: variables.get(match[1] or match[2], ""), word)
        command += split(expanded) if word.startswith("$") and "{" not in word else [expanded]
    return command


def environment_in(text: str) -> dict[str, str]:
    """Return the variables of an ``EnvironmentFile``. Unlike a shell, systemd ignores ``export NAME=value``."""
    variables = {}
    for match in _VARIABLE_LINE.finditer(text):
        quoted = match["quoted"] or ""
        start = _ESCAPE_IN_QUOTES.sub(r"\1", quoted[1:-1]) if quoted.startswith('"') else quoted[1:-1]
        variables[match["name"]] = start + _ESCAPE.sub(r"\1", match["rest"].strip())
    return variables
