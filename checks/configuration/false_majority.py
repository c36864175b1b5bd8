"""Majorities whose value must not be copied: a lost or garbled setting, or a file with which no server starts."""

from __future__ import annotations

from collections.abc import Iterable
from difflib import get_close_matches

from msgspec.structs import replace
from symphony_doctor.api import Cluster, Difference, Seen, cannot_start
from symphony_doctor.internal_api import node_of, tls_protections, valid_key_paths, written_by_own_clock

from ..common.wording import Settings
from .deliberate import EMPTY, first_lacking

_MIN_SIMILARITY = 0.75


def are_all_newer(cluster: Cluster, file: str, nodes: Iterable[str], than: str) -> bool:
    """Tell whether the file of each of some nodes was written after that of another node."""
    reference = written_by_own_clock(node_of(cluster, than), file)
    times = [written_by_own_clock(node_of(cluster, name), file) for name in nodes]
    return reference is not None and all(written is not None and written > reference for written in times)


def is_misspelt(difference: Difference, settings: Settings) -> bool:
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
    for name in difference.odd:
        present_paths = {setting.path for setting in settings[name]}
        missing_keys = [sibling[-1] for sibling in siblings if first_lacking(sibling, present_paths)]
        if not get_close_matches(added_path[-1], missing_keys, cutoff=_MIN_SIMILARITY):
            return False
    return True


def _common_siblings(path: tuple[str, ...], nodes: Iterable[str], settings: Settings) -> set[tuple[str, ...]]:
    """Return the paths of the keys that all ``nodes`` have in the block that contains ``path``."""

    def paths_at_same_depth(name: str) -> set[tuple[str, ...]]:
        return {setting.path[: len(path)] for setting in settings[name]}

    common_paths = set.intersection(*map(paths_at_same_depth, nodes))
    return {other for other in common_paths if other[:-1] == path[:-1]}


def with_true_model(cluster: Cluster, file: str, difference: Difference) -> Difference:
    """Correct the model of a difference, which is the node to copy from, if the majority's value must not be copied.

    A minority wins if it has the stronger TLS, the only value that later edits have not removed, or a valid seed or
    JWT. There is no model at all if the majority cannot start with its nats.config.

    ``difference`` is one setting of ``file`` whose value differs between the nodes. Its ``model`` is a node with the
    majority's value (``None`` in a tie), and its ``odd`` nodes have other values.
    """
    if difference.model is None:
        return difference
    values = difference.values
    # a value is set if it has a place in the file, and is not empty
    nodes_with_value = [name for name, (shown, where) in values.items() if where and shown.strip() not in EMPTY]
    majority_has_value = difference.model in nodes_with_value

    # no majority is a reason to weaken TLS
    protected_nodes = _nodes_protected_by_setting(cluster, difference) if file == "nats.config" else []
    if protected_nodes and difference.model not in protected_nodes:
        return _with_right_nodes(difference, protected_nodes)

    # a value that only one node has was removed from the others, if all their files were edited later
    if len(nodes_with_value) == 1 and not majority_has_value:
        nodes_without_value = sorted(values.keys() - set(nodes_with_value))
        if are_all_newer(cluster, file, nodes_without_value, than=nodes_with_value[0]):
            return _with_right_nodes(difference, nodes_with_value)

    # a valid seed or JWT wins over a garbled one
    valid_nodes = _nodes_with_valid_key(cluster, difference) if file == "symphony.config" else []
    majority_is_garbled = majority_has_value and difference.model not in valid_nodes
    if valid_nodes and majority_is_garbled:
        return _with_right_nodes(difference, valid_nodes)

    # a nats.config with which no node can start is not a model, so all nodes count as deviating
    majority = values.keys() - set(difference.odd)
    if file == "nats.config" and all(cannot_start(node_of(cluster, name)) for name in majority):
        return replace(difference, usual="the same on all nodes", model=None, odd=tuple(sorted(values)))
    return difference


def _with_right_nodes(difference: Difference, right_nodes: list[str]) -> Difference:
    """Return the difference with the first of ``right_nodes`` as its model, and all nodes outside them as deviating."""
    model = right_nodes[0]
    right_value, _ = difference.values[model]
    wrong_nodes = tuple(sorted(difference.values.keys() - set(right_nodes)))
    return replace(difference, usual=right_value, model=model, odd=wrong_nodes)


def _nodes_protected_by_setting(cluster: Cluster, difference: Difference) -> list[str]:
    """Return the nodes whose TLS depends on the setting that differs."""
    nodes = [node_of(cluster, name) for name in sorted(difference.values)]
    working = [node for node in nodes if node.is_up or not cannot_start(node)]
    return [node.name for node in working if difference.key in tls_protections(node.nats_config.get())]


def _nodes_with_valid_key(cluster: Cluster, difference: Difference) -> list[str]:
    """Return the nodes whose symphony.config has a valid seed or JWT in the setting that differs."""
    configs = {name: node_of(cluster, name).symphony_config for name in sorted(difference.values)}
    return [
        name
        for name, config in configs.items()
        if isinstance(config, Seen) and difference.path in valid_key_paths(config.value)
    ]
