"""The API for checks: the snapshot, the ``check`` decorator, and the types for findings and remedies.

A check is a generator function of the snapshot that yields findings and gaps::

    @check("ID001", name="operator-mismatch", severity=Severity.CRITICAL, needs=(Kind.OPERATOR,))
    def operator_mismatch(cluster: Cluster) -> Iterator[Finding | Gap]:
        \"\"\"Operators differ between nodes: split brain.\"\"\"

Keyword-only arguments with a number as default are thresholds that an inventory can set.
"""

from __future__ import annotations

import inspect
from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import TypeVar

from symphony_doctor.formats.logs.messages import store_reason
from symphony_doctor.formats.setting_comparison import SettingDifference, differences
from symphony_doctor.model.accounts import Account, AccountFile
from symphony_doctor.model.action import (
    Access,
    Action,
    ActionIO,
    ActionStep,
    Refusal,
    RepairFailed,
    RepairRefused,
    RepairUncertain,
)
from symphony_doctor.model.backups import Backups, BackupSummary, StreamBackup
from symphony_doctor.model.certificate import (
    Certificate,
    CertificateFile,
    Chain,
    Port,
    PortCertificate,
    RouteTrust,
    Signer,
)
from symphony_doctor.model.check import Because, Check, Parameter, RuleFunction, Same
from symphony_doctor.model.claims import Claim, ClaimKind
from symphony_doctor.model.client_path import ClientPath, PathSource, Protocol, Stage
from symphony_doctor.model.closed_connections import ClientConnection, Ending
from symphony_doctor.model.cluster import Cluster, ConfiguredRoute, HeldStream, Kind, Node
from symphony_doctor.model.command import (
    EDITOR,
    Command,
    Discard,
    Operation,
    SettingChange,
    path_argument,
)
from symphony_doctor.model.configuration import (
    ConfigPitfall,
    ConfigProblem,
    NatsConfig,
    RouteAddress,
    Setting,
    SymphonyConfig,
)
from symphony_doctor.model.container_files import keeps_name
from symphony_doctor.model.content_policy import ContentPolicy, PolicyDirective, PolicyKeyword, PolicyScope
from symphony_doctor.model.copies import ClusterReplicas, ReplicaChoice
from symphony_doctor.model.copy_comparison import ReplicaNumbers
from symphony_doctor.model.effective import configured_system_account
from symphony_doctor.model.evidence import NOT_ASKED, Evidence, EvidenceMissing, EvidenceState, Missing, Reason, Seen
from symphony_doctor.model.file_access import FileAccess
from symphony_doctor.model.finding import (
    EvidenceEntry,
    Finding,
    Gap,
    Remedy,
    Risk,
    Severity,
    Subject,
)
from symphony_doctor.model.identity import Flaw, Located, OperatorIdentity, Preloaded, SeedReference, Tier, Token
from symphony_doctor.model.instance import Instance
from symphony_doctor.model.jetstream import (
    Consumer,
    Delivery,
    Disk,
    JetStream,
    MetaGroup,
    MetaPeer,
    MetaView,
    Position,
    Replica,
    Responder,
    Store,
    Stream,
    StreamConfig,
    StreamDirectory,
    StreamListing,
    StreamState,
    UpstreamState,
    reported_accounts,
    unlisted_accounts,
)
from symphony_doctor.model.kubernetes import ContainerExit, IngressRoute, Pod, PodMount, PodService, Probe
from symphony_doctor.model.listeners import LOOPBACK_HOSTS, Listeners
from symphony_doctor.model.load_balancer import (
    Balancing,
    Forwarding,
    HandshakeBlocker,
    Layer,
    LoadBalancer,
    Pool,
    PoolServer,
    ProxyListener,
    ProxyTimeout,
    Service,
    TimeoutSetting,
    Wrapper,
)
from symphony_doctor.model.log import (
    NEW_META_GROUP,
    FatalLine,
    FatalReason,
    Log,
    LogEvent,
    LogKind,
    RepeatedLine,
    StartSettings,
)
from symphony_doctor.model.names import is_account_key, is_address
from symphony_doctor.model.oidc import Oidc
from symphony_doctor.model.policy import SYSTEM_BUCKETS, replicas_wanted
from symphony_doctor.model.probe import OidcProvider, ProbeBucket, ProbeClient, ProbeResults, ProbeStep
from symphony_doctor.model.quorum import Quorum, has_gateways, quorum_of
from symphony_doctor.model.raft import name_of_peer, peer_id
from symphony_doctor.model.restore_points import KeptStream, RestorePoint
from symphony_doctor.model.scaling_mark import ScalingNote, mark_in
from symphony_doctor.model.server import (
    ForeignServer,
    Greeting,
    Health,
    Listener,
    LostClient,
    Ping,
    RaftLog,
    Route,
    RouteConnection,
    RouteGreeting,
    Running,
    Server,
)
from symphony_doctor.model.services import AdvertisedAddress, ClusterInfo, Extension, Ui, UiAnswer
from symphony_doctor.model.sizes import format_size
from symphony_doctor.model.steps import (
    WAIT_HEALTHY,
    AnyStep,
    BackupLocation,
    ByHand,
    CopyConfiguration,
    CopyFiles,
    Doctor,
    Edit,
    Goal,
    Inspect,
    MakeDirectory,
    Move,
    MoveAside,
    Nats,
    NodePath,
    Pause,
    ReadLog,
    RemedyStep,
    Restart,
    Run,
    Start,
    Stop,
    Unit,
    Wait,
    on_each,
)
from symphony_doctor.model.stored_copy import Affected, BlockDamage, DamageKind, StoredCopies, StoredCopy
from symphony_doctor.model.traits import DamagedFiles, RequestEffect, Traits, default_link
from symphony_doctor.model.words import first_few, join_names, plural
from symphony_doctor.remedies.containers import pod_of, start_pod
from symphony_doctor.safety.chains import IncompleteChain, incomplete_chains
from symphony_doctor.safety.next_start import (
    SeparatingSetting,
    cannot_start,
    first_problem,
    missing_certificates,
    separating_settings,
)
from symphony_doctor.safety.node_store import StreamKey, former_system_account, held_streams, will_be_clustered
from symphony_doctor.safety.prediction import Prediction
from symphony_doctor.safety.preflight import Need, PreflightVerdict, Shortage, preflight_scaling, preflight_unmeasured

