"""Settings that a server does not take from its nats.config, so that neither an edit nor a restart changes them."""

from __future__ import annotations

from typing import NamedTuple

from msgspec.structs import replace
from symphony_doctor.api import (
    ByHand,
    Cluster,
    EvidenceEntry,
    Finding,
    Gap,
    Iterator,
    Kind,
    Node,
    Remedy,
    Risk,
    Seen,
    Severity,
    Subject,
    check,
)
from symphony_doctor.internal_api import (
    effective,
    gaps_of,
    node_finding,
    one_sample,
    unit_faults,
    unit_start,
)

from ..common.causes import DIVIDED, on_same_node
from ..common.former_names import former_name, renamed_nodes
from ..remedies.commands import restart, set_key
from ..remedies.names import name_server
from ..remedies.settings import restore_setting

_NO_RESTART = "A restart alone changes nothing."
_NAMES = (effective.SERVER_NAME, effective.CLUSTER_NAME)


@one_sample("only an operator changes a setting")
@check(
    "CF018",
    name="setting-overridden",
    severity=Severity.WARNING,
    needs=(Kind.NATS_CONFIG, Kind.SERVER),
    explained_by=(*DIVIDED, *on_same_node("CF001", "DL003")),
    repairs_start=True,
)
def setting_overridden(cluster: Cluster) -> Iterator[Finding | Gap]:
    """A server runs with another value than its nats.config has, although the file is older than its start.

    What it means: an option of the command line replaces the setting, or the server has loaded another file. An edit of
    nats.config does not change that, and neither does a restart.

    How it is seen: the doctor compares the names, ports and limits that a server reports with its nats.config, and with
    the arguments of its process. Without the system account, it compares only the names. The finding is information if
    nothing follows from it, and no other node takes this setting from its file. CF016 and CF017 report the options of a
    systemd unit.

    What else it could be: the option is intended. Then put the same value into nats.config. Or an included file was
    changed, or a file was replaced and has kept its former time. A value that Symphony sets itself is not reported.

    By hand: correct the command that starts the server, and then restart it. Keep a name under which the server has
    joined its cluster: with another one, it deletes its replicas.

    Verify: `symphony-doctor run -v` shows no CF018.
    """
    yield from gaps_of(cluster, Kind.NATS_CONFIG, Kind.SERVER)
    for node in cluster.nodes:
        for setting in effective.effective_settings(node).values():
            # the value comes from outside nats.config, and a restart would bring it back
            if _outlasts_restart(cluster, node, setting):
                # the override itself causes faults, for example by giving two servers one name
                is_cause = _causes_faults(cluster, node, setting)
                # ``differs`` compares the running value with that in nats.config
                if setting.differs or is_cause:
                    yield _override_finding(cluster, node, setting, is_cause=is_cause)


def _outlasts_restart(cluster: Cluster, node: Node, setting: effective.EffectiveSetting) -> bool:
    """Tell whether a server has a value from outside its nats.config, and will probably have it after a restart too.

    If the systemd unit is wrong, edited or not in use, the result is false, because the checks of the unit (CF016 and
    CF017) report those cases.
    """
    unit = unit_start(node)
    if setting.option is not None:
        # the value comes from an option of the command line, which stays unless the unit lacks it or needs a correction
        return unit is None or (setting.option in unit.declared.overrides and not unit_faults(cluster, node))
    # the unit was edited since the start, or the server was started by hand, so the next start may drop the value
    next_start_differs = unit is not None and (unit.is_edited or unit.outside_process is not None)
    if next_start_differs:
        return False
    # no option is seen to set the value, so it counts only if other evidence shows that the start overrides the file
    return _is_invisible_override(node, setting)


def _is_invisible_override(node: Node, setting: effective.EffectiveSetting) -> bool:
    """Tell whether a running value overrides nats.config, although no option of the command line is seen to set it.

    The origin ``START`` proves that: the server has started with this very file, and still has another value.
    """
    comes_from_start_command = setting.origin is effective.SettingOrigin.START
    is_server_or_cluster_name = setting.key in _NAMES
    if is_server_or_cluster_name:
        return comes_from_start_command
    # Routes do not count, because the server spells them in its own way. Neither do the operator, the system account
    # and TLS on the routes, which the checks of identities compare.
    if setting.key in {*effective.MEMBERSHIP, effective.ROUTES}:
        return False
    # a copy of the node's directory can be outdated, so an unexplained difference counts only in the original
    is_original_directory = node.has_process or isinstance(node.pod, Seen)
    return comes_from_start_command or (setting.origin is effective.SettingOrigin.UNKNOWN and is_original_directory)


def _settings_of_peers(cluster: Cluster, node: Node, key: str) -> dict[str, effective.EffectiveSetting]:
    settings = {other.name: effective.effective_settings(other) for other in cluster.nodes if other is not node}
    return {name: by_key[key] for name, by_key in settings.items() if key in by_key}


