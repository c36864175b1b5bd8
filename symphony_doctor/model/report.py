"""The outcome of a run, before any format."""

from __future__ import annotations

from collections.abc import Iterable
from enum import StrEnum

from msgspec import Struct
from msgspec.structs import replace

from symphony_doctor.model.access import UsedAccess
from symphony_doctor.model.finding import Finding, Gap, Remedy, Severity
from symphony_doctor.model.judging import Mute
from symphony_doctor.model.overview import EMPTY, Overview


class Status(StrEnum):
    """The outcome of one rule: crashed beats failed, failed beats skipped, skipped beats passed."""

    PASSED = "passed"
    SKIPPED = "skipped"
    FAILED = "failed"
    CRASHED = "crashed"


class CheckResult(Struct, frozen=True):
    """Outcome of one check. ``reason`` says what was missing or how it crashed; time in milliseconds."""

    code: str
    name: str
    status: Status
    reason: str
    duration_ms: float
    origin: str
    unproven: bool = False
    """skipped for want of evidence that was asked for, not of evidence nobody asked for"""
    severity: Severity | None = None
    """the rule's own, which a finding of it may differ from"""
    explanation: str = ""
    """what `checks explain` says, for the formats that carry it along"""
    gaps: tuple[Gap, ...] = ()
    """the missing evidence that ``reason`` describes"""
    passed_on: tuple[str, ...] = ()
    """of a skipped check: the nodes on which it found no fault, if evidence was missing on the others only"""
    is_applicable: bool = True
    """false for a check of containers where the nodes run in none"""
    is_version_1: bool = False
    """the check is for version 1 of the API, in which it was enough to pass on the nodes that were asked for"""


class ReportedFinding(Struct, frozen=True):
    """A finding with its identity: ``cause`` is the id of the finding that explains this one."""

    id: str
    code: str
    name: str
    severity: Severity
    finding: Finding
    cause: str | None
    docs: str

    def with_remedies(self, remedies: Iterable[Remedy]) -> ReportedFinding:
        """Return the same finding with other remedies."""
        others = tuple(remedies)
        return (
            self if others == self.finding.remedies else replace(self, finding=replace(self.finding, remedies=others))
        )


class NodeCoverage(Struct, frozen=True):
    """What a node was looked at by (such as ``files``, ``nats``, ``account``, ``info``), and what could not be had."""

    name: str
    sources: tuple[str, ...]
    missing: tuple[str, ...]
    config: str = ""
    """the path of its nats.config, where that is known"""


class EarlierFinding(Struct, frozen=True):
    """A finding of an earlier report, in short."""

    id: str
    code: str
    severity: Severity
    title: str


class BaselineChanges(Struct, frozen=True):
    """What a report was narrowed by: an earlier one, made ``at`` (RFC 3339), and what became of its findings.

    ``unknown`` are those whose rules cannot decide any more: they are not called gone.
    """

    at: str
    still: tuple[EarlierFinding, ...]
    gone: tuple[EarlierFinding, ...]
    unknown: tuple[EarlierFinding, ...]


class CustomThreshold(Struct, frozen=True):
    """A threshold by which a rule judged, and its usual one."""

    code: str
    name: str
    value: float
    usual: float


class CertificateExpiry(Struct, frozen=True):
    """The end of the certificate of a port in Unix seconds. ``is_live``: the server uses it; else it is in a file."""

    node: str
    port: str
    is_live: bool
    at: float


class JwtExpiry(Struct, frozen=True):
    """The end of a JWT in Unix seconds. ``kind`` is operator, account or user, and ``subject`` its public key."""

    kind: str
    subject: str
    name: str
    at: float


class MuteState(StrEnum):
    """State of a mute.

    active: it mutes something; worse: what it was for is worse than it was; expired: its last day is over;
    unused: there is nothing to mute; undecided: its rule could not decide, or did not run.
    """

    ACTIVE = "active"
    WORSE = "worse"
    EXPIRED = "expired"
    UNUSED = "unused"
    UNDECIDED = "undecided"


