"""Option ``--service``: the commands that start and stop nodes."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable
from typing import Any, Final, TypeVar

import click

from symphony_doctor.changes.repair_options import DEFAULT_SERVICE
from symphony_doctor.formats.patterns import lazy_pattern

_NAMED: Final = lazy_pattern(r"(?:([\w.-]+)=)?(.*)", re.DOTALL)

F = TypeVar("F", bound=Callable[..., Any])


def service_option(condition: str = "") -> Callable[[F], F]:
    """Return the option; ``condition`` stands before its help."""
    return click.option(
        "--service",
        "services",
        multiple=True,
        metavar="[NAME=]COMMAND",
        help=f"{condition}Command to start and stop the nodes, or one node. {{action}} is start or stop, "
        f"{{directory}} is the node's directory.  [default: {DEFAULT_SERVICE}]",
    )


def by_name(options: Iterable[str]) -> dict[str, str]:
    """Return the values of ``[NAME=]VALUE`` by name; one without a name is for all others."""
    matches = map(_NAMED.fullmatch, options)
    return {found[1] or "": found[2] for found in matches if found}
