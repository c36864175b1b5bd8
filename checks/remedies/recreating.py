"""Steps that delete a consumer or a mirror and create it again with the same configuration."""

from __future__ import annotations

from zlib import crc32

from msgspec.structs import replace
from symphony_doctor.api import AnyStep, Cluster, Consumer, Nats, Run, Stream, StreamKey
from symphony_doctor.internal_api import keeping_settings

from .backups import back_up_stream, require_backups
from .commands import nats


def recreate_consumer(cluster: Cluster, consumer: Consumer) -> tuple[AnyStep, ...]:
    """Return the steps that recreate a consumer. Its deliver policy sets the new start position."""
    file = _config_file_name(cluster, "consumer", consumer.account, consumer.stream, consumer.name)
    return (
        *_save_config(Nats(("consumer", "info", consumer.stream), consumer.name), file),
        nats("consumer", "rm", consumer.stream, name=consumer.name, options=("-f",)),
        nats("consumer", "add", consumer.stream, name=consumer.name, options=("--config", file)),
    )


def recreate_mirror(cluster: Cluster, mirror: Stream) -> tuple[AnyStep, ...]:
    """Return the steps that delete a mirror and create it again. A mirror with file storage is backed up first."""
    file = _config_file_name(cluster, "mirror", mirror.account, mirror.name)
    add = keeping_settings(nats("stream", "add", name=mirror.name, options=("--config", file)), mirror.config)
    steps: list[AnyStep] = []
    if add.version:
        # An older nats CLI would drop a setting of this mirror, so `add` ends with an option that such a CLI rejects.
        # Try that option with --help, to fail before the mirror is deleted.
        steps.append(replace(add, options=(add.options[-1], "--help")))
    if mirror.config.is_file:
        key = StreamKey(mirror.account, mirror.name)
        steps.append(back_up_stream(cluster, key))
        steps += require_backups([key])
    steps += _save_config(Nats(("stream", "info"), mirror.name), file)
    steps.append(nats("stream", "rm", name=mirror.name, options=("-f",)))
    steps.append(add)
    return tuple(steps)


def _config_file_name(cluster: Cluster, kind: str, *names: str) -> str:
    """Return a file name for the configuration of a consumer or mirror, unique to that object and this report.

    ``kind`` is "consumer" or "mirror". ``names`` identify the object: its account, its stream, and any consumer name.
    """
    digest = crc32(repr((names, cluster.observed_at)).encode("ascii", "backslashreplace"))
    return f"{kind}-{digest:08x}.json"


def _save_config(info: Nats, file: str) -> tuple[AnyStep, ...]:
    """Return the steps that write the output of an ``info`` command to a file, and check that it has a configuration.

    The caller deletes the stream or consumer next. The steps fail if the file already has content: pasted again after
    the deletion, they must not overwrite the only copy of the configuration.
    """
    # none is marked read-only, so they are joined to the deletion by && and a failure prevents it
    return (
        Run(("test", "!", "-s", file)),
        replace(info, options=("--json",), pipe=("tee", file)),
        Run(("grep", "-q", '"config"', file)),
    )
