"""The outcome of a run, before any format."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from enum import StrEnum

from msgspec import Struct
from msgspec.structs import replace

from symphony_doctor.model.access import UsedAccess
from symphony_doctor.model.command import Command
from symphony_doctor.model.evidence import EvidenceState, Reason
from symphony_doctor.model.finding import CommandHost, Finding, Gap, Remedy, Severity
from symphony_doctor.model.judging import Mute
from symphony_doctor.model.lookup import by_key
from symphony_doctor.model.overview import EMPTY, Overview
from symphony_doctor.model.steps import Doctor
from symphony_doctor.model.traits import DEFAULT_TRAITS, Traits


class CheckStatus(StrEnum):
    """The outcome of one check. If several apply, the order of precedence is crashed, failed, skipped, passed."""

    PASSED = "passed"
    SKIPPED = "skipped"
    FAILED = "failed"
    CRASHED = "crashed"


class CheckResult(Struct, frozen=True):
    """The outcome of one check. ``reason`` describes the missing evidence or the crash."""

    code: str
    name: str
    status: CheckStatus
    reason: str
    duration_ms: float
    origin: str
    unproven: bool = False
    """skipped because requested evidence is missing; false if the evidence was never requested"""
    severity: Severity | None = None
    """the check's default severity; a finding can have another"""
    explanation: str = ""
    """the text of `checks explain`, for the formats that include it"""
    gaps: tuple[Gap, ...] = ()
    """the missing evidence that ``reason`` describes"""
    passed_on: tuple[str, ...] = ()
    """of a skipped check: the nodes on which it found no fault, if evidence was missing on the others only"""
    is_applicable: bool = True
    """false for a check of containers where the nodes run in none"""
    is_version_1: bool = False
    """the check is for version 1 of the API, in which a pass on the requested nodes was enough"""
    traits: Traits = DEFAULT_TRAITS


class ReportedFinding(Struct, frozen=True):
    """A finding with its identity: ``cause`` is the id of the finding that explains this one."""

    id: str
    code: str
    name: str
    severity: Severity
    finding: Finding
    cause: str | None
    docs: str
    symptom: str = ""
    """the title of a summary of such findings, after their number; empty if they are not summarised"""
    is_summary: bool = False
    """it stands for its related findings, and exists only in a written report"""
    traits: Traits = DEFAULT_TRAITS
    only_waits: bool = False
    """it is repaired after its ``cause``, but need not follow from it"""

    @property
    def is_offered(self) -> bool:
        """Tell whether a remedy has a command of `fix`."""
        return any(remedy.fix_arguments for remedy in self.finding.remedies)

    @property
    def join_arguments(self) -> tuple[str, ...]:
        """Return the arguments of the `join` that the first remedy consists of; none for another remedy."""
        remedies = self.finding.remedies
        steps = remedies[0].procedure if remedies else ()
        match steps:
            case [Doctor(command="join", arguments=arguments)]:
                return arguments
        return ()

    def with_remedies(self, remedies: Iterable[Remedy]) -> ReportedFinding:
        """Return the same finding with other remedies."""
        new_remedies = tuple(remedies)
        if new_remedies == self.finding.remedies:
            return self
        return replace(self, finding=replace(self.finding, remedies=new_remedies))


def root_id(item: ReportedFinding, by_id: dict[str, ReportedFinding]) -> str:
    """Return the ID of the root cause of a finding, which can be the finding itself."""
    visited_ids: list[str] = []
    current = item
    while current.cause is not None and current.cause in by_id:
        if current.id in visited_ids:
            # causes in a circle explain nothing: the first by name stands for all of them
            circle = visited_ids[visited_ids.index(current.id) :]
            return min(circle)
        visited_ids.append(current.id)
        current = by_id[current.cause]
    return current.id


def findings_by_root(findings: Sequence[ReportedFinding]) -> dict[str, list[ReportedFinding]]:
    """Return each root cause together with all that it explains, by the ID of the root cause."""
    by_id = {finding.id: finding for finding in findings}
    return by_key((root_id(finding, by_id), finding) for finding in findings)


class NodeCoverage(Struct, frozen=True):
    """The sources of a node's evidence (``files``, ``nats``, ``account``, ``info``), and the missing evidence."""

    name: str
    sources: tuple[str, ...]
    missing: tuple[str, ...]
    config: str = ""
    """the path of its nats.config, if known"""
    is_pod: bool = False
    """it runs in Kubernetes, so it has no host to log in to"""


class EarlierFinding(Struct, frozen=True):
    """A finding of an earlier report, in short."""

    id: str
    code: str
    severity: Severity
    title: str


