"""Takes a second sample to distinguish faults from transient states of a busy cluster."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Collection, Iterable
from functools import partial
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from symphony_doctor.console.progress import checking_notice, with_progress_display
from symphony_doctor.engine.lasting import refutes, run_lasting, suspects, unconfirmed, with_passed
from symphony_doctor.engine.mute import has_mute
from symphony_doctor.engine.run import Outcome
from symphony_doctor.model import timing
from symphony_doctor.model.check import Check
from symphony_doctor.model.cluster import Cluster, Kind, with_earlier
from symphony_doctor.model.keys import newest_token, system_account
from symphony_doctor.polling import now
from symphony_doctor.secrets.redaction import Secrets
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

_FROM_FILES: Final = frozenset({
    Kind.ACCOUNT_FILES, Kind.ACCOUNTS, Kind.STREAM_DIRECTORIES, Kind.STREAMS, Kind.STORE, Kind.LOG, Kind.MEMORY_USE,
    Kind.CPU_THROTTLING, Kind.DISK_WAITS, Kind.POD, Kind.INSTANCE, Kind.STORED_COPIES, Kind.CLIENT_PATHS,
})  # fmt: skip
"""The evidence in ``_FILES`` that changes while a server runs."""

_FILES: Final = (NodeFiles, GivenLog, LoadBalancerFile, WalkedPaths, BackupDirectory)


class Judged(Struct, frozen=True):
    """The outcomes of the checks on a sample. ``later`` is the second sample, if one was taken."""

    outcomes: tuple[Outcome, ...]
    cluster: Cluster
    later: Cluster | None = None
    is_interrupted: bool = False


class Sampler(Struct, frozen=True):
    """Runs checks on as many samples as their findings need: see ``engine.lasting``."""

    request: Request
    checks: tuple[Check, ...]
    secrets: Secrets
    hosts: NodeHosts | None
    stoppable: bool

    async def judge(self, codes: Collection[str]) -> Judged:
        """Run all checks, and confirm the findings of those with the ``codes``."""
        request = self.request
        began = now()
        seen, stopped = await until_stopped(self._gather, request, stoppable=self.stoppable)
        taken_at = now()
        cluster = cluster_of(seen)
        first = Judged(self._run(self.checks, cluster), cluster, is_interrupted=stopped)
        is_slow = taken_at - began >= request.seconds and not request.is_gentle
        # a node that hangs would take as long again; a cluster that is only slow has the most passing states
        hangs = is_slow and not all(node.is_up for node in cluster.nodes)
        found = suspects(first.outcomes) if codes and request.network and not hangs else []
        found = [each for each in found if each.code in codes and not has_mute(each, request.judging.mutes)]
        comparing = unconfirmed(first.outcomes) if seen.earlier is None else ()
        if stopped or not request.is_live or not (found or comparing):
            return first

        suspected = {each.code for each in found}
        repeating = [each for each in self.checks if each.code in suspected]
        needs = {kind for each in (*comparing, *repeating) for kind in each.needs}
        # only the JWT in the resolver's directory lists the key that the doctor has added to the system account
        system = newest_token(system_account(cluster) or "", cluster)
        needs |= {Kind.ACCOUNT_FILES} if system is not None and system.key_salt else set()
        if await self._pause(taken_at):
            return replace(first, is_interrupted=True)
        seen, stopped = await until_stopped(partial(self._again, seen, needs), request, stoppable=self.stoppable)
        if stopped:
            return replace(first, is_interrupted=True)
        taken_at = now()
        second = replace(cluster_of(seen), earlier=cluster.earlier)
        later = with_earlier(second, cluster)
        compared = {each.check.code: each for each in self._run(comparing, later)}
        outcomes = tuple(compared.get(each.check.code, each) for each in first.outcomes)
        if not refutes(self._run(repeating, second), first.outcomes, found):
            return Judged(outcomes, cluster, later)

        # the related findings, the gaps and the overview of the first sample are outdated too
        if await self._pause(taken_at) or (third := await self.judge(())).is_interrupted:
            return replace(first, is_interrupted=True)
        return replace(third, outcomes=tuple(with_passed(third.outcomes, outcomes, found, third.cluster)))

    def _run(self, checks: Iterable[Check], cluster: Cluster) -> tuple[Outcome, ...]:
        with checking_notice(cluster):
            return run_lasting(checks, cluster, parameters=self.request.judging.parameters)

    async def _gather(self, request: Request) -> Snapshot:
        return await gather(request, self.secrets, self.hosts)

    async def _pause(self, taken_at: float) -> bool:
        """Wait until the next sample is due, and tell whether Ctrl-C was pressed."""
        seconds = max(0.0, taken_at + timing.SAMPLE_PAUSE - now())

        async def wait(request: Request) -> None:
            async with with_progress_display(request, self.secrets.redact) as shown:
                with shown.control.telling("servers", "taking the next sample", seconds):
                    await shown.control.pause(seconds)

        return (await until_stopped(wait, self.request, stoppable=self.stoppable))[1]

    async def _again(self, first: Snapshot, needs: Collection[Kind], request: Request) -> Snapshot:
        """Query the servers again. The files are those of the ``first`` sample, unless they are among the ``needs``."""
        request = replace(request, samples=1, earlier=Sample.of(first.observed_at, first.observations))
        if not request.network or not _FROM_FILES.isdisjoint(needs):
            return await self._gather(request)
        servers = replace(request, read_data=False, read_logs=False, logs=(), load_balancers=(), walks_paths=False)
        second = await self._gather(servers)
        kept = (each for each in first.observations if isinstance(each, _FILES))
        fresh = (each for each in second.observations if not isinstance(each, _FILES))
        return replace(second, observations=(*kept, *fresh))


async def sampled_again(first: Cluster, observe: Callable[[], Awaitable[Cluster]]) -> Cluster:
    """Return the cluster as it is a moment later, with ``first`` as its earlier sample."""
    await asyncio.sleep(timing.SAMPLE_PAUSE)
    return with_earlier(await observe(), first)
