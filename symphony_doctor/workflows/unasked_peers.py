"""Peers that `run` reads through SSH unasked. One that fails after its login must not change the result either."""

from __future__ import annotations

from typing import Final

from msgspec.structs import replace

from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.evidence import Missing, Reason
from symphony_doctor.model.reason import SLOW_READS
from symphony_doctor.model.report import Report
from symphony_doctor.sources.remote.host import SCHEME, SshHost
from symphony_doctor.sources.request import Request
from symphony_doctor.terminal.prose import print_notice

_FAILURES: Final = SLOW_READS | {Reason.NO_CONNECTION, Reason.REMOTE_PERMISSION_DENIED, Reason.LOG_TIMED_OUT}


def without_failed_peers(request: Request, report: Report, cluster: Cluster) -> Request | None:
    """Return the request without the unasked peers that could not be read in full, or ``None``. Print their hosts."""
    hosts = {
        node.place: node.host.host
        for node in request.directories
        if isinstance(node.host, SshHost) and node.host.is_unasked
    }
    failed = {place: host for place, host in hosts.items() if _has_failed(place, report, cluster)}
    if not failed:
        return None
    print_notice(f"Continuing without the files of {', '.join(failed.values())}: SSH could not read them all")
    directories = tuple(node for node in request.directories if node.place not in failed)
    return replace(request, directories=directories, unread_hosts=(*request.unread_hosts, *failed.values()))


def _has_failed(place: str, report: Report, cluster: Cluster) -> bool:
    node = next((node for node in cluster.nodes if node.directory == place), None)
    if node is None:
        return False
    missing = [node.nats_config] if isinstance(node.nats_config, Missing) else []
    for result in report.results:
        missing += (gap.missing for gap in result.gaps if gap.node == node.name)
    # a failed request to the server has these reasons too
    return any(why.reason in _FAILURES and why.where.startswith((SCHEME, "/")) for why in missing)
