"""Instructions to edit a setting, with its line and its present value."""

from __future__ import annotations

from typing import Final

from msgspec.structs import replace

from symphony_doctor.formats.patterns import lazy_pattern
from symphony_doctor.model.cluster import Cluster, Node
from symphony_doctor.model.command import SettingChange
from symphony_doctor.model.configuration import Setting
from symphony_doctor.model.evidence import Seen

_LONGEST_VALUE: Final = 60

_NUMBER: Final = lazy_pattern(r"\d+[a-zA-Z]*")
"""A value that nats-server reads as a number unless it is quoted: 2m is 2,000,000."""

_LINE: Final = lazy_pattern(r":(\d+)(?::\d+)?$")
"""The line number at the end of ``FILE:LINE`` or ``FILE:LINE:COLUMN``."""


def located(change: SettingChange, node: Node, cluster: Cluster) -> SettingChange:
    """Return a change with the line and the present value on a node, and with the value that it copies."""
    if change.operation == "copy":
        model = cluster.node(change.value)
        wanted = _setting(model, change.key) if model is not None else None
        if wanted is not None and _is_short(wanted):
            change = replace(change, operation="set", value=_plain(wanted))
    setting = _setting(node, change.key)
    if setting is None:
        return change
    line = _LINE.search(setting.where)
    return replace(change, line=int(line[1]) if line else 0, old=_plain(setting) if _is_short(setting) else "")


def _setting(node: Node, key: str) -> Setting | None:
    """Return the one setting of that key in a node's files."""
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
    return not setting.secret and len(setting.shown) <= _LONGEST_VALUE
