"""Helpers for the built-in checks. Unlike the names of ``api``, they can change in any release."""

from __future__ import annotations

from collections.abc import Callable, Generator, Iterable, Iterator
from functools import partial
from operator import attrgetter
from typing import TypeVar

from msgspec.structs import replace

from symphony_doctor.api import Cluster, Evidence, Gap, Kind, Missing, Node, Seen, known
from symphony_doctor.formats.host_port import host_port
from symphony_doctor.formats.logs.messages import is_refused_login
from symphony_doctor.formats.nats.known_errors import KnownError, exact_error
from symphony_doctor.formats.symphony_spelling import misspelt_symphony_keys
from symphony_doctor.model import effective, retention, server_versions, timing
from symphony_doctor.model.access import RefusedLogin
from symphony_doctor.model.ages import is_new, read_at, reported_at
from symphony_doctor.model.check import Check
from symphony_doctor.model.claims import Claim
from symphony_doctor.model.command import doctor_command, shell_line
from symphony_doctor.model.container_files import SAME_IN_CHART, ObjectKey, describe_keys, object_with_config, origin_of
from symphony_doctor.model.copy_samples import ReplicaSamples
from symphony_doctor.model.edits import RESTORE_IDENTITY, RESTORE_SAVED_IDENTITY, action_of_edits
from symphony_doctor.model.file_times import (
    clock_offset,
    is_written_since_start,
    last_start,
    started_at,
    written_at,
    written_by_doctor_clock,
)
from symphony_doctor.model.finding import (
    Blocker,
    EvidenceEntry,
    Finding,
    Remedy,
    Severity,
    Subject,
    remedy_from_advice,
    with_blocker,
    with_precondition,
)
from symphony_doctor.model.identity import Share
from symphony_doctor.model.instance import UnitStart
from symphony_doctor.model.jetstream import OWN_NAME, MetaStore
from symphony_doctor.model.keys import has_system_key
from symphony_doctor.model.kubernetes import FILE_FIELDS, READINESS_FIELDS, GoverningService, Rollout, StatefulSet
from symphony_doctor.model.last_start import Acceptance, acceptance, last_good_start, values_in_use
from symphony_doctor.model.listeners import ALL_INTERFACES, DEFAULT_UI_PORT
from symphony_doctor.model.log import INTERNAL_CLIENT_CLOSED, QUOTA, ROUTE_ENDED, SLOW_CLIENT, START_FAILED, failed_path
from symphony_doctor.model.log_history import EntryKind
from symphony_doctor.model.logins import NEW_CREDENTIALS, login_fault
from symphony_doctor.model.lookup import (
    by_key,
    describe_consumer_count,
    ends_abruptly,
    hangs,
    items_of,
    leader_views,
    logged_errors,
    meta_leader,
    meta_view,
    node_of,
    reported_streams,
    route_addresses,
    routes_between,
    runs_without_server,
)
from symphony_doctor.model.membership import instances_with_data, is_single_instance, is_unformed
from symphony_doctor.model.names import format_address
from symphony_doctor.model.oidc import plain_issuer
from symphony_doctor.model.peers import peer_label, possible_former_names, server_name_of
from symphony_doctor.model.pod_failures import fails_to_run, pods_of, ran_out_of_memory, unready_seconds
from symphony_doctor.model.restore_points import SECOND_COPIES, UNFINISHED_COPY
from symphony_doctor.model.server import ClientLoad
from symphony_doctor.model.shared_host import are_units_of_one_host, last_ports, store_sharers
from symphony_doctor.model.start_faults import StartFault, StartFaultKind
from symphony_doctor.model.stateful_sets import (
    misnamed_routes,
    namespace_of,
    pod_awaited_before,
    pod_name_of,
    returns_with_its_data,
    stateful_set_of,
    uses_service,
    why_no_route_resolves,
)
from symphony_doctor.model.steps import ChangeOwner, MoveTorn, Resume, ScaleStream
from symphony_doctor.model.store_paths import is_default_store
from symphony_doctor.model.subjects import covers, overlap, own_subjects, selects_all, setting_values, stored_subjects
from symphony_doctor.model.units import unit_of, unit_start
from symphony_doctor.model.unloaded import missed_streams, unloaded_reservations, unloaded_streams
from symphony_doctor.model.version_defaults import has_consumer_limit, upgrade_risks
from symphony_doctor.remedies.manual_changes import (
    change_owner_like,
    copy_if_absent,
    remove_byte_order_mark,
    remove_file,
    restrict_file,
)
from symphony_doctor.remedies.nats_versions import has_newer_settings, keeping_settings
from symphony_doctor.remedies.rebuild import rebuild
from symphony_doctor.remedies.rebuild_data import owner_repair, owners_after_stop
from symphony_doctor.remedies.stream_edit import edit_stream, is_plain_bucket
from symphony_doctor.safety.data_identity import DataIdentity, identity_in
from symphony_doctor.safety.dropped_settings import DroppedSetting, dropped_settings, lost_at_last_start
from symphony_doctor.safety.file_damage import (
    is_empty,
    is_unusable,
    nats_models,
    reserved_ui_port,
    tls_protections,
    unusable_listeners,
    valid_key_paths,
)
from symphony_doctor.safety.gate import NODE_DOWN
from symphony_doctor.safety.lost_machines import (
    can_take_store_of,
    has_lost_store,
    has_moved,
    is_host_unreachable,
    stored_peers,
    voters,
)
from symphony_doctor.safety.next_start import lacks_jetstream, refused_system_account, route_tls_key, store_in_use
from symphony_doctor.safety.node_identity import meta_peers
from symphony_doctor.safety.node_store import (
    assignments_in,
    awaits_copy,
    backup_base_path,
    changes_system_account,
    denied_data,
    has_vanished_store,
    held_by,
    is_store_link_or_mount,
    meta_logs,
    stored_replicated_streams,
)
from symphony_doctor.safety.only_copies import DataPlacement, OnlyCopy, lost_with
from symphony_doctor.safety.prediction import PossibleLoss
from symphony_doctor.safety.removal import MIN_FAULT_TOLERANT
from symphony_doctor.safety.rollouts import on_delete_command, with_rollout_costs
from symphony_doctor.safety.scaled_down import DroppedPod, dropped_pods, kubectl_scale_arguments, replicas_with
from symphony_doctor.safety.scaling import is_single_by_rule
from symphony_doctor.safety.second_copies import second_copies
from symphony_doctor.safety.separation import separated_nodes
from symphony_doctor.safety.store_damage import GROUP_NAME, StoreDamage, StoreDamages
from symphony_doctor.safety.system_account_restart import incomplete_replicas
from symphony_doctor.safety.tls_nodes import with_wrong_name
from symphony_doctor.safety.unit_faults import UnitFault, blocking_unit_fault, unit_faults
from symphony_doctor.safety.vanished_stores import CATCH_UP_SECONDS, VanishedStores