class BaselineChanges(Struct, frozen=True):
    """The findings of a baseline report made ``at`` (RFC 3339), grouped by their state in this run.

    ``unknown`` are the findings whose checks are now skipped. They do not count as gone.
    """

    at: str
    still: tuple[EarlierFinding, ...]
    gone: tuple[EarlierFinding, ...]
    unknown: tuple[EarlierFinding, ...]


class CustomThreshold(Struct, frozen=True):
    """A custom threshold that a check used. ``usual`` is its default."""

    code: str
    name: str
    value: float
    usual: float


class CertificateExpiry(Struct, frozen=True):
    """The expiry of a port's certificate in Unix seconds. With ``is_live`` the server uses it; else it is in a file."""

    node: str
    port: str
    is_live: bool
    at: float


class JwtExpiry(Struct, frozen=True):
    """The expiry of a JWT in Unix seconds. ``kind`` is operator, account or user, and ``subject`` its public key."""

    kind: str
    subject: str
    name: str
    at: float


class MuteState(StrEnum):
    """State of a mute.

    ``active``: it mutes a finding. ``worse``: the finding exceeds the mute's severity. ``expired``: its last day
    has passed. ``unused``: no finding matches. ``undecided``: its check was skipped or did not run.
    """

    ACTIVE = "active"
    WORSE = "worse"
    EXPIRED = "expired"
    UNUSED = "unused"
    UNDECIDED = "undecided"


class MuteResult(Struct, frozen=True):
    """A mute and its effect in this run. ``limit`` is the highest severity that it mutes.

    ``findings`` are the ids of the muted findings, without those that they explain. ``over`` are the ids of matching
    findings that are not muted, because the mute has expired or they are worse.
    """

    mute: Mute
    state: MuteState
    limit: Severity
    findings: tuple[str, ...]
    over: tuple[str, ...]


class UnfinishedCommand(Struct, frozen=True):
    """An earlier ``restart``, ``fix`` or ``join``, by its ``name``, that has left work. ``text`` describes that work.

    ``command`` is the line that continues it; empty if its arguments were not stored.
    """

    name: str
    text: str
    command: str


