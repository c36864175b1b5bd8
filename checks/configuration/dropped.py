"""Edits that take away a port, TLS, JetStream, the account JWTs or the seeds of a running node (CF019)."""

from __future__ import annotations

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
    the seed of the operator or of the Symphony account. Its former values are unknown.

    What else it could be: you are moving a port, and have prepared the clients. Then use `symphony-doctor restart`.

    By hand: put the former value back. Correct the tool or the Secret that writes the file, too.

    Verify: `symphony-doctor run` shows no CF019.
    """
    yield from gaps_of(cluster, Kind.NATS_CONFIG)
    pending: dict[str, dict[str, DroppedSetting]] = {}
    in_effect: dict[str, dict[str, DroppedSetting]] = {}
    foreign_files = DataIdentity(cluster).foreign_files
    for node in cluster.nodes:
        separating = {setting.key for setting in separating_settings(cluster, node)}
        for setting in dropped_settings(cluster, node):
            is_whole_file = setting.key == setting.file  # CF001 reports that
            is_of_other_identity = setting.block == "identity" and node.name in foreign_files  # and ID008 this
            if setting.key not in separating and not is_whole_file and not is_of_other_identity:
                pending.setdefault(setting.key, {})[node.name] = setting
        for setting in lost_at_last_start(node):
            in_effect.setdefault(setting.key, {})[node.name] = setting
    for key, settings in in_effect.items():
        yield _in_effect(cluster, key, settings)
    for key, settings in pending.items():
        yield _pending(cluster, key, settings)


def _pending(cluster: Cluster, key: str, settings: Mapping[str, DroppedSetting]) -> Finding:
    first = next(iter(settings.values()))
    names = listing(settings)
    if first.block == "network":
        title = f"Nothing listens on {key} {first.written} of {names}, and symphony.config is newer than the start"
    elif first.block == "identity":
        title = f"symphony.config on {names} was written after the start, and has no valid {key}"
    elif first.is_block:
        title = f"nats.config on {names} has lost its {key} block, which the running server uses"
    elif first.written:
        title = f"{key} was changed from {first.in_use} to {first.written} in nats.config on {names}"
        if len({(setting.in_use, setting.written) for setting in settings.values()}) > 1:
            title = f"{key} was changed in nats.config on {names}"
    else:
        title = f"{key} was removed from nats.config on {names}; the running server uses it"
    finding = node_finding(
        title=title,
        detail=f"Do not restart {names} before you have checked the file. {_CONSEQUENCES[first.block]}",
        subject=Subject("setting", f"{first.file}/{key}"),
        evidence=_evidence(settings),
        remedies=(_put_back(key, settings), _keep(settings)),
        severity=Severity.ERROR if first.in_use and not first.written else None,
    )
    finding = _as_cause(cluster, finding, first)
    return _with_failed_pods(cluster, finding, next(iter(settings))) if first.block == "identity" else finding


def _with_failed_pods(cluster: Cluster, finding: Finding, running: str) -> Finding:
    """Add the pods that share symphony.config with the node ``running``, and crash for no other known reason."""
    origin = origin_of(cluster.node(running), "symphony.config")
    failed = []
    for node, pod in pods_of(cluster):
        has_ended = bool(pod.waiting) and pod.last_exit is not None and not pod.last_exit.out_of_memory
        if origin and origin_of(node, "symphony.config") == origin and has_ended and fatal_line(node) is None:
            failed.append(node.name)
    if not failed:
        return finding
    return replace(
        finding,
        detail=f"{finding.detail} The container of {listing(failed)} has the same file, and keeps ending.",
        nodes=(*finding.nodes, *failed),
        severity=Severity.ERROR,
        explains=(*finding.explains, *OF_ABSENT_SERVER),
    )


def _in_effect(cluster: Cluster, key: str, settings: Mapping[str, DroppedSetting]) -> Finding:
    first = next(iter(settings.values()))
    names = listing(settings)
    changes = {name: (SettingChange(key, "set", setting.in_use),) for name, setting in settings.items()}
    if first.written:
        title = f"{key} was changed from {first.in_use} to {first.written} on {names}"
        detail = "The new directory lacks the JWTs of accounts that have streams."
        remedy = edit("nats.config", settings, f"set {key} back to {first.in_use}", setting=changes)
    else:
        title = f"{names} {verb(len(settings), 'has', 'have')} started without the former {key} {first.in_use}"
        detail = "Browsers need a WebSocket port, and nats.config no longer has one."
        remedy = edit("nats.config", settings, f"restore the websocket block, which had port {first.in_use}")
    finding = node_finding(
        title=title,
        detail=detail,
        subject=Subject("setting", f"nats.config/former {key}"),
        evidence=_evidence(settings),
        remedies=remedy,
        severity=Severity.ERROR,
    )
    return _as_cause(cluster, finding, first)


def _evidence(settings: Mapping[str, DroppedSetting]) -> Iterator[EvidenceEntry]:
    for name, setting in settings.items():
        expected = f"{setting.key} {setting.in_use or 'as at the start'}"
        yield EvidenceEntry(name, setting.where, expected, setting.written or "not set")


def _as_cause(cluster: Cluster, finding: Finding, setting: DroppedSetting) -> Finding:
    """Put a finding above those of the checks that compare files, unless some node's file may still have the value."""
    for node in cluster.nodes:
        blocks = {lost.block for lost in (*dropped_settings(cluster, node), *lost_at_last_start(node))}
        if node.is_up and node.directory and setting.block not in blocks:
            return finding
    return replace(finding, is_independent=True, explains=_SYMPTOMS[setting.block])


def _put_back(key: str, settings: Mapping[str, DroppedSetting]) -> Remedy:
    """Return the remedy that restores the values in use, without a restart."""
    first = next(iter(settings.values()))
    if first.is_block or not first.in_use:
        what = f"the {key} block" if first.is_block else f"the former {key}"
        if first.block == "identity":
            what = f"the former identity, with the {key},"
        title = f"Restore {what} in {first.file} on {listing(settings)} from an earlier version of the file"
        steps = tuple(Edit((first.file,), node=name) for name in settings)
        return Remedy(title, steps, edit=f"restore {what} from an earlier version")
    changes = {name: SettingChange(key, "set", setting.in_use) for name, setting in settings.items()}
    edits = tuple(Edit(("nats.config",), change, node=name) for name, change in changes.items())
    values = {setting.in_use for setting in settings.values()}
    value_words = values.pop() if len(values) == 1 else "the value in use"
    remedy = Remedy(f"Set {key} back to {value_words} in nats.config on {listing(settings)}", edits)
    return with_action(remedy, is_choice=True)


def _keep(settings: Mapping[str, DroppedSetting]) -> Remedy:
    """Return the alternative for an intended edit. It has no command to paste, because it can cut off all clients."""
    title = f"Prepare the clients of {listing(settings)}, and load the edit with the `restart` command"
    return Remedy(title, (), is_alternative=True, condition="the edit is intended")
