"""The options for the format and the file of a report, and hints if the two are confused."""

from __future__ import annotations

from collections.abc import Collection
from pathlib import Path
from typing import Any, Final

import click

from symphony_doctor.cli.options import OUTPUT, Option
from symphony_doctor.output.terminal.prose import print_notice

_FORMAT_OF_SUFFIX: Final = {
    ".html": "html",
    ".htm": "html",
    ".json": "json",
    ".xml": "junit",
    ".junit": "junit",
    ".md": "markdown",
    ".markdown": "markdown",
    ".prom": "prometheus",
    ".sarif": "sarif",
}
_OTHER_SUFFIXES: Final = frozenset({".pdf", ".csv", ".yaml", ".yml", ".zip", ".docx", ".xlsx"})


def _format_of(path: Path) -> str | None:
    """Return the format that the name of a file suggests."""
    if path.name.lower().endswith(".sarif.json"):
        return "sarif"
    return _FORMAT_OF_SUFFIX.get(path.suffix.lower())


class _Format(click.Choice[str]):
    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> str:  # noqa: ANN401
        """Check a format. In other programs, ``-o`` names the file."""
        meant = _format_of(Path(str(value)))
        if meant in self.choices:
            self.fail(f"{value!r} is not a format. To write a file, use --format {meant} --output FILE", param, ctx)
        return super().convert(value, param, ctx)


def format_options(formats: Collection[str]) -> tuple[Option, ...]:
    """Return ``--format``, ``--json`` and ``--output``. A command gets them as ``format_`` and ``output``."""
    return (
        Option(
            "-o",
            "--format",
            "format_",
            type=_Format(sorted(formats)),
            default="terminal",
            show_default=True,
            help="Format of the report.",
        ),
        Option("--json", "format_", flag_value="json", help="Same as --format json."),
        OUTPUT.but(help="File to write the report to."),
    )


def warn_of_plain_text(output: Path | None, format_: str, formats: Collection[str]) -> None:
    """Warn if ``--output`` suggests a format that was not selected. The file still gets text, as scripts expect."""
    source = click.get_current_context().get_parameter_source("format_")
    if output is None or format_ != "terminal" or source is click.core.ParameterSource.COMMANDLINE:
        return
    meant = _format_of(output) or str(output)
    if meant in formats and meant != format_:
        print_notice(f"Warning: the file of --output gets plain text. For {meant}, add --format {meant}.")
    elif _format_of(output) or output.suffix.lower() in _OTHER_SUFFIXES:
        offered = ", ".join(sorted(formats))
        print_notice(f"Warning: the file of --output gets plain text. --format takes {offered}.")


def warn_of_suffix(output: Path | None, content: str) -> None:
    """Warn if ``--output`` suggests a format that a command cannot write. ``content`` names the one that it does."""
    if output is not None and (_format_of(output) or output.suffix.lower() in _OTHER_SUFFIXES):
        meant = _format_of(output)
        hint = f" For a report, use `run --format {meant} --output FILE`." if meant else ""
        print_notice(f"Warning: the file of --output gets {content}, whatever its name.{hint}")