VERSION = 20
"""The API version. Each addition raises it, and nothing is removed. See docs/writing-a-check.md."""

Hands = ActionIO
"""The name of ``ActionIO`` in version 1."""

# the names up to version 19
Aside = BackupLocation
Copies = ClusterReplicas
Copy = ReplicaNumbers
Difference = SettingDifference
Mark = ScalingNote
Obstacle = HandshakeBlocker
State = EvidenceState
Step = ActionStep
Verdict = PreflightVerdict
Vote = ReplicaChoice
size_words = format_size

T = TypeVar("T")


def check(
    code: str,
    *,
    name: str,
    severity: Severity,
    needs: Iterable[Kind],
    explained_by: Iterable[Because] = (),
    transient: bool = False,
    protects_data: bool = False,
    compares: bool = False,
    repairs_start: bool = False,
    must_last: bool = False,
    is_fallback: bool = False,
    symptom: str = "",
    link: str = "",
    affects_requests: RequestEffect = RequestEffect.POSSIBLE,
    from_damaged_files: DamagedFiles = DamagedFiles.NONE,
) -> Callable[[RuleFunction], Check]:
    """Turn a function into a ``Check``. Nothing is registered: the loader finds the checks of a module.

    Set ``transient`` if the findings are normal for some minutes while a cluster starts. ``protects_data`` lists its
    findings before all others. A check that ``compares`` nodes cannot pass on only some of them. With
    ``repairs_start``, its remedies may restart a node whose configuration or certificate is wrong. With
    ``must_last``, a finding makes the doctor take a second sample, and counts only if that shows it too. With
    ``is_fallback``, a finding is dropped if another one explains it, or is about the same stream or account. With a
    ``symptom`` such as ``streams have no leader``, reports show three or more unexplained findings as one.

    `why` shows the findings at their ``link``: ``account``, ``stream``, ``mirror``, ``consumer``, ``client`` or
    ``servers``. The default is ``servers``, except in the families AC, JS and CO. ``affects_requests`` says how such a
    finding can affect the requests of clients. With ``from_damaged_files``, a finding gets the repair of such files as
    a remedy, if its node has that damage.

    Raises ``ValueError`` for invalid metadata, which the doctor reports as a broken plugin.
    """

    def decorate(function: RuleFunction) -> Check:
        """Build the check. The function's docstring is its explanation, and the first line its title."""
        docstring = inspect.getdoc(function) or ""
        first_line, _, _ = docstring.partition("\n")
        return Check(
            code=code,
            name=name,
            severity=severity,
            needs=tuple(needs),
            explained_by=tuple(explained_by),
            function=function,
            title=first_line.rstrip("."),
            explanation=docstring,
            parameters=_thresholds(function),
            transient=transient,
            protects_data=protects_data,
            compares=compares,
            repairs_start=repairs_start,
            must_last=must_last,
            is_fallback=is_fallback,
            symptom=symptom,
            traits=Traits(link or default_link(str(code)), affects_requests, from_damaged_files),
        )

    return decorate


