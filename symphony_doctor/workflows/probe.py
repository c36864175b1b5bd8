"""The use case of `probe`: find the cluster as a diagnosis does, act as its client, and judge the results."""

from __future__ import annotations

import asyncio
import contextlib
import signal
import threading
import time
from collections.abc import Iterable, Iterator, Sequence
from functools import partial
from typing import Final

from msgspec.structs import replace

from symphony_doctor.changes.access import RepairAccess
from symphony_doctor.changes.repair_access import repair_access_of
from symphony_doctor.changes.repair_options import RepairOptions
from symphony_doctor.console.hangup import discard_terminal_output
from symphony_doctor.console.interrupts import SIGNAL_STATUS
from symphony_doctor.console.progress import with_progress_display
from symphony_doctor.console.wait_messages import tell_interrupted, tell_waiting
from symphony_doctor.errors import defer_warning
from symphony_doctor.formats.nats.seeds import make_user, new_inbox
from symphony_doctor.model.access import Means
from symphony_doctor.model.action import RepairRefused
from symphony_doctor.model.check import Check
from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.evidence import NOT_ASKED, Evidence, Missing, Reason, Seen
from symphony_doctor.model.keys import system_account
from symphony_doctor.model.policy import replicas_wanted
from symphony_doctor.model.probe import OidcProvider, ProbeBucket, ProbeClient, ProbeResults, ProbeStep
from symphony_doctor.model.report import Report
from symphony_doctor.probe import bucket as buckets
from symphony_doctor.probe.login import Logins, further_servers, public_addresses
from symphony_doctor.probe.oidc import discover_providers
from symphony_doctor.probe.steps import Prober, with_rejected_user
from symphony_doctor.secrets.redaction import Secrets
from symphony_doctor.sources.connecting import as_client, current_tunnels
from symphony_doctor.sources.nats.credentials import Credentials
from symphony_doctor.sources.nats.own_users import LIFETIME, USER_INFO
from symphony_doctor.sources.request import Request
from symphony_doctor.workflows.diagnose import judge
from symphony_doctor.workflows.gather import observe, pause_or_stop, until_stopped

_CLIENT_CHECKS: Final = frozenset({"PR001", "PR002", "PR003", "PR004"})
_BUCKET_CHECK = "PR003"
_OIDC_CHECK = "PR005"
_PAUSE: Final = 1.0


async def probe_cluster(
    request: Request, checks: Sequence[Check], secrets: Secrets, *, problems: Iterable[str] = (), wait: float = 0.0
) -> Report:
    """Probe the cluster; with ``wait`` again until it passes. Only the steps that ``checks`` judge are made."""
    request = replace(request, read_logs=False)
    reasons = tuple(problems)
    until = time.monotonic() + wait
    before: Report | None = None
    while True:
        work = partial(_observe_and_probe, secrets=secrets, codes=frozenset(each.code for each in checks))
        cluster, is_stopped = await until_stopped(work, request, stoppable=True)
        report = replace(judge(request, checks, cluster, problems=reasons), is_interrupted=is_stopped)
        if is_stopped:
            tell_interrupted()
        if is_stopped or report.is_healthy or time.monotonic() >= until:
            return report
        tell_waiting(before, report, checks, until - time.monotonic(), secrets)
        before = report
        if await pause_or_stop(_PAUSE):
            return replace(report, is_interrupted=True)


async def _observe_and_probe(request: Request, secrets: Secrets, codes: frozenset[str]) -> Cluster:
    cluster = await observe(request, secrets)
    search = partial(further_servers, cluster, request.urls, request.tls, request.seconds)
    if further := await request.control.do("servers", "connecting", request.seconds, search, lambda _: []):
        cluster = await observe(replace(request, servers=(*request.servers, *further)), secrets)
    async with with_progress_display(request, secrets.redact) as shown:
        with _stop_before_termination(request.control.stop), as_client():
            results, providers = await asyncio.gather(
                _as_client(shown, cluster, codes), _providers(shown, cluster, codes)
            )
    tunnels = current_tunnels()
    if tunnels is not None and tunnels.has_forwarded_as_fallback:
        defer_warning("the probe went through SSH, so it does not show whether a firewall blocks clients")
    return replace(cluster, probe=Seen(replace(results, providers=providers), "probe"))


