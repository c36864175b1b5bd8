"""The use case of `probe`: find the cluster as a diagnosis does, act as its client, and judge the results."""

from __future__ import annotations

import asyncio
import contextlib
import signal
import threading
import time
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from functools import partial
from typing import Any, Final

from msgspec.structs import replace

from symphony_doctor.changes.session.access import RepairAccess
from symphony_doctor.changes.session.repair_access import repair_access_of
from symphony_doctor.changes.session.repair_options import RepairOptions
from symphony_doctor.common.errors import defer_warning
from symphony_doctor.diagnosis.probe import bucket as buckets
from symphony_doctor.diagnosis.probe.login import Logins, further_servers, public_addresses
from symphony_doctor.diagnosis.probe.oidc import discover_providers
from symphony_doctor.diagnosis.probe.steps import Prober, with_rejected_user
from symphony_doctor.formats.nats.seeds import make_user, new_inbox
from symphony_doctor.formats.secrets.redaction import Secrets
from symphony_doctor.model.access import Means
from symphony_doctor.model.action import RepairRefused
from symphony_doctor.model.check import Check
from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.evidence import NOT_ASKED, Evidence, Missing, Reason, Seen
from symphony_doctor.model.keys import system_account
from symphony_doctor.model.policy import replicas_wanted
from symphony_doctor.model.probe import OidcProvider, ProbeBucket, ProbeClient, ProbeResults, ProbeStep
from symphony_doctor.model.report import Report
from symphony_doctor.output.terminal.hangup import discard_terminal_output
from symphony_doctor.output.terminal.interrupts import SIGNAL_STATUS
from symphony_doctor.output.terminal.progress import with_progress_display
from symphony_doctor.sources.connecting import as_client, current_tunnels
from symphony_doctor.sources.nats.credentials import Credentials
from symphony_doctor.sources.nats.own_users import LIFETIME, USER_INFO
from symphony_doctor.sources.request import Request
from symphony_doctor.workflows.diagnose import judge
from symphony_doctor.workflows.gather import observe, pause_or_stop, until_stopped
from symphony_doctor.workflows.wait_messages import print_interrupted, print_waiting

_CLIENT_CHECKS: Final = frozenset({"PR001", "PR002", "PR003", "PR004"})
_BUCKET_CHECK = "PR003"
_OIDC_CHECK = "PR005"
_PAUSE_SECONDS: Final = 1.0


async def probe_cluster(
    request: Request, checks: Sequence[Check], secrets: Secrets, *, problems: Iterable[str] = (), wait: float = 0.0
) -> Report:
    """Probe the cluster with the steps that ``checks`` need. Repeat until it passes, for up to ``wait`` seconds.

    ``problems`` are messages on checks that failed to load.
    """
    request = replace(request, read_logs=False)
    load_problems = tuple(problems)
    deadline = time.monotonic() + wait
    previous_report: Report | None = None
    codes = frozenset(check.code for check in checks)
    work = partial(_observe_and_probe, secrets=secrets, codes=codes)
    while True:
        cluster, is_stopped = await until_stopped(work, request, stoppable=True)
        report = judge(request, checks, cluster, problems=load_problems)
        report = replace(report, is_interrupted=is_stopped)
        if is_stopped:
            print_interrupted()
            return report
        if report.is_healthy or time.monotonic() >= deadline:
            return report
        print_waiting(previous_report, report, checks, deadline - time.monotonic(), secrets)
        previous_report = report
        if await pause_or_stop(_PAUSE_SECONDS):
            return replace(report, is_interrupted=True)


async def _observe_and_probe(request: Request, secrets: Secrets, codes: frozenset[str]) -> Cluster:
    """Find the servers, probe them and the OIDC providers, and return the cluster with the results.

    ``codes`` are those of the selected checks. Only the probes that they need are run.
    """
    cluster = await observe(request, secrets)
    search = partial(further_servers, cluster, request.urls, request.tls, request.seconds)
    # after an interrupt, there are no further servers
    more_servers = await request.control.do("servers", "connecting", request.seconds, search, lambda _: [])
    if more_servers:
        cluster = await observe(replace(request, servers=(*request.servers, *more_servers)), secrets)
    async with with_progress_display(request, secrets.redact) as with_progress:
        with _stop_before_termination(request.control.stop), as_client():
            results, providers = await asyncio.gather(
                _probe_as_client(with_progress, cluster, codes), _oidc_providers(with_progress, cluster, codes)
            )
    tunnels = current_tunnels()
    if tunnels is not None and tunnels.has_forwarded_as_fallback:
        defer_warning("the probe went through SSH, so it does not show whether a firewall blocks clients")
    return replace(cluster, probe=Seen(replace(results, providers=providers), "probe"))


async def _oidc_providers(
    request: Request, cluster: Cluster, codes: frozenset[str]
) -> Evidence[tuple[OidcProvider, ...]]:
    """Read the discovery documents of the OIDC providers, if their check is among the ``codes``."""
    if _OIDC_CHECK not in codes:
        return NOT_ASKED
    work = partial(discover_providers, cluster, request.tls.authority, request.seconds)
    return await request.control.do("OIDC", "reading the discovery document", request.seconds, work, lambda why: why)


