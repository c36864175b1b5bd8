"""Edits that take away a port, TLS, JetStream, the account JWTs or the seeds of a running node (CF019)."""

from __future__ import annotations

from collections.abc import Collection

from msgspec.structs import replace
from symphony_doctor.api import (
    Cluster,
    Edit,
    EvidenceEntry,
    Finding,
    Gap,
    Iterator,
    Kind,
    Mapping,
    Node,
    Pod,
    Remedy,
    RequestEffect,
    SettingChange,
    Severity,
    Subject,
    check,
    separating_settings,
)
from symphony_doctor.internal_api import (
    DataIdentity,
    DroppedSetting,
    dropped_settings,
    gaps_of,
    lost_at_last_start,
    node_finding,
    origin_of,
    pods_of,
)

from ..common.causes import DIVIDED, on_same_node
from ..common.failure_causes import fatal_line
from ..common.pods import OF_ABSENT_SERVER
from ..common.wording import listing, verb
from ..remedies.commands import edit, with_action

_CONSEQUENCES = {
    "": "Clients would no longer reach the node at its present address.",
    "websocket": "Browsers would no longer reach the node at its present address.",
    "cluster": "The node would lose its routes to the others.",
    "tls": "Clients that require TLS would be unable to connect.",
    "jetstream": "The node would serve no streams.",
    "resolver": "The node would lack the JWTs of its users, and refuse them.",
    "network": "If the port was changed, browsers would no longer reach the node at its present address.",
    "identity": "Symphony may be unable to start without it.",
}
"""By block: what a start without the setting does."""

_SYMPTOMS = {
    "": ("CF007", "CF015"),
    "websocket": ("CF015",),
    "cluster": ("CF015", "RT002"),
    "tls": ("RT007",),
    "jetstream": ("CF002",),
    "resolver": ("AC001", "AC005", "CF004", "SV004", "JS002", "JS003", "JS004"),
    "network": ("UI001", "CF007", "CF015"),
    "identity": ("ID005",),
}
"""By block: the checks that report the same edit, but know no value to put back."""

_COMPARISONS = on_same_node("CF001", "CF002", "CF007", "CF008", "CF009", "CF014", "CF015", "RT002", "RT007")
"""The checks that repair a file from those of the other nodes."""


@check(
    "CF019",
    name="setting-dropped",
    severity=Severity.WARNING,
    needs=(Kind.NATS_CONFIG,),
    explained_by=(*DIVIDED, *_COMPARISONS),
    affects_requests=RequestEffect.NONE,
    repairs_start=True,
)
def setting_dropped(cluster: Cluster) -> Iterator[Finding | Gap]:
    """An edit takes away a port, TLS, JetStream, the account JWTs or the seeds of a running node.

    What it means: the server keeps working until it restarts. Then clients or the other nodes no longer reach it, or
    it serves no streams. If a tool has written the edit to all nodes, no file has the former value. Until you decide,
    `fix` and `credentials` restart none of these nodes.

    How it is seen: nats.config was written after the server started. It lacks the address of a client, WebSocket or
    route port, the tls block, JetStream, or the directory with the account JWTs. The server reports the value in use,
    or has logged it at its start. An edit that makes a server like most others is not reported. After a restart, the
    log still shows a lost WebSocket port, and a former directory of the JWTs.
    A symphony.config that was written after the start counts if nothing listens on its network.uiport, or if it lacks
    the seed of the operator or of the Symphony account. Its former values are unknown. As Symphony may keep its seeds
    in another form, one counts as lost only if some file has a seed that the doctor recognises, or the JWTs are gone.

    What else it could be: you are moving a port, and have prepared the clients. Then use `symphony-doctor restart`.

    By hand: put the former value back. Correct the tool or the Secret that writes the file, too.

    Verify: `symphony-doctor run` shows no CF019.
    """
    yield from gaps_of(cluster, Kind.NATS_CONFIG)
    # both by key, and then by node
    lost_at_next_start: dict[str, dict[str, DroppedSetting]] = {}
    lost_already: dict[str, dict[str, DroppedSetting]] = {}
    nodes_with_foreign_files = DataIdentity(cluster).foreign_files
    for node in cluster.nodes:
        for setting in _pending_losses(cluster, node, has_foreign_files=node.name in nodes_with_foreign_files):
            lost_at_next_start.setdefault(setting.key, {})[node.name] = setting
        for setting in lost_at_last_start(node):
            lost_already.setdefault(setting.key, {})[node.name] = setting
    for key, settings in lost_already.items():
        yield _effective_loss_finding(cluster, key, settings)
    for key, settings in lost_at_next_start.items():
        yield _pending_loss_finding(cluster, key, settings)


