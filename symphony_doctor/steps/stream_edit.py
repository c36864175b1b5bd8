"""The command of the nats command line that changes one setting of a stream or a bucket, and keeps the others."""

from __future__ import annotations

import re

from symphony_doctor.model import retention, timing
from symphony_doctor.model.jetstream import StreamConfig
from symphony_doctor.model.steps import Nats
from symphony_doctor.steps.nats_versions import keeping_settings

_BUCKET = re.compile(r"[a-zA-Z0-9_-]+")
_TWO_MINUTES = 120 * timing.NANOSECONDS
_MAX_HISTORY = 64

_OF_EVERY_BUCKET = {
    "retention": '"limits"',
    "discard": '"new"',
    "max_msgs": "-1",
    "max_consumers": "-1",
    "allow_rollup_hdrs": "true",
    "deny_delete": "true",
    "allow_direct": "true",
}
"""Settings that `nats kv edit` always writes: it rebuilds the configuration (nats.go, prepareKeyValueConfig)."""

_DEFAULTS = {"max_msgs_per_subject": "1", "max_bytes": "-1", "max_msg_size": "-1"}
_KEPT = frozenset({*_DEFAULTS, "max_age", "description", "metadata", "placement", "republish", "compression"})
"""Settings that it keeps from version 0.3.2 on. Up to 0.2.2 it resets them all, which deletes the history."""

_ONLY_NEW_VERSIONS = "--no-mirror"
"""Changes nothing in a bucket that is not a mirror. Versions that reset settings do not know it, and stop."""


def _own_settings(config: StreamConfig) -> set[str] | None:
    """Return the settings in which a bucket differs from a new one; ``None`` if `nats kv edit` cannot keep them."""
    bucket = config.name.removeprefix("KV_")
    # the kv command refuses names that the server accepts
    if bucket == config.name or not _BUCKET.fullmatch(bucket) or config.sources:
        return None
    settings = config.shown
    written = _OF_EVERY_BUCKET | {
        "subjects.0": f'"$KV.{bucket}.>"',
        "duplicate_window": str(min(retention.limit(config, "max_age"), _TWO_MINUTES)),
    }
    if config.mirror:
        written |= {"mirror.name": f'"KV_{config.mirror.removeprefix("KV_")}"', "mirror_direct": "true"}
        if any(settings.get(path) != written[path] for path in ("mirror_direct", *_OF_EVERY_BUCKET)):
            return None
    own = {
        path.partition(".")[0]
        for path, value in settings.items()
        if path not in {"name", "storage", "num_replicas"} and value != (written | _DEFAULTS).get(path)
    }
    has_history = "max_msgs_per_subject" not in own or retention.limit(config, "max_msgs_per_subject") <= _MAX_HISTORY
    return own if own <= _KEPT and has_history else None


def is_plain_bucket(config: StreamConfig) -> bool:
    """Tell whether `nats kv edit` from version 0.3.2 on keeps all settings of a bucket, or of the mirror of one."""
    return _own_settings(config) is not None


def _bucket_options(config: StreamConfig | None, option: str) -> tuple[str, ...] | None:
    """Return the options with which `nats kv edit` changes nothing else; ``None`` if there are none."""
    own = None if config is None or config.mirror else _own_settings(config)
    if own is None:
        return None
    # old versions also reset the replicas
    return (_ONLY_NEW_VERSIONS,) if own or option != "--replicas" else ()


def edit_stream(
    stream: str, config: StreamConfig | None, option: str, value: int | str, *, bucket_option: str | None = None
) -> Nats:
    """Change one number of a stream. For a bucket `stream edit` asks a question, so `kv edit` is used where it can.

    ``bucket_option`` is the name of the option there; empty if it has none.
    """
    options = None if bucket_option == "" else _bucket_options(config, option)
    if options is not None:
        options = (bucket_option or option, str(value), *options)
        version = "0.3.2" if _ONLY_NEW_VERSIONS in options else ""
        return Nats(("kv", "edit"), stream.removeprefix("KV_"), options, version=version)
    # every version turns acknowledgements on unless --no-ack is given
    kept = ("--no-ack",) if config is not None and config.shown.get("no_ack") == "true" else ()
    command = Nats(("stream", "edit"), stream, (option, str(value), "-f", *kept), asks=stream.startswith("KV_"))
    return keeping_settings(command, config)
