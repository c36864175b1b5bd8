"""Reads the streams of a stopped instance from its disk, and writes the first state of the meta group to a node.

Clients create and change streams until the server stops, so only the disk is complete. An encrypted disk shows only
whether a stream or a consumer changed since the server last reported it.
"""

from __future__ import annotations

import hashlib
import io
import json
import tarfile
from collections.abc import Collection, Iterable, Iterator, Mapping
from datetime import UTC, datetime
from typing import Any, Final

from msgspec.structs import replace

from symphony_doctor.formats.nats.first_meta_state import GROUP, Asset, StreamAssets
from symphony_doctor.formats.position import NOT_JSON
from symphony_doctor.jetstream.server_reports import ConsumerRecord, StreamRecord
from symphony_doctor.join.memory import placeholder
from symphony_doctor.operations.shell import NodeShell

_SECONDS: Final = 600.0
_NOT_CONFIG: Final = frozenset({"Created", "Name"})
"""The fields of meta.inf that are not configuration. Newer servers do not run a stream with unknown fields."""

_OF_THE_SERVER: Final = frozenset({"_nats.ver", "_nats.level"})
"""Metadata that a server adds to its responses, and does not store."""


class ChangedMeanwhile(Exception):  # noqa: N818 - named by what it is
    """A stream or consumer in an encrypted store is newer than the last report of its server."""


async def read_metafiles(shell: NodeShell, store: str, *, is_running: bool) -> dict[str, bytes]:
    """Return the meta.inf of each stream and consumer by its directory, such as ``ACCOUNT/streams/NAME``."""
    script = (
        'cd -- "$1/jetstream" 2>/dev/null || exit 0; for f in */streams/*/meta.inf */streams/*/obs/*/meta.inf; do '
        '[ ! -f "$f" ] || printf "./%s\\n" "$f"; done | tar -chf - -T - || [ -n "$2" ]'
    )
    # a running server removes consumers meanwhile
    packed = await shell.run(script, store, "running" if is_running else "", what=f"read {store}", seconds=_SECONDS)
    found: dict[str, bytes] = {}
    if packed:
        with tarfile.open(fileobj=io.BytesIO(packed)) as archive:
            for member in archive:
                if (file := archive.extractfile(member)) is not None:
                    found[member.name.removeprefix("./").removesuffix("/meta.inf")] = file.read()
    return found


def digests(metafiles: Mapping[str, bytes]) -> dict[str, str]:
    """Return a short digest of each file."""
    return {path: hashlib.sha256(content).hexdigest()[:16] for path, content in metafiles.items()}


def as_stopped(
    reported: Iterable[StreamRecord], earlier: Mapping[str, str], metafiles: Mapping[str, bytes]
) -> tuple[StreamRecord, ...]:
    """Return the streams that a server had when it stopped. Raises ``ChangedMeanwhile``.

    ``metafiles`` are the files now, and ``earlier`` their digests from before the server ``reported`` its streams.
    """
    changed = {path for path, digest in digests(metafiles).items() if earlier.get(path) != digest}
    known = {_directory(each): each for each in reported}
    consumers: dict[str, list[str]] = {}
    for path in metafiles:
        account, _, name, *rest = path.split("/")
        consumers.setdefault(f"{account}/streams/{name}", []).extend(rest[1:])
    found = [each for path, each in known.items() if not each.is_file and path not in changed]
    for path, names in consumers.items():
        account, _, name = path.split("/")
        stream = known.get(path)
        if path in changed:
            created, config = _decoded(path, metafiles[path])
            if stream is None or stream.created != created:
                stream = StreamRecord(account, name, config, 0, 0, 0, created=created)
            stream = replace(stream, config=config)
        # the server did not load the other streams, because their accounts are gone
        if stream is not None and stream.is_file and path in metafiles:
            found.append(replace(stream, consumers=tuple(_consumers(stream, names, changed, metafiles))))
    return tuple(found)


def _consumers(
    stream: StreamRecord, stored: Collection[str], changed: Collection[str], metafiles: Mapping[str, bytes]
) -> Iterator[ConsumerRecord]:
    known = {each.name: each for each in stream.consumers}
    for name in dict.fromkeys((*known, *stored)):
        path = f"{_directory(stream)}/obs/{name}"
        consumer = known.get(name)
        if path in changed:
            created, config = _decoded(path, metafiles[path])
            position = (
                (consumer.acknowledged, consumer.delivered) if consumer and consumer.created == created else (0, 0)
            )
            yield ConsumerRecord(name, config, *position, created=created)
        elif consumer is not None and (name in stored or consumer.config.get("mem_storage")):
            yield consumer


