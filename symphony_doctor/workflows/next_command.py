"""The one command that would see what a diagnosis could not."""

from __future__ import annotations

import os
from collections.abc import Collection
from itertools import chain, pairwise

from msgspec.structs import replace

from symphony_doctor.model.cluster import Cluster, Node
from symphony_doctor.model.command import Operation
from symphony_doctor.model.container_files import SAME_IN_CHART
from symphony_doctor.model.evidence import Missing, Reason, Seen
from symphony_doctor.model.finding import Gap, Severity
from symphony_doctor.model.keys import has_seed, has_system_key, operator_keys
from symphony_doctor.model.listeners import LOOPBACK_HOSTS
from symphony_doctor.model.offers import PROGRAM, ssh_options
from symphony_doctor.model.reason import SLOW_READS
from symphony_doctor.model.report import Report, ReportedFinding
from symphony_doctor.remedies.containers import needs_second_pod, pod_of
from symphony_doctor.safety.file_damage import is_unusable
from symphony_doctor.sources.connecting import is_cut_off
from symphony_doctor.sources.remote.host import SshHost
from symphony_doctor.sources.request import Request

_RUN = (PROGRAM, "run")
_LONGER_TIMEOUT_SECONDS = 60
_KUBERNETES_CODES = "K8"
_OUTDATED_POD = "K8012"
_LOAD_BALANCER_OPTIONS = ("--url", "--load-balancer")


def with_next_command(report: Report, cluster: Cluster, request: Request) -> Report:
    """Return the report with a command that collects missing evidence, and with whether the diagnosis lacked access.

    In order of preference, the command reads more files of nodes, logs in differently, or adds a signing key to the
    system account. A report on bundles stays the same. `verify` and offline runs get only the command.
    """
    if request.bundles:
        return report
    gaps = list(chain.from_iterable(result.gaps for result in report.applicable))
    gap_reasons = _reasons_on_live_nodes(gaps, cluster) if request.network else set[Reason | None]()
    lacks_credentials = Reason.NO_CREDENTIALS in gap_reasons

    read_command = _useful_read_command(report, gaps, cluster, request)
    key_command = _useful_key_command(report, cluster, request, lacks_credentials=lacks_credentials)
    command = read_command or _command_to_reach_servers(report, gaps, gap_reasons, cluster, request)
    if not command and lacks_credentials:
        command = key_command
    report = replace(report, next_command=command, next_reads_nodes=bool(read_command))
    if not _is_online_diagnosis(request):
        return report

    # ``reading_repair`` is the `fix` command that reads the same further nodes as ``read_command``
    lacks_access = lacks_credentials or _lacks_node_files(report, cluster)
    reading_repair = _as_repair(read_command, request)
    return replace(report, lacks_access=lacks_access, credentials_command=key_command, reading_repair=reading_repair)


def _is_online_diagnosis(request: Request) -> bool:
    """Tell whether a run queries the network, and is not a `verify`."""
    return request.verification is None and request.network


def _useful_read_command(report: Report, gaps: Collection[Gap], cluster: Cluster, request: Request) -> tuple[str, ...]:
    """Return the command that reads more files of nodes; empty if there is none, or if more files cannot help.

    They cannot help if the first repair is a change in Kubernetes.
    """
    if _begins_with_kubernetes_change(report):
        return ()
    return _command_to_read_nodes(gaps, cluster, request)


def _useful_key_command(
    report: Report, cluster: Cluster, request: Request, *, lacks_credentials: bool
) -> tuple[str, ...]:
    """Return the command that adds a signing key to the system account; empty if no such key is needed.

    The key is needed if checks lacked credentials. It is also needed for pods with only their monitoring port open:
    these can be diagnosed without the system account, but most repairs need it.
    """
    if lacks_credentials or _are_pods_without_system_login(cluster, request):
        return _command_to_add_key(report, cluster, request)
    return ()


def _command_to_reach_servers(
    report: Report, gaps: list[Gap], gap_reasons: set[Reason | None], cluster: Cluster, request: Request
) -> tuple[str, ...]:
    """Return this call's command with a longer timeout or, failing that, another login; empty if neither helps."""
    with_longer_timeout = _command_with_longer_timeout(gaps, cluster, request)
    return with_longer_timeout or _command_to_log_in(report, gap_reasons, cluster, request)


def _reasons_on_live_nodes(gaps: Collection[Gap], cluster: Cluster) -> set[Reason | None]:
    """Return the reasons why checks lacked evidence, except the evidence of nodes that are down."""
    down = {node.name for node in cluster.nodes if node.is_down}
    return {gap.missing.reason for gap in gaps if gap.node not in down}