def _pending_losses(cluster: Cluster, node: Node, *, has_foreign_files: bool) -> Iterator[DroppedSetting]:
    """Yield the settings that a node will lose at its next start, except those that another check reports."""
    separating_keys = {setting.key for setting in separating_settings(cluster, node)}
    for setting in dropped_settings(cluster, node):
        if setting.key in separating_keys:
            continue  # CF014 reports an edit that cuts a node off its cluster
        if setting.key == setting.file:
            continue  # the whole file is unusable, which CF001 reports
        if setting.block == "identity" and has_foreign_files:
            continue  # ID008 reports a node whose files have another identity than its data
        yield setting


def _pending_loss_finding(cluster: Cluster, key: str, settings: Mapping[str, DroppedSetting]) -> Finding:
    """Return the finding for a setting that running nodes will lose at their next start. ``settings`` are by node.

    ``in_use`` is the value of the running server, and ``written`` the one in the edited file. The finding is an
    error if a value in use was removed, and a warning otherwise.
    """
    first_node, first_setting = next(iter(settings.items()))
    was_removed = first_setting.in_use and not first_setting.written
    consequence = _CONSEQUENCES[first_setting.block]
    finding = node_finding(
        title=_pending_loss_title(key, settings),
        detail=f"Do not restart {listing(settings)} before you have checked the file. {consequence}",
        subject=Subject("setting", f"{first_setting.file}/{key}"),
        evidence=_evidence(settings),
        remedies=(_put_back_remedy(key, settings), _keep_edit_remedy(settings)),
        severity=Severity.ERROR if was_removed else None,
    )
    finding = _as_root_cause(cluster, finding, first_setting)  # it may explain other findings about the same edit
    is_identity_in_symphony_config = first_setting.block == "identity"
    if is_identity_in_symphony_config:
        # a pod that has started with this file already may be crashing because of it
        return _with_failed_pods(cluster, finding, first_node)
    return finding


def _pending_loss_title(key: str, settings: Mapping[str, DroppedSetting]) -> str:
    """Describe the edit that has taken ``key`` away from the nodes in ``settings``, which are by node.

    ``in_use`` is the value of the running server, and ``written`` the one in the file, if any. The blocks "network"
    and "identity" are in symphony.config; all others are in nats.config.
    """
    first_setting = next(iter(settings.values()))
    names = listing(settings)
    written = first_setting.written
    if first_setting.block == "network":
        return f"Nothing listens on {key} {written} of {names}, and symphony.config is newer than the start"
    if first_setting.block == "identity":
        return f"symphony.config on {names} was written after the start, and has no valid {key}"
    if first_setting.is_block:
        return f"nats.config on {names} has lost its {key} block, which the running server uses"
    if not written:
        return f"{key} was removed from nats.config on {names}; the running server uses it"
    distinct_changes = {(setting.in_use, setting.written) for setting in settings.values()}
    if len(distinct_changes) > 1:
        return f"{key} was changed in nats.config on {names}"
    return f"{key} was changed from {first_setting.in_use} to {written} in nats.config on {names}"


def _with_failed_pods(cluster: Cluster, finding: Finding, running_node: str) -> Finding:
    """Extend a finding to the pods that share symphony.config with ``running_node``, and crash for no known reason.

    If there are such pods, the finding becomes an error, and explains why their servers are absent.
    """
    # the ConfigMap or Secret that provides the file, if any
    origin = origin_of(cluster.node(running_node), "symphony.config")
    failed_nodes = []
    for node, pod in pods_of(cluster):
        shares_file = origin and origin_of(node, "symphony.config") == origin
        if shares_file and _crashes_for_unknown_reason(node, pod):
            failed_nodes.append(node.name)
    if not failed_nodes:
        return finding
    return replace(
        finding,
        detail=f"{finding.detail} The container of {listing(failed_nodes)} has the same file, and keeps ending.",
        nodes=(*finding.nodes, *failed_nodes),
        severity=Severity.ERROR,
        explains=(*finding.explains, *OF_ABSENT_SERVER),  # the checks that report the symptoms of a stopped server
    )


def _crashes_for_unknown_reason(node: Node, pod: Pod) -> bool:
    """Tell whether a pod waits to restart after a crash that neither its memory limit nor its log explains."""
    if not pod.waiting or pod.last_exit is None:
        return False
    return not pod.last_exit.out_of_memory and fatal_line(node) is None


