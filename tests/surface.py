"""The public interface as a set of facts, one a line. ``python -m tests.surface`` adds today's to the stored ones.

An addition to the product only adds facts. A removal or a change takes one away.
"""

from __future__ import annotations

import enum
import inspect
import json
from collections.abc import Callable, Iterator
from datetime import date
from pathlib import Path

import click
from prometheus_client.parser import text_string_to_metric_families

from symphony_doctor import api, testing
from symphony_doctor.cli.main import cli
from symphony_doctor.common import errors
from symphony_doctor.diagnosis.engine.diagnose import diagnose
from symphony_doctor.formats import inventory
from symphony_doctor.lab.faults import FAULTS
from symphony_doctor.model.judging import Judging, Mute
from symphony_doctor.model.report import Report
from symphony_doctor.output.reports import comparison, json_v1
from symphony_doctor.output.reports.nagios import PluginStatus
from symphony_doctor.output.reports.prometheus import to_prometheus
from symphony_doctor.sources.bundle import read_bundle
from symphony_doctor.workflows.check_selection import load_checks
from symphony_doctor.workflows.gather import cluster_of

RELEASED = Path(__file__).parents[1] / "fixtures" / "released"
STORED = RELEASED / "surface.txt"

REQUIRES = " requires "
"""Marks the one kind of fact that must not be added to a call or a command that exists. It can be taken away."""


def _option_facts(option: click.Option, name: str) -> Iterator[str]:
    for flag in (*option.opts, *option.secondary_opts):
        yield f"{name}: {flag}{'' if option.is_flag or option.count else ' VALUE'}"
        if option.multiple:
            yield f"{name}: {flag} can be repeated"
        if option.required:
            yield f"{name}{REQUIRES}{flag}"
        yield from (f"{name}: {flag} {choice}" for choice in getattr(option.type, "choices", ()))
    variables = [option.envvar] if isinstance(option.envvar, str) else option.envvar or ()
    yield from (f"{name}: ${variable}" for variable in variables)


def command_facts(command: click.Command, name: str) -> Iterator[str]:
    """Yield the facts of a command and of all commands below it."""
    yield name
    for at, each in enumerate(each for each in command.params if isinstance(each, click.Argument)):
        yield f"{name}: argument {at}"
        if each.nargs < 0:
            yield f"{name}: argument {at} can be repeated"
        if each.required:
            yield f"{name}{REQUIRES}argument {at}"
    for option in (each for each in command.params if isinstance(each, click.Option)):
        yield from _option_facts(option, name)
    if isinstance(command, click.Group):
        context = click.Context(command)
        for word in command.list_commands(context):
            if (below := command.get_command(context, word)) is not None:
                yield from command_facts(below, f"{name} {word}")


def python_facts(thing: object, name: str) -> Iterator[str]:
    """Yield the facts of a public name: its members, and how it can be called."""
    yield name
    if inspect.isfunction(thing):
        yield from _call_facts(thing, name)
    if not inspect.isclass(thing) or not thing.__module__.startswith(("symphony_doctor", "tests")):
        return
    if issubclass(thing, enum.Enum):
        yield from (f"{name}.{key} = {each.value!r}" for key, each in thing.__members__.items())
    elif hasattr(thing, "__struct_fields__"):
        yield from _call_facts(thing, name)
        yield from (
            f"{name}.{key} is not None" for key, kind in thing.__annotations__.items() if "| None" not in str(kind)[-6:]
        )
    owners = [each for each in reversed(thing.__mro__) if each.__module__.startswith(("symphony_doctor", "tests"))]
    members = {key: value for each in owners for key, value in vars(each).items()}
    for key, value in members.items():
        if (
            not key.startswith("_")
            and not isinstance(value, enum.Enum)
            and key not in getattr(thing, "__members__", ())
        ):
            member = getattr(thing, key, None)
            yield from python_facts(member, f"{name}.{key}") if inspect.isfunction(member) else [f"{name}.{key}"]


