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
    """Tell whether version 0.2.2 of the nats command line would drop a setting of a stream."""
    if config is None:
        return False
    for path, _ in config.settings:
        is_consumer_of_origin = path.startswith(("mirror.", "sources.")) and "consumer" in path.split(".")
        if path in _NEWER or is_consumer_of_origin:
            return True
    return False


def keeping_settings(command: Nats, config: StreamConfig | None) -> Nats:
    """Return a ``stream edit`` or ``stream add`` that fails in versions which would drop a setting."""
    if config is None or not has_newer_settings(config):
        return command
    # this option only repeats the present value; versions that lack any of the newer settings do not know it
    guard = "--allow-fast" if config.shown.get("allow_batched") == "true" else "--no-allow-fast"
    return replace(command, options=(*command.options, guard), version="0.4.0")
