"""Which differences between configuration files may be deliberate, and which of these may reach the other nodes."""

from __future__ import annotations

import re
from collections.abc import Iterable
from itertools import takewhile

from symphony_doctor.api import Cluster, Finding, Remedy, Seen, Setting, SettingDifference
from symphony_doctor.internal_api import by_key, node_of

from ..common.wording import Settings
from ..remedies.directions import as_choice, changed_on_purpose, spread

EMPTY = frozenset({"", '""', "null", "[]", "{}"})

_KEY_NAME = re.compile(r"salt|pepper|seed|jwt|key|secret|token|pass|cipher|crypt|signing|operator|identity")
_PROVIDER_GROUPS = frozenset({"oidc", "rbac", "naming"})
"""Groups of symphony.config that are not part of the identity. Their client secrets come from the OIDC provider."""

_HOST_SPECIFIC_KEY = re.compile(
    r"storage\..*|resolver\.(?:dir|type)|jetstream(?:\.enabled|\.domain)?|(?:.*\.)?tls(?:\..*)?"
)
"""Settings that need files on each host, or decide where a node finds its data."""


def with_choice_of_value(
    cluster: Cluster, file: str, finding: Finding, difference: SettingDifference, settings: Settings
) -> Finding:
    """Let the operator choose between reverting a differing value and copying it to the other nodes.

    The choice is offered only if an operator may have changed the value on purpose: the node works with it, and its
    file is newer than that of a node with the usual value. Otherwise the finding is returned unchanged, with its remedy
    that reverts the value. ``settings`` has all settings of the ``file`` by node.
    """
    usual_node = difference.model
    unusual_nodes = difference.odd
    if usual_node is None or not difference.path:
        return finding  # there is no usual value to revert to, or no key to copy
    usual_nodes = sorted(difference.values.keys() - set(unusual_nodes))
    # do not offer to copy a missing or empty value, or a cluster secret such as a seed or the salt
    candidates = [name for name in unusual_nodes if _may_be_chosen(cluster, name, difference.path, settings)]
    changed_nodes = changed_on_purpose(cluster, file, candidates, usual_nodes)
    if not changed_nodes:
        return finding
    copy_remedies = _copy_remedies(cluster, file, difference, settings, changed_nodes, usual_node)
    return as_choice(finding, changed_nodes, usual_nodes, *copy_remedies)


def _copy_remedies(
    cluster: Cluster,
    file: str,
    difference: SettingDifference,
    settings: Settings,
    changed_nodes: Iterable[str],
    usual_node: str,
) -> list[Remedy]:
    """Return one remedy for each new value on the ``changed_nodes``, which copies it to all nodes with another value.

    ``usual_node`` is a node that still has the usual value. ``settings`` has all settings of the ``file`` by node.
    """
    value_by_node = {name: shown for name, (shown, _) in difference.values.items()}
    changed_nodes_by_value = by_key((value_by_node[name], name) for name in changed_nodes)
    remedies: list[Remedy] = []
    for new_value, sources in changed_nodes_by_value.items():
        # the key is empty if the value must not be copied, for example because it is specific to one host
        key = _key_to_spread(file, difference, settings[sources[0]], settings[usual_node])
        if key:
            targets = [name for name, value in value_by_node.items() if value != new_value]
            remedies.append(spread(cluster, file, key, sources, targets))
    return remedies


def _may_be_chosen(cluster: Cluster, name: str, path: tuple[str, ...], settings: Settings) -> bool:
    """Tell whether a node has a value that an operator may choose: it is not missing, empty, a key or the salt."""
    setting = next((setting for setting in settings[name] if setting.path == path), None)
    return setting is not None and setting.shown.strip() not in EMPTY and not is_key(cluster, name, setting)


def is_key(cluster: Cluster, name: str, setting: Setting) -> bool:
    """Tell whether a setting of the node ``name`` is part of the cluster's identity: a seed, JWT, password or salt."""
    if is_seed_or_jwt(cluster, name, setting.where):
        return True
    group = setting.path[0].lower()
    # the secrets in oidc, rbac and naming come from the OIDC provider, and are not part of the cluster's identity
    if group in _PROVIDER_GROUPS:
        return False
    is_store_key = setting.path == ("jetstream", "key")
    is_named_like_key = _KEY_NAME.search(setting.key.lower()) is not None or group == "security"
    # the name alone is not enough: the lifetime of a token has such a name, but is not secret
    return is_store_key or (setting.secret and is_named_like_key)


