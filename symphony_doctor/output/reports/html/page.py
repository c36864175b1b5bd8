"""The report as one self-contained HTML file. It needs no network, and can be read without scripts."""

from __future__ import annotations

import base64
import hashlib
from functools import cache
from importlib import resources
from typing import Final

from jinja2 import Environment, PackageLoader, StrictUndefined
from markupsafe import Markup
from msgspec import Struct

from symphony_doctor.formats.printable import printable
from symphony_doctor.model.finding import Severity
from symphony_doctor.model.report import Report
from symphony_doctor.output.reports._summary import ReportVerdict, earlier_text, footer, heading, made_by, skipped_text
from symphony_doctor.output.reports._verdict import verdict
from symphony_doctor.output.reports.areas import areas_of
from symphony_doctor.output.reports.html.causes import Cause, causes_of
from symphony_doctor.output.reports.html.chart import chart_of
from symphony_doctor.output.reports.html.findings import findings_of, numbered_problems
from symphony_doctor.output.reports.html.matrix import matrix_of
from symphony_doctor.output.reports.html.timeline import timeline_of
from symphony_doctor.output.reports.html.topology import topology_of
from symphony_doctor.output.reports.probed import LEGEND, matrix

MARKS: Final = {
    Severity.CRITICAL: "✖",
    Severity.ERROR: "✖",
    Severity.WARNING: "▲",
    Severity.INFO: "•",
}

_LABELS_OF_SKIPPED_SECTION: Final = frozenset({"Skipped", "Incomplete", "Unavailable"})


class Headline(Struct, frozen=True):
    """The first line of the page, which is also the title of its tab."""

    text: str
    css_class: str
    mark: str


def to_html(report: Report) -> str:
    """Render a report as an HTML page. The same report gives the same bytes, because all times come from the report."""
    conclusion = verdict(report)
    problems = numbered_problems(report)
    causes = causes_of(problems)
    notices = footer(report, verbose=False)
    loud_notices = [notice for notice in notices if notice.loud]
    overview = report.overview
    style = _asset("page.css")
    script = _asset("page.js")
    content_security_policy = (
        f"default-src 'none'; style-src {_digest(style)}; script-src {_digest(script)}; "
        "base-uri 'none'; form-action 'none'"
    )
    template = _environment().get_template("page.html.j2")
    return template.render(
        report=report,
        heading=heading(report),
        made_by=made_by(report),
        verdict=conclusion,
        headline=_headline(conclusion, causes),
        causes=causes,
        doubts=[notice for notice in loud_notices if notice.label not in _LABELS_OF_SKIPPED_SECTION],
        skipped=[notice for notice in loud_notices if notice.label in _LABELS_OF_SKIPPED_SECTION],
        skipped_words=skipped_text(report),
        earlier=earlier_text(report),
        chart=chart_of(overview.timeline) if overview.timeline is not None else None,
        lines=notices,
        areas=areas_of(report),
        findings=findings_of(report, problems),
        explanations=_explanations(report),
        topology=topology_of(overview, causes),
        matrix=matrix_of(overview),
        probe=matrix(overview.probe) if overview.probe is not None else [],
        probe_legend=LEGEND,
        timeline=timeline_of(report),
        policy=content_security_policy,
        style=style,
        script=script,
    )


def _explanations(report: Report) -> dict[str, list[str]]:
    """Return the paragraphs that explain each check, by its code. The first paragraph is the title, and is omitted."""
    return {result.code: result.explanation.split("\n\n")[1:] for result in report.results if result.explanation}


@cache
def _environment() -> Environment:
    """Return the Jinja environment. It removes control characters from every value, and escapes it."""
    environment = Environment(
        loader=PackageLoader("symphony_doctor", "output/reports/html"),
        autoescape=True,
        undefined=StrictUndefined,
        optimized=False,  # each template is used once
        finalize=_printable_value,
        trim_blocks=True,
        lstrip_blocks=True,
        keep_trailing_newline=True,
    )
    # for all templates: the symbol of each severity, and `cache`, which renders a macro once for equal arguments
    environment.globals.update(marks=MARKS, cache=lambda macro: cache(macro.__call__))
    return environment


def _printable_value(value: object) -> object:
    return printable(value) if isinstance(value, str) and not isinstance(value, Markup) else value


@cache
def _asset(name: str) -> Markup:
    """Return a file of this package, which is trusted: nothing of a report is in it."""
    return Markup((resources.files(__package__) / name).read_text("utf-8"))  # noqa: S704 - the package's own


def _digest(text: str) -> str:
    """Return the source by which a Content-Security-Policy lets in this text and no other."""
    return f"'sha256-{base64.b64encode(hashlib.sha256(text.encode()).digest()).decode()}'"


def _headline(conclusion: ReportVerdict, causes: tuple[Cause, ...]) -> Headline:
    """Return the first root cause, or the verdict if there is none."""
    if causes:
        first = causes[0]
        return Headline(first.title, first.severity.word, MARKS[first.severity])
    if conclusion.is_healthy:
        return Headline(conclusion.text, "healthy", "✔")
    worst = conclusion.severity or Severity.INFO
    if worst is Severity.INFO:
        return Headline(conclusion.text, "unproven", "?")
    return Headline(conclusion.text, worst.word, MARKS[worst])