def _call_facts(call: Callable[..., object], name: str) -> Iterator[str]:
    yield f"{name}()"
    yield f"{name}() is {'' if inspect.iscoroutinefunction(call) else 'not '}awaited"
    for at, each in enumerate(inspect.signature(call).parameters.values()):
        if each.kind in {each.POSITIONAL_OR_KEYWORD, each.KEYWORD_ONLY}:
            yield f"{name}({each.name}=)"
        if each.kind in {each.POSITIONAL_OR_KEYWORD, each.POSITIONAL_ONLY}:
            yield f"{name}({at}: {each.name})"
        if each.default is each.empty and each.kind not in {each.VAR_KEYWORD, each.VAR_POSITIONAL}:
            yield f"{name}(){REQUIRES}{each.name}"


def _keys(value: object, path: str) -> Iterator[str]:
    yield path
    if isinstance(value, dict) and not path.endswith(".parameters"):
        for key, each in value.items():
            yield from _keys(each, f"{path}.{key}")
    elif isinstance(value, list):
        for each in value:
            yield from _keys(each, f"{path}[]")


def _schema_facts(schema: object, path: str) -> Iterator[str]:
    if isinstance(schema, dict):
        yield from (f"{path}: {key}" for key in schema.get("properties", ()))
        yield from (f"{path} = {each}" for each in schema.get("enum", ()))
        for key, each in schema.items():
            yield from _schema_facts(each, path if key in {"$defs", "properties"} else f"{path}.{key}")


def report_of(bundle: Path, *mutes: Mute) -> Report:
    """Return today's diagnosis of a stored bundle."""
    return diagnose(testing.installed_checks(), cluster_of(read_bundle(bundle).snapshot), judging=Judging(mutes=mutes))


def _output_facts() -> Iterator[str]:
    mute = Mute("CF008", "*", "known", date.max, None, None, "")
    for bundle in sorted((RELEASED / "clusters").glob("*.tar.gz")):
        report = report_of(bundle, mute)
        yield from (f"finding of {bundle.name}: {each.id}" for each in (*report.findings, *report.muted))
        yield from _keys(json.loads(json_v1.to_json(report)), "report")
        saved = json_v1.convert(report)
        yield from _keys(
            json.loads(comparison.comparison_json(saved, saved, comparison.compare(saved, saved))), "compare"
        )
        for family in text_string_to_metric_families(to_prometheus(report)):
            # another label makes another series
            yield from (f"metric {each.name}{{{','.join(sorted(each.labels))}}}" for each in family.samples)


def facts() -> set[str]:
    """Return the facts of the installed version."""
    found = {*command_facts(cli, "symphony-doctor"), *_output_facts()}
    for module in (api, testing):
        for name in module.__all__:
            found.update(python_facts(getattr(module, name), f"{module.__name__.partition('.')[2]}.{name}"))
    for check in load_checks(()).catalogue:
        found.add(f"check {check.code} {check.name} {check.severity.word}")
        found.update(f"threshold {check.code}.{each.name} = {each.default}" for each in check.parameters)
    found.update(f"fault {name}" for name in FAULTS)
    found.update(f"exit status for Nagios: {each.name} = {each.value}" for each in PluginStatus)
    found.update(
        f"exit status: {each.__name__} = {each.exit_code}"
        for each in (errors.DoctorError, errors.UsageError, errors.InputError)
    )
    return found | {*_schema_facts(json_v1.schema(), "report schema"), *_schema_facts(inventory.schema(), "inventory")}


def breaks(stored: set[str], now: set[str]) -> list[str]:
    """Return what a program that relies on the stored facts can no longer do."""
    gone = [f"gone: {each}" for each in stored - now if REQUIRES not in each]
    needed = [f"new: {each}" for each in now - stored if REQUIRES in each and each.partition(REQUIRES)[0] in stored]
    return sorted(gone + needed)


def stored_facts() -> set[str]:
    """Return the facts of all releases."""
    return set(STORED.read_text().splitlines())


if __name__ == "__main__":
    STORED.write_text("".join(f"{each}\n" for each in sorted(stored_facts() | facts())))
