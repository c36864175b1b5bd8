"""The one command that would see what a diagnosis could not."""

from __future__ import annotations

from itertools import pairwise

from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.evidence import Missing, Reason, Seen
from symphony_doctor.model.keys import has_system_key
from symphony_doctor.model.listeners import LOOPBACK_HOSTS
from symphony_doctor.model.report import Report
from symphony_doctor.sources.request import Request

_RUN = ("symphony-doctor", "run")
_OF_LOAD_BALANCER = frozenset({"--url", "--load-balancer"})


def next_command(report: Report, cluster: Cluster, request: Request) -> tuple[str, ...]:
    """Return its arguments; nothing if no command helps. ``--ssh`` comes first: it changes nothing."""
    if request.bundles:
        return ()
    gaps = [gap for result in report.results if result.is_applicable for gap in result.gaps]
    down = {node.name for node in cluster.nodes if node.is_down}
    unread = {node.name for node in cluster.nodes if node.directory is None}
    if unread & {gap.node for gap in gaps} and "--ssh" not in request.options and has_other_hosts(cluster, request):
        names = request.verification.names if request.verification is not None else None
        return (*(_RUN if names is None else ("symphony-doctor", "verify", *names)), *request.options, "--ssh")
    is_lacking = any(gap.missing.reason is Reason.NO_CREDENTIALS and gap.node not in down for gap in gaps)
    if not is_lacking or not request.network or report.has_unread_config:
        return ()
    if not request.uses_seeds and has_system_key(cluster, or_operator=False):
        return (*_RUN, *(each for each in request.options if each != "--no-seeds"))
    if making := credentials_command(cluster, request):
        # it restarts a node
        return making if report.is_healthy else ()
    return (*_RUN, *request.options, "--creds", "FILE")


def credentials_command(cluster: Cluster, request: Request) -> tuple[str, ...]:
    """Return the command that makes system credentials; nothing if no node has a seed for it."""
    if not request.uses_seeds or request.bundles or not has_system_key(cluster, or_operator=True):
        return ()
    # nothing else is needed where the node of this machine has the seed
    return ("symphony-doctor", "credentials", *(_to_reach_nodes(request.options) if request.is_named else ()))


def _to_reach_nodes(options: tuple[str, ...]) -> tuple[str, ...]:
    """Return the options without those on the load balancer, which `credentials` does not have."""
    return tuple(word for before, word in pairwise(("", *options)) if _OF_LOAD_BALANCER.isdisjoint((before, word)))


def has_other_hosts(cluster: Cluster, request: Request) -> bool:
    """Tell whether the cluster has nodes on hosts that ``--ssh`` could reach."""
    if any(each.container is not None or (each.host and each.host.program != "ssh") for each in request.directories):
        return False
    configs = [node.nats_config.value for node in cluster.nodes if isinstance(node.nats_config, Seen)]
    hosts = {route.host for config in configs if config.cluster for route in config.cluster.routes}
    greetings = [] if configs else [node.greeting for node in cluster.nodes]
    urls = (url for each in greetings if not isinstance(each, Missing) for url in each.value.connect_urls)
    return bool((hosts | {url.rpartition(":")[0].strip("[]") for url in urls}) - LOOPBACK_HOSTS)
