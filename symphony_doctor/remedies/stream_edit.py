"""The command of the nats command line that changes one setting of a stream or a bucket, and keeps the others."""

from __future__ import annotations

import re

from symphony_doctor.model import retention, timing
from symphony_doctor.model.jetstream import StreamConfig
from symphony_doctor.model.steps import Nats
from symphony_doctor.remedies.nats_versions import keeping_settings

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
_PRESERVED_SETTINGS = frozenset(
    {*_DEFAULTS, "max_age", "description", "metadata", "placement", "republish", "compression"}
)
"""Settings that `nats kv edit` keeps from 0.3.2 on. Up to 0.2.2 it resets them all, which deletes the history."""

_ONLY_NEW_VERSIONS = "--no-mirror"
"""Changes nothing in a bucket that is not a mirror. Versions that reset settings do not know it, and stop."""


def _custom_settings(config: StreamConfig) -> set[str] | None:
    """Return the settings in which a bucket differs from a new one; ``None`` if `nats kv edit` cannot keep them all.

    That command builds the whole configuration anew, so it resets every setting that it does not know. The result is
    also ``None`` for a stream that the command does not accept as a bucket.
    """
    bucket = config.name.removeprefix("KV_")
    # the kv command refuses some names that the server accepts
    has_bucket_name = bucket != config.name and _BUCKET.fullmatch(bucket)
    if not has_bucket_name or config.sources:
        return None
    always_written = _written_by_kv_edit(config, bucket)
    if config.mirror and _would_change_mirror(config, always_written):
        return None
    custom = _differing_settings(config, always_written | _DEFAULTS)
    return custom if _can_kv_edit_keep(custom, config) else None


def _written_by_kv_edit(config: StreamConfig, bucket: str) -> dict[str, str]:
    """Return the settings that `nats kv edit` writes for a bucket in any case, as JSON text by their dotted path."""
    settings = _OF_EVERY_BUCKET | {
        "subjects.0": f'"$KV.{bucket}.>"',
        "duplicate_window": str(min(retention.limit(config, "max_age"), _TWO_MINUTES)),
    }
    if config.mirror:
        origin_bucket = config.mirror.removeprefix("KV_")
        settings |= {"mirror.name": f'"KV_{origin_bucket}"', "mirror_direct": "true"}
    return settings


def _would_change_mirror(config: StreamConfig, always_written: dict[str, str]) -> bool:
    """Tell whether a mirror lacks ``mirror_direct`` or a setting of every bucket, which `nats kv edit` would write."""
    settings = config.shown
    return any(settings.get(path) != always_written[path] for path in ("mirror_direct", *_OF_EVERY_BUCKET))


def _differing_settings(config: StreamConfig, of_new_bucket: dict[str, str]) -> set[str]:
    """Return the top-level keys in which a stream differs from a new bucket, apart from name, storage and replicas."""
    keys = set()
    for path, value in config.shown.items():
        if path not in {"name", "storage", "num_replicas"} and value != of_new_bucket.get(path):
            top_level_key, _, _ = path.partition(".")
            keys.add(top_level_key)
    return keys


def _can_kv_edit_keep(custom: set[str], config: StreamConfig) -> bool:
    """Tell whether `nats kv edit` can keep all ``custom`` settings of a bucket. It accepts only a limited history."""
    has_custom_history = "max_msgs_per_subject" in custom
    if has_custom_history and retention.limit(config, "max_msgs_per_subject") > _MAX_HISTORY:
        return False
    return custom <= _PRESERVED_SETTINGS


def is_plain_bucket(config: StreamConfig) -> bool:
    """Tell whether `nats kv edit` from version 0.3.2 on keeps all settings of a bucket, or of the mirror of one."""
    return _custom_settings(config) is not None


def _bucket_options(config: StreamConfig | None, option: str) -> tuple[str, ...] | None:
    """Return the further options with which `nats kv edit` changes only ``option``; ``None`` if it cannot."""
    if config is None or config.mirror:
        return None
    custom_settings = _custom_settings(config)
    if custom_settings is None:
        return None
    # old versions reset the custom settings, and also the replicas unless the command sets them
    needs_new_version = custom_settings or option != "--replicas"
    return (_ONLY_NEW_VERSIONS,) if needs_new_version else ()


def edit_stream(
    stream: str, config: StreamConfig | None, option: str, value: int | str, *, bucket_option: str | None = None
) -> Nats:
    """Return the ``nats`` command that sets one ``option`` of a stream to ``value``, and keeps its other settings.

    For a bucket, `stream edit` asks a question, so `kv edit` is used wherever it keeps the other settings.
    ``bucket_option`` is the option's name in `kv edit` if that differs, or empty if `kv edit` lacks the option.

    Old versions of ``nats`` silently reset the settings that they do not know. So the command can get a harmless option
    that these versions reject, and then names the version that it needs.
    """
    can_use_kv_edit = bucket_option != ""
    further_options = _bucket_options(config, option) if can_use_kv_edit else None
    if further_options is not None:
        options = (bucket_option or option, str(value), *further_options)
        min_version = "0.3.2" if _ONLY_NEW_VERSIONS in options else ""
        return Nats(("kv", "edit"), stream.removeprefix("KV_"), options, version=min_version)

    # every version turns acknowledgements on unless --no-ack is given
    has_no_ack = config is not None and config.shown.get("no_ack") == "true"
    no_ack = ("--no-ack",) if has_no_ack else ()
    command = Nats(("stream", "edit"), stream, (option, str(value), "-f", *no_ack), asks=stream.startswith("KV_"))
    return keeping_settings(command, config)
