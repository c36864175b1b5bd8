"""Gathers the evidence of a run: of bundles, of the cluster itself, or of both."""

from __future__ import annotations

import asyncio
import signal
import threading
import time
from collections.abc import Awaitable, Callable, Iterable, Iterator
from contextlib import contextmanager
from functools import partial
from typing import NamedTuple, TypeVar

from msgspec.structs import replace

from symphony_doctor.common.errors import NoEvidenceError
from symphony_doctor.diagnosis.assemble import RunScope, assemble
from symphony_doctor.formats.secrets.redaction import Secrets
from symphony_doctor.model import timing
from symphony_doctor.model.access import Means, UsedAccess
from symphony_doctor.model.cluster import Cluster, with_earlier
from symphony_doctor.model.evidence import NOT_ASKED, Seen
from symphony_doctor.output.terminal.progress import with_progress_display
from symphony_doctor.sources.collect import collect
from symphony_doctor.sources.connecting import current_tunnels
from symphony_doctor.sources.contradictions import contradictions, drop_contradictions
from symphony_doctor.sources.name_redaction import names_in, places_in, without_secrets
from symphony_doctor.sources.node_hosts import NodeHosts, node_hosts
from symphony_doctor.sources.observation import (
    LoadBalancerFile,
    NodeFiles,
    Observation,
    ResolverPack,
    RouteProbe,
    Sample,
    ServerAnswers,
    ServiceAnswer,
    Snapshot,
)
from symphony_doctor.sources.progress import ProgressControl
from symphony_doctor.sources.request import Request
from symphony_doctor.sources.slow_reads import timeout_in

T = TypeVar("T")


async def gather(
    request: Request,
    secrets: Secrets,
    hosts: NodeHosts | None = None,
    *,
    before_retry: Callable[[], None] | None = None,
) -> Snapshot:
    """Return a snapshot of the evidence from bundles, from the live cluster, or from both.

    A terminal shows the progress on standard error. ``hosts`` are open connections to the nodes' files, to use again.
    ``before_retry`` is called if contradictory evidence is discarded. With ``slow_reads`` in the request, everything is
    read again as long as the files of a node time out and the node gets more time.
    """
    if hosts is None:
        async with node_hosts(request.directories, request.environment) as new_hosts:
            return await gather(request, secrets, new_hosts, before_retry=before_retry)
    while True:
        async with with_progress_display(request, secrets.redact) as with_progress:
            snapshot = await _take_snapshot(replace(with_progress, outline=_outline), secrets, hosts, before_retry)
        slow_places = _extend_timeouts(request, snapshot, hosts)
        if not slow_places:
            if request.is_for_change:
                _require_ports(snapshot)
            return snapshot
        # a late answer on the former connection would be taken for that of the next query
        await hosts.reconnect(slow_places)
        # forget the cached failure of these nodes, so that they are tried again at once
        directories = (
            replace(node, failed_until=0.0) if node.place in slow_places else node for node in request.directories
        )
        request = replace(request, directories=tuple(directories))


def _require_ports(snapshot: Snapshot) -> None:
    """Raise ``NoEvidenceError`` if this machine reaches no port of the nodes, and so could not check a change.

    Only the first snapshot of a command is tested, because a change that has begun must not be refused halfway.
    """
    tunnels = current_tunnels()
    if tunnels is None or tunnels.has_begun_change:
        return
    # ``cut_off`` is set if this command has reached no port of any node, and SSH does not forward connections
    if tunnels.cut_off is not None and not _are_all_servers_stopped(snapshot):
        raise NoEvidenceError("cannot check a change from this machine. Nothing was changed")
    # the first snapshot has passed, so the later ones of this command are not tested
    tunnels.has_begun_change = True


def _are_all_servers_stopped(snapshot: Snapshot) -> bool:
    """Tell whether every node's server is known to be stopped. Closed ports are then no sign of a firewall."""
    instances = [files.instance for files in snapshot.observations if isinstance(files, NodeFiles)]
    return all(isinstance(instance, Seen) and instance.value.is_running is False for instance in instances)


def _extend_timeouts(request: Request, snapshot: Snapshot, hosts: NodeHosts) -> set[str]:
    """Give more time to the nodes whose files timed out. Return the path or URL of each that gets another try.

    Only a command that changes the cluster has ``slow_reads``, which keeps these timeouts. Nothing is retried after an
    interrupt.
    """
    slow_reads = request.slow_reads
    places = set[str]()
    if slow_reads is None or request.control.is_over:
        return places
    for files in snapshot.observations:
        if not isinstance(files, NodeFiles):
            continue
        place = files.directory
        reason = timeout_in(files)
        has_answered = _has_host_responded(files, hosts)
        if reason is not None:
            is_extended = slow_reads.extend(place, request.seconds, reason, has_answered=has_answered)
            if is_extended:
                places.add(place)
        elif has_answered:
            slow_reads.note_success(place)
    return places


