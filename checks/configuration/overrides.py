"""Settings that a server does not take from its nats.config, so that neither an edit nor a restart changes them."""

from __future__ import annotations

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

    What else it could be: the option is intended, or Symphony sets the value itself. Then put the same value into
    nats.config. Or an included file was changed, or a file was replaced and has kept its former time.

    By hand: correct the command that starts the server, and then restart it. Keep a name under which the server has
    joined its cluster: with another one, it deletes its replicas.

    Verify: `symphony-doctor run -v` shows no CF018.
    """
    yield from gaps_of(cluster, Kind.NATS_CONFIG, Kind.SERVER)
    for node in cluster.nodes:
        for setting in effective.effective_settings(node).values():
            if _outlasts_restart(cluster, node, setting):
                is_cause = _is_cause(cluster, node, setting)
                if setting.differs or is_cause:
                    yield _finding(cluster, node, setting, is_cause=is_cause)


def _outlasts_restart(cluster: Cluster, node: Node, setting: effective.EffectiveSetting) -> bool:
    """Tell whether a value does not come from nats.config, and nothing shows that the next start drops it."""
    start = unit_start(node)
    if setting.option is not None:
        return start is None or (setting.option in start.declared.overrides and not unit_faults(cluster, node))
    if start is not None and (start.is_edited or start.outside_process is not None):
        return False
    if setting.key in _NAMES:
        return setting.origin is effective.Origin.START
    # the server spells routes in its own way, and the checks of identities compare the rest
    if setting.key in {*effective.MEMBERSHIP, effective.ROUTES}:
        return False
    # a copy of a directory can be outdated
    is_original = node.has_process or isinstance(node.pod, Seen)
    return setting.origin is effective.Origin.START or (setting.origin is effective.Origin.UNKNOWN and is_original)


def _values_of_peers(cluster: Cluster, node: Node, key: str) -> dict[str, effective.EffectiveSetting]:
    settings = {other.name: effective.effective_settings(other) for other in cluster.nodes if other is not node}
    return {name: by_key[key] for name, by_key in settings.items() if key in by_key}


def _is_cause(cluster: Cluster, node: Node, setting: effective.EffectiveSetting) -> bool:
    """Tell whether the faults that follow from a setting would end without its override."""
    peers = _values_of_peers(cluster, node, setting.key)
    alike = [name for name, other in peers.items() if other.value == setting.value]
    if setting.key == effective.SERVER_NAME:
        if not alike:
            return False
        has_name_in_file = setting.written is not None and setting.written.value == former_name(cluster, node.name)
        return has_name_in_file or renamed_nodes(cluster, setting.value, (node.name, *alike)) == [node.name]
    if setting.key == effective.CLUSTER_NAME:
        return not alike and len({other.value for other in peers.values()}) == 1
    return setting.is_raised_in_file


def _finding(cluster: Cluster, node: Node, setting: effective.EffectiveSetting, *, is_cause: bool) -> Finding:
    running, written = setting.shown
    if setting.option is not None:
        argument = f"{setting.option.option} {setting.option.value}"
        title = f"{node.name} runs with {setting.key} {running} from its command line"
        detail = f"The option {argument} replaces the setting of nats.config, which has {written}. {_NO_RESTART}"
        task = f"Remove {argument} from the command that starts {node.name}"
    elif setting.origin is effective.Origin.START:
        title = f"{node.name} runs with {setting.key} {running}, but its nats.config has {written}"
        detail = f"The server has loaded this file, so the value comes from {setting.origin.value}. {_NO_RESTART}"
        task = f"Remove what sets {setting.key} from the command that starts {node.name}"
    else:
        title = f"{node.name} runs with {setting.key} {running}, but its nats.config has {written}"
        detail = "The server may have loaded another file, or an earlier state of this file or of an included one."
        task = f"Make sure that the command that starts {node.name} reads {node.nats_config.where}"
    peers = _values_of_peers(cluster, node, setting.key).values()
    is_unusual = any(other.origin is effective.Origin.FILE for other in peers)
    where = setting.written.where if setting.written else node.nats_config.where
    finding = node_finding(
        title=title,
        detail=detail,
        subject=Subject("setting", f"{node.name}/{setting.key}"),
        evidence=EvidenceEntry(node.name, where, f"{setting.key} {written}", running),
        remedies=_remedy(cluster, node, setting, task, is_cause=is_cause),
        severity=None if is_unusual and unit_start(node) is None else Severity.INFO,
    )
    return replace(finding, explains=(setting.key,)) if is_cause else finding


def _remedy(cluster: Cluster, node: Node, setting: effective.EffectiveSetting, task: str, *, is_cause: bool) -> Remedy:
    """Return the ``task`` that ends an override, followed by the restart. A name that works is kept instead."""
    if setting.key in _NAMES and not is_cause:
        title = f"Keep the name in use: set {setting.key} to {setting.value} in nats.config on {node.name}"
        return replace(restore_setting(node, setting.key, setting.value), title=title, is_choice=True)
    following = restart((node.name,), "it then uses the value of nats.config")
    if setting.key == effective.SERVER_NAME:
        following = name_server(cluster, node.name)
    elif setting.key == effective.CLUSTER_NAME:
        usual = next(iter(_values_of_peers(cluster, node, setting.key).values())).value
        if setting.written is None or setting.written.value != usual:
            following = set_key((node.name,), setting.key, usual)
    steps = (ByHand(heading=task), *following.commands)
    return Remedy(
        task,
        steps,
        Risk.DISRUPTIVE,
        follow_ups=(*following.preconditions, following.title, *following.follow_ups),
        costs=following.costs,
    )
