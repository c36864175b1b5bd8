"""Single settings in the nats.config of a node."""

from __future__ import annotations

from symphony_doctor.api import Node, Seen, Setting


def setting_of(node: Node, key: str) -> Setting | None:
    """Return a setting that a node's server gets, such as ``websocket.port``; ``None`` if it is not set or unknown."""
    if not isinstance(node.nats_config, Seen):
        return None
    config = node.nats_config.value
    path = tuple(key.split("."))
    return next((setting for setting in (*config.set_by_symphony, *config.settings) if setting.path == path), None)


def is_on(node: Node, key: str) -> bool:
    """Tell whether a setting is known to be true."""
    setting = setting_of(node, key)
    return setting is not None and setting.shown == "true"
