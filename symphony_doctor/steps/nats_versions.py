"""Version guards for commands where an old nats command line would drop stream settings.

The command line reads a configuration into its own structure and sends that back, without the keys that it does not
know. So a command for a stream with newer settings must contain a word that old versions refuse.
"""

from __future__ import annotations

from msgspec.structs import replace

from symphony_doctor.model.jetstream import StreamConfig
from symphony_doctor.model.steps import Nats

_NEWER = frozenset({"allow_atomic", "allow_batched", "allow_msg_counter", "allow_msg_schedules", "persist_mode"})
"""Settings of nats-server 2.15 that version 0.2.2 does not know, besides the consumer of a mirror or a source."""


def has_newer_settings(config: StreamConfig | None) -> bool:
    """Return whether version 0.2.2 would drop a setting of a stream."""
    return config is not None and any(
        path in _NEWER or (path.startswith(("mirror.", "sources.")) and "consumer" in path.split("."))
        for path, _ in config.settings
    )


def keeping_settings(command: Nats, config: StreamConfig | None) -> Nats:
    """Return a ``stream edit`` or ``stream add`` that fails in versions which would drop a setting."""
    if config is None or not has_newer_settings(config):
        return command
    # it repeats the present value, and came with the last of these settings
    guard = "--allow-fast" if config.shown.get("allow_batched") == "true" else "--no-allow-fast"
    return replace(command, options=(*command.options, guard), version="0.4.0")
