"""Faults of JetStream: streams, replicas, the meta group."""

from __future__ import annotations

import asyncio
import re
import shutil
import signal
from datetime import UTC, datetime

from symphony_doctor.lab import buckets, control, layout, leadership, mirrors, sample_data
from symphony_doctor.lab.attempts import log_failed_attempt
from symphony_doctor.lab.errors import LabError
from symphony_doctor.lab.faults import common
from symphony_doctor.lab.faults.common import MadeFault
from symphony_doctor.lab.identity import AccountKeys, user_name
from symphony_doctor.lab.servers import LabServers
from symphony_doctor.model import timing

_OLD_BUCKET = "KV_ext_legacy"
_NEW_BUCKET = "KV_ext_reports"
_REFUSED_WITHIN = 40.0
_MAX_ATTEMPTS = 3
# jetstream_cluster.go, processStreamAssignmentResults: five seconds, and some for the clocks.
_ASSIGNMENT_YOUNG = timing.NEW_STREAM + 0.5


async def r1_bucket(lab: LabServers, _node: str, *, account: str | None = None) -> MadeFault:
    """Create an extension bucket with one replica, as on a single node."""
    owner = common.user(lab, account)
    async with lab.client(owner.name) as client:
        await buckets.create_buckets(client, [_OLD_BUCKET], 1)
    async with lab.system_client() as system:
        streams = await control.streams(system, expect=len(common.names(lab)))
    replica_nodes = tuple(name for name in sorted(streams) if _OLD_BUCKET in streams[name].get(owner.key, {}))
    return common.stream_fault(owner, _OLD_BUCKET, f"has one replica, on {', '.join(replica_nodes)}", replica_nodes)


async def missing_stream_directory(
    lab: LabServers, name: str, *, account: str | None = None, stream: str | None = None
) -> MadeFault:
    """Delete a stream's directory on one node while its server runs."""
    account_key = lab.keys.identity.symphony.key if account == "symphony" else common.user(lab, account).key
    bucket = stream or f"KV_{buckets.EXTENSION_BUCKETS[0]}"
    directory = lab.node(name).directory / layout.STORAGE / "jetstream" / account_key / "streams" / bucket
    if not directory.is_dir():
        raise LabError(f"{directory}: not there")
    await _wait_until_old(lab, account_key, bucket)
    shutil.rmtree(directory)
    return MadeFault(
        f"the directory of {bucket} was removed on {name}", nodes=(name,), account=account_key, stream=bucket
    )


async def _wait_until_old(lab: LabServers, account_key: str, bucket: str) -> None:
    """Wait until a stream is old enough for its directory to be missed: a new one may not be everywhere yet."""

    async def complaint() -> str | None:
        streams = await control.streams(system, expect=len(common.names(lab)))
        ages = [
            datetime.now(UTC) - datetime.fromisoformat(replica.detail["created"])
            for replica in control.replicas_in(streams)
            if replica.account == account_key and replica.stream == bucket
        ]
        is_young = not ages or min(ages).total_seconds() < _ASSIGNMENT_YOUNG
        return f"{bucket} has just been created" if is_young else None

    async with lab.system_client() as system:
        await control.until(complaint, within=3 * _ASSIGNMENT_YOUNG, every=0.5)


async def absent_replica(lab: LabServers, name: str) -> MadeFault:
    """Create a stream whose replica on one node never starts, because its account is unknown there."""
    for attempt in range(1, _MAX_ATTEMPTS + 1):
        owner = await _create_bucket_refused_by(lab, name)
        await _push_account_everywhere(lab, owner)
        await sample_data.wait_settled(lab, common.names(lab))
        async with lab.system_client() as system:
            streams = await control.streams(system, expect=len(common.names(lab)))
        if _NEW_BUCKET not in streams[name].get(owner.key, {}):
            break  # the replica is missing, as intended
        # A busy server can ask again once the account is known: then nothing is missing
        log_failed_attempt(attempt, f"{name} has started its replica of {_NEW_BUCKET}")
        async with lab.client(owner.name) as client:
            await buckets.request(client, f"STREAM.DELETE.{_NEW_BUCKET}")
    else:
        raise LabError(f"{name}: started its replica of {_NEW_BUCKET} each of {_MAX_ATTEMPTS} times")
    async with lab.client(owner.name, *common.others(lab, name)) as client:
        await buckets.put_records(client, _NEW_BUCKET)
    # left alone, idle mirrors take up to 40 s to connect again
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
    await _remove_from_routes(lab, name)
    return MadeFault(f"{name} was removed and is still a peer", nodes=(name,))