def _has_host_responded(files: NodeFiles, hosts: NodeHosts) -> bool:
    """Tell whether a node's host has responded at all: its addresses are known, or its nats.config was read."""
    return files.directory in hosts.addresses or isinstance(files.nats_config, Seen)


async def _take_snapshot(
    request: Request, secrets: Secrets, hosts: NodeHosts, before_retry: Callable[[], None] | None
) -> Snapshot:
    """Read the bundles and the live sources of a request, and merge them into one snapshot.

    ``before_retry`` is called if contradictory live evidence is discarded and read again.
    """
    if not request.bundles:
        return await _live_snapshot(request, secrets, hosts, before_retry)
    from symphony_doctor.sources.bundle import merge_bundles, read_bundle

    bundled = merge_bundles(map(read_bundle, request.bundles))
    if not request.is_live:
        return bundled
    live = await _live_snapshot(request, secrets, hosts, before_retry)
    return replace(
        live,
        network=live.network or bundled.network,
        credentials=live.credentials or bundled.credentials,
        files=live.files or bundled.files,
        observations=(*bundled.observations, *live.observations),
    )


async def _live_snapshot(
    request: Request, secrets: Secrets, hosts: NodeHosts, before_retry: Callable[[], None] | None
) -> Snapshot:
    """Take the requested samples of the live cluster, and return them as a snapshot with secrets masked.

    ``before_retry`` is called if contradictory evidence is discarded and read again. After Ctrl-C during the earlier
    samples, the newest of them serves as the final one.
    """
    earlier, interrupted_sample = await _take_earlier_samples(request, secrets, hosts)
    began = time.time()
    if interrupted_sample is None:
        final_request = replace(request, earlier=earlier or request.earlier)
        observations = await _collect_consistent(final_request, secrets, hosts, before_retry)
    else:
        observations = interrupted_sample
    _note_public_names(secrets, observations)
    snapshot = Snapshot(
        # a gentle run pauses between requests, so its end time would make streams look older and consumers idle
        observed_at=began if request.is_gentle else time.time(),
        network=request.network,
        credentials=_has_system_user(request, observations),
        files=bool(request.directories),
        observations=tuple(observations),
        earlier=earlier,
    )
    return without_secrets(snapshot, secrets.redact)


def _outline(observations: Iterable[Observation]) -> Cluster:
    """Assemble only the nodes and their addresses. Streams and accounts are omitted: they may take seconds."""
    reduced: list[Observation] = []
    for observation in observations:
        if isinstance(observation, NodeFiles):
            reduced.append(replace(observation, account_files=NOT_ASKED, stream_directories=NOT_ASKED, store=NOT_ASKED))
        elif isinstance(observation, ServerAnswers):
            reduced.append(replace(observation, jetstream=NOT_ASKED))
        elif isinstance(observation, RouteProbe | LoadBalancerFile):
            reduced.append(observation)
    return assemble(reduced, time.time(), RunScope())


def _has_system_user(request: Request, observations: Iterable[Observation]) -> bool:
    """Tell whether the run had a user of the system account.

    Given credentials count as one, unless some turned out to belong to an ordinary account.
    """
    used_means = [observation.means for observation in observations if isinstance(observation, UsedAccess)]
    is_given = request.credentials is not None and Means.ACCOUNT_CREDENTIALS not in used_means
    return is_given or any(means.is_system for means in used_means)


def _note_public_names(secrets: Secrets, observations: Iterable[Observation]) -> None:
    """Register the paths and names that appear in every report, so that they are not masked as secrets."""
    observations = tuple(observations)
    secrets.note_places(places_in(observations))
    secrets.note_names(names_in(observations))


async def _collect_once(request: Request, secrets: Secrets, hosts: NodeHosts) -> list[Observation]:
    """Query all live sources of the request one time."""
    return await collect(request, secrets.fingerprint, hosts, secrets.redact, partial(_note_public_names, secrets))


async def _collect_consistent(
    request: Request, secrets: Secrets, hosts: NodeHosts, before_retry: Callable[[], None] | None
) -> list[Observation]:
    """Collect observations. If they contradict each other, as in an election, call ``before_retry`` and retry once.

    Return the second attempt, without the evidence that is still changing. Return the first one if the run is offline
    or interrupted, or if an earlier sample had the same contradictions, which are then not transient.
    """
    first = await _collect_once(request, secrets, hosts)
    conflicts = contradictions(first)
    if not conflicts or not request.network:
        return first
    is_persistent = request.earlier is not None and conflicts == contradictions(request.earlier.observations)
    if is_persistent:
        return first

    with request.control.reporting_activity("servers", "retrying because of contradictory responses", timing.HEARTBEAT):
        is_interrupted = await request.control.pause(timing.HEARTBEAT)
    if is_interrupted:
        return first
    if before_retry is not None:
        before_retry()
    second = await _collect_once(request, secrets, hosts)
    if request.control.is_over:
        return first
    return list(drop_contradictions(conflicts, second))


