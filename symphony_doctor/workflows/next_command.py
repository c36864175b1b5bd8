"""The one command that would see what a diagnosis could not."""

from __future__ import annotations

import os
from collections.abc import Collection
from itertools import pairwise

from msgspec.structs import replace

from symphony_doctor.model.cluster import Cluster, Node
from symphony_doctor.model.command import Operation
from symphony_doctor.model.evidence import Missing, Reason, Seen
from symphony_doctor.model.finding import Gap, Severity
from symphony_doctor.model.keys import has_seed, has_system_key, operator_keys
from symphony_doctor.model.listeners import LOOPBACK_HOSTS
from symphony_doctor.model.offers import PROGRAM, ssh_options
from symphony_doctor.model.reason import SLOW_READS
from symphony_doctor.model.report import Report
from symphony_doctor.safety.file_damage import is_unusable
from symphony_doctor.sources.remote.host import SshHost
from symphony_doctor.sources.request import Request
from symphony_doctor.steps.containers import needs_second_pod, pod_of

_RUN = (PROGRAM, "run")
_LONGER_TIMEOUT = 60
_OF_LOAD_BALANCER = ("--url", "--load-balancer")


def with_next_command(report: Report, cluster: Cluster, request: Request) -> Report:
    """Return the report with the command that sees more, if one can. Those that change nothing come first."""
    if request.bundles:
        return report
    gaps = [gap for result in report.applicable for gap in result.gaps]
    down = {node.name for node in cluster.nodes if node.is_down}
    reasons = {gap.missing.reason for gap in gaps if gap.node not in down and request.network}
    reading = _to_read_nodes(gaps, cluster, request)
    making = _to_add_key(report, cluster, request) if Reason.NO_CREDENTIALS in reasons else ()
    command = reading or _to_log_in(report, reasons, cluster, request) or making
    report = replace(report, next_command=command, next_reads_nodes=bool(reading))
    if request.verification is not None or not request.network:
        return report
    is_unread = any("files" not in node.sources and node.name not in down for node in report.nodes)
    # a node that is down and not set up does not know its peers
    is_alone = all(node.is_down and isinstance(node.nats_config, Missing) for node in cluster.nodes)
    is_lacking = Reason.NO_CREDENTIALS in reasons or is_unread or is_alone
    return replace(report, lacks_access=is_lacking, credentials_command=making)


def _to_read_nodes(gaps: Collection[Gap], cluster: Cluster, request: Request) -> tuple[str, ...]:
    verification = request.verification
    reasons = {gap.missing.reason for gap in gaps}
    again = (*(_RUN if verification is None else (PROGRAM, "verify", *verification.names)), *request.options)
    if Reason.PERMISSION_DENIED in reasons and os.geteuid() != 0 and "--sudo" not in again:
        # unlike sudo in front, the option keeps the user's settings, and sudo need not find the program
        has_local_node = any(node.host is None for node in request.directories)
        return (*again, "--sudo") if has_local_node else ("sudo", *again)
    if request.debug_image is None and any(map(_has_unread_volumes, cluster.nodes)):
        return (*again, "--debug-pods")
    running = {node.name for node in cluster.nodes if node.is_up}
    is_slow = any(gap.node in running and gap.missing.reason in SLOW_READS for gap in gaps)
    if is_slow and "--ssh" in request.options and request.seconds < _LONGER_TIMEOUT:
        return (*again, "--timeout", f"{_LONGER_TIMEOUT}s")
    has_ssh_node = "--ssh" in again or any(isinstance(node.host, SshHost) for node in request.directories)
    if has_ssh_node and Reason.REMOTE_PERMISSION_DENIED in reasons and "--sudo" not in again:
        return (*again, "--sudo")
    if "--ssh" in request.options:
        return ()
    unread = {node.name for node in cluster.nodes if node.directory is None} & {gap.node for gap in gaps}
    has_peers = (unread and has_other_hosts(cluster, request)) or (request.network and _has_lost_routes(cluster))
    return (*again, *ssh_options(again)) if has_peers else ()


