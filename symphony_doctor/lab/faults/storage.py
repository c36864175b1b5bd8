"""Faults of what is stored: data of no account, full buckets, configurations on disk, mirrors, replicas."""

from __future__ import annotations

import asyncio
import json
import shutil
import time
from pathlib import Path

from symphony_doctor.lab import buckets, control, layout, sample_data
from symphony_doctor.lab.attempts import tell_attempt
from symphony_doctor.lab.errors import LabError
from symphony_doctor.lab.faults import common
from symphony_doctor.lab.faults.common import MadeFault
from symphony_doctor.lab.identity import AccountKeys, create_user_account
from symphony_doctor.lab.servers import LabServers

_SMALL_BUCKET = "KV_ext_small"
_SMALL = 32 * 1024
_WIDE_BUCKET = "KV_ext_wide"
_LARGE = "ext_large"
_RESERVED = 245 * 2**20  # of 256 MB
_VIEW = "KV_ext_view"
# Left alone a mirror takes up to 40 s to find its origin; what is silent for longer has none.
_MIRROR_OLD = 46.0
_META = "*/_js_/_meta_"
_TRIES = 8
"""Attempts at replicas that differ: the servers can synchronise them."""

_LASTS = 5.0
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
        config = buckets.bucket_config(_SMALL_BUCKET, lab.replicas) | {"max_bytes": _SMALL}
        await buckets.create_streams(client, [config])
        # one kilobyte a record, and what the server adds to each
        for number in range(int(0.94 * _SMALL) // 1070):
            await buckets.put(client, f"$KV.{_SMALL_BUCKET.removeprefix('KV_')}.{number}", b"x" * 1024)
        answer = await buckets.request(client, f"STREAM.INFO.{_SMALL_BUCKET}")
    leader = common.leader_of(lab, answer)
    return MadeFault(
        f"{_SMALL_BUCKET} contains {answer['state']['bytes']} of {_SMALL} bytes",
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
        created = time.monotonic()

        async def complaint() -> str | None:
            answer = await buckets.request(client, f"STREAM.INFO.{_VIEW}")
            silent = answer.get("mirror", {}).get("active", 0) < 0
            if not silent:
                raise LabError(f"{_VIEW} still reports an origin that does not exist")
            age = time.monotonic() - created
            return None if age > _MIRROR_OLD else f"the mirror is {age:.0f} s old"

        await control.until(complaint, within=2 * _MIRROR_OLD, every=1.0)
        answer = await buckets.request(client, f"STREAM.INFO.{_VIEW}")
    leader = common.leader_of(lab, answer)
    return common.stream_fault(owner, _VIEW, "mirrors a bucket that does not exist", (leader,))


async def extra_replicas(lab: LabServers, _node: str) -> MadeFault:
    """Create a bucket with more replicas than the cluster needs."""
    everyone = common.names(lab)
    owner = common.user(lab, None)
    if lab.replicas >= len(everyone):
        raise LabError(f"this fault needs a lab of 2 or 4 nodes, not {len(everyone)}")
    async with lab.client(owner.name) as client:
        await buckets.create_buckets(client, [_WIDE_BUCKET], len(everyone))
    return common.stream_fault(owner, _WIDE_BUCKET, f"has {len(everyone)} replicas", everyone)


async def reserved_memory(lab: LabServers, _node: str) -> MadeFault:
    """Reserve most of one node's memory limit for one stream."""
    owner = common.user(lab, None)
    async with lab.client(owner.name) as client:
        config = {"name": _LARGE, "storage": "memory", "num_replicas": 1, "max_bytes": _RESERVED}
        await buckets.create_streams(client, [config])
        answer = await buckets.request(client, f"STREAM.INFO.{_LARGE}")
    holder = common.leader_of(lab, answer)
    return MadeFault(
        f"{_LARGE} reserves most of max_mem on {holder}", nodes=(holder,), account=owner.key, stream=_LARGE
    )


async def replica_diverged(lab: LabServers, name: str, *, meta: str = "restored") -> MadeFault:
    """Restore a bucket from an older backup on all nodes except one, so that its messages differ.

    With ``meta`` as ``kept`` the state of the meta group is not restored: the node follows its leader.
    """
    owner = common.user(lab, None)
    bucket = f"KV_{buckets.EXTENSION_BUCKETS[0]}"
    await common.stop_all(lab, common.names(lab))
    for each in common.names(lab):
        shutil.copytree(lab.node(each).directory / layout.STORAGE, _backup(lab, each))
    try:
        # servers that repair the stream do not repair the meta group: so all nodes start from the backup again
        for attempt in range(1, _TRIES + 1):
            await _restore_others(lab, name, owner, bucket, meta)
            if await _differs(lab, name, owner.key, bucket):
                text = f"{bucket} has messages on {name} that the other nodes never had"
                return MadeFault(text, nodes=(name,), account=owner.key, stream=bucket)
            if attempt < _TRIES:
                tell_attempt(attempt, f"the servers have synchronised {bucket}")
                await common.stop_all(lab, common.names(lab))
                for each in common.names(lab):
                    _restore(lab, each)
    finally:
        for each in common.names(lab):
            shutil.rmtree(_backup(lab, each))
    raise LabError(f"the servers have synchronised {bucket} each time")


async def _restore_others(lab: LabServers, name: str, owner: AccountKeys, bucket: str, meta: str) -> None:
    """Start a stopped lab, write to a bucket, and take that back on all nodes except one."""
    others = common.others(lab, name)
    await common.start_all(lab, common.names(lab))
    await sample_data.wait_healthy(lab)
    async with lab.client(owner.name) as client:
        await buckets.put_records(client, bucket, 40)
        group = (await buckets.request(client, f"STREAM.INFO.{bucket}"))["cluster"]["raft_group"]
    await sample_data.wait_healthy(lab)
    await common.stop_all(lab, common.names(lab))
    # A leader that stops hands over, so the node can be a term ahead. It would then force an election, win it with its
    # longer log, and repair the stream. With its term, the others elect a leader in a later one, and it cannot win.
    term = next(_store(lab, name).glob(f"*/_js_/{group}/tav.idx"))
    for other in others:
        _restore(lab, other, *([_META] if meta == "kept" else []))
        shutil.copyfile(term, _store(lab, other) / term.relative_to(_store(lab, name)))
    # its other streams go back too: with Raft logs that differ, they can stay unhealthy, which is a second fault
    _restore(lab, name, _META, f"*/_js_/{group}", f"{owner.key}/streams/{bucket}")
    await common.start_all(lab, others)
    async with lab.client(owner.name, others[0]) as client:
        await buckets.put(client, f"$KV.{bucket.removeprefix('KV_')}.after", b"restored", within=30.0)
    await lab.start_node(name)


def _restore(lab: LabServers, name: str, *kept: str) -> None:
    """Replace the storage of a stopped node with a copy of its backup, except for the directories that match."""
    storage = lab.node(name).directory / layout.STORAGE
    restored = shutil.copytree(_backup(lab, name), lab.root / f"restored-{name}")
    for pattern in kept:
        state = next(_store(lab, name).glob(pattern))
        shutil.rmtree(restored / state.relative_to(storage))
        state.rename(restored / state.relative_to(storage))
    shutil.rmtree(storage)
    restored.rename(storage)


async def store_shared(lab: LabServers, name: str) -> MadeFault:
    """Give two nodes the same store directory, as with a copied nats.config."""
    other = common.others(lab, name)[0]
    path = lab.node(other).directory / layout.STORAGE
    await common.reconfigure(lab, name, f'store_dir: "{layout.STORAGE}"', f'store_dir: "{path}"')
    return MadeFault(f"{name} uses the store of {other}", nodes=tuple(sorted((other, name))))


async def _differs(lab: LabServers, name: str, account: str, bucket: str) -> bool:
    """Wait until all servers are healthy, though one has more messages than the others; return whether that lasts.

    Where the node becomes the leader of the stream, the others get these messages.
    """
    count = len(lab.urls())

    async def complaint() -> str | None:
        health = await control.ping(system, "HEALTHZ", expect=count)
        ill = sorted(server for server, answer in health.items() if (answer or {}).get("status") != "ok")
        if ill or len(health) < count:
            return f"not healthy: {ill}"
        seen = await control.streams(system, expect=count)
        last = {server: reported[account][bucket]["state"]["last_seq"] for server, reported in seen.items()}
        return None if all(last[name] > each for server, each in last.items() if server != name) else f"{last}"

    async with lab.system_client() as system:
        try:
            await control.until(complaint, within=60.0, every=0.5)
            await asyncio.sleep(_LASTS)
            # elections of other streams make a server unhealthy for a moment
            await control.until(complaint, within=30.0, every=0.5)
        except LabError:
            return False
        return True


def _backup(lab: LabServers, name: str) -> Path:
    return lab.root / f"backup-of-{name}"


def _store(lab: LabServers, name: str) -> Path:
    return lab.node(name).directory / layout.STORAGE / "jetstream"
