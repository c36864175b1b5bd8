"""A rule as data: its function and the metadata beside it."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable
from enum import Flag, auto
from typing import TypeAlias

from msgspec import Struct

from symphony_doctor.model.cluster import Cluster, Kind
from symphony_doctor.model.finding import Finding, Gap, Severity

_CODE = re.compile(r"(?:[A-Z]{2,5}|K8)[0-9]{3}")
_NAME = re.compile(r"[a-z0-9]+(-[a-z0-9]+)*")

RuleFunction: TypeAlias = Callable[..., Iterable[Finding | Gap]]


class Same(Flag):
    """Property that two findings must share for one to explain the other."""

    CLUSTER = 0
    NODES = auto()
    """at least one node in common"""
    ACCOUNT = auto()
    """the account of its subject is the other's account"""
    SUBJECT = auto()
    """the very same subject"""


class Because(Struct, frozen=True):
    """A finding of ``code`` explains this rule's finding if they share ``same``.

    Where these are set, it does so only with a subject of ``kind``, and with ``severity`` or worse.
    """

    code: str
    same: Same
    kind: str | None = None
    severity: Severity | None = None


class Parameter(Struct, frozen=True):
    """A threshold of a rule that can be set from outside, with its default."""

    name: str
    default: int | float


class Check(Struct, frozen=True):
    """A rule: a pure function of the snapshot and all that is said about it.

    ``title`` is the first line of the function's docstring and ``explanation`` the whole of it;
    ``origin`` names the distribution or the directory the rule came from, stamped by the loader.
    Raises ``ValueError`` where a field cannot be right: annotations do not bind the rules of others.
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
    """a cluster that starts may show it for some minutes, and it passes by itself"""
    protects_data: bool = False
    """it warns of a loss of data: its findings stand above all others"""
    compares: bool = False
    """it needs all nodes: that it finds nothing on some of them proves nothing of these"""

    def __post_init__(self) -> None:
        """Look at every field that the engine and the reports rely on."""
        fault = _fault(self)
        if fault is not None:
            raise ValueError(fault)

    def __call__(self, cluster: Cluster, **parameters: float) -> Iterable[Finding | Gap]:
        """Run the rule over a snapshot."""
        return self.function(cluster, **parameters)


def is_of_family(code: str, family: str) -> bool:
    """Tell whether a check's code is ``family`` with nothing but digits behind it: ACME001 is no code of AC."""
    rest = code.removeprefix(family)
    return code.startswith(family) and (not rest or (bool(family) and rest.isdigit()))


def fault_in_identity(code: str, name: str) -> str | None:
    """Return why a check cannot have this code or this name; ``None`` where it can."""
    if not _matches(_CODE, code):
        return f"check code {code!r}: expected capital letters and three digits, such as XY001"
    if not _matches(_NAME, name):
        return f"check {code}: name {name!r}: expected lower case words joined by hyphens"
    return None


def _fault(rule: Check) -> str | None:
    """Return the first thing about a rule that cannot be right."""
    fault = fault_in_identity(rule.code, rule.name)
    if fault is not None:
        return fault
    typed: tuple[tuple[str, Iterable[object], type], ...] = (
        ("severity", (rule.severity,), Severity),
        ("needs", rule.needs, Kind),
        ("explained_by", rule.explained_by, Because),
        ("parameters", rule.parameters, Parameter),
        ("transient", (rule.transient,), bool),
        ("compares", (rule.compares,), bool),
        ("protects_data", (rule.protects_data,), bool),
    )
    for what, values, expected in typed:
        for value in values:
            if not isinstance(value, expected):
                return f"check {rule.code}: {what}: {value!r}: expected a {expected.__name__}"
    for parameter in rule.parameters:
        if not _is_number(parameter.default):
            return f"check {rule.code}: threshold {parameter.name} needs a number as its default"
    if not rule.title or not rule.explanation:
        return f"check {rule.code}: its function needs a docstring, which is the explanation of the check"
    return None


def _matches(pattern: re.Pattern[str], value: object) -> bool:
    return isinstance(value, str) and pattern.fullmatch(value) is not None


def _is_number(value: object) -> bool:
    return isinstance(value, int | float)