def _causes_faults(cluster: Cluster, node: Node, setting: effective.EffectiveSetting) -> bool:
    """Tell whether an overridden setting causes faults that would end without the override.

    It does if it gives the node the server name of another node, gives only this node another cluster name, or keeps
    a limit below the value in nats.config.
    """
    peer_settings = _settings_of_peers(cluster, node, setting.key)
    peers_with_same_value = [name for name, other in peer_settings.items() if other.value == setting.value]
    if setting.key == effective.SERVER_NAME:
        return _has_taken_name_of_peer(cluster, node, setting, peers_with_same_value)
    if setting.key == effective.CLUSTER_NAME:
        peers_agree = len({other.value for other in peer_settings.values()}) == 1
        return peers_agree and not peers_with_same_value
    return setting.is_raised_in_file


def _has_taken_name_of_peer(
    cluster: Cluster, node: Node, server_name: effective.EffectiveSetting, peers_with_same_name: list[str]
) -> bool:
    """Tell whether a node shares its server name with a peer, and is the one of them that had another name before.

    That is proven if its nats.config still contains its former name. It is also proven if the stores, logs and routes
    show a former name for this node and for none of those peers.
    """
    if not peers_with_same_name:
        return False
    if server_name.written is not None and server_name.written.value == former_name(cluster, node.name):
        return True
    return renamed_nodes(cluster, server_name.value, (node.name, *peers_with_same_name)) == [node.name]


def _override_finding(cluster: Cluster, node: Node, setting: effective.EffectiveSetting, *, is_cause: bool) -> Finding:
    """Return the finding for a setting that a server does not take from its nats.config.

    It is a warning if another node takes this setting from its file, and no known systemd unit declares the override.
    Otherwise it is information. With ``is_cause``, it explains the findings that follow from the setting.
    """
    running, written = setting.shown
    texts = _describe_override(node, setting)
    peer_settings = _settings_of_peers(cluster, node, setting.key).values()
    is_unusual = any(other.origin is effective.SettingOrigin.FILE for other in peer_settings)
    where = setting.written.where if setting.written else node.nats_config.where
    finding = node_finding(
        title=texts.title,
        detail=texts.detail,
        subject=Subject("setting", f"{node.name}/{setting.key}"),
        evidence=EvidenceEntry(node.name, where, f"{setting.key} {written}", running),
        remedies=_end_override_remedy(cluster, node, setting, texts.task, is_cause=is_cause),
        # ``None`` keeps the severity of the check, a warning
        severity=None if is_unusual and unit_start(node) is None else Severity.INFO,
    )
    return replace(finding, explains=(setting.key,)) if is_cause else finding


class _OverrideTexts(NamedTuple):
    """The title and the detail of a finding, and the task with which the operator ends the override."""

    title: str
    detail: str
    task: str


def _describe_override(node: Node, setting: effective.EffectiveSetting) -> _OverrideTexts:
    """Describe where a value comes from: a known option, another part of the start command, or perhaps another file."""
    running, written = setting.shown
    if setting.option is not None:
        argument = f"{setting.option.option} {setting.option.value}"
        title = f"{node.name} runs with {setting.key} {running} from its command line"
        detail = f"The option {argument} replaces the setting of nats.config, which has {written}. {_NO_RESTART}"
        task = f"Remove {argument} from the command that starts {node.name}"
    elif setting.origin is effective.SettingOrigin.START:
        title = f"{node.name} runs with {setting.key} {running}, but its nats.config has {written}"
        detail = f"The server has loaded this file, so the value comes from {setting.origin.value}. {_NO_RESTART}"
        task = f"Remove what sets {setting.key} from the command that starts {node.name}"
    else:
        title = f"{node.name} runs with {setting.key} {running}, but its nats.config has {written}"
        detail = "The server may have loaded another file, or an earlier state of this file or of an included one."
        task = f"Make sure that the command that starts {node.name} reads {node.nats_config.where}"
    return _OverrideTexts(title, detail, task)


def _end_override_remedy(
    cluster: Cluster, node: Node, setting: effective.EffectiveSetting, task: str, *, is_cause: bool
) -> Remedy:
    """Return the remedy in which the operator ends an override with ``task``, and then restarts the node.

    A server name or cluster name that causes no fault is written into nats.config instead. A server that starts under
    another name than it has joined with deletes its replicas.
    """
    if setting.key in _NAMES and not is_cause:
        title = f"Keep the name in use: set {setting.key} to {setting.value} in nats.config on {node.name}"
        return replace(restore_setting(node, setting.key, setting.value), title=title, is_choice=True)
    # the steps of this restart become the follow-ups of the operator's task
    afterwards = _restart_with_right_value(cluster, node, setting)
    return Remedy(
        task,
        (ByHand(heading=task), *afterwards.commands),
        Risk.DISRUPTIVE,
        follow_ups=(*afterwards.preconditions, afterwards.title, *afterwards.follow_ups),
        costs=afterwards.costs,
    )


def _restart_with_right_value(cluster: Cluster, node: Node, setting: effective.EffectiveSetting) -> Remedy:
    """Return the remedy that restarts a node without its override. It first corrects a wrong name in nats.config."""
    if setting.key == effective.SERVER_NAME:
        return name_server(cluster, node.name)
    if setting.key == effective.CLUSTER_NAME:
        # a cluster name is only replaced if all peers agree on theirs
        setting_of_peer = next(iter(_settings_of_peers(cluster, node, setting.key).values()))
        if setting.written is None or setting.written.value != setting_of_peer.value:
            return set_key((node.name,), setting.key, setting_of_peer.value)
    return restart((node.name,), "it then uses the value of nats.config")