async def _remove_from_routes(lab: LabServers, name: str) -> None:
    """Stop a node for good, and restart the others without a route to it."""
    removed_address = lab.node_state(name).address
    remaining_nodes = common.others(lab, name)
    await lab.stop_node(name)
    for node in remaining_nodes:
        old_routes = [address for address in common.addresses(lab) if address.name != node]
        new_routes = [address for address in old_routes if address.name != name]
        common.edit_nats_config(lab, node, layout.routes(old_routes), layout.routes(new_routes))
    lab.state.nodes = [state for state in lab.state.nodes if state.address != removed_address]
    for node in remaining_nodes:
        await lab.restart_node(node)
        await sample_data.wait_settled(lab, remaining_nodes)


async def replica_not_replaced(lab: LabServers, name: str, *, account: str | None = None) -> MadeFault:
    """Remove a node that has a replica of a bucket for which the last other node had no space at that time."""
    other_nodes = common.others(lab, name)
    full_node = other_nodes[-1]
    owner = common.user(lab, account)
    # while the spare node is down, the bucket gets its replicas on the other nodes
    await lab.stop_node(full_node)
    async with lab.client(owner.name, *common.others(lab, full_node)) as client:
        config = buckets.bucket_config(_NEW_BUCKET, lab.replicas) | {"max_bytes": 32 * 2**20}
        await buckets.create_streams(client, [config])

    # the spare node returns with a limit below the size of the bucket
    usual_limit = "  max_file: 1GB\n"
    small_limit = "  max_file: 16MB\n"
    common.edit_nats_config(lab, full_node, usual_limit, small_limit)
    await lab.start_node(full_node)
    await sample_data.wait_settled(lab, common.names(lab))

    # A leader that removes itself does not answer.
    meta_leader = other_nodes[0]
    await leadership.move_meta_leader(lab, meta_leader)
    async with lab.system_client(meta_leader) as system:
        await buckets.request(system, "SERVER.REMOVE", {"peer": name})
    # the lack of space is over, but the replica was not replaced
    common.edit_nats_config(lab, full_node, small_limit, usual_limit)
    await _remove_from_routes(lab, name)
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


async def _create_bucket_refused_by(lab: LabServers, name: str) -> AccountKeys:
    """Create a bucket in a new account that the node ``name`` cannot load, and return that account.

    The node is assigned a replica, but fails to create it.
    """
    other_nodes = common.others(lab, name)
    await leadership.move_meta_leader(lab, other_nodes[0])
    owner = await _add_account_unknown_to(lab, name)
    process = lab.node_state(name).process
    if process is None:
        raise LabError(f"{name} is not running")
    # A peer's refusal undoes only a young assignment. So suspend the node until the assignment is old enough.
    process.send(signal.SIGSTOP)
    try:
        async with lab.client(owner.name, *other_nodes) as client:
            creating = buckets.create_streams(client, [buckets.bucket_config(_NEW_BUCKET, lab.replicas)])
            await asyncio.gather(creating, asyncio.sleep(_ASSIGNMENT_YOUNG))  # from 10 s on, SV009 reports the stall
    finally:
        process.send(signal.SIGCONT)

    async def complaint() -> str | None:
        error_line = f"Account [{owner.key}] lookup for stream create failed"
        return None if error_line in lab.log_of(name) else f"{name} has not seen the stream"

    await control.until(complaint, within=_REFUSED_WITHIN)
    return owner


async def _add_account_unknown_to(lab: LabServers, node: str) -> AccountKeys:
    """Add a user account whose JWT all resolvers have, except that of ``node``."""
    account_name = user_name(len(lab.keys.users))
    account_key = lab.add_account(account_name)
    owner = common.user(lab, account_name)
    # with a directory in the place of the file, the resolver can neither find the JWT nor save a fetched one
    common.jwt_file(lab, node, account_key).mkdir()
    all_nodes = common.names(lab)
    async with lab.system_client() as system:
        answers = await control.ask_servers(system, "$SYS.REQ.CLAIMS.UPDATE", owner.jwt.encode(), expect=len(all_nodes))
    accepting_nodes = {server for server, answer in answers.items() if answer.get("code") == 200}  # noqa: PLR2004
    if accepting_nodes != set(all_nodes) - {node}:
        raise LabError(f"the JWT of {account_name} was taken by {sorted(accepting_nodes)}")
    return owner


async def _push_account_everywhere(lab: LabServers, owner: AccountKeys) -> None:
    """Remove the directory that blocks the JWT file of an account, and push the JWT to all resolvers."""
    all_nodes = common.names(lab)
    for node in all_nodes:
        path = common.jwt_file(lab, node, owner.key)
        if path.is_dir():
            path.rmdir()
    async with lab.system_client() as system:
        await control.push_account(system, owner.jwt, expect=len(all_nodes))
