"""Takes a second sample to distinguish faults from transient states of a busy cluster."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Collection, Iterable, Sequence
from functools import partial
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from symphony_doctor.common.polling import now
from symphony_doctor.diagnosis.engine.confirmation import (
    findings_to_confirm,
    refutes,
    run_and_confirm,
    unconfirmed_checks,
    with_notes_on_gone_findings,
)
from symphony_doctor.diagnosis.engine.mute import has_mute
from symphony_doctor.diagnosis.engine.run import CheckOutcome
from symphony_doctor.formats.secrets.redaction import Secrets
from symphony_doctor.model import timing
from symphony_doctor.model.check import Check
from symphony_doctor.model.cluster import Cluster, Kind, with_earlier
from symphony_doctor.model.keys import newest_token, system_account
from symphony_doctor.model.report import ReportedFinding
from symphony_doctor.output.terminal.progress import checking_notice, with_progress_display
from symphony_doctor.sources.node_hosts import NodeHosts
from symphony_doctor.sources.observation import (
    BackupDirectory,
    GivenLog,
    LoadBalancerFile,
    NodeFiles,
    Sample,
    Snapshot,
    WalkedPaths,
)
from symphony_doctor.sources.request import Request
from symphony_doctor.workflows.gather import cluster_of, gather, until_stopped

_CHANGING_FILE_KINDS: Final = frozenset({
    Kind.ACCOUNT_FILES, Kind.ACCOUNTS, Kind.STREAM_DIRECTORIES, Kind.STREAMS, Kind.STORE, Kind.LOG, Kind.MEMORY_USE,
    Kind.CPU_THROTTLING, Kind.DISK_WAITS, Kind.POD, Kind.INSTANCE, Kind.STORED_COPIES, Kind.CLIENT_PATHS,
})  # fmt: skip
"""The evidence in ``_FILE_OBSERVATIONS`` that changes while a server runs."""

_FILE_OBSERVATIONS: Final = (NodeFiles, GivenLog, LoadBalancerFile, WalkedPaths, BackupDirectory)


class JudgedSample(Struct, frozen=True):
    """The outcomes of the checks on a sample. ``later`` is the second sample, if one was taken."""

    outcomes: tuple[CheckOutcome, ...]
    cluster: Cluster
    later: Cluster | None = None
    is_interrupted: bool = False


class Sampler(Struct, frozen=True):
    """Runs checks on as many samples as their findings need: see ``diagnosis.engine.confirmation``."""

    request: Request
    checks: tuple[Check, ...]
    secrets: Secrets
    hosts: NodeHosts | None
    stoppable: bool

    async def judge(self, codes: Collection[str]) -> JudgedSample:
        """Run all checks, and confirm the findings of those with the ``codes`` on a second sample.

        A sample is one reading of the cluster. The second one shows whether a finding was only transient. Checks
        that decide by comparing two samples get a second one too. After Ctrl-C, the first sample is reported as
        interrupted.
        """
        request = self.request
        began = now()
        snapshot, is_interrupted = await until_stopped(self._gather, request, stoppable=self.stoppable)
        taken_at = now()
        cluster = cluster_of(snapshot)
        first = JudgedSample(self._run_checks(self.checks, cluster), cluster, is_interrupted=is_interrupted)
        suspected = self._findings_to_confirm(first, codes, sample_seconds=taken_at - began)
        # the checks that need two samples to decide, unless the snapshot has an earlier one already
        comparing_checks = unconfirmed_checks(first.outcomes) if snapshot.earlier is None else ()
        if is_interrupted or not request.is_live:
            return first
        if not suspected and not comparing_checks:
            return first  # nothing needs a second sample

        needs = _needed_evidence((*comparing_checks, *self._checks_of(suspected)), cluster)
        second_snapshot = await self._gather_after_pause(snapshot, needs, taken_at)
        if second_snapshot is None:
            return replace(first, is_interrupted=True)
        return await self._judge_second_sample(first, second_snapshot, suspected, comparing_checks)

    def _checks_of(self, findings: Iterable[ReportedFinding]) -> list[Check]:
        """Return the checks that have reported the ``findings``."""
        codes = {finding.code for finding in findings}
        return [check for check in self.checks if check.code in codes]

    async def _gather_after_pause(
        self, first: Snapshot, needs: Collection[Kind], first_taken_at: float
    ) -> Snapshot | None:
        """Wait until a second sample is due, and take it with the evidence in ``needs``. ``None`` after Ctrl-C."""
        is_interrupted = await self._pause(first_taken_at)
        if is_interrupted:
            return None
        gather_again = partial(self._gather_again, first, needs)
        second, is_interrupted = await until_stopped(gather_again, self.request, stoppable=self.stoppable)
        return None if is_interrupted else second

    async def _judge_second_sample(
        self,
        first: JudgedSample,
        snapshot: Snapshot,
        suspected: list[ReportedFinding],
        comparing_checks: Sequence[Check],
    ) -> JudgedSample:
        """Test whether the ``suspected`` findings of the ``first`` sample persist in a second ``snapshot``.

        If they all do, return the first sample. The ``comparing_checks``, which need two samples, get new results in
        it. If a finding is gone, the related findings, the gaps and the overview of the first sample are outdated
        too. So all checks run on a third sample, which is returned with a note on each finding that is gone.
        """
        taken_at = now()
        second = replace(cluster_of(snapshot), earlier=first.cluster.earlier)
        both_samples = with_earlier(second, first.cluster)
        outcomes = _with_replaced(first.outcomes, self._run_checks(comparing_checks, both_samples))
        repeated_outcomes = self._run_checks(self._checks_of(suspected), second)
        if not refutes(repeated_outcomes, first.outcomes, suspected):
            return JudgedSample(outcomes, first.cluster, later=both_samples)

        third = await self._judge_after_pause(taken_at)
        if third is None:
            return replace(first, is_interrupted=True)
        outcomes_with_notes = with_notes_on_gone_findings(third.outcomes, outcomes, suspected, third.cluster)
        return replace(third, outcomes=tuple(outcomes_with_notes))

    def _findings_to_confirm(
        self, first: JudgedSample, codes: Collection[str], sample_seconds: float
    ) -> list[ReportedFinding]:
        """Return the unmuted findings with these ``codes`` that may be transient, and so need a second sample.

        Return none without the network, or if a node seems to hang, because it would delay a second sample as it has
        delayed the ``first``, which took ``sample_seconds``.
        """
        request = self.request
        if not codes or not request.network or self._seems_to_hang(first.cluster, sample_seconds):
            return []
        selected = [finding for finding in findings_to_confirm(first.outcomes) if finding.code in codes]
        return [finding for finding in selected if not has_mute(finding, request.judging.mutes)]

    def _seems_to_hang(self, cluster: Cluster, sample_seconds: float) -> bool:
        """Tell whether a node seems to hang: it is not up, and the sample, of ``sample_seconds``, reached the timeout.

        If all nodes are up, the cluster is merely slow, and needs a second sample most.
        """
        is_slow = sample_seconds >= self.request.seconds and not self.request.is_gentle
        return is_slow and not all(node.is_up for node in cluster.nodes)

    async def _judge_after_pause(self, last_sample_at: float) -> JudgedSample | None:
        """Run all checks on the next sample, without confirming their findings. Return ``None`` after Ctrl-C."""
        is_interrupted = await self._pause(last_sample_at)
        if is_interrupted:
            return None
        judged = await self.judge(codes=())
        return None if judged.is_interrupted else judged

    def _run_checks(self, checks: Iterable[Check], cluster: Cluster) -> tuple[CheckOutcome, ...]:
        with checking_notice(cluster):
            return run_and_confirm(checks, cluster, parameters=self.request.judging.parameters)

    async def _gather(self, request: Request) -> Snapshot:
        return await gather(request, self.secrets, self.hosts)

    async def _pause(self, last_sample_at: float) -> bool:
        """Wait until the next sample is due. Return true if Ctrl-C ended the wait."""
        seconds = max(0.0, last_sample_at + timing.SAMPLE_PAUSE - now())

        async def wait(request: Request) -> None:
            async with with_progress_display(request, self.secrets.redact) as with_progress:
                with with_progress.control.reporting_activity("servers", "taking the next sample", seconds):
                    await with_progress.control.pause(seconds)

        _, is_interrupted = await until_stopped(wait, self.request, stoppable=self.stoppable)
        return is_interrupted

    async def _gather_again(self, first: Snapshot, needs: Collection[Kind], request: Request) -> Snapshot:
        """Take a second sample: query the servers again, and reuse the files of the ``first`` sample.

        The files are read again too if the run is offline, or if ``needs`` has evidence from files that can change.
        """
        request = replace(request, samples=1, earlier=Sample.of(first.observed_at, first.observations))
        needs_files = not _CHANGING_FILE_KINDS.isdisjoint(needs)
        if needs_files or not request.network:
            return await self._gather(request)
        servers_only = replace(request, read_data=False, read_logs=False, logs=(), load_balancers=(), walks_paths=False)
        second = await self._gather(servers_only)
        earlier_files = (
            observation for observation in first.observations if isinstance(observation, _FILE_OBSERVATIONS)
        )
        new_responses = (
            observation for observation in second.observations if not isinstance(observation, _FILE_OBSERVATIONS)
        )
        return replace(second, observations=(*earlier_files, *new_responses))


def _needed_evidence(checks: Iterable[Check], cluster: Cluster) -> set[Kind]:
    """Return the kinds of evidence that a second sample needs for these checks, and for the doctor's login."""
    needs: set[Kind] = set()
    for check in checks:
        needs.update(check.needs)
    # only the JWT in the resolver's directory lists the key that the doctor has added to the system account
    system_token = newest_token(system_account(cluster) or "", cluster)
    if system_token is not None and system_token.key_salt:
        needs.add(Kind.ACCOUNT_FILES)
    return needs


def _with_replaced(outcomes: Iterable[CheckOutcome], newer: Iterable[CheckOutcome]) -> tuple[CheckOutcome, ...]:
    """Replace each outcome for whose check there is a ``newer`` one."""
    newer_by_code = {outcome.check.code: outcome for outcome in newer}
    return tuple(newer_by_code.get(outcome.check.code, outcome) for outcome in outcomes)


async def sample_again(first: Cluster, observe: Callable[[], Awaitable[Cluster]]) -> Cluster:
    """Return the cluster as it is a moment later, with ``first`` as its earlier sample."""
    await asyncio.sleep(timing.SAMPLE_PAUSE)
    return with_earlier(await observe(), first)
