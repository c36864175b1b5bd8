"""Chooses checks by code, prefix or name."""

from __future__ import annotations

from collections.abc import Iterable

from symphony_doctor.errors import UnknownCode, UsageError
from symphony_doctor.model.check import Check, is_of_family
from symphony_doctor.model.command import doctor_command
from symphony_doctor.model.judging import Judging


def select(checks: Iterable[Check], wanted: Iterable[str], ignored: Iterable[str]) -> tuple[Check, ...]:
    """Return the checks that ``wanted`` names (all, where it is empty) without those ``ignored`` names.

    Each pattern is a code, a prefix of codes (``RT``) or a check's name. Raises ``UnknownCode`` for
    one that matches nothing, and ``UsageError`` where no check is left: nothing looked at is no health.
    """
    every = tuple(checks)
    chosen = _matching(every, wanted) or {check.code for check in every}
    left = chosen - _matching(every, ignored)
    if not left:
        raise UsageError("no checks to run: --ignore excludes all checks of --select")
    return tuple(check for check in every if check.code in left)


def _matching(checks: tuple[Check, ...], patterns: Iterable[str]) -> set[str]:
    matched: set[str] = set()
    for pattern in patterns:
        text = pattern.strip()
        codes = {
            check.code for check in checks if text and (is_of_family(check.code, text.upper()) or check.name == text)
        }
        if not codes:
            near = _near(text, checks)
            raise UnknownCode(f"no check has the code, prefix or name {text!r}; {_hint(near)}")
        matched |= codes
    return matched


def _near(text: str, checks: Iterable[Check]) -> str | None:
    """Return the code or the name of a check that may have been meant."""
    import difflib  # noqa: PLC0415 - only after a typing error

    known = [word for check in checks for word in (check.code, check.name)]
    for written in (text.upper(), text):
        found = difflib.get_close_matches(written, known, len(known))
        if found:
            # of several that are as close, the first: JS003 rather than JS013 for JS03
            best = difflib.SequenceMatcher(None, written, found[0]).ratio()
            return min(each for each in found if difflib.SequenceMatcher(None, written, each).ratio() >= best)
    return None


def _hint(near: str | None) -> str:
    return f"did you mean {near}?" if near else f"see {doctor_command('checks list')}"


def check_judging(judging: Judging, checks: Iterable[Check], *, allows_unknown: bool = False) -> None:
    """Raise ``UnknownCode`` for a code that no check has, ``UsageError`` for a threshold that its check has not."""
    by_code = {check.code: check for check in checks}
    thresholds = [(each.code, each.where) for each in judging.thresholds]
    for code, where in (*thresholds, *((each.code, each.where) for each in judging.mutes)):
        if code not in by_code and not allows_unknown:
            word = _near(code, by_code.values())
            near = next((check.code for check in by_code.values() if word in {check.code, check.name}), None)
            raise UnknownCode(f"{where}: no check has the code {code!r}; {_hint(near)}")
    for each in (it for it in judging.thresholds if it.code in by_code):
        names = [parameter.name for parameter in by_code[each.code].parameters]
        if each.name not in names:
            has = f"its thresholds are {', '.join(names)}" if names else "it has no thresholds"
            raise UsageError(f"{each.where}: {each.code} has no threshold {each.name!r}: {has}")