def _thresholds(function: RuleFunction) -> tuple[Parameter, ...]:
    """Return the thresholds of a check, which are its keyword-only arguments."""
    # a decorator leaves attributes on a function, and can hide its real signature
    if inspect.isfunction(function) and not function.__code__.co_kwonlyargcount and not vars(function):
        return ()  # the usual case; inspect.signature would take longer than the rest of the import
    return tuple(
        Parameter(parameter.name, parameter.default)
        for parameter in inspect.signature(function).parameters.values()
        if parameter.kind is inspect.Parameter.KEYWORD_ONLY
    )


def known(cluster: Cluster, read: Callable[[Node], Evidence[T]]) -> tuple[dict[str, Seen[T]], tuple[Gap, ...]]:
    """Read one kind of evidence from every node. Return the values by node, and a gap for each unknown one.

    A partly unknown value (``Seen.lacking``) is returned both as a value and as a gap. A value that is known to be
    absent is in neither. A check about absence must read that evidence from the node directly.
    """
    values: dict[str, Seen[T]] = {}
    gaps: list[Gap] = []
    for node in cluster.nodes:
        evidence = read(node)
        if isinstance(evidence, Seen):
            values[node.name] = evidence
            if evidence.lacking is not None:
                gaps.append(Gap(node.name, evidence.lacking))
        elif not evidence.is_absence:
            gaps.append(Gap(node.name, evidence))
    return values, tuple(gaps)


def groups(values: dict[str, Seen[T]], key: Callable[[T], object]) -> list[tuple[str, ...]]:
    """Group the names of nodes whose values have the same ``key``: the largest group first, then by name."""
    by_value: dict[object, list[str]] = {}
    for node, seen in values.items():
        by_value.setdefault(key(seen.value), []).append(node)
    return sorted((tuple(nodes) for nodes in by_value.values()), key=lambda nodes: (-len(nodes), nodes))


