"""Differences between the nodes' configurations, key by key; secrets are fingerprints."""

from __future__ import annotations

import json
from collections.abc import Iterator
from typing import Any, Final

from symphony_doctor.formats.printable import one_line
from symphony_doctor.formats.setting_comparison import SettingDifference, differences
from symphony_doctor.model.cluster import Cluster, Node
from symphony_doctor.model.configuration import NatsConfig, SymphonyConfig
from symphony_doctor.model.evidence import Evidence, EvidenceState, Missing, Seen
from symphony_doctor.output.reports._words import ascii_only, plural
from symphony_doctor.output.reports.fingerprint_help import fingerprint_help

SCHEMA: Final = "symphony-doctor/diff/v1"
FILES: Final = ("symphony.config", "nats.config")

_MAX_VALUE_LENGTH: Final = 40
_KEPT_END_LENGTH: Final = 14
"""Characters that are left of the end of a longer value."""


def config_differences(cluster: Cluster) -> dict[str, tuple[SettingDifference, ...]]:
    """Return, for each configuration file, the keys that differ between the nodes on which it could be read."""
    return {file: _differences_in(cluster, file) for file in FILES}


def _differences_in(cluster: Cluster, file: str) -> tuple[SettingDifference, ...]:
    """Return the keys of one file that differ between nodes; none if it was read on fewer than two nodes.

    Secrets are omitted if their fingerprints cannot be compared.
    """
    includes_secrets = _are_secrets_comparable(cluster, file)
    settings_by_node = {}
    unresolved_by_node = {}
    for node in cluster.nodes:
        config = _config_of(node, file)
        if not isinstance(config, Seen):
            continue
        settings = config.value.settings
        settings_by_node[node.name] = tuple(setting for setting in settings if includes_secrets or not setting.secret)
        if isinstance(config.value, NatsConfig):
            unresolved_by_node[node.name] = config.value.unknown
    if len(settings_by_node) <= 1:
        return ()
    return tuple(differences(settings_by_node, ignore=lambda _path: False, unknown=unresolved_by_node))


def _are_secrets_comparable(cluster: Cluster, file: str) -> bool:
    """Tell whether all fingerprints were made with one key. Bundles that were made separately can have one each."""
    configs = (_config_of(node, file) for node in cluster.nodes)
    return len({config.value.fingerprints for config in configs if isinstance(config, Seen)}) <= 1


def unread_file_lines(cluster: Cluster, *, asked: bool = False) -> Iterator[str]:
    """Yield a reason for each file that could not be compared, or only in part.

    With ``asked``, omit the files that the user did not ask to read.
    """
    for node in cluster.nodes:
        for reason in _why_not_compared(node, only_requested=asked):
            yield f"{node.name}: {reason}"
    for file in FILES:
        if not _are_secrets_comparable(cluster, file):
            yield f"{file}: secrets were not compared, because the bundles do not have the same operator seed"


def _why_not_compared(node: Node, *, only_requested: bool) -> Iterator[str]:
    """Yield why each file of a node was not read, and why some settings in its nats.config could not be resolved.

    With ``only_requested``, omit the files that the user did not ask to read.
    """
    for file in FILES:
        config = _config_of(node, file)
        if isinstance(config, Missing) and not (only_requested and config.state is EvidenceState.NOT_ASKED):
            yield config.why
    if isinstance(node.nats_config, Seen) and node.nats_config.value.unknown:
        yield node.nats_config.value.unresolved.why


def list_differences(cluster: Cluster, differences_by_file: dict[str, tuple[SettingDifference, ...]]) -> str:
    """Return the text of `diff`: a table for each file, what could not be compared, and how to see masked values."""
    lines: list[str] = []
    for file, file_differences in differences_by_file.items():
        nodes = [node.name for node in cluster.nodes if isinstance(_config_of(node, file), Seen)]
        if len(nodes) <= 1:
            lines += [f"{file}: nothing to compare; read on {plural(len(nodes), 'node')}", ""]
            continue
        key_count = plural(len(file_differences), "key")
        lines.append(f"{file}: {key_count} with differences between {plural(len(nodes), 'node')}")
        if file_differences:
            lines += _table(file_differences, nodes)
        lines.append("")
    lines += dict.fromkeys(map(one_line, unread_file_lines(cluster)))
    masking_advice = fingerprint_help(_shown_values(differences_by_file))
    if masking_advice is not None:
        lines.append(one_line(masking_advice))
    return ascii_only("\n".join(lines).rstrip("\n")) + "\n"


def _table(file_differences: tuple[SettingDifference, ...], nodes: list[str]) -> list[str]:
    """Return the lines of a table with a row for each key and a column for each node."""
    from tabulate import tabulate  # noqa: PLC0415 - it is imported only where a table is drawn

    rows = []
    for difference in file_differences:
        cells = [_cell(difference, node) for node in nodes]
        rows.append([one_line(difference.key), *cells])
    table = tabulate(rows, ["", *map(one_line, nodes)], tablefmt="simple", disable_numparse=True)
    return [line.rstrip() for line in table.split("\n")]


def _shown_values(differences_by_file: dict[str, tuple[SettingDifference, ...]]) -> Iterator[tuple[str, str, str]]:
    """Yield the node, the place and the text of each value in the tables."""
    for file_differences in differences_by_file.values():
        for difference in file_differences:
            for node, (text, where) in difference.values.items():
                yield node, where, text


def differences_json(differences_by_file: dict[str, tuple[SettingDifference, ...]]) -> str:
    """Return the differences as JSON: for each file and key, the value and its place on every node."""
    files = {file: list(map(_difference_document, keys)) for file, keys in differences_by_file.items()}
    return json.dumps({"schema": SCHEMA, "files": files}, indent=2) + "\n"


def _difference_document(difference: SettingDifference) -> dict[str, Any]:
    values = {node: {"value": value, "where": where} for node, (value, where) in difference.values.items()}
    return {"key": difference.key, "odd": list(difference.odd), "values": values}


def _cell(difference: SettingDifference, node: str) -> str:
    """Return the value of a key on a node, shortened. An asterisk marks a value that deviates from the majority."""
    if node not in difference.values:
        return "(unknown)"
    value, _where = difference.values[node]
    text = one_line(value)
    if len(text) > _MAX_VALUE_LENGTH:
        # the end stays, because a fingerprint stands there and distinguishes two values
        text = f"{text[: _MAX_VALUE_LENGTH - 1 - _KEPT_END_LENGTH]}…{text[-_KEPT_END_LENGTH:]}"
    has_majority = difference.model is not None
    return f"* {text}" if has_majority and node in difference.odd else text


def _config_of(node: Node, file: str) -> Evidence[SymphonyConfig | NatsConfig]:
    return node.symphony_config if file == FILES[0] else node.nats_config
