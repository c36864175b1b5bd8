"""Gathers the evidence of a run: of bundles, of the cluster itself, or of both."""

from __future__ import annotations

import asyncio
import signal
import threading
import time
from collections.abc import Awaitable, Callable, Iterable, Iterator
from contextlib import contextmanager
from functools import partial
from typing import TypeVar

from msgspec.structs import replace

from symphony_doctor.assemble import Scope, assemble
from symphony_doctor.console.progress import with_progress_display
from symphony_doctor.errors import NoEvidenceError
from symphony_doctor.model import timing
from symphony_doctor.model.access import Means, UsedAccess
from symphony_doctor.model.cluster import Cluster, with_earlier
from symphony_doctor.model.evidence import NOT_ASKED, Seen
from symphony_doctor.secrets.redaction import Secrets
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
    """Return all that was seen and what was asked for, of bundles, of the cluster itself, or of both.

    What it waits for is shown on standard error, where somebody looks. ``hosts`` are where the
    nodes' files are, where these were read before. ``before_retry`` is called if contradictory evidence is discarded.
    With ``slow_reads`` in the request, all is read again while the files of a node time out and it gets more time.
    """
    if hosts is None:
        async with node_hosts(request.directories, request.environment) as own:
            return await gather(request, secrets, own, before_retry=before_retry)
    while True:
        async with with_progress_display(request, secrets.redact) as attended:
            snapshot = await _gather(replace(attended, outline=_outline), secrets, hosts, before_retry)
        slow = _given_more_time(request, snapshot, hosts)
        if not slow:
            if request.is_for_change:
                _require_ports(snapshot)
            return snapshot
        # a late answer on the former connection would be taken for that of the next query
        await hosts.reconnect(slow)
        directories = (replace(node, failed_until=0.0) if node.place in slow else node for node in request.directories)
        request = replace(request, directories=tuple(directories))


def _require_ports(snapshot: Snapshot) -> None:
    """Refuse to begin a change whose result this machine could not see. Raises ``NoEvidenceError``."""
    tunnels = current_tunnels()
    if tunnels is None or tunnels.has_begun_change:
        return
    instances = [seen.instance for seen in snapshot.observations if isinstance(seen, NodeFiles)]
    # the closed ports of stopped servers do not show a firewall
    are_stopped = all(isinstance(instance, Seen) and instance.value.is_running is False for instance in instances)
    if tunnels.cut_off is not None and not are_stopped:
        raise NoEvidenceError("cannot check a change from this machine. Nothing was changed")
    tunnels.has_begun_change = True


def _given_more_time(request: Request, snapshot: Snapshot, hosts: NodeHosts) -> set[str]:
    """Return the places of the nodes whose files timed out, and that get another try."""
    slow_reads = request.slow_reads
    places = set[str]()
    if slow_reads is None or request.control.is_over:
        return places
    for files in (seen for seen in snapshot.observations if isinstance(seen, NodeFiles)):
        place = files.directory
        reason = timeout_in(files)
        has_answered = place in hosts.addresses or isinstance(files.nats_config, Seen)
        if reason is None and has_answered:
            slow_reads.note_success(place)
        elif reason is not None and slow_reads.extend(place, request.seconds, reason, has_answered=has_answered):
            places.add(place)
    return places


async def _gather(
    request: Request, secrets: Secrets, hosts: NodeHosts, before_retry: Callable[[], None] | None
) -> Snapshot:
    before = None
    if request.bundles:
        from symphony_doctor.sources.bundle import merged, read_bundle

        before = merged(map(read_bundle, request.bundles))
        if not request.is_live:
            return before
    earlier, observations = await _earlier(request, secrets, hosts)
    began = time.time()
    if observations is None:
        observations = await _settled(
            replace(request, earlier=earlier or request.earlier), secrets, hosts, before_retry
        )
    _learn(secrets, observations)
    now = without_secrets(
        Snapshot(
            # pauses must not make a new stream look old, or a consumer look idle
            observed_at=began if request.is_gentle else time.time(),
            network=request.network,
            credentials=_has_system_user(request, observations),
            files=bool(request.directories),
            observations=tuple(observations),
            earlier=earlier,
        ),
        secrets.redact,
    )
    if before is None:
        return now
    return replace(
        now,
        network=now.network or before.network,
        credentials=now.credentials or before.credentials,
        files=now.files or before.files,
        observations=(*before.observations, *now.observations),
    )


def _outline(observations: Iterable[Observation]) -> Cluster:
    """Join observations to nodes with their addresses. Streams and accounts are left out: they may take seconds."""

    def light(each: Observation) -> Observation:
        if isinstance(each, NodeFiles):
            return replace(each, account_files=NOT_ASKED, stream_directories=NOT_ASKED, store=NOT_ASKED)
        return replace(each, jetstream=NOT_ASKED) if isinstance(each, ServerAnswers) else each

    kinds = NodeFiles | ServerAnswers | RouteProbe | LoadBalancerFile
    return assemble((light(each) for each in observations if isinstance(each, kinds)), time.time(), Scope())


