"""Faults of what is stored: data of no account, full buckets, configurations on disk, mirrors, replicas."""

from __future__ import annotations

import asyncio
import json
import shutil
import time
from pathlib import Path

from nats.aio.client import Client

from symphony_doctor.lab import buckets, control, layout, sample_data
from symphony_doctor.lab.attempts import log_failed_attempt
from symphony_doctor.lab.errors import LabError
from symphony_doctor.lab.faults import common
from symphony_doctor.lab.faults.common import MadeFault
from symphony_doctor.lab.identity import AccountKeys, create_user_account
from symphony_doctor.lab.servers import LabServers

_SMALL_BUCKET = "KV_ext_small"
_SMALL_BUCKET_BYTES = 32 * 1024
_WIDE_BUCKET = "KV_ext_wide"
_LARGE_STREAM = "ext_large"
_RESERVED_BYTES = 245 * 2**20  # of 256 MB
_VIEW = "KV_ext_view"
# Left alone a mirror takes up to 40 s to find its origin; what is silent for longer has none.
_MIRROR_OLD = 46.0
_META_GROUP_GLOB = "*/_js_/_meta_"
_MAX_ATTEMPTS = 8
"""Attempts at replicas that differ: the servers can synchronise them."""

_SYNCHRONISED_WITHIN = 5.0
"""Seconds in which servers synchronise a replica, if they do."""


async def orphan_data(lab: LabServers, name: str) -> MadeFault:
    """Leave data of a deleted account on one node."""
    owner = common.user(lab, None)
    gone = create_user_account(lab.keys.identity, "gone")
    store = _store(lab, name)
    bucket = f"KV_{buckets.EXTENSION_BUCKETS[0]}"
    shutil.copytree(store / owner.key / "streams" / bucket, store / gone.key / "streams" / bucket)
    return MadeFault(f"{name} has data of a deleted account", nodes=(name,), account=gone.key)


async def bucket_nearly_full(lab: LabServers, _node: str) -> MadeFault:
    """Fill a small bucket nearly to its limit."""
    owner = common.user(lab, None)
    async with lab.client(owner.name) as client:
        config = buckets.bucket_config(_SMALL_BUCKET, lab.replicas) | {"max_bytes": _SMALL_BUCKET_BYTES}
        await buckets.create_streams(client, [config])
        stored_record_bytes = 1070  # one kilobyte, and what the server adds
        record_count = int(0.94 * _SMALL_BUCKET_BYTES) // stored_record_bytes
        for number in range(record_count):
            await buckets.put(client, f"$KV.{_SMALL_BUCKET.removeprefix('KV_')}.{number}", b"x" * 1024)
        answer = await buckets.request(client, f"STREAM.INFO.{_SMALL_BUCKET}")
    leader = common.leader_of(lab, answer)
    return MadeFault(
        f"{_SMALL_BUCKET} contains {answer['state']['bytes']} of {_SMALL_BUCKET_BYTES} bytes",
        nodes=(leader,),
        account=owner.key,
        stream=_SMALL_BUCKET,
    )


async def config_split(lab: LabServers, name: str) -> MadeFault:
    """Change a stream's configuration on the disk of one node."""
    owner = common.user(lab, None)
    bucket = f"KV_{buckets.EXTENSION_BUCKETS[0]}"
    path = _store(lab, name) / owner.key / "streams" / bucket / "meta.inf"
    if not path.is_file():
        raise LabError(f"{path}: not there")
    document = json.loads(path.read_bytes())
    layout.write_private(path, json.dumps(document | {"max_msgs_per_subject": 5}))
    return MadeFault(f"meta.inf of {bucket} differs on {name}", nodes=(name,), account=owner.key, stream=bucket)