async def _probe_as_client(request: Request, cluster: Cluster, codes: frozenset[str]) -> ProbeResults:
    """Probe each node and public address as an ordinary user, with a temporary bucket if the ``codes`` need one.

    ``codes`` are those of the selected checks. Prefer a user from the given credentials, else make one from a seed.
    Without either, report each login as failed.
    """
    if codes.isdisjoint(_CLIENT_CHECKS):
        return ProbeResults()
    access = repair_access_of(request, RepairOptions(), cluster)
    bucket_name = buckets.new_name()
    addresses = public_addresses(cluster, request.urls)
    user = _given_user(request, cluster)
    if user is None:
        user = await _make_probe_user(access, cluster, bucket_name)
    if user is None:
        return _results_without_user(cluster, [address.endpoint.url for address in addresses])

    bucket = buckets.TemporaryBucket(bucket_name, _bucket_replicas(cluster)) if _BUCKET_CHECK in codes else None
    async with contextlib.AsyncExitStack() as stack:
        logins = Logins(cluster, user, tls=access.tls, pods=access.pods, seconds=request.seconds, stack=stack)
        clients = await Prober(cluster, addresses, logins, bucket).run(request.control, request.seconds)
    return ProbeResults(
        account=user.account or "",
        source=user.label,
        # if no server has accepted the user, the rejections are blamed on the credentials, and not on the servers
        clients=with_rejected_user(clients),
        bucket=bucket.result if bucket is not None else ProbeBucket(),
        is_own_user=user.made is not None,
    )


def _results_without_user(cluster: Cluster, public_urls: Iterable[str]) -> ProbeResults:
    """Return a failed login for each node and public address, because the doctor has no ordinary user to log in as."""
    no_login = ProbeStep(failure=Missing.of(Reason.NO_ORDINARY_USER))
    node_clients = [ProbeClient(node.name, login=no_login) for node in cluster.nodes]
    public_clients = [ProbeClient(url, is_public=True, login=no_login) for url in public_urls]
    return ProbeResults(clients=(*node_clients, *public_clients))


def _given_user(request: Request, cluster: Cluster) -> Credentials | None:
    """Return the first credentials file that is not of the system account, which has no JetStream."""
    system_labels = {
        access.source for access in cluster.access if access.means is Means.SYSTEM_CREDENTIALS and not access.failure
    }
    for credentials in (request.credentials, *request.further_credentials):
        if credentials is None or not credentials.creds_file:
            continue
        if credentials.label not in system_labels and credentials.account != system_account(cluster):
            return credentials
    return None


async def _make_probe_user(access: RepairAccess, cluster: Cluster, bucket: str) -> Credentials | None:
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
    user = make_user(account, seed, publish, subscribe, time.time(), LIFETIME)
    return Credentials(made=user, label="symphony.config", inbox_prefix=inbox)


def _bucket_replicas(cluster: Cluster) -> int:
    """Return the replica count for the nodes that were found, or Symphony's own if it knows more nodes."""
    reported = cluster.cluster_info.value.replicas if isinstance(cluster.cluster_info, Seen) else 1
    return max(replicas_wanted(cluster.size), reported)


@contextlib.contextmanager
def _stop_before_termination(stop: asyncio.Event | None) -> Iterator[None]:
    """Let SIGTERM and SIGHUP end the probe as Ctrl-C does, so that `timeout` and systemd leave no bucket.

    The signal sets ``stop``. After the block has cleaned up, the program exits with the status of that signal.
    """
    if stop is None or threading.current_thread() is not threading.main_thread():
        yield
        return
    loop = asyncio.get_running_loop()
    previous_handlers = {number: signal.getsignal(number) for number in (signal.SIGTERM, signal.SIGHUP)}
    received_signals: list[int] = []

    def terminate(number: int, _frame: object) -> None:
        """Note the signal, and ask the probe to stop. After SIGHUP, the terminal is gone."""
        received_signals.append(number)
        if number == signal.SIGHUP:
            discard_terminal_output()
        else:
            # a second SIGTERM does not wait for the cleanup
            signal.signal(signal.SIGTERM, previous_handlers[signal.SIGTERM])
        loop.call_soon_threadsafe(stop.set)

    with _handling_signals(previous_handlers, terminate):
        yield
    if received_signals:
        raise SystemExit(SIGNAL_STATUS + received_signals[0])


@contextlib.contextmanager
def _handling_signals(
    previous_handlers: Mapping[signal.Signals, Any], handle: Callable[[int, object], None]
) -> Iterator[None]:
    """Let ``handle`` receive some signals during the block, and restore their ``previous_handlers`` afterwards.

    A signal without a Python handler is left alone, such as SIGHUP when it is ignored under `nohup`.
    """
    for number, handler in previous_handlers.items():
        if callable(handler):
            signal.signal(number, handle)
    try:
        yield
    finally:
        for number, handler in previous_handlers.items():
            signal.signal(number, handler)
