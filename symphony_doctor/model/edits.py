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
    """Return the action and its parameters for some edits of one file; ``None`` unless all are exact."""
    changes = [(each.node or "", each.change) for each in edits if each.change and each.change.operation]
    # a comma in a name would make it a list of other nodes
    if not changes or len(changes) < len(edits) or any("," in node for node, _ in changes):
        return None
    first = changes[0][1]
    parameters = {
        "file": edits[0].files[0],
        "key": first.key,
        "nodes": ",".join(dict(changes)),
        "operation": first.operation,
        "from" if first.operation == "copy" else "value": first.value.strip('"'),
    }
    if first.old or any(change != first for _, change in changes):
        parameters["changes"] = json.dumps(msgspec.to_builtins(changes))
    return COPY_IDENTITY if first.key in IDENTITY else SET, tuple(parameters.items())


def changes_of(parameters: Mapping[str, str]) -> list[tuple[str, SettingChange]]:
    """Return the changes in the parameters of the action, each after its node."""
    if "changes" in parameters:
        return msgspec.convert(json.loads(parameters["changes"]), type=list[tuple[str, SettingChange]])
    value = parameters.get("from") or parameters.get("value", "")
    change = SettingChange(parameters["key"], parameters["operation"], value)
    return [(node, change) for node in parameters["nodes"].split(",")]