T = TypeVar("T")


def require(cluster: Cluster, read: Callable[[Node], Evidence[T]]) -> Generator[Gap, None, dict[str, Seen[T]]]:
    """Yield the gaps of ``known`` and return its values, so that a check cannot take one without the other."""
    values, gaps = known(cluster, read)
    yield from gaps
    return values


def gaps_of(cluster: Cluster, *kinds: Kind) -> Iterator[Gap]:
    """Yield a gap for each node that lacks one of these kinds of evidence."""
    for kind in kinds:
        yield from require(cluster, attrgetter(kind))


def gaps_in(node: str | None, *evidence: Evidence[object]) -> list[Gap]:
    """Return a gap for each of these values that is unknown, as opposed to absent."""
    return [Gap(node, value) for value in evidence if isinstance(value, Missing) and not value.is_absence]


def is_absent(evidence: Evidence[object]) -> bool:
    """Tell whether a value is known not to exist."""
    return isinstance(evidence, Missing) and evidence.is_absence


def node_finding(
    *,
    title: str,
    detail: str,
    subject: Subject | None = None,
    nodes: Iterable[str] | None = None,
    evidence: EvidenceEntry | Iterable[EvidenceEntry],
    remedies: Remedy | Iterable[Remedy],
    severity: Severity | None = None,
    is_independent: bool = False,
    decision: str = "",
    former_subjects: tuple[Subject, ...] = (),
    from_settings: tuple[str, ...] = (),
    claims: tuple[Claim, ...] = (),
    start_faults: Iterable[StartFault] = (),
) -> Finding:
    """Return a ``Finding`` with defaults for the usual case, in which it is about a node.

    ``nodes`` default to the sources of the evidence, and ``subject`` defaults to the first of the nodes.
    ``evidence`` and ``remedies`` take one value or several. Without a ``severity``, that of the check applies.

    The remaining arguments go unchanged to the fields of ``Finding``, which describes them.
    """
    entries = (evidence,) if isinstance(evidence, EvidenceEntry) else tuple(evidence)
    remedies = (remedies,) if isinstance(remedies, Remedy) else tuple(remedies)
    if nodes is None:
        nodes = dict.fromkeys(entry.source for entry in entries)
    nodes = tuple(nodes)
    subject = subject or Subject("node", nodes[0])
    return Finding(
        title,
        detail,
        subject,
        nodes,
        entries,
        remedies,
        severity,
        is_independent,
        decision,
        former_subjects,
        from_settings=from_settings,
        claims=claims,
        start_faults=tuple(start_faults),
    )


cluster_finding = partial(node_finding, nodes=())
"""Return a finding that concerns no node in particular. It needs a ``subject``."""


def one_sample(reason: str) -> Callable[[Check], Check]:
    """Exempt a check of live state from the confirmation by a second sample. Write it above ``@check``."""
    return lambda check: replace(check, why_one_sample=reason)


def judges_start(check: Check) -> Check:
    """Run a check before each stop, for the ``start_faults`` of its findings. Write it above ``@check``."""
    return replace(check, judges_start=True)


def about_members(check: Check) -> Check:
    """Keep a check from running on a single instance, and until a cluster has formed. Write it above ``@check``."""
    return replace(check, is_about_members=True)