async def stalled_mirror(lab: LabServers, _node: str) -> MadeFault:
    """Create a mirror of a bucket that does not exist."""
    owner = common.user(lab, None)
    async with lab.client(owner.name) as client:
        config = {"name": _VIEW, "storage": "memory", "num_replicas": 1, "mirror": {"name": "KV_ext_absent"}}
        await buckets.create_streams(client, [config])
        created_at = time.monotonic()

        async def complaint() -> str | None:
            """Complain until the mirror is too old to be still looking for its origin."""
            answer = await buckets.request(client, f"STREAM.INFO.{_VIEW}")
            was_never_active = answer.get("mirror", {}).get("active", 0) < 0
            if not was_never_active:
                raise LabError(f"{_VIEW} still reports an origin that does not exist")
            age = time.monotonic() - created_at
            return None if age > _MIRROR_OLD else f"the mirror is {age:.0f} s old"

        await control.until(complaint, within=2 * _MIRROR_OLD, every=1.0)
        answer = await buckets.request(client, f"STREAM.INFO.{_VIEW}")
    leader = common.leader_of(lab, answer)
    return common.stream_fault(owner, _VIEW, "mirrors a bucket that does not exist", (leader,))


async def extra_replicas(lab: LabServers, _node: str) -> MadeFault:
    """Create a bucket with more replicas than the cluster needs."""
    all_nodes = common.names(lab)
    owner = common.user(lab, None)
    if lab.replicas >= len(all_nodes):
        raise LabError(f"this fault needs a lab of 2 or 4 nodes, not {len(all_nodes)}")
    async with lab.client(owner.name) as client:
        await buckets.create_buckets(client, [_WIDE_BUCKET], len(all_nodes))
    return common.stream_fault(owner, _WIDE_BUCKET, f"has {len(all_nodes)} replicas", all_nodes)


async def reserved_memory(lab: LabServers, _node: str) -> MadeFault:
    """Reserve most of one node's memory limit for one stream."""
    owner = common.user(lab, None)
    async with lab.client(owner.name) as client:
        config = {"name": _LARGE_STREAM, "storage": "memory", "num_replicas": 1, "max_bytes": _RESERVED_BYTES}
        await buckets.create_streams(client, [config])
        answer = await buckets.request(client, f"STREAM.INFO.{_LARGE_STREAM}")
    leader = common.leader_of(lab, answer)
    return MadeFault(
        f"{_LARGE_STREAM} reserves most of max_mem on {leader}",
        nodes=(leader,),
        account=owner.key,
        stream=_LARGE_STREAM,
    )


async def replica_diverged(lab: LabServers, name: str, *, meta: str = "restored") -> MadeFault:
    """Restore a bucket from an older backup on all nodes except one, so that its messages differ.

    With ``meta`` as ``kept`` the state of the meta group is not restored: the node follows its leader.
    """
    owner = common.user(lab, None)
    bucket = f"KV_{buckets.EXTENSION_BUCKETS[0]}"
    await common.stop_all(lab, common.names(lab))
    for node in common.names(lab):
        shutil.copytree(lab.node(node).directory / layout.STORAGE, _backup_path(lab, node))
    try:
        # servers that repair the stream do not repair the meta group: so all nodes start from the backup again
        for attempt in range(1, _MAX_ATTEMPTS + 1):
            await _restore_others(lab, name, owner, bucket, meta)
            if await _stays_diverged(lab, name, owner.key, bucket):
                text = f"{bucket} has messages on {name} that the other nodes never had"
                return MadeFault(text, nodes=(name,), account=owner.key, stream=bucket)
            if attempt < _MAX_ATTEMPTS:
                log_failed_attempt(attempt, f"the servers have synchronised {bucket}")
                await common.stop_all(lab, common.names(lab))
                for node in common.names(lab):
                    _restore(lab, node)
    finally:
        for node in common.names(lab):
            shutil.rmtree(_backup_path(lab, node))
    raise LabError(f"the servers have synchronised {bucket} each time")


