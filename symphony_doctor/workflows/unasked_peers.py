"""Peers that `run` reads through SSH although the user has not named them.

If SSH fails on such a peer after its login, the diagnosis is repeated without it, so that the failure does not
change the result.
"""

from __future__ import annotations

from typing import Final

from msgspec.structs import replace

from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.evidence import Missing, Reason
from symphony_doctor.model.reason import SLOW_READS
from symphony_doctor.model.report import Report
from symphony_doctor.output.terminal.prose import print_notice
from symphony_doctor.sources.remote.host import SCHEME, SshHost
from symphony_doctor.sources.request import Request

_FAILURES: Final = SLOW_READS | {Reason.NO_CONNECTION, Reason.REMOTE_PERMISSION_DENIED, Reason.LOG_TIMED_OUT}


def without_failed_peers(request: Request, report: Report, cluster: Cluster) -> Request | None:
    """Return the request without the peers whose files SSH could not read in full, and print their hosts.

    This drops only peers that the doctor has tried on its own, and never one for which the user has asked for SSH.
    Return ``None`` if no such peer has failed.
    """
    host_by_place = _unasked_ssh_hosts(request)
    failed = {place: host for place, host in host_by_place.items() if _has_failed(place, report, cluster)}
    if not failed:
        return None
    print_notice(f"Continuing without the files of {', '.join(failed.values())}: SSH could not read them all")
    directories = tuple(node for node in request.directories if node.place not in failed)
    return replace(request, directories=directories, unread_hosts=(*request.unread_hosts, *failed.values()))


def _unasked_ssh_hosts(request: Request) -> dict[str, str]:
    """Return the hosts that SSH reads although the user has not asked for it, by the place of their node."""
    return {
        node.place: node.host.host
        for node in request.directories
        if isinstance(node.host, SshHost) and node.host.is_unasked
    }


def _has_failed(place: str, report: Report, cluster: Cluster) -> bool:
    """Tell whether a timeout, a lost connection or a missing permission has cost files of the node at an SSH URL."""
    nodes_at_place = (node for node in cluster.nodes if node.directory == place)
    node = next(nodes_at_place, None)
    if node is None:
        return False
    missing = [node.nats_config] if isinstance(node.nats_config, Missing) else []
    for result in report.results:
        missing += (gap.missing for gap in result.gaps if gap.node == node.name)
    # a failed request to the server has these reasons too, so only those about a URL of SSH or a path count
    return any(why.reason in _FAILURES and why.where.startswith((SCHEME, "/")) for why in missing)
