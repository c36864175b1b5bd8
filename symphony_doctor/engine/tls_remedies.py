"""Gives the findings about the TLS of a node one remedy: its rebuild, or the certificate that a person must install."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from msgspec.structs import replace

from symphony_doctor.engine.shared_files import restore_keys
from symphony_doctor.model.cluster import Cluster, Node
from symphony_doctor.model.command import doctor_command
from symphony_doctor.model.container_files import ObjectKey, describe_keys, origin_of
from symphony_doctor.model.finding import Remedy, Risk, Severity
from symphony_doctor.model.report import ReportedFinding
from symphony_doctor.model.steps import ByHand, Doctor, Restart, Start, Stop, Wait, on_each
from symphony_doctor.model.traits import DamagedFiles
from symphony_doctor.model.words import join_names
from symphony_doctor.safety.chains import incomplete_chains, route_certificates
from symphony_doctor.safety.file_damage import NATS, damage_of
from symphony_doctor.safety.next_start import cannot_start
from symphony_doctor.safety.rejoining import presents_expired
from symphony_doctor.safety.rollouts import with_stalled_rollout
from symphony_doctor.safety.tls_nodes import is_trusted_by_no_node, tls_nodes, tls_repair_of
from symphony_doctor.safety.tls_repair import TlsRepair
from symphony_doctor.steps.rebuild import rebuild

_NO_RESTART: Final = "Do not restart any node yet"


def with_tls_remedies(findings: Sequence[ReportedFinding], cluster: Cluster) -> tuple[ReportedFinding, ...]:
    """Return the findings, with the repair of a node's TLS in place of the remedies that see only one of its flaws."""
    errors = [found for found in findings if found.severity >= Severity.ERROR]
    about_tls = [found for found in errors if DamagedFiles.TLS in found.traits.from_damaged_files]
    remedies: dict[str, Remedy] = {}
    if about_tls and (renewal := _renewal_of_all(cluster)):
        remedies = {found.id: renewal for found in about_tls if found.finding.subject.kind == "certificate"}
    for node in sorted(cluster.nodes, key=lambda node: not node.is_down):
        own = [found for found in about_tls if node.name in found.finding.nodes and found.id not in remedies]
        if own and (remedy := _remedy(cluster, node, own)):
            remedies.update((found.id, remedy) for found in own)
    return tuple(found.with_remedies((remedies[found.id],)) if found.id in remedies else found for found in findings)


def _remedy(cluster: Cluster, node: Node, findings: Sequence[ReportedFinding]) -> Remedy | None:
    if any(chain.node == node.name and chain.is_certain for chain in incomplete_chains(cluster)):
        return None  # the certificate is good, and the finding names the missing intermediate certificate
    repair = tls_repair_of(cluster, node)
    if (repair.sources or repair.tasks) and (origins := _tls_origins(cluster, node, repair)):
        title = f"Put valid files into {describe_keys(origins)}"
        return _restore_in_objects(cluster, title, origins, *_tasks_for_shared_files(cluster, node, repair))
    if any(damaged.file == NATS for damaged in damage_of(cluster, node)):
        is_about_tls = repair.sources or repair.tasks or any(found.code == "RT007" for found in findings)
        return rebuild(cluster, node) if is_about_tls and tls_nodes(cluster) else None
    if repair.sources:
        return rebuild(cluster, node)
    if not repair.tasks:
        return _remedy_for_readable_files(cluster, node, repair)
    if any(peer.directory is None for peer in cluster.nodes) and "://" not in (node.directory or ""):
        title = f"Read the files of the other nodes, to see whether they have the TLS files that {node.name} needs"
        return Remedy(title, (Doctor("run", ("--ssh",)),))
    # the tasks of all nodes, because one finding can concern several of them
    title, *tasks = (task for other in cluster.nodes for task in tls_repair_of(cluster, other).tasks)
    return Remedy(title, (), follow_ups=(*tasks, f"Run {doctor_command('fix')}"))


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
    origins = {name: origin_of(cluster.node(name), own.files.certificate.path) for name, own in nodes.items()}
    sharers = [name for name, origin in origins.items() if origin == origins[node.name]]
    if not tasks or len(sharers) == 1:
        return tasks
    return (f"If you issue a new certificate, make it valid for the routes to {join_names(sharers)}",)


