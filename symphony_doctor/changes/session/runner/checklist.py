"""The numbers of a plan's steps, and the line that each of them gets when it ends."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from typing import Final

from symphony_doctor.changes.session.dialogue import Dialogue
from symphony_doctor.changes.session.runner.step import ChangeStep, ChecklistLine, StepKey
from symphony_doctor.formats.printable import one_line
from symphony_doctor.model.plan import StepVerdict
from symphony_doctor.model.words import wrap

_PLAN_WIDTH: Final = 79


class Checklist:
    """The steps of one command, numbered from 1 in the order in which they were first named."""

    def __init__(self, dialogue: Dialogue, *, is_shown: bool = True) -> None:
        """Begin an empty list. A plan that runs within a step of another plan is not shown."""
        self._dialogue = dialogue
        self._is_shown = is_shown
        self._numbers: dict[StepKey, int] = {}
        self._last_number = 0
        self._ended_numbers: set[int] = set()

    def number(self, *keys: StepKey) -> int:
        """Return the number for the first of some keys that has one. Without any, the first key gets a new number."""
        for key in keys:
            if key in self._numbers:
                return self._numbers[key]
        self._last_number += 1
        self._numbers[keys[0]] = self._last_number
        return self._last_number

    def share_number(self, keys: Sequence[StepKey], later_keys: Iterable[StepKey]) -> None:
        """Give the number of a step also to the steps of later plans that will take its place."""
        for key in later_keys:
            self._numbers.setdefault(key, self.number(*keys))

    def repeat(self, *keys: StepKey) -> None:
        """Let a step that has ended get a new number, because a later plan has it again."""
        for key in keys:
            if self._numbers.get(key) in self._ended_numbers:
                del self._numbers[key]

    def has(self, *keys: StepKey) -> bool:
        """Tell whether any of some keys has a number."""
        return any(key in self._numbers for key in keys)

    def has_ended(self, *keys: StepKey) -> bool:
        """Tell whether the step with these keys has ended, so that its result was reported."""
        return self.number(*keys) in self._ended_numbers

    def plan_lines(self, steps: Iterable[ChangeStep]) -> Iterator[str]:
        """Yield the numbered steps with their details, for a plan."""
        for step in steps:
            prefix = f"{self.number(*step.keys):2}. "
            indentation = " " * len(prefix)
            yield from wrap(one_line(step.title), _PLAN_WIDTH, prefix, indentation)
            for detail in step.details:
                yield from wrap(one_line(detail), _PLAN_WIDTH, indentation, f"{indentation}  ")

    def tick(self, result: ChecklistLine, seconds: float | None = None) -> None:
        """Print the line of a step that has ended, with the time that it took."""
        number = self.number(*result.keys)
        self._ended_numbers.add(number)
        duration = "" if seconds is None else f" ({seconds:.1f} s)"
        line = self.marked(f"{number}. {result.verdict}: {result.title}{duration}", result.verdict)
        if self._is_shown:
            self._dialogue.show([line, f"    {result.detail}"] if result.detail else [line])

    def marked(self, text: str, verdict: StepVerdict) -> str:
        """Return a text as one line that begins with the symbol of a verdict, such as a check mark."""
        return f"{self._symbol_of(verdict)} {one_line(text)}"

    def _symbol_of(self, verdict: StepVerdict) -> str:
        if verdict in {StepVerdict.NOT_NEEDED, StepVerdict.LEFT_OUT}:
            return self._dialogue.symbol("\N{EN DASH}", "-")
        if verdict.is_failure:
            return self._dialogue.symbol("\N{BALLOT X}", "x")
        return self._dialogue.symbol("\N{CHECK MARK}", "+")
