"""Majorities that are no model: a lost or garbled setting, or a file with which no server starts."""

from __future__ import annotations

from collections.abc import Iterable
from difflib import get_close_matches

from msgspec.structs import replace
from symphony_doctor.api import Cluster, Difference, Seen, cannot_start
from symphony_doctor.internal_api import node_of, tls_protections, valid_key_paths, written_by_own_clock

from ..common.wording import Settings
from .deliberate import EMPTY, first_lacking

_SIMILAR = 0.75


def are_all_newer(cluster: Cluster, file: str, nodes: Iterable[str], than: str) -> bool:
    """Tell whether the file of each of some nodes was written after that of another node."""
    reference = written_by_own_clock(node_of(cluster, than), file)
    times = [written_by_own_clock(node_of(cluster, name), file) for name in nodes]
    return reference is not None and all(written is not None and written > reference for written in times)


def is_misspelt(difference: Difference, settings: Settings) -> bool:
    """Tell whether a key of the odd nodes stands in the place of a similar one that the other nodes have."""
    if difference.model is None:
        return False
    usual = {setting.path for setting in settings[difference.model]}
    added = first_lacking(difference.path, usual)
    if not added:
        return False
    usual_nodes = difference.values.keys() - set(difference.odd)
    agreed = set.intersection(*({setting.path[: len(added)] for setting in settings[name]} for name in usual_nodes))
    siblings = {path for path in agreed if path[:-1] == added[:-1]}
    for name in difference.odd:
        own = {setting.path for setting in settings[name]}
        missing = [sibling[-1] for sibling in siblings if first_lacking(sibling, own)]
        if not get_close_matches(added[-1], missing, cutoff=_SIMILAR):
            return False
    return True


def with_true_model(cluster: Cluster, file: str, difference: Difference) -> Difference:
    """Return the difference with another model, or none, if the value of the majority is not fit to be copied."""
    if difference.model is None:
        return difference
    values = difference.values
    holders = [name for name, (shown, where) in values.items() if where and shown.strip() not in EMPTY]
    lacking = tuple(sorted(values.keys() - set(holders)))
    is_lost = len(holders) == 1 and difference.model in lacking and are_all_newer(cluster, file, lacking, holders[0])
    protected = _protected_nodes(cluster, difference) if file == "nats.config" else []
    if protected and difference.model not in protected:
        # no majority is a reason to weaken TLS
        weaker = tuple(sorted(values.keys() - set(protected)))
        return replace(difference, usual=values[protected[0]][0], model=protected[0], odd=weaker)
    if is_lost:
        return replace(difference, usual=values[holders[0]][0], model=holders[0], odd=lacking)
    valid = _nodes_with_valid_key(cluster, difference) if file == "symphony.config" else []
    if valid and difference.model in holders and difference.model not in valid:
        garbled = tuple(sorted(values.keys() - set(valid)))
        return replace(difference, usual=values[valid[0]][0], model=valid[0], odd=garbled)
    majority = values.keys() - set(difference.odd)
    if file == "nats.config" and all(cannot_start(node_of(cluster, name)) for name in majority):
        return replace(difference, usual="the same on all nodes", model=None, odd=tuple(sorted(values)))
    return difference


def _protected_nodes(cluster: Cluster, difference: Difference) -> list[str]:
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