class MuteResult(Struct, frozen=True):
    """A mute and what became of it. ``limit`` is the worst that it mutes.

    ``findings`` are the ids of what it mutes, without what is folded beneath these; ``over`` of what it would mute
    if it were not over.
    """

    mute: Mute
    state: MuteState
    limit: Severity
    findings: tuple[str, ...]
    over: tuple[str, ...]


class Report(Struct, frozen=True):
    """Everything a renderer needs. ``generated_at`` in Unix seconds; findings stand root cause first."""

    doctor_version: str
    generated_at: float
    cluster_name: str
    nodes: tuple[NodeCoverage, ...]
    results: tuple[CheckResult, ...]
    findings: tuple[ReportedFinding, ...]
    problems: tuple[str, ...]
    """what could not be used at all: a broken plugin, a source that failed as a whole"""
    unseen: tuple[str, ...] = ()
    """evidence that was asked for, could not be had and is of no node: why, in a sentence each"""
    overview: Overview = EMPTY
    """the cluster at a glance, for the formats that draw it"""
    since: BaselineChanges | None = None
    """where ``findings`` has only what is new or worse: since when, and what became of the others"""
    muted: tuple[ReportedFinding, ...] = ()
    """the findings that are muted, with what is folded beneath them: none of them is in ``findings``"""
    mutes: tuple[MuteResult, ...] = ()
    """every mute there is, and what became of it"""
    thresholds: tuple[CustomThreshold, ...] = ()
    """the thresholds that are not the usual ones, of rules that ran"""

    is_interrupted: bool = False
    """the gathering was ended before it was complete: what was not there by then is missing"""
    has_unread_config: bool = False
    """a configuration file that was asked for could not be read"""
    access: tuple[UsedAccess, ...] = ()
    """how the state of the servers was obtained, with the names of accounts in place of their keys"""
    next_command: tuple[str, ...] = ()
    """the arguments of the command that would see what this run could not"""
    differences: tuple[str, ...] = ()
    """what differs from the state before a repair, in a sentence each: no check can see that afterwards"""
    certificates: tuple[CertificateExpiry, ...] = ()
    jwts: tuple[JwtExpiry, ...] = ()
    """of the JWTs that expire"""

    @property
    def applicable(self) -> tuple[CheckResult, ...]:
        """Return the results that count in a report for people."""
        return tuple(result for result in self.results if result.is_applicable)

    @property
    def roots(self) -> tuple[ReportedFinding, ...]:
        """Return the findings that no other finding explains."""
        return tuple(found for found in self.findings if found.cause is None)

    @property
    def is_unproven(self) -> bool:
        """Tell whether evidence that was asked for could not be had: what was not found may still be there.

        Where every check was skipped, or no node has anything to look at, nothing is proven either.
        """
        nothing = bool(self.results) and (
            all(each.status is Status.SKIPPED and not (each.is_version_1 and each.passed_on) for each in self.results)
            or (bool(self.nodes) and not any(node.sources for node in self.nodes))
        )
        return nothing or bool(self.unseen or self.differences) or any(result.unproven for result in self.results)

    @property
    def is_partial(self) -> bool:
        """Tell whether a node is known by its name or its greeting alone: there may be more nodes, and faults."""
        sources = [set(node.sources) for node in self.nodes]
        # an ordinary account adds to the files of one node; alone it sees too little
        enough = {"files", "nats", "account"} if any("files" in each for each in sources) else {"files", "nats"}
        return not sources or any(each.isdisjoint(enough) for each in sources)

    @property
    def is_healthy(self) -> bool:
        """Tell whether nothing above info was found and all evidence that was asked for is in."""
        return all(found.severity <= Severity.INFO for found in self.findings) and not self.is_unproven

    def count(self, severity: Severity) -> int:
        """Return the number of findings of that severity, explained ones included."""
        return sum(found.severity is severity for found in self.findings)

    def results_of(self, status: Status) -> tuple[CheckResult, ...]:
        """Return the rules with that outcome."""
        return tuple(result for result in self.results if result.status is status)