class _EarlierSamples(NamedTuple):
    """The result of the samples that precede the final one."""

    first: Sample | None
    """the sample with which the final one is compared"""
    interrupted: list[Observation] | None = None
    """after Ctrl-C, the newest observations, which serve as the final sample"""


async def _take_earlier_samples(request: Request, secrets: Secrets, hosts: NodeHosts) -> _EarlierSamples:
    """Take all requested samples except the final one, with a pause after each.

    The result has no first sample if the run is offline, takes only one sample, or is interrupted in the first sample
    or in a pause.
    """
    if not request.network:
        return _EarlierSamples(first=None)
    first = None
    # logs and load balancers do not change within seconds
    reduced = replace(request, logs=(), load_balancers=(), record=None, keep_log=None, profiles=None, walks_paths=False)
    for _ in range(request.samples - 1):
        began = time.time()
        observations = await _collect_once(replace(reduced, earlier=first), secrets, hosts)
        if request.control.is_over:
            return _EarlierSamples(first, interrupted=observations)
        if first is None:
            first = Sample.of(began, observations)
        with request.control.reporting_activity("servers", "taking the next sample", request.interval):
            is_interrupted = await request.control.pause(request.interval)
        if is_interrupted:
            return _EarlierSamples(first=None, interrupted=observations)
    return _EarlierSamples(first)


async def observe(request: Request, secrets: Secrets, hosts: NodeHosts | None = None) -> Cluster:
    """Gather the state of the cluster once, without connecting as its clients do, and without its backups."""
    snapshot = await gather(replace(request, walks_paths=False, backups=None), secrets, hosts)
    return cluster_of(snapshot)


async def until_stopped(
    work: Callable[[Request], Awaitable[T]], request: Request, *, stoppable: bool
) -> tuple[T, bool]:
    """Run ``work``, and return its result and whether Ctrl-C ended it early. A second Ctrl-C ends the doctor.

    Only if it is ``stoppable`` does the first Ctrl-C ask the work to stop, through the ``control`` of its request.
    """
    if not stoppable:
        return await work(request), False
    with _stop_on_ctrl_c() as stop:
        result = await work(replace(request, control=ProgressControl(stop=stop)))
    return result, stop.is_set()


async def pause_or_stop(seconds: float) -> bool:
    """Wait for some seconds, or until Ctrl-C. Return true if Ctrl-C ended the wait."""
    with _stop_on_ctrl_c() as stop:
        return await ProgressControl(stop=stop).pause(seconds)


def cluster_of(snapshot: Snapshot) -> Cluster:
    """Assemble the cluster model that checks examine, with its earlier sample if the snapshot has one."""
    scope = RunScope(network=snapshot.network, credentials=snapshot.credentials, files=snapshot.files)
    cluster = assemble(snapshot.observations, snapshot.observed_at, scope)
    if snapshot.earlier is None:
        return cluster
    earlier_observations = (*snapshot.earlier.observations, *_unchanging(snapshot.observations))
    earlier_cluster = assemble(earlier_observations, snapshot.earlier.observed_at, scope)
    return with_earlier(cluster, earlier_cluster)


def _unchanging(observations: Iterable[Observation]) -> Iterator[Observation]:
    """Yield the observations of the final sample that also hold for the earlier one, which does not store them.

    They give nodes and accounts the same names in both samples.
    """
    for observation in observations:
        if isinstance(observation, NodeFiles):
            yield replace(observation, stream_directories=NOT_ASKED, store=NOT_ASKED)
        elif isinstance(observation, ResolverPack | RouteProbe | ServiceAnswer | UsedAccess):
            yield observation


@contextmanager
def _stop_on_ctrl_c() -> Iterator[asyncio.Event]:
    """Yield an event that the first Ctrl-C sets. The previous handler is restored then, or at the end of the block."""
    loop = asyncio.get_running_loop()
    stop = asyncio.Event()
    previous_handler = signal.getsignal(signal.SIGINT)

    def restore_handler() -> None:
        loop.remove_signal_handler(signal.SIGINT)
        signal.signal(signal.SIGINT, previous_handler)

    def on_first_interrupt() -> None:
        restore_handler()
        stop.set()

    # Ctrl-C interrupts neither a background process nor a thread
    if previous_handler in {signal.SIG_IGN, None} or threading.current_thread() is not threading.main_thread():
        yield stop
        return
    loop.add_signal_handler(signal.SIGINT, on_first_interrupt)
    try:
        yield stop
    finally:
        if not stop.is_set():
            restore_handler()