class Report(Struct, frozen=True):
    """Everything a renderer needs. ``generated_at`` is in Unix seconds. Root causes come first in ``findings``."""

    doctor_version: str
    generated_at: float
    cluster_name: str
    nodes: tuple[NodeCoverage, ...]
    results: tuple[CheckResult, ...]
    findings: tuple[ReportedFinding, ...]
    problems: tuple[str, ...]
    """errors that made something unusable, such as a broken plugin or a source that failed completely"""
    unseen: tuple[str, ...] = ()
    """one sentence for each piece of requested evidence that is missing and belongs to no node"""
    overview: Overview = EMPTY
    """the cluster at a glance, for the formats that draw it"""
    since: BaselineChanges | None = None
    """the comparison with a baseline; if set, ``findings`` has only new or worse findings"""
    muted: tuple[ReportedFinding, ...] = ()
    """the muted findings and those that they explain; none of them is in ``findings``"""
    mutes: tuple[MuteResult, ...] = ()
    """every mute, with its effect"""
    thresholds: tuple[CustomThreshold, ...] = ()
    """the custom thresholds of the checks that ran"""

    is_interrupted: bool = False
    """the collection of evidence was interrupted, so some is missing"""
    has_unread_config: bool = False
    """a configuration file that was asked for could not be read"""
    access: tuple[UsedAccess, ...] = ()
    """how the state of the servers was obtained, with the names of accounts in place of their keys"""
    next_command: tuple[str, ...] = ()
    """the arguments of a command that would collect the evidence that this run lacks"""
    differences: tuple[str, ...] = ()
    """one sentence for each difference from the state before a repair, which no check can detect afterwards"""
    certificates: tuple[CertificateExpiry, ...] = ()
    jwts: tuple[JwtExpiry, ...] = ()
    """the expiry of each JWT that has one"""
    pending_restart: tuple[str, ...] = ()
    """the arguments of the command that restarts the nodes which still run with files that a repair has replaced"""
    unfinished: tuple[UnfinishedCommand, ...] = ()
    """the interrupted commands of this user on this machine whose work is still needed"""
    lacks_access: bool = False
    """the system account or the files of a running node were out of reach"""
    next_reads_nodes: bool = False
    """``next_command`` reads the files of further nodes, so it can lead to a repair by the doctor"""
    credentials_command: tuple[str, ...] = ()
    """the arguments of the command that gets the missing system account, if a node may restart for it now"""
    is_narrowed: bool = False
    """only some checks ran, because of --select or --ignore"""
    repair_arguments: tuple[str, ...] = ()
    """the command that applies all offered repairs but the choices, and continues with the faults found afterwards"""
    origin: CommandHost | None = None
    """the machine that the commands are for, if the evidence is from bundles"""
    timeouts: tuple[Gap, ...] = ()
    """the first read of each node that has timed out"""
    reading_repair: tuple[str, ...] = ()
    """the arguments of the `fix` that also reads the nodes which this run has not read"""
    is_interactive: bool = False
    """the reader is at a terminal, where `fix` asks before each change"""
    lacks_account_seed: bool = False
    """the doctor has found no seed in symphony.config with which it can log in"""

    def command_for(self, finding: ReportedFinding, remedy: Remedy) -> tuple[str, ...]:
        """Return the command that a person is offered for a remedy; empty if the doctor cannot apply it.

        That is the one command for all repairs, unless the finding needs a command of its own.
        """
        is_choice = any(other.is_choice for other in finding.finding.remedies if other.fix_arguments)
        # the command for all repairs runs all checks, but with --select or --ignore the user has asked for some
        needs_own_command = is_choice or self.is_narrowed or finding.severity <= Severity.INFO
        if remedy.fix_arguments and self.repair_arguments and not needs_own_command:
            return self.repair_arguments
        return remedy.fix_arguments

    def with_one_repair(self) -> Report:
        """Return the report in which the remedies offer the one command for all repairs, wherever that applies."""
        if not self.repair_arguments:
            return self
        findings = []
        for reported in self.findings:
            remedies = [
                with_fix_arguments(remedy, self.command_for(reported, remedy)) for remedy in reported.finding.remedies
            ]
            findings.append(reported.with_remedies(remedies))
        return replace(self, findings=tuple(findings))

    @property
    def applicable(self) -> tuple[CheckResult, ...]:
        """Return the results of the checks that apply to this cluster, which reports for people count."""
        return tuple(result for result in self.results if result.is_applicable)

    @property
    def roots(self) -> tuple[ReportedFinding, ...]:
        """Return the findings that no other finding explains."""
        return tuple(finding for finding in self.findings if finding.cause is None)

    @property
    def is_unproven(self) -> bool:
        """Tell whether requested evidence is missing, so that the run may have missed faults.

        Also true if every check was skipped, or if no node has a source of evidence.
        """
        return self.awaits_evidence or any(result.unproven for result in self.results)

    @property
    def awaits_evidence(self) -> bool:
        """Tell whether checks lack evidence that a change should wait for. It does not wait for a slow log."""
        are_all_skipped = all(map(_proves_nothing, self.results))
        has_no_source = bool(self.nodes) and not any(node.sources for node in self.nodes)
        if self.results and (are_all_skipped or has_no_source):
            return True
        return bool(self.unseen or self.differences) or any(map(_lacks_more_than_log, self.results))

    @property
    def is_partial(self) -> bool:
        """Tell whether only the name or the greeting of a node is known, so that there may be more nodes and faults."""
        if not self.nodes:
            return True
        if self.overview.probe is not None:
            return False  # a probe needs no more than a login, and what it lacks makes it unproven
        sufficient_sources = {"files", "nats"}
        if any("files" in node.sources for node in self.nodes):
            # an ordinary account adds to the files of one node; alone it sees too little
            sufficient_sources.add("account")
        return any(sufficient_sources.isdisjoint(node.sources) for node in self.nodes)

    @property
    def is_healthy(self) -> bool:
        """Tell whether nothing above info was found and no requested evidence is missing."""
        return all(finding.severity <= Severity.INFO for finding in self.findings) and not self.is_unproven

    def count(self, severity: Severity) -> int:
        """Return the number of findings of that severity, explained ones included."""
        return sum(finding.severity is severity for finding in self.findings)

    def results_of(self, status: CheckStatus) -> tuple[CheckResult, ...]:
        """Return the results with that status."""
        return tuple(result for result in self.results if result.status is status)


def _proves_nothing(result: CheckResult) -> bool:
    """Tell whether a check was skipped. For a check of version 1 of the API, a pass on some nodes is enough."""
    has_passed_in_part = result.is_version_1 and bool(result.passed_on)
    return result.status is CheckStatus.SKIPPED and not has_passed_in_part


def _lacks_more_than_log(result: CheckResult) -> bool:
    """Tell whether a check lacks requested evidence other than a log that has timed out."""
    reasons = {
        gap.missing.reason
        for gap in result.gaps
        if gap.missing.state not in {EvidenceState.NOT_ASKED, EvidenceState.ABSENT}
    }
    return result.unproven and reasons != {Reason.LOG_TIMED_OUT}


def with_fix_arguments(remedy: Remedy, arguments: tuple[str, ...]) -> Remedy:
    """Replace the doctor's command of a remedy, also where it stands for the steps by hand."""
    if arguments == remedy.fix_arguments:
        return remedy
    is_only_command = remedy.commands == (Command(remedy.fix_arguments),)
    commands = (Command(arguments),) if is_only_command else remedy.commands
    return replace(remedy, fix_arguments=arguments, commands=commands)
