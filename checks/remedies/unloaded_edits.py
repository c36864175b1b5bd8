"""Remedies for an edit of nats.config that a server has not loaded: a restart applies it, also if it is a mistake."""

from __future__ import annotations

from msgspec.structs import replace
from symphony_doctor.api import Cluster, Edit, Kind, Node, Remedy, SettingChange
from symphony_doctor.internal_api import effective

from ..common.unread import read_first
from ..common.wording import listing
from .commands import DURATION, restart, with_action


def load_or_revert(cluster: Cluster, node: Node, *, is_refused: bool) -> tuple[Remedy, ...]:
    """Return the remedies for an edit of nats.config that a server has not loaded: normally just a restart.

    If the edit looks like a mistake, reverting it comes first, and the restart is the alternative. It looks so if it
    gives an implausible value to a setting on which all servers agree. If the server has refused to reload the file
    (``is_refused``), any implausible value is enough, and so is an edit whose settings are unknown.
    """
    load = restart((node.name,), "it then loads nats.config")
    pending = effective.pending_settings(node)
    implausible = [setting for setting in pending if not _is_plausible(cluster, node, setting)]
    if is_refused:
        looks_like_mistake = bool(implausible) or not pending
    else:
        looks_like_mistake = any(_is_used_by_all_peers(cluster, node, setting) for setting in implausible)
    if not looks_like_mistake:
        return (load,)

    read_other_files = read_first(cluster, Kind.NATS_CONFIG, "whether the edit is a mistake")
    return (
        *read_other_files,
        revert_edit(node, implausible),
        replace(load, condition="the edit is intended", is_alternative=True),
    )


def _setting_on_peers(cluster: Cluster, node: Node, key: str) -> list[effective.EffectiveSetting]:
    settings = (effective.effective_settings(peer).get(key) for peer in cluster.nodes if peer is not node)
    return [setting for setting in settings if setting is not None]


def _is_plausible(cluster: Cluster, node: Node, setting: effective.EffectiveSetting) -> bool:
    """Tell whether an edit only raises a limit, or sets a value that a peer uses or has in its own file."""
    peers = _setting_on_peers(cluster, node, setting.key)
    values = {peer.value for peer in peers} | {peer.written.value for peer in peers if peer.written}
    is_higher_limit = setting.is_raised_in_file and not setting.key.endswith("port")
    return is_higher_limit or (setting.written is not None and setting.written.value in values)


def _is_used_by_all_peers(cluster: Cluster, node: Node, setting: effective.EffectiveSetting) -> bool:
    return {peer.value for peer in _setting_on_peers(cluster, node, setting.key)} == {setting.value}


def revert_edit(node: Node, settings: list[effective.EffectiveSetting]) -> Remedy:
    """Return the remedy that puts the values in use back into the file. It needs no restart."""
    changes: list[SettingChange | None] = [_change_to_running_value(setting) for setting in settings] or [None]
    edits = tuple(Edit(("nats.config",), change, node=node.name) for change in changes)
    values = listing((f"{setting.key} back to {setting.shown[0]}" for setting in settings), most=2)
    title = f"Set {values} in nats.config" if settings else "Undo the last edit of nats.config"
    return with_action(Remedy(f"{title} on {node.name}", edits), is_choice=True)


def _change_to_running_value(setting: effective.EffectiveSetting) -> SettingChange:
    """Return the change to the running value. It is exact for numbers and times, which a file spells the same way."""
    if DURATION.fullmatch(setting.value):
        return SettingChange(setting.key, "set", f'"{setting.value}"')
    is_exact = setting.value.isdecimal() and not setting.key.endswith("port")  # a port can be part of `listen`
    return SettingChange(setting.key, "set", setting.value) if is_exact else SettingChange(setting.key)