def _directory(stream: StreamRecord) -> str:
    return f"{stream.account}/streams/{stream.name}"


def _decoded(path: str, content: bytes) -> tuple[str, dict[str, Any]]:
    try:
        fields = json.loads(content)
        return str(fields["Created"]), {key: value for key, value in fields.items() if key not in _NOT_CONFIG}
    except (KeyError, TypeError, *NOT_JSON):
        raise ChangedMeanwhile(path.split("/")[2]) from None


def assets(streams: Iterable[StreamRecord], carried: Collection[tuple[str, str]]) -> Iterator[StreamAssets]:
    """Yield the streams that the meta group assigns. A memory stream starts empty, or as a placeholder if backed up."""
    now = datetime.now(UTC).isoformat()
    for each in streams:
        if each.key in carried:
            yield StreamAssets(each.account, Asset(each.name, now, placeholder(each)))
            continue
        # the clients of ephemeral consumers in memory create them again
        kept = [it for it in each.consumers if it.is_durable or (each.is_file and not it.config.get("mem_storage"))]
        yield StreamAssets(
            each.account,
            Asset(each.name, each.created or now, _stored(each.config)),
            tuple(Asset(it.name, it.created or now, _stored(it.config)) for it in kept),
        )


def _stored(config: Mapping[str, Any]) -> dict[str, Any]:
    metadata = {key: value for key, value in (config.get("metadata") or {}).items() if key not in _OF_THE_SERVER}
    return {**config, "metadata": metadata or None}


async def write_state(shell: NodeShell, folder: str, files: Mapping[str, bytes], kept: str) -> None:
    """Replace ``folder``, the ``_js_`` of a store, with a meta group's state. The old one moves to ``kept``.

    New directories get the owner of the nearest existing one, because the server does not run as root. If root owns
    that one and its group may write, the new ones are group-writable too.
    """
    packed = io.BytesIO()
    with tarfile.open(fileobj=packed, mode="w") as archive:
        for path, content in files.items():
            member = tarfile.TarInfo(f"{GROUP}/{path}")
            member.size = len(content)
            member.mode = 0o600
            archive.addfile(member, io.BytesIO(content))
    script = (
        'set -e; umask 077; p="$1.part"; rm -rf -- "$p"; t=$p; while [ ! -e "${t%/*}/" ]; do t=${t%/*}; done; '
        'mkdir -p -- "$p"; tar -C "$p" -xmf -; [ -f "$p/$3" ]; '
        'chown -R "$(stat -L -c %u:%g -- "${t%/*}/")" "$t" || :; '
        '[ -z "$(find -L "${t%/*}/" -prune -user 0 -perm -020)" ] || chmod -R g+rwX "$t"; '
        'sync -f -- "$p" 2>/dev/null || :; if [ -e "$1" ]; then k=$2; while [ -e "$k" ]; do k="$k-again"; done; '
        'mkdir -p -- "${k%/*}"; mv -- "$1" "$k"; fi; mv -- "$p" "$1"'
    )
    # if the last file is missing, the input ended early
    last = f"{GROUP}/{[*files][-1]}"
    await shell.run(script, folder, kept, last, what=f"write {folder}", data=packed.getvalue(), seconds=_SECONDS)


async def restore_missing(shell: NodeShell, saved: str, store: str) -> tuple[str, ...]:
    """Copy the streams and consumers that a stopped node lacks from its ``saved`` storage; return their directories."""
    script = (
        'set -e; cd -- "$1/jetstream" 2>/dev/null || exit 0; for d in */streams/*/ */streams/*/obs/*/; do d=${d%/}; '
        't="$2/jetstream/$d"; [ -f "$d/meta.inf" ] && [ ! -f "$t/meta.inf" ] || continue; p="$1/restored.part"; '
        'rm -rf -- "$p"; cp -pR -- "$d" "$p"; for a in "${d%%/*}" "${d%/*}"; do [ -d "$2/jetstream/$a" ] || '
        '{ mkdir -p -- "$2/jetstream/$a"; chown "$(stat -c %u:%g -- "$a")" "$2/jetstream/$a" || :; }; done; '
        '[ ! -e "$t" ] || mv -- "$t" "$(mktemp -d "$1/incomplete.XXXXXX")"; mv -- "$p" "$t"; printf "%s\\n" "$d"; done'
    )
    output = await shell.run(script, saved, store, what=f"restore streams from {saved}", seconds=24 * 3600.0)
    return tuple(output.decode("utf-8", "replace").splitlines())