def _command_with_longer_timeout(gaps: Collection[Gap], cluster: Cluster, request: Request) -> tuple[str, ...]:
    """Return this call's command with a longer ``--timeout``; empty if more time would not fill the ``gaps``.

    The user need not run it before a repair, because `fix` itself reads again with more time.
    """
    if not _needs_longer_timeout(gaps, cluster, request):
        return ()
    return (*_same_command(request), "--timeout", f"{_LONGER_TIMEOUT_SECONDS}s")


def _lacks_node_files(report: Report, cluster: Cluster) -> bool:
    """Tell whether the diagnosis has missed the files of a node that is not down, or may have missed whole nodes.

    It may have missed nodes if all known ones are down and have no nats.config, because then nothing names the peers.
    """
    down = {node.name for node in cluster.nodes if node.is_down}
    has_unread_node = any("files" not in node.sources and node.name not in down for node in report.nodes)
    are_peers_unknown = all(node.is_down and isinstance(node.nats_config, Missing) for node in cluster.nodes)
    return has_unread_node or are_peers_unknown


def _begins_with_kubernetes_change(report: Report) -> bool:
    """Tell whether the first error to repair needs a change in Kubernetes, which no file on a volume could refute."""
    ready_roots = (root for root in report.roots if not _waits_for_another(root))
    first = next(ready_roots, None)
    if first is None or first.severity < Severity.ERROR:
        return False
    return first.code == _OUTDATED_POD or any(SAME_IN_CHART in remedy.notes for remedy in first.finding.remedies[:1])


def _waits_for_another(reported: ReportedFinding) -> bool:
    """Tell whether the first remedy of a finding must follow the repair of another finding."""
    return any(remedy.after for remedy in reported.finding.remedies[:1])


def _are_pods_without_system_login(cluster: Cluster, request: Request) -> bool:
    """Tell whether the nodes are pods, and the doctor has not tried a login to the system account.

    Charts open the monitoring port for their probes. That is enough for a diagnosis, but not for most repairs.
    """
    pods = (pod_of(node) for node in cluster.nodes)
    is_in_kubernetes = any(pod is not None and pod.namespace for pod in pods)
    has_tried_login = any(login.means.is_system for login in cluster.access)
    return request.network and is_in_kubernetes and not has_tried_login


def _as_repair(read_command: tuple[str, ...], request: Request) -> tuple[str, ...]:
    """Return the `fix` that reads the same nodes as a `run` command; empty if `fix` cannot reach their ports."""
    if not read_command or is_cut_off():
        return ()
    position = read_command.index("run")
    command = (*read_command[:position], "fix", *read_command[position + 1 :])
    match request.directories:
        case [only_node] if only_node.host is None and only_node.container is None:
            # without sudo its routes were not readable, and a repair should cover all nodes
            return (*command, *ssh_options(command))
    return command


def _command_to_read_nodes(gaps: Collection[Gap], cluster: Cluster, request: Request) -> tuple[str, ...]:
    """Return this call's command with the first option that would read more files of nodes; empty if none would.

    ``gaps`` are the evidence that checks lacked. The order is: sudo on this host, ``--debug-pods``,
    sudo on other hosts, ``--ssh``.
    """
    command = _same_command(request)
    reasons = {gap.missing.reason for gap in gaps}
    if _needs_local_sudo(reasons, command):
        return _with_local_sudo(command, request)
    if _needs_debug_pods(cluster, request):
        return (*command, "--debug-pods")
    if _needs_remote_sudo(reasons, command, request):
        return (*command, "--sudo")
    if _needs_ssh(gaps, cluster, request):
        return (*command, *ssh_options(command))
    return ()


def _needs_local_sudo(reasons: Collection[Reason | None], command: tuple[str, ...]) -> bool:
    """Tell whether a read on this host was denied, and the command ran neither as root nor with ``--sudo``."""
    return Reason.PERMISSION_DENIED in reasons and os.geteuid() != 0 and "--sudo" not in command


def _needs_debug_pods(cluster: Cluster, request: Request) -> bool:
    """Tell whether the volumes of some node were not read, and ``--debug-pods`` was not given yet."""
    return request.debug_image is None and any(_has_unread_volumes(node) for node in cluster.nodes)


def _needs_remote_sudo(reasons: Collection[Reason | None], command: tuple[str, ...], request: Request) -> bool:
    """Tell whether a read through SSH was denied, and ``--sudo`` was not given yet."""
    has_ssh_node = "--ssh" in command or any(isinstance(node.host, SshHost) for node in request.directories)
    return has_ssh_node and Reason.REMOTE_PERMISSION_DENIED in reasons and "--sudo" not in command


