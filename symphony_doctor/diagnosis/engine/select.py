"""Chooses checks by code, prefix or name."""

from __future__ import annotations

from collections.abc import Iterable, Mapping

from symphony_doctor.common.errors import UnknownCode, UsageError
from symphony_doctor.model.check import Check, is_of_family
from symphony_doctor.model.command import doctor_command
from symphony_doctor.model.judging import Judging, Threshold


def select(checks: Iterable[Check], wanted: Iterable[str], ignored: Iterable[str]) -> tuple[Check, ...]:
    """Return the checks that match ``wanted`` and do not match ``ignored``. An empty ``wanted`` matches all checks.

    Each pattern is a code, a prefix of codes (``RT``) or a check's name. Raise ``UnknownCode`` for a pattern that
    matches nothing. Raise ``UsageError`` if no check is left, because a report without checks would look healthy.
    """
    all_checks = tuple(checks)
    wanted_codes = _matching_codes(all_checks, wanted) or {check.code for check in all_checks}
    remaining_codes = wanted_codes - _matching_codes(all_checks, ignored)
    if not remaining_codes:
        raise UsageError("no checks to run: --ignore excludes all checks of --select")
    return tuple(check for check in all_checks if check.code in remaining_codes)


def _matching_codes(checks: tuple[Check, ...], patterns: Iterable[str]) -> set[str]:
    """Return the codes of the checks that any pattern matches. Raise ``UnknownCode`` if a pattern matches none."""
    all_codes: set[str] = set()
    for pattern in patterns:
        text = pattern.strip()
        codes = {check.code for check in checks if is_of_family(check.code, text.upper()) or check.name == text}
        if not text or not codes:
            suggestion = _closest_code_or_name(text, checks)
            raise UnknownCode(f"no check has the code, prefix or name {text!r}; {_hint(suggestion)}")
        all_codes |= codes
    return all_codes


def _closest_code_or_name(text: str, checks: Iterable[Check]) -> str | None:
    """Return the code or the name of a check that a mistyped text most resembles, or ``None`` if none is close."""
    import difflib  # noqa: PLC0415 - only after a typing error

    codes_and_names: list[str] = []
    for check in checks:
        codes_and_names += (check.code, check.name)
    # codes are in upper case, and names are not
    for spelling in (text.upper(), text):
        matches = difflib.get_close_matches(spelling, codes_and_names, len(codes_and_names))
        if matches:
            similarity = {match: difflib.SequenceMatcher(None, spelling, match).ratio() for match in matches}
            # of several that are as close, the first: JS003 rather than JS013 for JS03
            return min(match for match in matches if similarity[match] >= similarity[matches[0]])
    return None


def _hint(suggestion: str | None) -> str:
    return f"did you mean {suggestion}?" if suggestion else f"see {doctor_command('checks list')}"


def check_judging(judging: Judging, checks: Iterable[Check], *, allows_unknown: bool = False) -> None:
    """Validate the operator's thresholds and mutes against the checks that exist.

    Raise ``UnknownCode`` for a code that no check has, unless ``allows_unknown`` is set. Raise ``UsageError`` for a
    threshold that its check does not have.
    """
    by_code = {check.code: check for check in checks}
    if not allows_unknown:
        for threshold in judging.thresholds:
            _require_known_code(threshold.code, threshold.where, by_code)
        for mute in judging.mutes:
            _require_known_code(mute.code, mute.where, by_code)
    for threshold in judging.thresholds:
        if threshold.code in by_code:
            _require_known_threshold(threshold, by_code[threshold.code])


def _require_known_code(code: str, where: str, by_code: Mapping[str, Check]) -> None:
    """Raise ``UnknownCode`` if no check has the code that the operator wrote at ``where``. Suggest a similar one."""
    if code in by_code:
        return
    closest = _closest_code_or_name(code, by_code.values())
    closest_code = next((check.code for check in by_code.values() if closest in {check.code, check.name}), None)
    raise UnknownCode(f"{where}: no check has the code {code!r}; {_hint(closest_code)}")


def _require_known_threshold(threshold: Threshold, check: Check) -> None:
    """Raise ``UsageError`` if a check has no threshold of the name that the operator has set."""
    valid_names = [parameter.name for parameter in check.parameters]
    if threshold.name not in valid_names:
        hint = f"its thresholds are {', '.join(valid_names)}" if valid_names else "it has no thresholds"
        raise UsageError(f"{threshold.where}: {threshold.code} has no threshold {threshold.name!r}: {hint}")
