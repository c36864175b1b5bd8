"""Takes a second sample to distinguish faults from transient states of a busy cluster."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Collection, Iterable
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

        Checks that compare two samples get a second one too. If it confirms the findings, the first sample is reported.
        If it refutes one, all checks run on a third sample, which is reported with a note on each finding that is gone.
        After Ctrl-C, the first sample is reported as interrupted.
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

        suspected_codes = {finding.code for finding in suspected}
        repeated_checks = [check for check in self.checks if check.code in suspected_codes]
        needs = _needed_evidence((*comparing_checks, *repeated_checks), cluster)
        is_interrupted = await self._pause(taken_at)
        if not is_interrupted:
            gather_again = partial(self._gather_again, snapshot, needs)
            snapshot, is_interrupted = await until_stopped(gather_again, request, stoppable=self.stoppable)
        if is_interrupted:
            return replace(first, is_interrupted=True)
        taken_at = now()
        second = replace(cluster_of(snapshot), earlier=cluster.earlier)
        both_samples = with_earlier(second, cluster)
        # the comparing checks see both samples, and replace their first results. The repeated ones see only the second
        outcomes = _with_replaced(first.outcomes, self._run_checks(comparing_checks, both_samples))
        repeated_outcomes = self._run_checks(repeated_checks, second)
        if not refutes(repeated_outcomes, first.outcomes, suspected):
            return JudgedSample(outcomes, cluster, later=both_samples)

        # the related findings, the gaps and the overview of the first sample are outdated too
        third = await self._judge_after_pause(taken_at)
        if third is None:
            return replace(first, is_interrupted=True)
        outcomes_with_notes = with_notes_on_gone_findings(third.outcomes, outcomes, suspected, third.cluster)
        return replace(third, outcomes=tuple(outcomes_with_notes))

    def _findings_to_confirm(
        self, first: JudgedSample, codes: Collection[str], sample_seconds: float
    ) -> list[ReportedFinding]:
        """Return the unmuted findings with these ``codes`` that may be transient; none if a node seems to hang.

        A node seems to hang if it is not up, and the ``first`` sample, which took ``sample_seconds``, reached the
        timeout.
        """
        request = self.request
        if not codes or not request.network:
            return []
        is_slow = sample_seconds >= request.seconds and not request.is_gentle
        # a hanging node would delay the second sample too, but a cluster that is merely slow needs that sample most
        if is_slow and not all(node.is_up for node in first.cluster.nodes):
            return []
        selected = [finding for finding in findings_to_confirm(first.outcomes) if finding.code in codes]
        return [finding for finding in selected if not has_mute(finding, request.judging.mutes)]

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
