"""Commands, options, the API, JSON keys, metrics and identities of findings stay as they were released."""

from __future__ import annotations

import click
import pytest
from msgspec import defstruct

from tests.surface import breaks, command_facts, facts, python_facts, stored_facts


def test_nothing_that_was_released_is_gone_or_changed() -> None:
    assert breaks(stored_facts(), facts()) == []


@pytest.mark.parametrize(
    "start",
    ["symphony-doctor run: --", "api.", "testing.", "report.findings[].", "metric ", "finding of ", "inventory."],
)
def test_each_part_of_the_interface_is_stored(start: str) -> None:
    assert sum(each.startswith(start) for each in stored_facts()) >= 5


def of_command(*options: click.Option) -> set[str]:
    return set(command_facts(click.Group(commands=[click.Command("run", params=list(options))]), "doctor"))


def of_struct(*fields: tuple[str, object] | tuple[str, object, object]) -> set[str]:
    return set(python_facts(defstruct("Value", fields, module="tests"), "Value"))  # type: ignore[arg-type]


NODE = click.Option(["--node"])
FORMAT = click.Option(["--format"], type=click.Choice(["json", "html"]))
COMMAND = of_command(NODE, FORMAT)
STRUCT = of_struct(("a", int), ("b", int, 0))


@pytest.mark.parametrize(
    ("stored", "now"),
    [
        (COMMAND, of_command(NODE)),
        (COMMAND, of_command(click.Option(["--node"], is_flag=True), FORMAT)),
        (COMMAND, of_command(NODE, click.Option(["--format"], type=click.Choice(["json"])))),
        (COMMAND, of_command(NODE, FORMAT, click.Option(["--more"], required=True))),
        (STRUCT, of_struct(("a", int), ("c", int, 0))),
        (STRUCT, of_struct(("a", int), ("c", int, 0), ("b", int, 0))),
        (STRUCT, of_struct(("a", int), ("b", int))),
        (STRUCT, of_struct(("a", int | None), ("b", int, 0))),
    ],
)
def test_a_removal_or_a_change_is_a_break(stored: set[str], now: set[str]) -> None:
    assert breaks(stored, now) != []


def test_an_addition_is_no_break() -> None:
    assert breaks(COMMAND, of_command(click.Option(["--more"]), NODE, FORMAT) | STRUCT) == []
    assert breaks(STRUCT, of_struct(("a", int, 0), ("b", int, 0), ("c", int, 0))) == []
