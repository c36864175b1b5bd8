"""The tables and lists of the manual that repeat the code agree with it."""

from __future__ import annotations

import ast
import inspect
import re
from collections.abc import Iterator

import click
import pytest

from symphony_doctor import api
from symphony_doctor.cli import exit_status
from symphony_doctor.cli.main import cli
from symphony_doctor.common import errors
from symphony_doctor.diagnosis.why import report as why_report
from symphony_doctor.diagnosis.why.answer import LINKS
from symphony_doctor.model.claims import ClaimKind
from symphony_doctor.model.finding import Remedy
from symphony_doctor.model.plan import Permit, StepVerdict
from symphony_doctor.model.server_versions import TESTED_SERIES
from symphony_doctor.model.steps import RemedyStep
from symphony_doctor.model.timeline import OutageScope
from symphony_doctor.output.reports import FORMATS, prometheus, removal, stopping
from symphony_doctor.output.reports.nagios import PluginStatus
from symphony_doctor.workflows import restart
from tests.support.documented import ROOT, USER_PAGES

MANUAL = [page for page in USER_PAGES if page.startswith("docs/") and page != "docs/measurements.md"]
OPTIONS_OF_OTHER_PROGRAMS = {"--cascade", "--cluster_name", "--port", "--addr", "--store_dir", "--volume"}


def section(page: str, heading: str) -> str:
    """Return the text below a heading of a page in docs/, up to the next heading."""
    text = (ROOT / "docs" / page).read_text(encoding="utf-8")
    _, below = re.split(rf"(?m)^#+ {re.escape(heading)}\n", text)
    return re.split(r"(?m)^##+ ", below)[0]


def column(page: str, heading: str, index: int = 0) -> list[str]:
    """Return the cells of one column of the first table below a heading, without the header."""
    table, *_ = re.findall(r"(?m)(?:^\|.*\n)+", section(page, heading))
    _header, _rule, *rows = table.splitlines()
    return [row.split("|")[index + 1].strip() for row in rows]


def code_words(*texts: str) -> set[str]:
    """Return the first word of each piece of inline code: ``--select`` for ``--select ID``."""
    spans = re.findall(r"`([^`]+)`", " ".join(texts))
    return {re.split(r"[ {=]", span)[0] for span in spans}


def dictionary_keys(function: object) -> set[str]:
    """Return the constant keys of the dictionaries in the source of a function."""
    assert inspect.isfunction(function)
    dictionaries = [node for node in ast.walk(ast.parse(inspect.getsource(function))) if isinstance(node, ast.Dict)]
    return {str(key.value) for dictionary in dictionaries for key in dictionary.keys if isinstance(key, ast.Constant)}


def options_of(command: click.Command) -> Iterator[str]:
    """Yield the options of a command and of all its subcommands."""
    context = click.Context(command)
    for parameter in command.get_params(context):
        yield from (*parameter.opts, *parameter.secondary_opts)
    if isinstance(command, click.Group):
        for name in command.list_commands(context):
            subcommand = command.get_command(context, name)
            assert subcommand is not None
            yield from options_of(subcommand)


@pytest.mark.parametrize("page", MANUAL)
def test_the_options_in_the_text_exist(page: str) -> None:
    text = re.sub(r"(?ms)^ *```.*?^ *```$", "", (ROOT / page).read_text(encoding="utf-8"))
    named = {word for word in code_words(text) if re.fullmatch(r"--[\w-]+", word)}
    assert named - OPTIONS_OF_OTHER_PROGRAMS - set(options_of(cli)) == set()


def test_the_codes_in_the_text_are_those_of_checks() -> None:
    codes = set(re.findall(r"(?m)^## (\w+)$", (ROOT / "docs/rules.md").read_text(encoding="utf-8")))
    for page in MANUAL:
        named = set(re.findall(r"\b[A-Z][A-Z8]0\d\d\b", (ROOT / page).read_text(encoding="utf-8")))
        assert named - codes == set(), page


def test_the_results_of_a_step() -> None:
    assert sorted(column("repairs.md", "Read the result")) == sorted(StepVerdict)


def test_the_options_for_a_script_include_every_permit() -> None:
    assert set(Permit) <= code_words(*column("repairs.md", "Repair from a script"))


def test_the_exit_statuses() -> None:
    documented = {int(status) for cell in column("options.md", "Exit status") for status in cell.split(",")}
    kinds: list[type[errors.DoctorError]] = [errors.DoctorError, *errors.DoctorError.__subclasses__()]
    of_errors = {kind.exit_code for kind in kinds}
    assert documented == {0, *of_errors, exit_status.UNPROVEN, exit_status.INTERRUPTED, *exit_status.TERMINATIONS}


def test_the_exit_statuses_for_nagios() -> None:
    assert column("monitoring.md", "Nagios, Icinga") == [f"{status.value} {status.name}" for status in PluginStatus]


def test_the_formats_of_a_report() -> None:
    assert code_words(*column("options.md", "The report")) == set(FORMATS)


def test_the_metrics() -> None:
    gauges = set(re.findall(r'\bgauge\(\s*"(\w+)"', inspect.getsource(prometheus)))
    assert code_words(*column("reference/monitoring.md", "Metrics")) == gauges


def test_the_links_of_why() -> None:
    assert column("reference/why.md", "The links") == list(LINKS)


def test_the_json_keys_of_why() -> None:
    documented = code_words(*column("reference/why.md", "Exit status and JSON"))
    assert documented <= dictionary_keys(why_report.to_document)


def test_the_json_keys_of_ok_to_stop() -> None:
    documented = code_words(*column("reference/maintenance.md", "Reasons for No", 1))
    assert documented <= dictionary_keys(stopping.stopping_document)


def test_the_json_of_restart_and_remove_node() -> None:
    documented = code_words(section("reference/maintenance.md", "Exit status and JSON"))
    assert {
        *restart.NodeRestartState,
        *restart.RollingRestartResult.__struct_encode_fields__,
        *restart.NodeResult.__struct_encode_fields__,
    } <= documented
    assert set(removal.RemovalStatus) <= documented


def test_the_claims_of_a_finding() -> None:
    assert set(ClaimKind) <= code_words(*column("reference/diagnosis.md", "Statements in JSON", 1))


def test_the_effects_in_a_timeline() -> None:
    assert code_words(*column("timeline.md", "Effects")) == set(OutageScope)


def test_the_labels_of_the_parts_of_a_remedy() -> None:
    text = ("text",)
    remedy = Remedy(
        "Title", (), condition="text", after=text, preconditions=text, follow_ups=text, costs=text, notes=text
    )
    labels = [label for label, _ in remedy.parts]
    assert column("writing-a-check.md", "Parts of a remedy", 1) == labels
    assert set(labels) <= code_words(*column("reference/remedies.md", "The parts of a remedy"))


def test_the_steps_that_a_check_can_use() -> None:
    classes = {name: value for name, value in inspect.getmembers(api, inspect.isclass) if name in api.__all__}
    steps = {name for name, value in classes.items() if issubclass(value, RemedyStep) and value is not RemedyStep}
    assert code_words(*column("writing-a-check.md", "Steps of a remedy")) == steps


def test_the_versions_that_join_accepts() -> None:
    assert tuple(re.findall(r"\b2\.\d+", section("reference/join.md", "Server versions"))) == TESTED_SERIES
