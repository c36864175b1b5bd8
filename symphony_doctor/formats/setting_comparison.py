"""Comparison of the nodes' settings, key by key."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping

from msgspec import Struct

from symphony_doctor.model.configuration import Setting, UnknownSetting

UNSET = "(not set)"

_SettingsByPath = dict[tuple[str, ...], Setting]


class SettingDifference(Struct, frozen=True):
    """A setting that does not have the same value on all nodes.

    ``values`` has the shown value and its location by node, without the nodes where it is unknown. ``usual`` is the
    value of most nodes, ``model`` is the first of these nodes by name, and ``odd`` are the nodes with another value.
    If no value is the most frequent, ``model`` is ``None`` and all nodes are in ``odd``.
    """

    path: tuple[str, ...]
    values: Mapping[str, tuple[str, str]]
    usual: str
    model: str | None
    odd: tuple[str, ...]

    @property
    def key(self) -> str:
        """Return the path as it is written in messages."""
        return ".".join(self.path)


def differences(
    settings: Mapping[str, tuple[Setting, ...]],
    ignore: Callable[[tuple[str, ...]], bool],
    unknown: Mapping[str, tuple[UnknownSetting, ...]] | None = None,
) -> Iterator[SettingDifference]:
    """Yield the settings whose value differs between the nodes, sorted by their paths.

    ``settings`` and ``unknown`` are by node. ``ignore`` gets the path of a setting, and excludes it by returning true.
    A node whose value is ``unknown`` is neither equal to the others nor different.
    """
    tables: dict[str, _SettingsByPath] = {}
    for node, node_settings in settings.items():
        tables[node] = {setting.path: setting for setting in node_settings if not ignore(setting.path)}
    unknown = unknown or {}
    for path in sorted(_differing_paths(tables.values())):
        values_by_node = _known_values(path, tables, unknown)
        distinct_values = {shown for shown, _where in values_by_node.values()}
        if len(distinct_values) > 1:
            yield _difference(path, values_by_node)


def _known_values(
    path: tuple[str, ...], tables: Mapping[str, _SettingsByPath], unknown: Mapping[str, tuple[UnknownSetting, ...]]
) -> dict[str, tuple[str, str]]:
    """Return by node the displayed value of the setting at ``path``, and the place where it is written.

    A node that does not set it has the value ``UNSET``. A node whose value is ``unknown`` is left out.
    """
    values_by_node = {}
    for node, table in tables.items():
        is_unknown = any(setting.concerns(path) for setting in unknown.get(node, ()))
        if not is_unknown:
            values_by_node[node] = (table[path].shown, table[path].where) if path in table else (UNSET, "")
    return values_by_node


def _differing_paths(tables: Iterable[_SettingsByPath]) -> set[tuple[str, ...]]:
    """Return the paths of the settings in which any node differs from the first node."""
    first_values = None
    paths: set[tuple[str, ...]] = set()
    for table in tables:
        values = {path: setting.shown for path, setting in table.items()}
        if first_values is None:
            first_values = values
        elif values != first_values:
            paths |= _changed_paths(first_values, values)
    return paths


def _changed_paths(first: dict[tuple[str, ...], str], second: dict[tuple[str, ...], str]) -> set[tuple[str, ...]]:
    """Return the paths that two tables of settings have with different values, or that only one of them has."""
    # imported only where something differs: the import costs more than the whole comparison of equal files
    from deepdiff import DeepDiff  # noqa: PLC0415

    # each path is joined into one key for DeepDiff, and looked up again afterwards
    path_by_key = {"\x1f".join(path): path for path in (*first, *second)}
    changes_by_kind = DeepDiff(
        {"\x1f".join(path): value for path, value in first.items()},
        {"\x1f".join(path): value for path, value in second.items()},
        view="tree",
        # two files that are little alike are still compared key by key, and not reported as one change
        threshold_to_diff_deeper=0,
    )
    changed_paths: set[tuple[str, ...]] = set()
    for changes in changes_by_kind.values():
        for change in changes:
            key = change.path(output_format="list")[0]
            changed_paths.add(path_by_key[key])
    return changed_paths


def _difference(path: tuple[str, ...], values: dict[str, tuple[str, str]]) -> SettingDifference:
    """Return the difference in a setting that has at least two values. The most frequent value is the usual one."""
    shown_by_node = {node: shown for node, (shown, _where) in values.items()}
    (usual, usual_count), (_, second_count) = Counter(shown_by_node.values()).most_common(2)
    if usual_count == second_count:
        return SettingDifference(path, values, "the same on all nodes", model=None, odd=tuple(sorted(values)))
    first_usual_node = min(node for node, shown in shown_by_node.items() if shown == usual)
    deviating_nodes = sorted(node for node, shown in shown_by_node.items() if shown != usual)
    return SettingDifference(path, values, usual, model=first_usual_node, odd=tuple(deviating_nodes))
