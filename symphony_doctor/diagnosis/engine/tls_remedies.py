"""Gives the findings about the TLS of a node one remedy: its rebuild, or the certificate that a person must install."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from msgspec.structs import replace

from symphony_doctor.diagnosis.engine.shared_files import restore_keys
from symphony_doctor.model.cluster import Cluster, Node
from symphony_doctor.model.command import doctor_command
from symphony_doctor.model.container_files import ObjectKey, describe_keys, origin_of
from symphony_doctor.model.finding import Remedy, Risk, Severity
from symphony_doctor.model.report import ReportedFinding
from symphony_doctor.model.steps import ByHand, Doctor, Restart, Start, Stop, Wait, on_each
from symphony_doctor.model.traits import DamagedFiles
from symphony_doctor.model.words import join_names
from symphony_doctor.remedies.rebuild import rebuild
from symphony_doctor.safety.chains import incomplete_chains, route_certificates
from symphony_doctor.safety.file_damage import NATS, damage_of
from symphony_doctor.safety.next_start import cannot_start
from symphony_doctor.safety.rejoining import presents_expired
from symphony_doctor.safety.rollouts import with_stalled_rollout
from symphony_doctor.safety.tls_nodes import is_trusted_by_no_node, tls_nodes, tls_repair_of
from symphony_doctor.safety.tls_repair import TlsRepair

_NO_RESTART: Final = "Do not restart any node yet"


def with_tls_remedies(findings: Sequence[ReportedFinding], cluster: Cluster) -> tuple[ReportedFinding, ...]:
    """Give all errors about the TLS of a node one common remedy, because each check sees only one of the flaws.

    If many certificates have expired, the errors about certificates share one renewal for all nodes instead.
    """
    remedy_by_id = _common_remedies(list(filter(_is_tls_error, findings)), cluster)
    return tuple(item.with_remedies((remedy_by_id[item.id],)) if item.id in remedy_by_id else item for item in findings)


def _is_tls_error(item: ReportedFinding) -> bool:
    """Tell whether a finding is an error or worse, and its check declares that damaged TLS files can cause it."""
    return item.severity >= Severity.ERROR and DamagedFiles.TLS in item.traits.from_damaged_files


def _common_remedies(errors: list[ReportedFinding], cluster: Cluster) -> dict[str, Remedy]:
    """Return the remedy that replaces those of each TLS error, by finding ID. Errors that keep theirs are omitted.

    An error about several nodes gets the remedy of only one of them, preferably of a node that is down.
    """
    remedy_by_id = _common_renewal(errors, cluster)
    for node in sorted(cluster.nodes, key=lambda node: not node.is_down):
        node_errors = [item for item in errors if node.name in item.finding.nodes and item.id not in remedy_by_id]
        if node_errors and (remedy := _tls_remedy_of_node(cluster, node, node_errors)):
            remedy_by_id.update((item.id, remedy) for item in node_errors)
    return remedy_by_id


def _common_renewal(errors: list[ReportedFinding], cluster: Cluster) -> dict[str, Remedy]:
    """Map the ID of each error about a certificate to one renewal for all nodes, if many certificates have expired."""
    if errors and (renewal := _renewal_of_many_remedy(cluster)):
        return {item.id: renewal for item in errors if item.finding.subject.kind == "certificate"}
    return {}


def _tls_remedy_of_node(cluster: Cluster, node: Node, findings: Sequence[ReportedFinding]) -> Remedy | None:
    """Return the one remedy for the TLS errors of a node, or ``None`` if the findings should keep their own remedies.

    If a pod has its damaged files from a Secret or ConfigMap, they must be restored there. Otherwise a rebuild copies
    the files from the node's peers. If no peer can supply them, an operator must install a certificate. If the files
    are intact, the node may only need to load them.
    """
    if _lacks_intermediate_certificate(cluster, node):
        return None  # the node's own certificate is good, and the finding already says what to add
    repair = tls_repair_of(cluster, node)
    peers_can_supply_files = bool(repair.sources)
    needs_new_files = peers_can_supply_files or bool(repair.tasks)  # tasks are what a person must do by hand
    if needs_new_files and (secret_keys := _tls_origins(cluster, node, repair)):
        title = f"Put valid files into {describe_keys(secret_keys)}"
        return _restore_in_objects(cluster, title, secret_keys, *_tasks_for_shared_files(cluster, node, repair))
    if any(damaged.file == NATS for damaged in damage_of(cluster, node)):
        return _rebuild_with_nats_config(cluster, node, findings, needs_new_files=needs_new_files)
    if peers_can_supply_files:
        return rebuild(cluster, node)
    if needs_new_files:
        return _manual_installation_remedy(cluster, node)
    return _remedy_for_readable_files(cluster, node, repair)


def _lacks_intermediate_certificate(cluster: Cluster, node: Node) -> bool:
    """Tell whether the certificate chain of a node is known to lack an intermediate certificate."""
    return any(chain.node == node.name and chain.is_certain for chain in incomplete_chains(cluster))


def _rebuild_with_nats_config(
    cluster: Cluster, node: Node, findings: Sequence[ReportedFinding], *, needs_new_files: bool
) -> Remedy | None:
    """Return the rebuild of a node whose nats.config is damaged, or ``None`` if that would not repair its TLS.

    A rebuild helps if the node needs new TLS files, or if its TLS settings for routes differ from those of the other
    nodes, which is what the check RT007 reports. It also needs some node whose TLS files were read.
    """
    is_about_tls = needs_new_files or any(item.code == "RT007" for item in findings)
    return rebuild(cluster, node) if is_about_tls and tls_nodes(cluster) else None


def _manual_installation_remedy(cluster: Cluster, node: Node) -> Remedy:
    """Return the tasks with which an operator installs TLS files, or the advice to look on unread peers first."""
    has_unread_peers = any(peer.directory is None for peer in cluster.nodes)
    is_local = "://" not in (node.directory or "")
    if has_unread_peers and is_local:
        title = f"Read the files of the other nodes, to see whether they have the TLS files that {node.name} needs"
        return Remedy(title, (Doctor("run", ("--ssh",)),))
    # the tasks of all nodes, because one finding can concern several of them
    tasks: list[str] = []
    for other in cluster.nodes:
        tasks += tls_repair_of(cluster, other).tasks
    title, *further_tasks = tasks
    return Remedy(title, (), follow_ups=(*further_tasks, f"Run {doctor_command('fix')}"))


def _tls_origins(cluster: Cluster, node: Node, repair: TlsRepair) -> list[ObjectKey]:
    """Return the keys of Secrets and ConfigMaps from which a node has the TLS files that must be replaced."""
    files = tls_nodes(cluster)[node.name].files
    lost = [file for file in files.by_setting.values() if file.is_lost]
    repaired = [files.by_setting[setting] for setting in repair.sources]
    faulty = lost or repaired or [files.certificate, files.key]
    return list(filter(None, (origin_of(node, file.path) for file in faulty)))


def _tasks_for_shared_files(cluster: Cluster, node: Node, repair: TlsRepair) -> tuple[str, ...]:
    """Return the tasks before a mounted certificate is replaced. One that several pods mount must suit them all."""
    tasks = repair.tasks[:-1]  # the last one would install the files on the node
    nodes = tls_nodes(cluster)
    origins = {name: origin_of(cluster.node(name), tls_node.files.certificate.path) for name, tls_node in nodes.items()}
    nodes_with_same_certificate = [name for name, origin in origins.items() if origin == origins[node.name]]
    if not tasks or len(nodes_with_same_certificate) == 1:
        return tasks
    return (
        f"If you issue a new certificate, make it valid for the routes to {join_names(nodes_with_same_certificate)}",
    )


def _restore_in_objects(cluster: Cluster, title: str, origins: Sequence[ObjectKey], *preconditions: str) -> Remedy:
    """Return the remedy that fills keys of Secrets and ConfigMaps, after which a stalled rollout can continue."""
    return with_stalled_rollout(replace(restore_keys(title, origins), preconditions=preconditions), cluster)


def _remedy_for_readable_files(cluster: Cluster, node: Node, repair: TlsRepair) -> Remedy | None:
    """Return the remedy for a node whose TLS files are intact, so that no peer needs to supply any.

    If the server still presents another certificate than its file has, a restart loads the new one. But if no node
    trusts the new certificate, it must be replaced. Return ``None`` if neither applies.
    """
    tls_node = tls_nodes(cluster).get(node.name)
    if tls_node is None:
        return None
    certificate_in_file = tls_node.files.content
    if certificate_in_file is None or not tls_node.files.is_for_routes or cannot_start(node):
        return None  # no restart would load a certificate for the routes
    is_untrusted = is_trusted_by_no_node(cluster, tls_node)
    # a pod has its files from these keys of Secrets or ConfigMaps, so the certificate is replaced there
    if is_untrusted and (origins := _tls_origins(cluster, node, repair)):
        title = f"Put a certificate that ca_file accepts, and its key, into {describe_keys(origins)}"
        return _restore_in_objects(cluster, title, origins, _NO_RESTART)
    if not _presents_other_certificate(node, certificate_in_file.digest) or certificate_in_file.refused_roles:
        return None  # the file is loaded already, or its certificate is unfit for routes
    if is_untrusted:
        # the server still runs with its former certificate, so the remedy is to put that one back
        return _take_back_certificates(cluster)
    title = f"Restart Symphony on {node.name}: it then loads the new certificate"
    return Remedy(title, (Restart(node=node.name),), Risk.DISRUPTIVE)


def _presents_other_certificate(node: Node, digest: str) -> bool:
    """Tell whether a running server presents a certificate for routes that is not the one with this ``digest``."""
    presented_digests = {entry.certificate.get().digest for entry in route_certificates(node) if entry.live}
    # an empty digest belongs to a certificate whose content is unknown
    return bool(presented_digests - {"", digest})


def _take_back_certificates(cluster: Cluster) -> Remedy:
    """Return the remedy for new certificates that no CA file accepts, while the servers still have the former ones."""
    names = [name for name, node in tls_nodes(cluster).items() if is_trusted_by_no_node(cluster, node)]
    return Remedy(
        f"Put the former certificate and its key back on {join_names(names)}",
        (),
        preconditions=(_NO_RESTART,),
        follow_ups=(f"Run {doctor_command('fix')}",),
        notes=("To change the CA, add the new one to ca_file on all nodes first",),
    )


def _renewal_of_many_remedy(cluster: Cluster) -> Remedy | None:
    """Return the manual renewal for so many expired certificates that the doctor cannot restart the nodes itself.

    Return ``None`` if only one certificate has expired, or if the nodes are a minority that can rejoin one at a
    time.

    If a single renewed node cannot rejoin, all these nodes must stop and start together, and the remedy lists the
    commands for that. In the other cases it has only instructions.
    """
    expired_nodes = [node for node in cluster.nodes if presents_expired(node, cluster.observed_at)]
    can_rejoin_alone = _can_renewed_node_rejoin(cluster, expired_nodes)
    is_minority = len(expired_nodes) < cluster.majority
    if len(expired_nodes) <= 1 or (can_rejoin_alone and is_minority):
        return None
    remedy = _renewal_instructions(expired_nodes, cluster.observed_at, can_rejoin_alone=can_rejoin_alone)
    if any(node.directory is None for node in expired_nodes):
        return remedy  # the files of a node were not read, so it is unknown whether it could start again
    if can_rejoin_alone:
        # a majority has expired. `ok-to-stop` cannot log in to those nodes, so no commands for the restarts are offered
        return replace(remedy, risk=Risk.DISRUPTIVE)
    # the doctor cannot log in to see what the outage costs, so a manual step keeps `fix` from deciding on it
    manual_check = ByHand(heading="Make sure that all nodes have their new certificates")
    names = [node.name for node in expired_nodes]
    steps = (manual_check, *on_each(names, Stop()), *on_each(names, Start()), Wait(minutes=3))
    return replace(remedy, commands=steps, risk=Risk.DISRUPTIVE)


def _can_renewed_node_rejoin(cluster: Cluster, expired_nodes: list[Node]) -> bool:
    """Tell whether one of the ``expired_nodes`` would be part of a majority after a restart with a new certificate.

    It can connect only to the running nodes whose certificates are still valid.
    """
    valid_nodes = [node for node in cluster.nodes if not node.is_down and node not in expired_nodes]
    return len(valid_nodes) + 1 >= cluster.majority


def _renewal_instructions(expired_nodes: list[Node], now: float, *, can_rejoin_alone: bool) -> Remedy:
    """Return a remedy without commands: reissue each expired certificate, and then reload or restart its node."""
    costs: tuple[str, ...]
    if can_rejoin_alone:
        order = "one at a time, before any other node"
        costs = ()
    else:
        order = "together, because one alone cannot rejoin"
        costs = ("Writes fail during such a restart, and streams in memory lose their messages",)
    distinct_tasks = dict.fromkeys(_renewal_task(node, now) for node in expired_nodes)
    tasks = [task for task in distinct_tasks if task]
    preconditions = ("Restart nothing until all nodes have their new files",) if tasks else ()
    names = join_names([node.name for node in expired_nodes])
    title, *follow_ups = (*tasks, f"Reload NATS on {names} if Symphony can, else restart them {order}")
    return Remedy(title, (), preconditions=preconditions, follow_ups=tuple(follow_ups), costs=costs)


def _renewal_task(node: Node, now: float) -> str:
    """Return the instruction to renew the expired certificate of a node; empty if its file is new already."""
    entries = route_certificates(node)
    if any(not entry.live and entry.certificate.get().not_after > now for entry in entries):
        return ""
    entry = max(entries, key=lambda entry: bool(entry.file))
    names = join_names(entry.certificate.get().names or (node.name,))
    return f"Reissue the certificate for {names}, and install it with its key as {entry.file or 'cert_file'}"
