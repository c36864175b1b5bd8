"""Faults of JetStream: streams, replicas, the meta group."""

from __future__ import annotations

import asyncio
import re
import shutil
import signal
from datetime import UTC, datetime

from symphony_doctor.lab import buckets, control, layout, leadership, mirrors, sample_data
from symphony_doctor.lab.attempts import tell_attempt
from symphony_doctor.lab.errors import LabError
from symphony_doctor.lab.faults import common
from symphony_doctor.lab.faults.common import MadeFault
from symphony_doctor.lab.identity import AccountKeys, user_name
from symphony_doctor.lab.servers import LabServers
from symphony_doctor.model import timing

_OLD_BUCKET = "KV_ext_legacy"
_NEW_BUCKET = "KV_ext_reports"
_REFUSED_WITHIN = 40.0
_TRIES = 3
# jetstream_cluster.go, processStreamAssignmentResults: five seconds, and some for the clocks.
_ASSIGNMENT_YOUNG = timing.NEW_STREAM + 0.5


async def r1_bucket(lab: LabServers, _node: str, *, account: str | None = None) -> MadeFault:
    """Create an extension bucket with one replica, as on a single node."""
    owner = common.user(lab, account)
    async with lab.client(owner.name) as client:
        await buckets.create_buckets(client, [_OLD_BUCKET], 1)
    async with lab.system_client() as system:
        seen = await control.streams(system, expect=len(common.names(lab)))
    holders = tuple(name for name in sorted(seen) if _OLD_BUCKET in seen[name].get(owner.key, {}))
    return common.stream_fault(owner, _OLD_BUCKET, f"has one replica, on {', '.join(holders)}", holders)


async def missing_stream_directory(
    lab: LabServers, name: str, *, account: str | None = None, stream: str | None = None
) -> MadeFault:
    """Delete a stream's directory on one node while its server runs."""
    key = lab.keys.identity.symphony.key if account == "symphony" else common.user(lab, account).key
    bucket = stream or f"KV_{buckets.EXTENSION_BUCKETS[0]}"
    directory = lab.node(name).directory / layout.STORAGE / "jetstream" / key / "streams" / bucket
    if not directory.is_dir():
        raise LabError(f"{directory}: not there")
    await _until_old(lab, key, bucket)
    shutil.rmtree(directory)
    return MadeFault(f"the directory of {bucket} was removed on {name}", nodes=(name,), account=key, stream=bucket)


async def _until_old(lab: LabServers, key: str, bucket: str) -> None:
    """Wait until a stream is old enough for its directory to be missed: a new one may not be everywhere yet."""

    async def complaint() -> str | None:
        seen = await control.streams(system, expect=len(common.names(lab)))
        created = [accounts[key][bucket]["created"] for accounts in seen.values() if bucket in accounts.get(key, {})]
        ages = [datetime.now(UTC) - datetime.fromisoformat(each) for each in created]
        young = not ages or min(ages).total_seconds() < _ASSIGNMENT_YOUNG
        return f"{bucket} has just been created" if young else None

    async with lab.system_client() as system:
        await control.until(complaint, within=3 * _ASSIGNMENT_YOUNG, every=0.5)


async def absent_replica(lab: LabServers, name: str) -> MadeFault:
    """Create a stream whose replica on one node never starts, because its account is unknown there."""
    for attempt in range(1, _TRIES + 1):
        owner = await _create_unseen_by(lab, name)
        await _make_known(lab, owner)
        await sample_data.wait_settled(lab, common.names(lab))
        async with lab.system_client() as system:
            seen = await control.streams(system, expect=len(common.names(lab)))
        if _NEW_BUCKET not in seen[name].get(owner.key, {}):
            break
        # A busy server can ask again once the account is known: then nothing is missing
        tell_attempt(attempt, f"{name} has started its replica of {_NEW_BUCKET}")
        async with lab.client(owner.name) as client:
            await buckets.request(client, f"STREAM.DELETE.{_NEW_BUCKET}")
    else:
        raise LabError(f"{name}: started its replica of {_NEW_BUCKET} each of {_TRIES} times")
    async with lab.client(owner.name, *common.others(lab, name)) as client:
        await buckets.put_records(client, _NEW_BUCKET)
    await mirrors.reconnect(lab)
    return common.stream_fault(owner, _NEW_BUCKET, f"is assigned to {name}, but its replica is missing", (name,))


async def system_bucket_missing(lab: LabServers, _node: str, *, stream: str = "KV_symphony_enforcement") -> MadeFault:
    """Delete one of the seven system buckets."""
    async with lab.client("symphony") as client:
        await buckets.request(client, f"STREAM.DELETE.{stream}")
    return MadeFault(
        f"{stream} was deleted", nodes=common.names(lab), account=lab.keys.identity.symphony.key, stream=stream
    )


async def jetstream_disabled(lab: LabServers, name: str) -> MadeFault:
    """Remove the jetstream block from one node's nats.config."""
    text = (lab.node(name).directory / layout.NATS_CONFIG).read_text()
    block = re.search(r"jetstream \{.*?\n\}\n", text, re.DOTALL)
    if block is None:
        raise LabError(f"{name}: no jetstream block in its nats.config")
    common.edit_nats_config(lab, name, block[0], "")
    await lab.restart_node(name)
    await common.settle_without(lab, name)
    return MadeFault(f"{name} runs without JetStream", nodes=(name,), key="jetstream")