async def _providers(request: Request, cluster: Cluster, codes: frozenset[str]) -> Evidence[tuple[OidcProvider, ...]]:
    if _OIDC_CHECK not in codes:
        return NOT_ASKED
    work = partial(discover_providers, cluster, request.tls.authority, request.seconds)
    return await request.control.do("OIDC", "reading the discovery document", request.seconds, work, lambda why: why)


async def _as_client(request: Request, cluster: Cluster, codes: frozenset[str]) -> ProbeResults:
    if codes.isdisjoint(_CLIENT_CHECKS):
        return ProbeResults()
    access = repair_access_of(request, RepairOptions(), cluster)
    name = buckets.new_name()
    addresses = public_addresses(cluster, request.urls)
    user = _given_user(request, cluster) or await _own_user(access, cluster, name)
    if user is None:
        clients = [ProbeClient(node.name) for node in cluster.nodes]
        clients += (ProbeClient(each.endpoint.url, is_public=True) for each in addresses)
        login = ProbeStep(failure=Missing.of(Reason.NO_ORDINARY_USER))
        return ProbeResults(clients=tuple(replace(each, login=login) for each in clients))
    bucket = buckets.Bucket(name, _replicas(cluster)) if _BUCKET_CHECK in codes else None
    async with contextlib.AsyncExitStack() as stack:
        logins = Logins(cluster, user, access.tls, access.pods, request.seconds, stack)
        results = await Prober(cluster, addresses, logins, bucket).run(request.control, request.seconds)
    written = bucket.result if bucket is not None else ProbeBucket()
    results = with_rejected_user(results)
    return ProbeResults(user.account or "", user.label, results, written, is_own_user=user.made is not None)


def _given_user(request: Request, cluster: Cluster) -> Credentials | None:
    """Return the first credentials file that is not of the system account, which has no JetStream."""
    system = {each.source for each in cluster.access if each.means is Means.SYSTEM_CREDENTIALS and not each.failure}
    given = (each for each in (request.credentials, *request.further_credentials) if each and each.creds_file)
    return next((each for each in given if each.label not in system and each.account != system_account(cluster)), None)


async def _own_user(access: RepairAccess, cluster: Cluster, bucket: str) -> Credentials | None:
    """Make a user of the Symphony account that can read and write no other bucket; ``None`` without the seed."""
    account = cluster.symphony_account
    if account is None:
        return None
    try:
        seed = await access.signer(account, cluster)
    except RepairRefused:
        return None
    inbox = new_inbox()
    publish = (USER_INFO, "_INBOX.>", *buckets.subjects(bucket))
    subscribe = (f"{inbox}.>", buckets.presence_subject(bucket))
    made = make_user(account, seed, publish, subscribe, time.time(), LIFETIME)
    return Credentials(made=made, label="symphony.config", inbox_prefix=inbox)


def _replicas(cluster: Cluster) -> int:
    """Return the replica count for the nodes that were found, or Symphony's own if it knows more nodes."""
    reported = cluster.cluster_info.value.replicas if isinstance(cluster.cluster_info, Seen) else 1
    return max(replicas_wanted(cluster.size), reported)


@contextlib.contextmanager
def _stop_before_termination(stop: asyncio.Event | None) -> Iterator[None]:
    """Let SIGTERM and SIGHUP end the probe as Ctrl-C does, so that `timeout` and systemd leave no bucket."""
    if stop is None or threading.current_thread() is not threading.main_thread():
        yield
        return
    loop = asyncio.get_running_loop()
    handlers = {number: signal.getsignal(number) for number in (signal.SIGTERM, signal.SIGHUP)}
    received: list[int] = []

    def terminate(number: int, _frame: object) -> None:
        received.append(number)
        if number == signal.SIGHUP:
            discard_terminal_output()
        else:
            signal.signal(signal.SIGTERM, handlers[signal.SIGTERM])
        loop.call_soon_threadsafe(stop.set)

    for number, handler in handlers.items():
        if callable(handler):
            signal.signal(number, terminate)
    try:
        yield
    finally:
        for number, handler in handlers.items():
            signal.signal(number, handler)
    if received:
        raise SystemExit(SIGNAL_STATUS + received[0])