def _restore_in_objects(cluster: Cluster, title: str, origins: Sequence[ObjectKey], *preconditions: str) -> Remedy:
    """Return the remedy that fills keys of Secrets and ConfigMaps, after which a stalled rollout can continue."""
    return with_stalled_rollout(replace(restore_keys(title, origins), preconditions=preconditions), cluster)


def _remedy_for_readable_files(cluster: Cluster, node: Node, repair: TlsRepair) -> Remedy | None:
    """Return the remedy for TLS files that no peer can improve: a restart to load them, unless no node trusts them."""
    own = tls_nodes(cluster).get(node.name)
    if own is None or own.files.content is None or not own.files.is_for_routes or cannot_start(node):
        return None
    is_untrusted = is_trusted_by_no_node(cluster, own)
    if is_untrusted and (origins := _tls_origins(cluster, node, repair)):
        title = f"Put a certificate that ca_file accepts, and its key, into {describe_keys(origins)}"
        return _restore_in_objects(cluster, title, origins, _NO_RESTART)
    presented = {entry.certificate.get().digest for entry in route_certificates(node) if entry.live}
    if presented <= {"", own.files.content.digest} or own.files.content.refused_roles:
        return None
    if is_untrusted:
        return _take_back_certificates(cluster)
    title = f"Restart Symphony on {node.name}: it then loads the new certificate"
    return Remedy(title, (Restart(node=node.name),), Risk.DISRUPTIVE)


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


def _renewal_of_all(cluster: Cluster) -> Remedy | None:
    """Return the procedure for so many expired certificates that the doctor cannot restart the nodes itself."""
    expired = [node for node in cluster.nodes if presents_expired(node, cluster.observed_at)]
    others = [node for node in cluster.nodes if not node.is_down and node not in expired]
    can_rejoin = len(others) + 1 >= cluster.majority
    if len(expired) <= 1 or (can_rejoin and len(expired) < cluster.majority):
        return None
    names = [node.name for node in expired]
    restart = "together, because one alone cannot rejoin"
    costs: tuple[str, ...] = ("Writes fail during such a restart, and streams in memory lose their messages",)
    if can_rejoin:
        restart = "one at a time, before any other node"
        costs = ()
    tasks = list(dict.fromkeys(task for node in expired if (task := _renewal_of(node, cluster.observed_at))))
    preconditions = ("Restart nothing until all nodes have their new files",) if tasks else ()
    title, *follow_ups = (*tasks, f"Reload NATS on {join_names(names)} if Symphony can, else restart them {restart}")
    remedy = Remedy(title, (), preconditions=preconditions, follow_ups=tuple(follow_ups), costs=costs)
    if any(node.directory is None for node in expired):
        return remedy  # only their files show whether they can start again
    if can_rejoin:
        return replace(remedy, risk=Risk.DISRUPTIVE)  # `ok-to-stop` cannot log in to a majority
    # the doctor cannot log in to see what the outage costs, so `fix` must not decide on it
    check = ByHand(heading="Make sure that all nodes have their new certificates")
    steps = (check, *on_each(names, Stop()), *on_each(names, Start()), Wait(minutes=3))
    return replace(remedy, commands=steps, risk=Risk.DISRUPTIVE)


def _renewal_of(node: Node, now: float) -> str:
    """Return the instruction to renew the expired certificate of a node; empty if its file is new already."""
    entries = route_certificates(node)
    if any(not entry.live and entry.certificate.get().not_after > now for entry in entries):
        return ""
    entry = max(entries, key=lambda entry: bool(entry.file))
    names = join_names(entry.certificate.get().names or (node.name,))
    return f"Reissue the certificate for {names}, and install it with its key as {entry.file or 'cert_file'}"
