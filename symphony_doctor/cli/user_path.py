"""Paths on the command line. A shell does not expand ``~`` after ``NAME=`` or ``--option=``, nor in quotes."""

from __future__ import annotations

import os
from pathlib import Path
from typing import Any

import click


def expanded(text: str) -> str:
    """Return a path with the home directory in the place of ``~`` or ``~USER``, unless it exists as it is written."""
    return text if not text.startswith("~") or os.path.lexists(text) else os.path.expanduser(text)  # noqa: PTH111 - it does not raise


class UserPath(click.Path):
    """The type of every option and argument that is a path on this machine."""

    def __init__(self, **conditions: Any) -> None:  # noqa: ANN401 - passed on to click.Path
        super().__init__(path_type=Path, **conditions)

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:  # noqa: ANN401
        """Expand ``~``, then check the path."""
        return super().convert(expanded(value) if isinstance(value, str) else value, param, ctx)
