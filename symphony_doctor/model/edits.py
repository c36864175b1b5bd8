"""Exact edits of configuration files, as the parameters of the action that makes them."""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from typing import Final

import msgspec

from symphony_doctor.model.command import SettingChange
from symphony_doctor.model.steps import Edit

SET: Final = "config.set"
COPY_IDENTITY: Final = "config.copy-identity"
RESTORE_IDENTITY: Final = "config.restore-identity"
RESTORE_SAVED_IDENTITY: Final = "config.restore-saved-identity"
IDENTITY: Final = frozenset({"operator", "system_account", "resolver_preload"})


def action_of_edits(edits: Sequence[Edit]) -> tuple[str, tuple[tuple[str, str], ...]] | None:
    """Return the name and the parameters of the action that makes some edits of one file on several nodes.

    Return ``None`` if the doctor cannot make them all: each edit must state its exact change.
    """
    node_changes = _exact_changes(edits)
    if not node_changes or len(node_changes) < len(edits):
        return None
    if any("," in node for node, _ in node_changes):
        return None  # in the parameter "nodes", such a name would be a list of other nodes
    _, first_change = node_changes[0]
    action = COPY_IDENTITY if first_change.key in IDENTITY else SET
    parameters = _action_parameters(edits[0].files[0], node_changes)
    return action, tuple(parameters.items())


def _exact_changes(edits: Sequence[Edit]) -> list[tuple[str, SettingChange]]:
    """Return the node and the change of each edit that states exactly what to do with a setting."""
    return [(edit.node or "", edit.change) for edit in edits if edit.change and edit.change.operation]


def _action_parameters(file: str, node_changes: list[tuple[str, SettingChange]]) -> dict[str, str]:
    """Return the parameters of the action that makes a change to ``file`` on each node.

    The plain parameters describe the first change. They cannot express an old value, or changes that differ between
    the nodes. In those cases the parameter "changes" has all changes as JSON.
    """
    _, first_change = node_changes[0]
    # the value of a "copy" is the name of the node to copy from
    value_parameter = "from" if first_change.operation == "copy" else "value"
    parameters = {
        "file": file,
        "key": first_change.key,
        "nodes": ",".join(dict(node_changes)),
        "operation": first_change.operation,
        value_parameter: first_change.value.strip('"'),
    }
    if first_change.old or any(change != first_change for _, change in node_changes):
        parameters["changes"] = json.dumps(msgspec.to_builtins(node_changes))
    return parameters


def changes_of(parameters: Mapping[str, str]) -> list[tuple[str, SettingChange]]:
    """Return the pairs of a node and its change from the parameters that ``action_of_edits`` has made."""
    if "changes" in parameters:
        return msgspec.convert(json.loads(parameters["changes"]), type=list[tuple[str, SettingChange]])
    value = parameters.get("from") or parameters.get("value", "")
    change = SettingChange(parameters["key"], parameters["operation"], value)
    return [(node, change) for node in parameters["nodes"].split(",")]
