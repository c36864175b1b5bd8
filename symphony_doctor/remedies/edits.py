"""Instructions to edit a setting, with its line and its present value."""

from __future__ import annotations

from typing import Final

from msgspec.structs import replace

from symphony_doctor.formats.patterns import lazy_pattern
from symphony_doctor.model.cluster import Cluster, Node
from symphony_doctor.model.command import SettingChange
from symphony_doctor.model.configuration import Setting
from symphony_doctor.model.evidence import Seen

_MAX_VALUE_CHARACTERS: Final = 60

_NUMBER: Final = lazy_pattern(r"\d+[a-zA-Z]*")
"""A value that nats-server reads as a number unless it is quoted: 2m is 2,000,000."""

_LINE: Final = lazy_pattern(r":(\d+)(?::\d+)?$")
"""The line number at the end of ``FILE:LINE`` or ``FILE:LINE:COLUMN``."""


def with_line_and_value(change: SettingChange, node: Node, cluster: Cluster) -> SettingChange:
    """Return a change of a setting, completed with the setting's line and present value in a node's files.

    A change that copies the setting from another node becomes one that sets that node's value. Secret and long values
    are never filled in, because the result is printed.
    """
    if change.operation == "copy":
        # the value of such a change is the name of the node to copy from
        source_node = cluster.node(change.value)
        source_setting = _setting(source_node, change.key) if source_node is not None else None
        if source_setting is not None and _is_short(source_setting):
            change = replace(change, operation="set", value=_plain(source_setting))
    setting = _setting(node, change.key)
    if setting is None:
        return change
    line_match = _LINE.search(setting.where)
    line_number = int(line_match[1]) if line_match else 0
    present_value = _plain(setting) if _is_short(setting) else ""
    return replace(change, line=line_number, old=present_value)


def _setting(node: Node, key: str) -> Setting | None:
    """Return the setting with this key in a node's files; ``None`` unless there is exactly one."""
    matches: list[Setting] = []
    for file in (node.nats_config, node.symphony_config):
        if isinstance(file, Seen):
            matches += (setting for setting in file.value.settings if setting.key == key)
    return matches[0] if len(matches) == 1 else None


def _plain(setting: Setting) -> str:
    """Return a value without the quotation marks around a text, unless the server would then read a number."""
    text = setting.shown.removeprefix('"').removesuffix('"')
    return setting.shown if _NUMBER.fullmatch(text) else text


def _is_short(setting: Setting) -> bool:
    """Return whether a value can stand in a sentence: secrets and long values cannot."""
    return not setting.secret and len(setting.shown) <= _MAX_VALUE_CHARACTERS
