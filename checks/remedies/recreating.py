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
    file = _file(cluster, "consumer", consumer.account, consumer.stream, consumer.name)
    return (
        *_save(Nats(("consumer", "info", consumer.stream), consumer.name), file),
        nats("consumer", "rm", consumer.stream, name=consumer.name, options=("-f",)),
        nats("consumer", "add", consumer.stream, name=consumer.name, options=("--config", file)),
    )


def recreate_mirror(cluster: Cluster, mirror: Stream) -> tuple[AnyStep, ...]:
    """Return the steps after which a mirror copies its origin again. A mirror on disk is backed up first."""
    file = _file(cluster, "mirror", mirror.account, mirror.name)
    key = StreamKey(mirror.account, mirror.name)
    info = Nats(("stream", "info"), mirror.name)
    add = keeping_settings(nats("stream", "add", name=mirror.name, options=("--config", file)), mirror.config)
    # a version that would drop a setting must fail before the mirror is deleted
    guard: tuple[AnyStep, ...] = (replace(add, options=(add.options[-1], "--help")),) if add.version else ()
    backup: tuple[AnyStep, ...] = (
        (back_up_stream(cluster, key), *require_backups([key])) if mirror.config.is_file else ()
    )
    return (*guard, *backup, *_save(info, file), nats("stream", "rm", name=mirror.name, options=("-f",)), add)


def _file(cluster: Cluster, kind: str, *names: str) -> str:
    """Return a file name that no other object and no other report has."""
    digest = crc32(repr((names, cluster.observed_at)).encode("ascii", "backslashreplace"))
    return f"{kind}-{digest:08x}.json"


def _save(info: Nats, file: str) -> tuple[AnyStep, ...]:
    """Save a configuration. If the block is pasted again after the deletion, it must not overwrite the only copy."""
    # no step counts as read-only: the deletion must be in their chain of &&
    return (
        Run(("test", "!", "-s", file)),
        replace(info, options=("--json",), pipe=("tee", file)),
        Run(("grep", "-q", '"config"', file)),
    )
