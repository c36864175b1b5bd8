"""Options that several commands share, and the types of their values."""

from __future__ import annotations

from collections.abc import Callable
from functools import wraps
from typing import Any, Final

import click

from symphony_doctor.cli.time_options import DURATION
from symphony_doctor.cli.user_path import UserPath
from symphony_doctor.common.errors import UsageError
from symphony_doctor.formats.patterns import lazy_pattern

_SIZE = lazy_pattern(r"(\d{1,12})\s*([kmg]?)(?:i?b)?")
_BYTES = {"": 1, "k": 1024, "m": 1024**2, "g": 1024**3}


def split_codes(options: tuple[str, ...]) -> list[str]:
    """Split the values of ``--select`` and ``--ignore`` at their commas."""
    parts = map(str.strip, ",".join(options).split(","))
    all_codes = [code for code in parts if code]
    if options and not all_codes:
        raise UsageError("--select or --ignore is empty; check for an unset shell variable")
    return all_codes


def parse_size(option: str, text: str) -> int:
    """Parse a size such as ``20M`` into bytes, with units of 1024. Raises ``UsageError``."""
    match = _SIZE.fullmatch(text.strip().lower())
    if match is None or not int(match[1]):
        raise UsageError(f"{option}: {text!r} is not a valid size. Expected a number of bytes or, for example, 20M")
    return int(match[1]) * _BYTES[match[2]]


class Option:
    """A decorator that adds one option to a command. It takes the arguments of ``click.option``."""

    def __init__(self, *declarations: str, **settings: Any) -> None:  # noqa: ANN401 - passed on to click
        self.name = declarations[-1].lstrip("-").replace("-", "_")
        self._declarations = declarations
        self._settings = settings

    def but(self, **settings: object) -> Option:
        """Return the option with another help text or default."""
        return Option(*self._declarations, **self._settings | settings)

    def __call__(self, command: Callable[..., Any]) -> Callable[..., Any]:
        """Add the option."""
        return click.option(*self._declarations, **self._settings)(command)


class OptionSet:
    """A decorator that adds options to a command, and passes them as one argument: ``name=read(**values)``."""

    def __init__(self, name: str, read: Callable[..., object], *members: Option | OptionSet) -> None:
        self.name = name
        self._read = read
        self._members = members

    def plus(self, *members: Option | OptionSet) -> OptionSet:
        """Return the set with further options."""
        return OptionSet(self.name, self._read, *self._members, *members)

    def __call__(self, command: Callable[..., Any]) -> Callable[..., Any]:
        """Add the options to a command, and wrap it so that it gets one argument in place of their values."""
        names = {member.name for member in self._members}

        def with_value(**arguments: object) -> object:
            arguments[self.name] = self._read(**{name: arguments.pop(name) for name in names})
            return command(**arguments)

        decorated: Callable[..., Any] = wraps(command)(with_value)
        for member in reversed(self._members):
            decorated = member(decorated)
        return decorated


JSON: Final = Option("--json", "is_json", is_flag=True, help="Machine-readable output.")
NO_COLOR: Final = Option("--no-color", is_flag=True, help="Disable colours, like NO_COLOR in the environment.")
OUTPUT: Final = Option("--output", metavar="FILE", type=UserPath(dir_okay=False), help="File to write.")
FORCE: Final = Option("--force", is_flag=True, help="Replace an existing file.")
WAIT: Final = Option("--wait", type=DURATION, metavar="D", help="Retry until healthy, for at most D.")