async def ghost_peer(lab: LabServers, name: str) -> MadeFault:
    """Remove a node from the routes, but not from the meta group."""
    await _leave(lab, name)
    return MadeFault(f"{name} was removed and is still a peer", nodes=(name,))


async def _leave(lab: LabServers, name: str) -> None:
    """Stop a node for good, and restart the others without a route to it."""
    gone = lab.node_state(name).address
    rest = common.others(lab, name)
    await lab.stop_node(name)
    for other in rest:
        kept = [address for address in common.addresses(lab) if address.name not in (other, name)]
        listed = [address for address in common.addresses(lab) if address.name != other]
        common.edit_nats_config(lab, other, layout.routes(listed), layout.routes(kept))
    lab.state.nodes = [state for state in lab.state.nodes if state.address != gone]
    for other in rest:
        await lab.restart_node(other)
        await sample_data.wait_settled(lab, rest)


async def replica_not_replaced(lab: LabServers, name: str, *, account: str | None = None) -> MadeFault:
    """Remove a node that has a replica of a bucket for which the last other node had no space at that time."""
    full = common.others(lab, name)[-1]
    owner = common.user(lab, account)
    await lab.stop_node(full)
    async with lab.client(owner.name, *common.others(lab, full)) as client:
        size = {"max_bytes": 32 << 20}
        await buckets.create_streams(client, [{**buckets.bucket_config(_NEW_BUCKET, lab.replicas), **size}])
    usual = "  max_file: 1GB\n"
    small = "  max_file: 16MB\n"
    common.edit_nats_config(lab, full, usual, small)
    await lab.start_node(full)
    await sample_data.wait_settled(lab, common.names(lab))
    # A leader that removes itself does not answer.
    await leadership.move_meta_leader(lab, common.others(lab, name)[0])
    async with lab.system_client(common.others(lab, name)[0]) as system:
        await buckets.request(system, "SERVER.REMOVE", {"peer": name})
    common.edit_nats_config(lab, full, small, usual)
    await _leave(lab, name)
    return MadeFault(
        f"{name} was removed, and no node had space for its replica of {_NEW_BUCKET}",
        nodes=(name,),
        account=owner.key,
        stream=_NEW_BUCKET,
    )


async def removed_node_runs(lab: LabServers, name: str) -> MadeFault:
    """Remove a node from the meta group and start it again; it is not a peer for some minutes."""
    await lab.stop_node(name)
    async with lab.system_client(common.others(lab, name)[0]) as system:
        await buckets.request(system, "SERVER.REMOVE", {"peer": name})
        await lab.start_node(name)

        async def complaint() -> str | None:
            answers = await control.ping(system, "JSZ", expect=len(lab.urls()))
            leader = (answers.get(name, {}).get("meta_cluster") or {}).get("leader")
            return None if leader else f"{name} knows no meta leader"

        await control.until(complaint, within=_REFUSED_WITHIN)
    return MadeFault(f"{name} is running but is not a peer", nodes=(name,))


async def _create_unseen_by(lab: LabServers, blind: str) -> AccountKeys:
    rest = common.others(lab, blind)
    await leadership.move_meta_leader(lab, rest[0])
    owner = await _account_unknown_to(lab, blind)
    process = lab.node_state(blind).process
    if process is None:
        raise LabError(f"{blind} is not running")
    # Held still: a member's refusal undoes an assignment that is younger than that, and none that is older.
    process.send(signal.SIGSTOP)
    try:
        async with lab.client(owner.name, *rest) as client:
            creating = buckets.create_streams(client, [buckets.bucket_config(_NEW_BUCKET, lab.replicas)])
            await asyncio.gather(creating, asyncio.sleep(_ASSIGNMENT_YOUNG))  # from 10 s on, SV009 reports the stall
    finally:
        process.send(signal.SIGCONT)

    async def complaint() -> str | None:
        failed = f"Account [{owner.key}] lookup for stream create failed"
        return None if failed in lab.log_of(blind) else f"{blind} has not seen the stream"

    await control.until(complaint, within=_REFUSED_WITHIN)
    return owner


async def _account_unknown_to(lab: LabServers, blind: str) -> AccountKeys:
    # A directory in the file's place: neither found on a look-up nor fetched and saved.
    name = user_name(len(lab.keys.users))
    key = lab.add_account(name)
    owner = common.user(lab, name)
    common.jwt_file(lab, blind, key).mkdir()
    everyone = common.names(lab)
    async with lab.system_client() as system:
        answers = await control.ask_servers(system, "$SYS.REQ.CLAIMS.UPDATE", owner.jwt.encode(), expect=len(everyone))
    taken = {server for server, answer in answers.items() if answer.get("code") == 200}  # noqa: PLR2004
    if taken != set(everyone) - {blind}:
        raise LabError(f"the JWT of {name} was taken by {sorted(taken)}")
    return owner


async def _make_known(lab: LabServers, owner: AccountKeys) -> None:
    everyone = common.names(lab)
    for node in everyone:
        path = common.jwt_file(lab, node, owner.key)
        if path.is_dir():
            path.rmdir()
    async with lab.system_client() as system:
        await control.push_account(system, owner.jwt, expect=len(everyone))
