"""Confirmation of a repair plan, by a person at a terminal or by options."""

from __future__ import annotations

import select
import sys
from collections.abc import Callable
from typing import Final

import click

from symphony_doctor.changes.repair_options import RepairOptions
from symphony_doctor.formats.printable import one_line, printable
from symphony_doctor.model.command import confirmation
from symphony_doctor.model.finding import Risk
from symphony_doctor.model.plan import Plan

_OFTEN: Final = 0.1


def ask(question: str) -> str:
    """Return the line that is answered; raise ``click.Abort`` at the end of input.

    Python's own ``input`` sleeps on where an interrupt comes right before it does.
    """
    click.echo(printable(question), nl=False, err=True)
    while not select.select([sys.stdin], [], [], _OFTEN)[0]:
        pass
    line = sys.stdin.readline()
    if not line:
        raise click.Abort
    return line.strip()


def confirm(question: str) -> bool:
    """Ask for yes or no until one of them is answered; no is what an empty line says."""
    answer = ask(f"{question} [y/N]: ").lower()
    while answer not in {"y", "yes", "n", "no", ""}:
        click.echo("Error: expected y or n", err=True)
        answer = ask(f"{question} [y/N]: ").lower()
    return answer.startswith("y")


def confirm_plan(plan: Plan, repair_options: RepairOptions, notify: Callable[[str], None]) -> frozenset[str]:
    """Ask once for the plan, and once more for each destructive step; without a terminal nobody agrees."""
    terminal = sys.stdin.isatty()
    usual = [each for each in plan.steps if each.step.risk is not Risk.DESTRUCTIVE]
    agreed: set[str] = set()
    if usual and (repair_options.yes or (terminal and confirm("Apply this plan?"))):
        agreed |= {each.id for each in usual}
    for each in plan.steps:
        if each.step.risk is not Risk.DESTRUCTIVE:
            continue
        word = each.step.confirm
        if word in repair_options.confirmed or (
            terminal and not repair_options.yes and confirm_by_name(each.step.title, word)
        ):
            agreed.add(each.id)
        else:
            notify(f"{each.id} is destructive. To confirm it, use {confirmation(word)}")
    if plan.steps and not agreed and not terminal:
        notify("not a terminal, so nothing was changed; use --yes to apply the plan")
    return frozenset(agreed)


def confirm_by_name(title: str, word: str) -> bool:
    """Ask for the name of what a step destroys."""
    return ask(f"{one_line(title)}. Type {one_line(word)} to confirm:  ") == word