__all__ = [
    "EDITOR",
    "LOOPBACK_HOSTS",
    "NEW_META_GROUP",
    "NOT_ASKED",
    "SYSTEM_BUCKETS",
    "VERSION",
    "WAIT_HEALTHY",
    "Access",
    "Account",
    "AccountFile",
    "Action",
    "ActionIO",
    "ActionStep",
    "AdvertisedAddress",
    "Affected",
    "AnyStep",
    "Aside",
    "BackupLocation",
    "BackupSummary",
    "Backups",
    "Balancing",
    "Because",
    "BlockDamage",
    "ByHand",
    "Certificate",
    "CertificateFile",
    "Chain",
    "Check",
    "Claim",
    "ClaimKind",
    "ClientConnection",
    "ClientPath",
    "Cluster",
    "ClusterInfo",
    "ClusterReplicas",
    "Command",
    "ConfigPitfall",
    "ConfigProblem",
    "ConfiguredRoute",
    "Consumer",
    "ContainerExit",
    "ContentPolicy",
    "Copies",
    "Copy",
    "CopyConfiguration",
    "CopyFiles",
    "DamageKind",
    "DamagedFiles",
    "Delivery",
    "Difference",
    "Discard",
    "Disk",
    "Doctor",
    "Edit",
    "Ending",
    "Evidence",
    "EvidenceEntry",
    "EvidenceMissing",
    "EvidenceState",
    "Extension",
    "FatalLine",
    "FatalReason",
    "FileAccess",
    "Finding",
    "Flaw",
    "ForeignServer",
    "Forwarding",
    "Gap",
    "Goal",
    "Greeting",
    "Hands",
    "HandshakeBlocker",
    "Health",
    "HeldStream",
    "IncompleteChain",
    "IngressRoute",
    "Inspect",
    "Instance",
    "Iterable",
    "Iterator",
    "JetStream",
    "KeptStream",
    "Kind",
    "Layer",
    "Listener",
    "Listeners",
    "LoadBalancer",
    "Located",
    "Log",
    "LogEvent",
    "LogKind",
    "LostClient",
    "MakeDirectory",
    "Mapping",
    "Mark",
    "MetaGroup",
    "MetaPeer",
    "MetaView",
    "Missing",
    "Move",
    "MoveAside",
    "Nats",
    "NatsConfig",
    "Need",
    "Node",
    "NodePath",
    "Obstacle",
    "Oidc",
    "OidcProvider",
    "Operation",
    "OperatorIdentity",
    "PathSource",
    "Pause",
    "Ping",
    "Pod",
    "PodMount",
    "PodService",
    "PolicyDirective",
    "PolicyKeyword",
    "PolicyScope",
    "Pool",
    "PoolServer",
    "Port",
    "PortCertificate",
    "Position",
    "Prediction",
    "PreflightVerdict",
    "Preloaded",
    "Probe",
    "ProbeBucket",
    "ProbeClient",
    "ProbeResults",
    "ProbeStep",
    "Protocol",
    "ProxyListener",
    "ProxyTimeout",
    "Quorum",
    "RaftLog",
    "ReadLog",
    "Reason",
    "Refusal",
    "Remedy",
    "RemedyStep",
    "RepairFailed",
    "RepairRefused",
    "RepairUncertain",
    "RepeatedLine",
    "Replica",
    "ReplicaChoice",
    "ReplicaNumbers",
    "RequestEffect",
    "Responder",
    "Restart",
    "RestorePoint",
    "Risk",
    "Route",
    "RouteAddress",
    "RouteConnection",
    "RouteGreeting",
    "RouteTrust",
    "Run",
    "Running",
    "Same",
    "ScalingNote",
    "SeedReference",
    "Seen",
    "SeparatingSetting",
    "Server",
    "Service",
    "Setting",
    "SettingChange",
    "SettingDifference",
    "Severity",
    "Shortage",
    "Signer",
    "Stage",
    "Start",
    "StartSettings",
    "State",
    "Step",
    "Stop",
    "Store",
    "StoredCopies",
    "StoredCopy",
    "Stream",
    "StreamBackup",
    "StreamConfig",
    "StreamDirectory",
    "StreamKey",
    "StreamListing",
    "StreamState",
    "Subject",
    "SymphonyConfig",
    "Tier",
    "TimeoutSetting",
    "Token",
    "Ui",
    "UiAnswer",
    "Unit",
    "UpstreamState",
    "Verdict",
    "Vote",
    "Wait",
    "Wrapper",
    "cannot_start",
    "check",
    "configured_system_account",
    "differences",
    "first_few",
    "first_problem",
    "format_size",
    "former_system_account",
    "groups",
    "has_gateways",
    "held_streams",
    "incomplete_chains",
    "is_account_key",
    "is_address",
    "join_names",
    "keeps_name",
    "known",
    "mark_in",
    "missing_certificates",
    "name_of_peer",
    "on_each",
    "path_argument",
    "peer_id",
    "plural",
    "pod_of",
    "preflight_scaling",
    "preflight_unmeasured",
    "quorum_of",
    "replicas_wanted",
    "reported_accounts",
    "separating_settings",
    "size_words",
    "start_pod",
    "store_reason",
    "unlisted_accounts",
    "will_be_clustered",
]