def _has_system_user(request: Request, observations: Iterable[Observation]) -> bool:
    """Tell whether the run had a user of the system account. Given credentials count, unless known as others."""
    used = [each.means for each in observations if isinstance(each, UsedAccess)]
    is_given = request.credentials is not None and Means.ACCOUNT_CREDENTIALS not in used
    return is_given or any(each.is_system for each in used)


def _learn(secrets: Secrets, observations: Iterable[Observation]) -> None:
    """Tell the names that stand in every document anyway, so that none is taken for a secret there."""
    every = tuple(observations)
    secrets.note_places(places_in(every))
    secrets.note_names(names_in(every))


async def _settled(
    request: Request, secrets: Secrets, hosts: NodeHosts, before_retry: Callable[[], None] | None
) -> list[Observation]:
    """Look; where what was seen contradicts itself, look once more: see ``contradictions``."""
    seen = await collect(request, secrets.fingerprint, hosts, secrets.redact, partial(_learn, secrets))
    found = contradictions(seen)
    if not found or not request.network:
        return seen
    if request.earlier is not None and found == contradictions(request.earlier.observations):
        return seen  # it has lasted since the earlier sample
    with request.control.telling("servers", "retrying because of contradictory responses", timing.HEARTBEAT):
        over = await request.control.pause(timing.HEARTBEAT)
    if over:
        return seen
    if before_retry is not None:
        before_retry()
    again = await collect(request, secrets.fingerprint, hosts, secrets.redact, partial(_learn, secrets))
    return seen if request.control.is_over else list(drop_contradictions(found, again))


async def _earlier(
    request: Request, secrets: Secrets, hosts: NodeHosts
) -> tuple[Sample | None, list[Observation] | None]:
    """Ask the servers before the look that counts, as often as was asked for; return what they said first.

    Where it was interrupted, the last of these looks is the one that counts, and is returned too.
    """
    first = None
    # logs and load balancers say the same some seconds later
    again = replace(request, logs=(), load_balancers=(), record=None, keep_log=None, profiles=None, walks_paths=False)
    for _ in range(request.samples - 1 if request.network else 0):
        at = time.time()
        seen = await collect(
            replace(again, earlier=first), secrets.fingerprint, hosts, secrets.redact, partial(_learn, secrets)
        )
        if request.control.is_over:
            return first, seen
        first = first or Sample.of(at, seen)
        with request.control.telling("servers", "taking the next sample", request.interval):
            over = await request.control.pause(request.interval)
        if over:
            return None, seen
    return first, None


async def observe(request: Request, secrets: Secrets, hosts: NodeHosts | None = None) -> Cluster:
    """Gather the state of the cluster once, without connecting as its clients do, and without its backups."""
    return cluster_of(await gather(replace(request, walks_paths=False, backups=None), secrets, hosts))


async def until_stopped(
    work: Callable[[Request], Awaitable[T]], request: Request, *, stoppable: bool
) -> tuple[T, bool]:
    """Gather evidence, and tell whether Ctrl-C ended it early. A second Ctrl-C ends the doctor."""
    if not stoppable:
        return await work(request), False
    with _stop() as stop:
        found = await work(replace(request, control=ProgressControl(stop=stop)))
    return found, stop.is_set()


async def pause_or_stop(seconds: float) -> bool:
    """Wait so long, or until the first Ctrl-C; tell whether there was one."""
    with _stop() as stop:
        return await ProgressControl(stop=stop).pause(seconds)


def cluster_of(seen: Snapshot) -> Cluster:
    """Join what was seen to the cluster that checks look at."""
    cluster = assemble(seen.observations, seen.observed_at, Scope(seen.network, seen.credentials, seen.files))
    if seen.earlier is None:
        return cluster
    observations = (*seen.earlier.observations, *_unchanging(seen.observations))
    before = assemble(observations, seen.earlier.observed_at, Scope(seen.network, seen.credentials, seen.files))
    return with_earlier(cluster, before)


def _unchanging(observations: Iterable[Observation]) -> Iterator[Observation]:
    """Yield what is read only once and holds for both samples. It gives nodes and accounts the same names in both."""
    for each in observations:
        if isinstance(each, NodeFiles):
            yield replace(each, stream_directories=NOT_ASKED, store=NOT_ASKED)
        elif isinstance(each, ResolverPack | RouteProbe | ServiceAnswer | UsedAccess):
            yield each


@contextmanager
def _stop() -> Iterator[asyncio.Event]:
    """Give what the first Ctrl-C sets. What it did before, it does again from then on, and at the end."""
    loop = asyncio.get_running_loop()
    stop = asyncio.Event()
    before = signal.getsignal(signal.SIGINT)

    def restore() -> None:
        loop.remove_signal_handler(signal.SIGINT)
        signal.signal(signal.SIGINT, before)

    def first() -> None:
        restore()
        stop.set()

    # what runs in the background, or in a thread, is not interrupted by Ctrl-C
    if before in {signal.SIG_IGN, None} or threading.current_thread() is not threading.main_thread():
        yield stop
        return
    loop.add_signal_handler(signal.SIGINT, first)
    try:
        yield stop
    finally:
        if not stop.is_set():
            restore()