__all__ = [
    "ALL_INTERFACES",
    "CATCH_UP_SECONDS",
    "DEFAULT_UI_PORT",
    "FILE_FIELDS",
    "GROUP_NAME",
    "INTERNAL_CLIENT_CLOSED",
    "MIN_FAULT_TOLERANT",
    "NEW_CREDENTIALS",
    "NODE_DOWN",
    "OWN_NAME",
    "QUOTA",
    "READINESS_FIELDS",
    "RESTORE_IDENTITY",
    "RESTORE_SAVED_IDENTITY",
    "ROUTE_ENDED",
    "SAME_IN_CHART",
    "SECOND_COPIES",
    "SLOW_CLIENT",
    "START_FAILED",
    "UNFINISHED_COPY",
    "Acceptance",
    "Blocker",
    "ChangeOwner",
    "ClientLoad",
    "DataIdentity",
    "DataPlacement",
    "DroppedPod",
    "DroppedSetting",
    "EntryKind",
    "GoverningService",
    "KnownError",
    "MetaStore",
    "MoveTorn",
    "ObjectKey",
    "OnlyCopy",
    "PossibleLoss",
    "RefusedLogin",
    "ReplicaSamples",
    "Resume",
    "Rollout",
    "ScaleStream",
    "Share",
    "StartFault",
    "StartFaultKind",
    "StatefulSet",
    "StoreDamage",
    "StoreDamages",
    "UnitFault",
    "UnitStart",
    "VanishedStores",
    "about_members",
    "acceptance",
    "action_of_edits",
    "are_units_of_one_host",
    "assignments_in",
    "awaits_copy",
    "backup_base_path",
    "blocking_unit_fault",
    "by_key",
    "can_take_store_of",
    "change_owner_like",
    "changes_system_account",
    "clock_offset",
    "cluster_finding",
    "copy_if_absent",
    "covers",
    "denied_data",
    "describe_consumer_count",
    "describe_keys",
    "doctor_command",
    "dropped_pods",
    "dropped_settings",
    "edit_stream",
    "effective",
    "ends_abruptly",
    "exact_error",
    "failed_path",
    "fails_to_run",
    "format_address",
    "gaps_in",
    "gaps_of",
    "hangs",
    "has_consumer_limit",
    "has_lost_store",
    "has_moved",
    "has_newer_settings",
    "has_system_key",
    "has_vanished_store",
    "held_by",
    "host_port",
    "identity_in",
    "incomplete_replicas",
    "instances_with_data",
    "is_absent",
    "is_default_store",
    "is_empty",
    "is_host_unreachable",
    "is_new",
    "is_plain_bucket",
    "is_refused_login",
    "is_single_by_rule",
    "is_single_instance",
    "is_store_link_or_mount",
    "is_unformed",
    "is_unusable",
    "is_written_since_start",
    "items_of",
    "judges_start",
    "keeping_settings",
    "kubectl_scale_arguments",
    "lacks_jetstream",
    "last_good_start",
    "last_ports",
    "last_start",
    "leader_views",
    "logged_errors",
    "login_fault",
    "lost_at_last_start",
    "lost_with",
    "meta_leader",
    "meta_logs",
    "meta_peers",
    "meta_view",
    "misnamed_routes",
    "missed_streams",
    "misspelt_symphony_keys",
    "namespace_of",
    "nats_models",
    "node_finding",
    "node_of",
    "object_with_config",
    "on_delete_command",
    "one_sample",
    "origin_of",
    "overlap",
    "own_subjects",
    "owner_repair",
    "owners_after_stop",
    "peer_label",
    "plain_issuer",
    "pod_awaited_before",
    "pod_name_of",
    "pods_of",
    "possible_former_names",
    "ran_out_of_memory",
    "read_at",
    "rebuild",
    "refused_system_account",
    "remedy_from_advice",
    "remove_byte_order_mark",
    "remove_file",
    "replicas_with",
    "reported_at",
    "reported_streams",
    "require",
    "reserved_ui_port",
    "restrict_file",
    "retention",
    "returns_with_its_data",
    "route_addresses",
    "route_tls_key",
    "routes_between",
    "runs_without_server",
    "second_copies",
    "selects_all",
    "separated_nodes",
    "server_name_of",
    "server_versions",
    "setting_values",
    "shell_line",
    "started_at",
    "stateful_set_of",
    "store_in_use",
    "store_sharers",
    "stored_peers",
    "stored_replicated_streams",
    "stored_subjects",
    "timing",
    "tls_protections",
    "unit_faults",
    "unit_of",
    "unit_start",
    "unloaded_reservations",
    "unloaded_streams",
    "unready_seconds",
    "unusable_listeners",
    "upgrade_risks",
    "uses_service",
    "valid_key_paths",
    "values_in_use",
    "voters",
    "why_no_route_resolves",
    "with_blocker",
    "with_precondition",
    "with_rollout_costs",
    "with_wrong_name",
    "written_at",
    "written_by_doctor_clock",
]
