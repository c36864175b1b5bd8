"""Majorities whose value must not be copied: a lost or garbled setting, or a file with which no server starts."""

from __future__ import annotations

from collections.abc import Iterable
from difflib import get_close_matches

from msgspec.structs import replace
from symphony_doctor.api import Cluster, Seen, SettingDifference, cannot_start
from symphony_doctor.internal_api import node_of, tls_protections, valid_key_paths, written_by_doctor_clock

from ..common.wording import Settings
from .deliberate import EMPTY, first_lacking

_MIN_SIMILARITY = 0.75


def are_all_newer(cluster: Cluster, file: str, nodes: Iterable[str], than: str) -> bool:
    """Tell whether the file of each of some nodes was written after that of another node."""
    reference = written_by_doctor_clock(node_of(cluster, than), file)
    times = [written_by_doctor_clock(node_of(cluster, name), file) for name in nodes]
    return reference is not None and all(written is not None and written > reference for written in times)


def is_misspelt(difference: SettingDifference, settings: Settings) -> bool:
    """Tell whether the differing key looks like a typing error.

    It does if the other nodes do not have that key, and each deviating node lacks a key with a similar name that all
    the other nodes have in the same block.

    For example, a node has ``max_paylod`` and lacks the ``max_payload`` of all others. In the ``difference``, ``odd``
    are the deviating nodes, and ``model`` is one of the others; ``None`` if there is no majority.
    """
    if difference.model is None:
        return False
    model_paths = {setting.path for setting in settings[difference.model]}
    # the outermost block or key of the path that the model lacks; empty if it has the key
    added_path = first_lacking(difference.path, model_paths)
    if not added_path:
        return False
    usual_nodes = difference.values.keys() - set(difference.odd)
    siblings = _common_siblings(added_path, usual_nodes, settings)

    def lacks_similar_key(node: str) -> bool:
        present_paths = {setting.path for setting in settings[node]}
        missing_keys = [sibling[-1] for sibling in siblings if first_lacking(sibling, present_paths)]
        return bool(get_close_matches(added_path[-1], missing_keys, cutoff=_MIN_SIMILARITY))

    return all(map(lacks_similar_key, difference.odd))


def _common_siblings(path: tuple[str, ...], nodes: Iterable[str], settings: Settings) -> set[tuple[str, ...]]:
    """Return the paths of the keys that all ``nodes`` have in the block that contains ``path``."""

    def paths_at_same_depth(name: str) -> set[tuple[str, ...]]:
        return {setting.path[: len(path)] for setting in settings[name]}

    common_paths = set.intersection(*map(paths_at_same_depth, nodes))
    return {other for other in common_paths if other[:-1] == path[:-1]}


def with_trustworthy_model(cluster: Cluster, file: str, difference: SettingDifference) -> SettingDifference:
    """Correct the model of a difference, which is the node to copy from, if the majority's value must not be copied.

    A minority wins if it has the stronger TLS, the only value that later edits have not removed, or a valid seed or
    JWT. No node is chosen if the majority cannot start with its nats.config.

    ``difference`` is one setting of ``file`` whose value differs between the nodes. Its ``model`` is a node with the
    majority's value (``None`` in a tie), and its ``odd`` nodes have other values.
    """
    if difference.model is None:
        return difference
    right_minority = (
        _minority_with_stronger_tls(cluster, file, difference)
        or _last_node_with_value(cluster, file, difference)
        or _minority_with_valid_key(cluster, file, difference)
    )
    if right_minority:
        return _with_right_nodes(difference, right_minority)
    majority = difference.values.keys() - set(difference.odd)
    if file == "nats.config" and all(cannot_start(node_of(cluster, name)) for name in majority):
        return replace(difference, usual="the same on all nodes", model=None, odd=tuple(sorted(difference.values)))
    return difference


def _minority_with_stronger_tls(cluster: Cluster, file: str, difference: SettingDifference) -> list[str]:
    """Return the nodes whose value gives stronger TLS than the majority's. A majority must not weaken TLS."""
    if file != "nats.config":
        return []
    protected_nodes = _nodes_protected_by_setting(cluster, difference)
    return [] if difference.model in protected_nodes else protected_nodes


def _last_node_with_value(cluster: Cluster, file: str, difference: SettingDifference) -> list[str]:
    """Return the only node that still has a setting, as a list of one, if the setting was removed from the others.

    It counts as removed if the files of all other nodes were edited later than the file of that node.
    """
    nodes_with_value = _nodes_with_value(difference)
    if len(nodes_with_value) != 1 or difference.model in nodes_with_value:
        return []
    other_nodes = sorted(difference.values.keys() - set(nodes_with_value))
    return nodes_with_value if are_all_newer(cluster, file, other_nodes, than=nodes_with_value[0]) else []


def _minority_with_valid_key(cluster: Cluster, file: str, difference: SettingDifference) -> list[str]:
    """Return the nodes with a valid seed or JWT in symphony.config, if the majority has a garbled one."""
    if file != "symphony.config":
        return []
    valid_nodes = _nodes_with_valid_key(cluster, difference)
    is_majority_garbled = difference.model in _nodes_with_value(difference) and difference.model not in valid_nodes
    return valid_nodes if is_majority_garbled else []


def _nodes_with_value(difference: SettingDifference) -> list[str]:
    """Return the nodes whose file contains the setting with a value that is not empty."""
    return [name for name, (shown, where) in difference.values.items() if where and shown.strip() not in EMPTY]


def _with_right_nodes(difference: SettingDifference, right_nodes: list[str]) -> SettingDifference:
    """Return the difference with the first of ``right_nodes`` as its model, and all nodes outside them as deviating."""
    model = right_nodes[0]
    right_value, _ = difference.values[model]
    wrong_nodes = tuple(sorted(difference.values.keys() - set(right_nodes)))
    return replace(difference, usual=right_value, model=model, odd=wrong_nodes)


def _nodes_protected_by_setting(cluster: Cluster, difference: SettingDifference) -> list[str]:
    """Return the nodes whose TLS depends on the setting that differs."""
    nodes = [node_of(cluster, name) for name in sorted(difference.values)]
    working = [node for node in nodes if node.is_up or not cannot_start(node)]
    return [node.name for node in working if difference.key in tls_protections(node.nats_config.get())]


def _nodes_with_valid_key(cluster: Cluster, difference: SettingDifference) -> list[str]:
    """Return the nodes whose symphony.config has a valid seed or JWT in the setting that differs."""
    configs = {name: node_of(cluster, name).symphony_config for name in sorted(difference.values)}
    return [
        name
        for name, config in configs.items()
        if isinstance(config, Seen) and difference.path in valid_key_paths(config.value)
    ]