def _has_lost_routes(cluster: Cluster) -> bool:
    """Tell whether the one node that was read is an instance of this host that had peers, and has no routes now."""
    read = [node for node in cluster.nodes if node.directory is not None]
    if len(read) != 1 or "://" in (read[0].directory or "") or not isinstance(read[0].instance, Seen):
        return False
    config = read[0].nats_config
    if isinstance(config, Seen):
        block = config.value.cluster
        has_none = config.value.lacking("cluster.routes") is None and (block is None or not block.routes)
    else:
        has_none = is_unusable(config)
    # a cluster that was reduced to one node on purpose has no replicated streams left
    has_replicas = any(stream.config.num_replicas > 1 for stream in cluster.streams)
    return has_none and has_replicas


def _has_unread_volumes(node: Node) -> bool:
    """Tell whether the node is a pod that keeps failing or is stopped, so that only a second pod can read its files."""
    pod = pod_of(node)
    has_unread_store = isinstance(node.store, Missing) and not node.store.is_absence
    return pod is not None and needs_second_pod(pod) and has_unread_store


def _to_log_in(report: Report, reasons: set[Reason | None], cluster: Cluster, request: Request) -> tuple[str, ...]:
    """Return a diagnosis without the option that keeps it from the seeds. Only without seeds does it need a file."""
    if reasons.isdisjoint({Reason.NO_CREDENTIALS, Reason.CREDENTIALS_REFUSED}):
        return ()
    if has_system_key(cluster, or_operator=True):
        is_rejected = Reason.CREDENTIALS_REFUSED in reasons and not any("nats" in x.sources for x in report.nodes)
        options = tuple(x for x in _without(request.options, ("--creds",) * is_rejected) if x != "--no-seeds")
        return (*_RUN, *options) if options != request.options else ()
    # a symphony.config that could not be read, or one of several identities, can have the seeds
    may_have_seeds = report.has_unread_config or has_seed(operator_keys(cluster), cluster)
    return (
        () if may_have_seeds or Reason.NO_CREDENTIALS not in reasons else (*_RUN, *request.options, "--creds", "FILE")
    )


def _to_add_key(report: Report, cluster: Cluster, request: Request) -> tuple[str, ...]:
    """Return `credentials` if a node may restart for it. Problems come first: `fix` gets its own access."""
    command = credentials_command(cluster, request)
    if not command or report.is_interrupted or any(each.severity > Severity.INFO for each in report.findings):
        return ()
    from symphony_doctor.safety.blind_restart import lacking_files, restart_obstacle
    from symphony_doctor.safety.gate import Gate

    gate = Gate(cluster, is_preview=True)
    read = [node for node in cluster.nodes if isinstance(node.account_files, Seen)]
    if all(lacking_files(cluster, node) or restart_obstacle(gate, node, Operation.RESTART) for node in read):
        return ()
    # with the same nodes it comes to the same result
    return credentials_command(cluster, replace(request, is_named=True)) if len(read) > 1 else command


def credentials_command(cluster: Cluster, request: Request) -> tuple[str, ...]:
    """Return the command that makes system credentials; nothing if no node has a seed for it."""
    if not request.uses_seeds or request.bundles or not has_system_key(cluster, or_operator=True):
        return ()
    # nothing else is needed where the node of this machine has the seed
    sudo = ("--sudo",) if "--sudo" in request.options else ()
    return (PROGRAM, "credentials", *(_without(request.options, _OF_LOAD_BALANCER) if request.is_named else sudo))


def _without(options: tuple[str, ...], names: tuple[str, ...]) -> tuple[str, ...]:
    """Return the options without some that have a value."""
    return tuple(word for before, word in pairwise(("", *options)) if before not in names and word not in names)


def has_other_hosts(cluster: Cluster, request: Request) -> bool:
    """Tell whether the cluster has nodes on hosts that ``--ssh`` could reach."""
    if any(each.container is not None or (each.host and each.host.program != "ssh") for each in request.directories):
        return False
    configs = [node.nats_config.value for node in cluster.nodes if isinstance(node.nats_config, Seen)]
    hosts = {route.host for config in configs if config.cluster for route in config.cluster.routes}
    greetings = [] if configs else [node.greeting for node in cluster.nodes]
    urls = (url for each in greetings if not isinstance(each, Missing) for url in each.value.connect_urls)
    return bool((hosts | {url.rpartition(":")[0].strip("[]") for url in urls}) - LOOPBACK_HOSTS)
