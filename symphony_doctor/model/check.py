"""A check as data: its function and its metadata."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable
from enum import Flag, auto
from typing import TypeAlias

from msgspec import Struct

from symphony_doctor.model.cluster import Cluster, Kind
from symphony_doctor.model.finding import Finding, Gap, Severity
from symphony_doctor.model.traits import DEFAULT_TRAITS, LINKS, DamagedFiles, RequestEffect, Traits

_CODE = re.compile(r"(?:[A-Z]{2,5}|K8)[0-9]{3}")
_NAME = re.compile(r"[a-z0-9]+(-[a-z0-9]+)*")

RuleFunction: TypeAlias = Callable[..., Iterable[Finding | Gap]]


class Same(Flag):
    """Property that two findings must share for one to explain the other."""

    CLUSTER = 0
    NODES = auto()
    """at least one node in common"""
    ACCOUNT = auto()
    """the subject of one finding belongs to the account of the other"""
    SUBJECT = auto()
    """the same subject"""


class Because(Struct, frozen=True):
    """A possible root cause: a finding of ``code`` explains this check's finding if they share ``same``.

    If ``kind`` or ``severity`` is set, the cause must have a subject of that kind, and at least that severity.
    """

    code: str
    same: Same
    kind: str | None = None
    severity: Severity | None = None


class Parameter(Struct, frozen=True):
    """A configurable threshold of a check, with its default."""

    name: str
    default: int | float


class Check(Struct, frozen=True):
    """A check: a pure function of the snapshot, with its metadata.

    ``title`` is the first line of the function's docstring, and ``explanation`` the whole docstring. The loader sets
    ``origin`` to the distribution or the directory of the check. Raises ``ValueError`` for an invalid field, because
    third-party checks may ignore the annotations.
    """

    code: str
    name: str
    severity: Severity
    needs: tuple[Kind, ...]
    explained_by: tuple[Because, ...]
    function: RuleFunction
    title: str
    explanation: str
    parameters: tuple[Parameter, ...]
    origin: str = ""
    transient: bool = False
    """its findings are normal for some minutes while a cluster starts"""
    protects_data: bool = False
    """it warns of data loss, so its findings are listed first"""
    compares: bool = False
    """it compares all nodes, so a pass on only some of them proves nothing"""
    repairs_start: bool = False
    """its remedies remove what keeps a node from starting or rejoining, so the gate lets them restart it"""
    must_last: bool = False
    """a busy healthy cluster shows its findings for a moment, so they count only if a second sample shows them too"""
    is_fallback: bool = False
    """it reports only what no other finding explains: the engine drops the rest"""
    symptom: str = ""
    """what several of its findings state together, after their number: ``streams have no leader``"""
    why_one_sample: str = ""
    """only for built-in checks of live state: the reason why their findings need no second sample"""
    traits: Traits = DEFAULT_TRAITS
    is_about_members: bool = False
    """only for built-in checks: it does not apply to a single instance, or before a cluster has formed around one"""
    judges_start: bool = False
    """only for built-in checks: its findings can have ``start_faults``, so it runs before every stop"""

    def __post_init__(self) -> None:
        """Validate every field that the engine and the reports rely on."""
        fault = _first_invalid_field(self)
        if fault is not None:
            raise ValueError(fault)

    def __call__(self, cluster: Cluster, **parameters: float) -> Iterable[Finding | Gap]:
        """Run the check over a snapshot."""
        return self.function(cluster, **parameters)


def is_of_family(code: str, family: str) -> bool:
    """Tell whether a check's code is ``family`` followed only by digits: ACME001 is not in the family AC."""
    if code == family:
        return True
    return bool(family) and code.startswith(family) and code.removeprefix(family).isdigit()


def fault_in_identity(code: str, name: str) -> str | None:
    """Return the reason why a check's code or name is invalid; ``None`` if both are valid."""
    if not _matches(_CODE, code):
        return f"check code {code!r}: expected capital letters and three digits, such as XY001"
    if not _matches(_NAME, name):
        return f"check {code}: name {name!r}: expected lower case words joined by hyphens"
    return None


def _first_invalid_field(check: Check) -> str | None:
    """Return the error message for the first invalid field of a check; ``None`` if all are valid."""
    fault = fault_in_identity(check.code, check.name) or _first_wrong_type(check)
    if fault is not None:
        return fault
    if check.traits.link not in LINKS:
        return f"check {check.code}: link {check.traits.link!r}: expected one of {', '.join(LINKS)}"
    for parameter in check.parameters:
        if not _is_number(parameter.default):
            return f"check {check.code}: threshold {parameter.name} needs a number as its default"
    if not check.title or not check.explanation:
        return f"check {check.code}: its function needs a docstring, which is the explanation of the check"
    return None


def _first_wrong_type(check: Check) -> str | None:
    """Return the error message for the first field of a check that has a value of the wrong type; else ``None``."""
    flags = ("transient", "compares", "repairs_start", "must_last", "is_fallback", "protects_data")
    expectations: tuple[tuple[str, Iterable[object], type], ...] = (
        ("severity", (check.severity,), Severity),
        ("needs", check.needs, Kind),
        ("explained_by", check.explained_by, Because),
        ("parameters", check.parameters, Parameter),
        *((flag, (getattr(check, flag),), bool) for flag in flags),
        ("symptom", (check.symptom,), str),
        ("affects_requests", (check.traits.affects_requests,), RequestEffect),
        ("from_damaged_files", (check.traits.from_damaged_files,), DamagedFiles),
    )
    for field, values, expected_type in expectations:
        for value in values:
            if not isinstance(value, expected_type):
                return f"check {check.code}: {field}: {value!r}: expected a {expected_type.__name__}"
    return None


def _matches(pattern: re.Pattern[str], value: object) -> bool:
    return isinstance(value, str) and pattern.fullmatch(value) is not None


def _is_number(value: object) -> bool:
    return isinstance(value, int | float)
