"""Renderers that turn a ``Report`` into text, one module for each format. They do no input or output."""

from __future__ import annotations

from collections.abc import Mapping
from importlib import import_module
from types import MappingProxyType
from typing import Final, Protocol

from symphony_doctor.formats.secrets.document_texts import Form
from symphony_doctor.model.report import Report

WIDTH: Final = 80
"""The columns of a terminal that does not report its width."""


class ReportRenderer(Protocol):
    """A function that turns a report into a document. It ignores the options that its format does not use.

    ``verbosity`` is -1 for one line, 0 for the usual report, and 1 or more for all details.
    """

    def __call__(self, report: Report, *, verbosity: int = 0, width: int = WIDTH, color: bool = False) -> str:
        """Return the document, with a line feed at its end."""


def _renderer(function: str, *used_options: str) -> ReportRenderer:
    """Return a renderer that imports ``MODULE:FUNCTION`` of this package, and passes on the ``used_options``."""
    module, _, name = function.partition(":")

    def render(report: Report, **options: object) -> str:
        passed_options = {key: value for key, value in options.items() if key in used_options}
        document: str = getattr(import_module(f"{__name__}.{module}"), name)(report, **passed_options)
        return document

    return render


FORMATS: Final[Mapping[str, ReportRenderer]] = MappingProxyType(
    {
        "terminal": _renderer("text.screen:to_screen", "width", "color", "verbosity"),
        "json": _renderer("json_v1:to_json"),
        "html": _renderer("html.page:to_html"),
        "junit": _renderer("junit:to_junit"),
        "sarif": _renderer("sarif:to_sarif"),
        "prometheus": _renderer("prometheus:to_prometheus"),
        "nagios": _renderer("nagios:to_nagios"),
        "markdown": _renderer("markdown:to_markdown", "verbosity"),
        "paste": _renderer("markdown:to_paste"),
    }
)
"""The formats by the name that ``--format`` takes; each imports its module when it is used."""

FORMS: Final[Mapping[str, Form]] = MappingProxyType(
    {"json": Form.QUOTED, "sarif": Form.QUOTED, "prometheus": Form.QUOTED, "html": Form.MARKUP, "junit": Form.MARKUP}
)
"""How texts are escaped in each format that is not plain text."""