def _with_local_sudo(command: tuple[str, ...], request: Request) -> tuple[str, ...]:
    """Return a command that reads this host's files as root: with ``--sudo`` for a local node, else after `sudo`.

    The option is preferred, because it keeps the user's settings, and sudo need not find the program.
    """
    has_local_node = any(node.host is None for node in request.directories)
    return (*command, "--sudo") if has_local_node else ("sudo", *command)


def _same_command(request: Request) -> tuple[str, ...]:
    """Return the command that repeats this diagnosis."""
    if request.verification is None:
        return (*_RUN, *request.options)
    return (PROGRAM, "verify", *request.verification.names, *request.options)


def _needs_longer_timeout(gaps: Collection[Gap], cluster: Cluster, request: Request) -> bool:
    """Tell whether a call with ``--ssh`` and a short timeout has run out of time on a running node."""
    if "--ssh" not in request.options or request.seconds >= _LONGER_TIMEOUT_SECONDS:
        return False
    running = {node.name for node in cluster.nodes if node.is_up}
    return any(gap.node in running and gap.missing.reason in SLOW_READS for gap in gaps)


def _needs_ssh(gaps: Collection[Gap], cluster: Cluster, request: Request) -> bool:
    """Tell whether adding ``--ssh`` could reach nodes whose files were not read."""
    if "--ssh" in request.options and not request.unread_hosts:
        return False
    unread = {node.name for node in cluster.nodes if node.directory is None}
    if any(gap.node in unread for gap in gaps) and has_other_hosts(cluster, request):
        return True
    # a node that has lost its routes has peers that the diagnosis does not know yet
    return request.network and _has_lost_routes(cluster)


def _has_lost_routes(cluster: Cluster) -> bool:
    """Tell whether the only node that was read is installed on this host, and has replicated streams but no routes.

    Such a node was in a cluster, but its nats.config no longer names the peers, so the diagnosis does not know them.
    """
    read_nodes = [node for node in cluster.nodes if node.directory is not None]
    if len(read_nodes) != 1:
        return False
    node = read_nodes[0]
    if not _is_installed_on_this_host(node):
        return False

    has_no_routes = _has_no_routes(node)
    # a cluster that was reduced to one node on purpose has no replicated streams left
    has_replicas = any(stream.config.num_replicas > 1 for stream in cluster.streams)
    return has_no_routes and has_replicas


def _is_installed_on_this_host(node: Node) -> bool:
    """Tell whether a node's directory is local, which means that it is not a URL, and its installation was found."""
    is_remote = "://" in (node.directory or "")
    return not is_remote and isinstance(node.instance, Seen)


def _has_no_routes(node: Node) -> bool:
    """Tell whether a node is known to have no routes: its nats.config lists none, or is unusable as a whole."""
    config = node.nats_config
    if not isinstance(config, Seen):
        return is_unusable(config)
    block = config.value.cluster
    are_routes_known = config.value.lacking("cluster.routes") is None
    return are_routes_known and (block is None or not block.routes)


def _has_unread_volumes(node: Node) -> bool:
    """Tell whether the node is a pod that keeps failing or is stopped, so that only a second pod can read its files."""
    pod = pod_of(node)
    has_unread_store = isinstance(node.store, Missing) and not node.store.is_absence
    return pod is not None and needs_second_pod(pod) and has_unread_store


def _command_to_log_in(
    report: Report, reasons: set[Reason | None], cluster: Cluster, request: Request
) -> tuple[str, ...]:
    """Return a `run` command that could log in after this one could not; empty if no change of options helps.

    ``reasons`` are those for which checks lacked evidence. If the nodes have a suitable seed, drop the options that
    prevent its use. Only without seeds, ask for a file.
    """
    if reasons.isdisjoint({Reason.NO_CREDENTIALS, Reason.CREDENTIALS_REFUSED}):
        return ()
    # a node has a seed of the system account or of a trusted operator, from which the doctor can get a login
    if has_system_key(cluster, or_operator=True):
        options = _options_that_use_seeds(report, reasons, request)
        return (*_RUN, *options) if options != request.options else ()

    # No usable seed is known, but one may exist: in a symphony.config that was not read, or on one of several nodes
    # with different operators. A file is asked for only if that is ruled out, and no credentials were given.
    may_have_seeds = report.has_unread_config or has_seed(operator_keys(cluster), cluster)
    if may_have_seeds or Reason.NO_CREDENTIALS not in reasons:
        return ()
    return (*_RUN, *request.options, "--creds", "FILE")


def _options_that_use_seeds(report: Report, reasons: set[Reason | None], request: Request) -> tuple[str, ...]:
    """Return this call's options without those that keep the doctor from logging in with a seed of the nodes.

    That is ``--no-seeds``, and also ``--creds`` if the credentials were refused and no server has accepted a login.
    """
    options = request.options
    has_logged_in = any("nats" in node.sources for node in report.nodes)
    if Reason.CREDENTIALS_REFUSED in reasons and not has_logged_in:
        options = _without_options(options, ("--creds",))
    return tuple(option for option in options if option != "--no-seeds")