def is_seed_or_jwt(cluster: Cluster, name: str, where: str) -> bool:
    """Tell whether the symphony.config of the node ``name`` has a seed or a JWT at the place of a setting."""
    config = node_of(cluster, name).symphony_config
    if not isinstance(config, Seen):
        return False
    places_of_keys = {seed.where for seed in config.value.seeds} | {token.where for token in config.value.tokens}
    return where in places_of_keys


def _key_to_spread(
    file: str, difference: SettingDifference, changed_settings: tuple[Setting, ...], usual_settings: tuple[Setting, ...]
) -> str:
    """Return the dotted name of the key, list or block that the other nodes need to adopt a changed value.

    Return an empty string if it must not be copied: it is misspelt, it is specific to one host, or it would take a
    secret along.

    ``changed_settings`` are those of the node with the changed value, and ``usual_settings`` those of another node.
    """
    changed_paths = {setting.path for setting in changed_settings}
    usual_paths = {setting.path for setting in usual_settings}
    # a list is copied as a whole, and so is a block that the other nodes lack
    key_path = without_list_index(difference.path)
    added_path = first_lacking(key_path, usual_paths)
    if _is_misspelt_addition(file, added_path, changed_paths, usual_paths):
        return ""
    copied_path = added_path or key_path
    if _must_stay_on_node(copied_path, difference, changed_settings):
        return ""
    return ".".join(copied_path)


def _is_misspelt_addition(
    file: str, added_path: tuple[str, ...], changed_paths: set[tuple[str, ...]], usual_paths: set[tuple[str, ...]]
) -> bool:
    """Tell whether a key that only one node has in its symphony.config is a misspelling of a usual key.

    It counts as a misspelling if the node also lacks a key that the other nodes have in the same block.
    ``added_path`` is the path of the new key, and is empty if the node has added no key.
    """
    if not added_path or file != "symphony.config":
        return False
    return _lacks_sibling_of(added_path, changed_paths, usual_paths)


def _must_stay_on_node(path: tuple[str, ...], difference: SettingDifference, settings: tuple[Setting, ...]) -> bool:
    """Tell whether the key, list or block at ``path`` in a node's ``settings`` must not be copied to other nodes.

    A value that is specific to one host is never copied. A whole list or block contains more than the one key of the
    ``difference``, so it is not copied either if a secret would go along with it.
    """
    copied_settings = [setting for setting in settings if setting.path[: len(path)] == path]
    if _has_host_specific_key(copied_settings):
        return True
    is_list_or_block = path != difference.path
    return is_list_or_block and _has_secret_of_cluster(path, copied_settings)


def _has_host_specific_key(settings: list[Setting]) -> bool:
    """Tell whether one of the settings has a value that is right for only one host."""
    return any(_HOST_SPECIFIC_KEY.fullmatch(setting.key.lower()) for setting in settings)


def _has_secret_of_cluster(path: tuple[str, ...], settings: list[Setting]) -> bool:
    """Tell whether the list or block at ``path``, which consists of ``settings``, contains a secret of the cluster.

    The secrets in a group such as oidc do not count: they come from the OIDC provider.
    """
    return any(setting.secret for setting in settings) and path[0].lower() not in _PROVIDER_GROUPS


def _lacks_sibling_of(path: tuple[str, ...], paths: set[tuple[str, ...]], usual_paths: set[tuple[str, ...]]) -> bool:
    """Tell whether a file with the settings ``paths`` lacks a key that the usual file has in the block of ``path``."""
    depth = len(path)
    parent = path[:-1]
    siblings = (other[:depth] for other in usual_paths if len(other) >= depth and other[: depth - 1] == parent)
    return any(first_lacking(sibling, paths) for sibling in siblings)


def without_list_index(path: tuple[str, ...]) -> tuple[str, ...]:
    """Return the path of the list that contains a setting, or the path itself if the setting is not in a list."""
    return tuple(takewhile(lambda name: not name.isdecimal(), path))


def first_lacking(path: tuple[str, ...], paths: set[tuple[str, ...]]) -> tuple[str, ...]:
    """Return the outermost block or key of a path that a file lacks; empty if it has the key."""
    for length in range(1, len(path) + 1):
        prefix = path[:length]
        if all(other[:length] != prefix for other in paths):
            return prefix
    return ()
