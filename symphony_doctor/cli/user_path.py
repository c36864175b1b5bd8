"""Paths on the command line. A shell does not expand ``~`` after ``NAME=`` or ``--option=``, nor in quotes."""

from __future__ import annotations

import os
from pathlib import Path
from typing import Any

import click

from symphony_doctor.output.terminal.invocation import CommandInvocation


def expand_home(text: str) -> str:
    """Return a path with the home directory in the place of ``~`` or ``~USER``, unless it exists as it is written."""
    return text if not text.startswith("~") or os.path.lexists(text) else os.path.expanduser(text)  # noqa: PTH111 - it does not raise


class UserPath(click.Path):
    """The type of every option and argument that is a path on this machine."""

    def __init__(self, **conditions: Any) -> None:  # noqa: ANN401 - passed on to click.Path
        super().__init__(path_type=Path, **conditions)

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:  # noqa: ANN401
        """Expand ``~``, then check the path."""
        path = expand_home(value) if isinstance(value, str) else value
        # the doctor may still become root, and then checks the path again
        if _has_sudo_option(ctx) and _is_closed(path):
            return Path(path)
        return super().convert(path, param, ctx)


def _has_sudo_option(context: click.Context | None) -> bool:
    invocation = context.find_object(CommandInvocation) if context is not None else None
    return invocation is not None and "--sudo" in invocation.arguments


def _is_closed(path: str | Path) -> bool:
    """Tell whether this user may not read a path, or the directory that contains it."""
    try:
        Path(path).stat()
    except (OSError, ValueError) as error:
        return isinstance(error, PermissionError)
    return not os.access(path, os.R_OK)