def _effective_loss_finding(cluster: Cluster, key: str, settings: Mapping[str, DroppedSetting]) -> Finding:
    """Return the error for a setting that nodes have lost at their last start. ``settings`` are by node.

    ``in_use`` is the value of the previous run, and ``written`` the one in the file, if any. The log shows two such
    losses: the directory of the account JWTs was changed (the file has a new value), or the WebSocket port was
    removed (it has none).
    """
    first_setting = next(iter(settings.values()))
    names = listing(settings)
    changes = {name: (SettingChange(key, "set", setting.in_use),) for name, setting in settings.items()}
    has_new_directory = bool(first_setting.written)
    if has_new_directory:
        title = f"{key} was changed from {first_setting.in_use} to {first_setting.written} on {names}"
        detail = "The new directory lacks the JWTs of accounts that have streams."
        remedy = edit("nats.config", settings, f"set {key} back to {first_setting.in_use}", setting=changes)
    else:
        title = f"{names} {verb(len(settings), 'has', 'have')} started without the former {key} {first_setting.in_use}"
        detail = "Browsers need a WebSocket port, and nats.config no longer has one."
        remedy = edit("nats.config", settings, f"restore the websocket block, which had port {first_setting.in_use}")
    finding = node_finding(
        title=title,
        detail=detail,
        subject=Subject("setting", f"nats.config/former {key}"),
        evidence=_evidence(settings),
        remedies=remedy,
        severity=Severity.ERROR,
    )
    # if all running nodes have lost the setting, this finding explains the others about the same edit
    return _as_root_cause(cluster, finding, first_setting)


def _evidence(settings: Mapping[str, DroppedSetting]) -> Iterator[EvidenceEntry]:
    for name, setting in settings.items():
        expected = f"{setting.key} {setting.in_use or 'as at the start'}"
        yield EvidenceEntry(name, setting.where, expected, setting.written or "not set")


def _as_root_cause(cluster: Cluster, finding: Finding, setting: DroppedSetting) -> Finding:
    """Make a finding the cause of the other findings about the same edit, if every running node has lost the block.

    If the file of some node may still have the value, the finding stays as it is: the checks that compare files can
    then repair from that file.
    """
    for node in cluster.nodes:
        lost_blocks = {lost.block for lost in (*dropped_settings(cluster, node), *lost_at_last_start(node))}
        may_have_value = node.is_up and node.directory and setting.block not in lost_blocks
        if may_have_value:
            return finding
    return replace(finding, is_independent=True, explains=_SYMPTOMS[setting.block])


def _put_back_remedy(key: str, settings: Mapping[str, DroppedSetting]) -> Remedy:
    """Return the remedy that writes the values in use back into the files. It needs no restart.

    The doctor cannot rebuild a whole block or a value that it does not know. These need an earlier version of the file.
    """
    first_setting = next(iter(settings.values()))
    if first_setting.is_block or not first_setting.in_use:
        return _restore_earlier_version_remedy(key, first_setting, settings)
    changes = {name: SettingChange(key, "set", setting.in_use) for name, setting in settings.items()}
    edits = tuple(Edit(("nats.config",), change, node=name) for name, change in changes.items())
    values = {setting.in_use for setting in settings.values()}
    value_text = values.pop() if len(values) == 1 else "the value in use"
    remedy = Remedy(f"Set {key} back to {value_text} in nats.config on {listing(settings)}", edits)
    return with_action(remedy, is_choice=True)  # `fix` can make these edits, but only if the operator selects them


def _restore_earlier_version_remedy(key: str, setting: DroppedSetting, nodes: Collection[str]) -> Remedy:
    """Return the remedy in which the operator copies a lost setting from an earlier version of the file."""
    if setting.block == "identity":
        lost_part = f"the former identity, with the {key},"
    elif setting.is_block:
        lost_part = f"the {key} block"
    else:
        lost_part = f"the former {key}"
    title = f"Restore {lost_part} in {setting.file} on {listing(nodes)} from an earlier version of the file"
    steps = tuple(Edit((setting.file,), node=name) for name in nodes)
    return Remedy(title, steps, edit=f"restore {lost_part} from an earlier version")


def _keep_edit_remedy(settings: Mapping[str, DroppedSetting]) -> Remedy:
    """Return the alternative for an intended edit. It has no command to paste, because it can cut off all clients."""
    title = f"Prepare the clients of {listing(settings)}, and load the edit with the `restart` command"
    return Remedy(title, (), is_alternative=True, condition="the edit is intended")