async def _restore_others(lab: LabServers, name: str, owner: AccountKeys, bucket: str, meta: str) -> None:
    """Start a stopped lab, write to a bucket, and undo these writes on all nodes except ``name``.

    The other nodes are restored from their backups, and get a different message before ``name`` starts again. If
    ``meta`` is "kept", they keep their present state of the meta group.
    """
    others = common.others(lab, name)
    await common.start_all(lab, common.names(lab))
    await sample_data.wait_healthy(lab)
    async with lab.client(owner.name) as client:
        await buckets.put_records(client, bucket, 40)
        stream_info = await buckets.request(client, f"STREAM.INFO.{bucket}")
        raft_group = stream_info["cluster"]["raft_group"]
    await sample_data.wait_healthy(lab)
    await common.stop_all(lab, common.names(lab))

    # A leader that stops hands over, so the node can be a term ahead. It would then force an election, win it with its
    # longer log, and repair the stream. With its term, the others elect a leader in a later one, and it cannot win.
    term_file = next(_store(lab, name).glob(f"*/_js_/{raft_group}/tav.idx"))
    exceptions = [_META_GROUP_GLOB] if meta == "kept" else []
    for other in others:
        _restore(lab, other, *exceptions)
        shutil.copyfile(term_file, _store(lab, other) / term_file.relative_to(_store(lab, name)))
    # its other streams go back too: with Raft logs that differ, they can stay unhealthy, which is a second fault
    _restore(lab, name, _META_GROUP_GLOB, f"*/_js_/{raft_group}", f"{owner.key}/streams/{bucket}")

    await common.start_all(lab, others)
    async with lab.client(owner.name, others[0]) as client:
        await buckets.put(client, f"$KV.{bucket.removeprefix('KV_')}.after", b"restored", within=30.0)
    await lab.start_node(name)


def _restore(lab: LabServers, name: str, *exceptions: str) -> None:
    """Replace the storage of a stopped node with a copy of its backup, except for the glob patterns ``exceptions``."""
    storage = lab.node(name).directory / layout.STORAGE
    restored = shutil.copytree(_backup_path(lab, name), lab.root / f"restored-{name}")
    for pattern in exceptions:
        present_directory = next(_store(lab, name).glob(pattern))
        shutil.rmtree(restored / present_directory.relative_to(storage))
        present_directory.rename(restored / present_directory.relative_to(storage))
    shutil.rmtree(storage)
    restored.rename(storage)


async def store_shared(lab: LabServers, name: str) -> MadeFault:
    """Give two nodes the same store directory, as with a copied nats.config."""
    other = common.others(lab, name)[0]
    path = lab.node(other).directory / layout.STORAGE
    await common.reconfigure(lab, name, f'store_dir: "{layout.STORAGE}"', f'store_dir: "{path}"')
    return MadeFault(f"{name} uses the store of {other}", nodes=tuple(sorted((other, name))))


async def _stays_diverged(lab: LabServers, name: str, account: str, bucket: str) -> bool:
    """Tell whether the node ``name`` keeps more messages of a bucket than the others, while all servers are healthy.

    If that node becomes the leader of the stream, the others get its extra messages and the difference disappears. So
    the difference must be there twice: now, and again after the replicas have had time to synchronise.
    """
    count = len(lab.urls())

    async def complaint() -> str | None:
        return await _why_unhealthy(system, count) or await _why_not_ahead(system, count, name, account, bucket)

    async with lab.system_client() as system:
        try:
            await control.until(complaint, within=60.0, every=0.5)
            await asyncio.sleep(_SYNCHRONISED_WITHIN)
            # this waits too, because an election of another stream makes a server unhealthy for a moment
            await control.until(complaint, within=30.0, every=0.5)
        except LabError:
            return False
        return True


async def _why_unhealthy(system: Client, count: int) -> str | None:
    """Return ``None`` if all ``count`` servers report that they are healthy; else a text with the unhealthy ones."""
    health = await control.ping(system, "HEALTHZ", expect=count)
    unhealthy = sorted(server for server, answer in health.items() if (answer or {}).get("status") != "ok")
    if unhealthy or len(health) < count:
        return f"not healthy: {unhealthy}"
    return None


async def _why_not_ahead(system: Client, count: int, name: str, account: str, bucket: str) -> str | None:
    """Return ``None`` if the server ``name`` alone has the highest last sequence of a bucket; else all sequences."""
    streams = await control.streams(system, expect=count)
    last_sequences = {server: reported[account][bucket]["state"]["last_seq"] for server, reported in streams.items()}
    is_ahead = all(last_sequences[name] > last for server, last in last_sequences.items() if server != name)
    return None if is_ahead else f"{last_sequences}"


def _backup_path(lab: LabServers, name: str) -> Path:
    return lab.root / f"backup-of-{name}"


def _store(lab: LabServers, name: str) -> Path:
    return lab.node(name).directory / layout.STORAGE / "jetstream"