def _command_to_add_key(report: Report, cluster: Cluster, request: Request) -> tuple[str, ...]:
    """Return the `credentials` command, which adds a signing key to the system account and restarts a node for that.

    Return nothing if the diagnosis was interrupted, or if no node may restart. Also return nothing if a finding must
    be repaired first, because `fix` then gets the access that it needs by itself.
    """
    command = credentials_command(cluster, request)
    if not command or report.is_interrupted:
        return ()
    if any(map(_comes_before_access, report.findings)):
        return ()
    read_nodes = [node for node in cluster.nodes if isinstance(node.account_files, Seen)]
    if not _may_any_restart_for_key(cluster, read_nodes):
        return ()
    if len(read_nodes) > 1:
        # with this call's options, `credentials` reads the same nodes and finds the one that may restart
        return credentials_command(cluster, replace(request, is_named=True))
    return command


def _may_any_restart_for_key(cluster: Cluster, nodes: list[Node]) -> bool:
    """Tell whether one of the nodes may restart to load a new signing key of the system account.

    A node may not restart if the safety gate refuses. Nor may it if it lacks the directory of a stream that it may
    lead, because the restart could truncate that stream.
    """
    from symphony_doctor.safety.gate import Gate
    from symphony_doctor.safety.system_account_restart import lacking_files, refusal_of_key_restart

    gate = Gate(cluster, is_preview=True)
    return any(
        not lacking_files(cluster, node) and not refusal_of_key_restart(gate, node, Operation.RESTART) for node in nodes
    )


def _comes_before_access(reported: ReportedFinding) -> bool:
    """Tell whether a finding must be repaired first. A warning about the objects of a chart is often permanent."""
    is_about_chart = reported.code.startswith(_KUBERNETES_CODES)
    return reported.severity > (Severity.WARNING if is_about_chart else Severity.INFO)


def credentials_command(cluster: Cluster, request: Request) -> tuple[str, ...]:
    """Return the command that makes system credentials; nothing if no node has a seed for it."""
    # the command needs the seeds of live nodes; --no-seeds forbids their use
    if not request.uses_seeds or request.bundles:
        return ()
    # a seed of the system account will do, and so will one of a trusted operator
    if not has_system_key(cluster, or_operator=True):
        return ()
    command = (PROGRAM, "credentials")
    if request.is_named:
        # the user's options name the nodes, so the command needs them too
        options = _without_options(request.options, _LOAD_BALANCER_OPTIONS)
        return (*command, *_without_debug_pods(options, request))
    # the node was found on this machine and has the seed, so no other option is needed
    if "--sudo" in request.options:
        return (*command, "--sudo")
    return command


def _without_debug_pods(options: tuple[str, ...], request: Request) -> tuple[str, ...]:
    """Remove ``--debug-pods``, which has a value only if it names an image."""
    if request.debug_image:
        return _without_options(options, ("--debug-pods",))
    return tuple(option for option in options if not option.startswith("--debug-pods"))


def _without_options(options: tuple[str, ...], names: tuple[str, ...]) -> tuple[str, ...]:
    """Remove the options with these ``names``, each together with the value that follows it."""
    return tuple(
        option for previous, option in pairwise(("", *options)) if previous not in names and option not in names
    )


def has_other_hosts(cluster: Cluster, request: Request) -> bool:
    """Tell whether the cluster has nodes on hosts that ``--ssh`` could reach; never if one is in a container."""
    for directory in request.directories:
        uses_other_transport = directory.host is not None and directory.host.program != "ssh"
        if directory.container is not None or uses_other_transport:
            return False
    return bool(_peer_hosts(cluster) - LOOPBACK_HOSTS)


def _peer_hosts(cluster: Cluster) -> set[str]:
    """Return the hosts of the configured routes; if no nats.config was read, those that servers announce to clients."""
    configs = [node.nats_config.value for node in cluster.nodes if isinstance(node.nats_config, Seen)]
    if not configs:
        return _announced_hosts(cluster)
    hosts: set[str] = set()
    for config in configs:
        if config.cluster:
            hosts.update(route.host for route in config.cluster.routes)
    return hosts


def _announced_hosts(cluster: Cluster) -> set[str]:
    """Return the hosts that the servers announce to clients in their greetings, without ports and IPv6 brackets."""
    hosts: set[str] = set()
    for node in cluster.nodes:
        if isinstance(node.greeting, Missing):
            continue
        for url in node.greeting.value.connect_urls:
            host, _, _port = url.rpartition(":")
            hosts.add(host.strip("[]"))
    return hosts
