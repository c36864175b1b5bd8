"""Ordinary steps that destroy data when nobody warns: each is made up to the moment before it does."""

from __future__ import annotations

import asyncio
import contextlib
import re
import shutil
import time
from pathlib import Path

from msgspec.structs import replace
from nats.aio.client import Client

from symphony_doctor.formats.nats import jwt_make
from symphony_doctor.formats.nats.jwt import JetStreamLimits
from symphony_doctor.formats.nats.nkey import NkeyKind, create_seed, public_of_seed
from symphony_doctor.lab import buckets, control, layout, leadership, sample_data
from symphony_doctor.lab.cluster import Lab
from symphony_doctor.lab.errors import LabError
from symphony_doctor.lab.faults import common
from symphony_doctor.lab.faults import identity as faults_identity
from symphony_doctor.lab.identity import (
    create_identity,
    create_user_account,
    credentials,
    mirror_imports,
)
from symphony_doctor.model.restore_points import UNFINISHED_COPY
from tests.support import identities
from tests.support.lab_ui import stop_ui

from . import contents

STRAY = "backup-of-an-account"
UNKNOWN = "carol"
_MOMENTS_APART = 21.0
_REPLICAS = 3
_CLUSTER = re.compile(r"^cluster \{.*?^\}\n", re.DOTALL | re.MULTILINE)


async def leads(lab: Lab, node: str) -> None:
    """Make a node the leader of every stream that it holds."""
    await leadership.move_leaders(lab, node)


async def without_streams(lab: Lab, node: str, account: str) -> None:
    """Delete the directories of all streams of an account under the server that leads them."""
    await leads(lab, node)
    await lab.break_("missing-stream-directory", node, account=account, stream=contents.ORDERS)
    shutil.rmtree(lab.node(node).directory / layout.STORAGE / "jetstream" / common.user(lab, account).key / "streams")


async def away(lab: Lab, node: str) -> None:
    """Let a node miss some messages: it was down while they were written, and has just come back."""
    await lab.stop_node(node)
    async with lab.client("alice") as client:
        await contents.publish(client, contents.ORDERS, 500, first=5000)
    await lab.start_node(node)


async def kill(lab: Lab, node: str) -> None:
    """Kill a node without waiting for the others."""
    await lab.stop_node(node, kill=True)


async def awaits_copy(lab: Lab, node: str) -> None:
    """Leave the marker of an unfinished copy on a node."""
    (lab.node(node).directory / layout.STORAGE / UNFINISHED_COPY).touch()


async def corrupt_snapshot(lab: Lab, node: str) -> None:
    """Overwrite the last snapshot of the meta group on one node, whose server then does not start."""
    await lab.stop_node(node)
    store = lab.node(node).directory / layout.STORAGE / "jetstream" / lab.keys.identity.system.key
    for snapshot in (store / "_js_/_meta_/snapshots").iterdir():
        snapshot.write_bytes(b"\0" * snapshot.stat().st_size)
    with contextlib.suppress(LabError):
        await lab.start_node(node)


async def replaced(lab: Lab, *nodes: str) -> None:
    """Replace machines by new ones with the two files and the accounts; nobody has started them yet."""
    for node in nodes:
        await lab.stop_node(node, kill=True)
        _empty(lab, node)


async def store_moved(lab: Lab, *nodes: str) -> None:
    """Name another store in nats.config; the servers still run with the old one."""
    for node in nodes:
        common.edit_nats_config(lab, node, f'store_dir: "{layout.STORAGE}"', 'store_dir: "bigdisk"')


async def first_of_a_cluster(lab: Lab) -> None:
    """Let the first node have been a single instance with data; its cluster block is there, and nobody started it."""
    everyone = common.names(lab)
    await common.stop_all(lab, everyone)
    for node in everyone:
        _empty(lab, node)
    await _alone(lab, everyone[0])
    async with lab.client("symphony") as symphony:
        await buckets.create_buckets(symphony, map(buckets.system_stream, buckets.SYSTEM_BUCKETS), 1)
    await contents.fill(lab, replicas=1, single_copies=False)


async def joined_again(lab: Lab, *nodes: str) -> None:
    """Let nodes have run alone, where streams were created; their cluster blocks are there again, not in use yet."""
    for node in nodes:
        await lab.stop_node(node)
        await _alone(lab, node)
        name = f"MEANWHILE-{node}"
        async with lab.client("alice", node) as client:
            await buckets.create_streams(client, [{"name": name, "subjects": [f"{name}.>"], "storage": "file"}])
            await contents.publish(client, name, 100)


async def stop_node(lab: Lab, node: str) -> None:
    """Stop a node."""
    await lab.stop_node(node)


async def unnamed(lab: Lab, node: str) -> None:
    """Remove server_name from nats.config: the server does not start any more."""
    await lab.stop_node(node)
    common.edit_nats_config(lab, node, f"server_name: {node}\n", "")


async def renamed(lab: Lab, node: str) -> None:
    """Change server_name in nats.config; the server still runs with the old one."""
    common.edit_nats_config(lab, node, f"server_name: {node}\n", f"server_name: new-{node}\n")


async def share(lab: Lab) -> list[str]:
    """Create streams of three replicas, and return their names: in a larger cluster, no node has all of them."""
    names = [f"SHARED-{number}" for number in range(1, 2 * len(lab.nodes))]
    async with lab.client("alice") as client:
        await buckets.create_streams(client, [contents.configuration(name, _REPLICAS) for name in names])
        for name in names:
            await contents.publish(client, name, 100)
    return names


async def copy_storage(lab: Lab) -> None:
    """Copy each node's storage at another moment: only the last copy of each stream has all messages."""
    everyone = common.names(lab)
    streams = [contents.ORDERS, *(await share(lab) if len(everyone) > _REPLICAS else ())]
    for number, node in enumerate(everyone, 1):
        await lab.stop_node(node)
        store = lab.node(node).directory / layout.STORAGE
        shutil.copytree(store, store.with_name("copy"))
        await lab.start_node(node)
        await sample_data.wait_current(lab)
        if number == len(everyone):
            break
        # the doctor takes copies whose last messages are close together for those of one moment
        await asyncio.sleep(_MOMENTS_APART if number == len(everyone) - 1 or len(everyone) > _REPLICAS else 0)
        async with lab.client("alice") as client:
            for stream in streams:
                # what no later copy has is on no disk
                if await _holders(client, stream) & {*everyone[number:]}:
                    await contents.publish(client, stream, 100, first=6000 + 100 * number)


async def _holders(client: Client, stream: str) -> set[str]:
    """Return the servers that have a replica."""
    cluster = (await buckets.request(client, f"STREAM.INFO.{stream}"))["cluster"]
    return {cluster["leader"], *(each["name"] for each in cluster.get("replicas") or ())}


async def restore_copies(lab: Lab) -> None:
    """Put the copies in the place of the stores; nobody has started the nodes yet."""
    everyone = common.names(lab)
    await common.stop_all(lab, everyone)
    for node in everyone:
        store = lab.node(node).directory / layout.STORAGE
        shutil.rmtree(store)
        store.with_name("copy").rename(store)


async def stray_file(lab: Lab, node: str) -> None:
    """Leave a file that is no account's in the resolver's directory."""
    layout.write_private(common.jwt_file(lab, node, STRAY), common.user(lab, None).jwt)


async def jwt_lost(lab: Lab, account: str) -> None:
    """Leave an empty file of an account on all nodes, as after a crash of their common storage."""
    for node in common.names(lab):
        layout.write_private(common.jwt_file(lab, node, common.user(lab, account).key), "")


async def foreign_jwt(lab: Lab) -> None:
    """Leave the JWT of an account of another operator on all nodes."""
    identity = create_identity()
    for node in common.names(lab):
        layout.write_private(common.jwt_file(lab, node, identity.symphony.key), identity.symphony.jwt)


async def system_account_changed(lab: Lab) -> None:
    """Name a new system account in the files of all nodes; the servers still run with the old one."""
    identities.deploy(lab, common.names(lab), identities.with_new_system_account(lab.keys.identity))


async def with_own_consumers(lab: Lab) -> None:
    """Add consumers with replicas of their own: one on every node, and single ones that the servers spread out."""
    counts = {"wide": len(lab.nodes)} | {f"single{number}": 1 for number in range(6)}
    async with lab.client("alice") as client:
        for name, replicas in counts.items():
            await contents.acknowledge(client, contents.ORDERS, 10, consumer=name, replicas=replicas)


async def first_node_behind_in_many(lab: Lab) -> None:
    """Let the first node miss messages of more streams than the doctor compares, or puts on one command line."""
    names = [f"MANY-{number}" for number in range(52)]
    async with lab.client("alice") as client:
        await buckets.create_streams(client, [contents.configuration(name, _REPLICAS) for name in names])
        for name in names:
            await contents.publish(client, name, 5)
    first_node = common.names(lab)[0]
    await lab.stop_node(first_node)
    await common.settle_without(lab, first_node)
    async with lab.client("alice") as client:
        for name in names:
            await contents.publish(client, name, 5, first=5)


async def meta_group_lost(lab: Lab) -> None:
    """Delete the state of the meta group on all nodes, as people do who want to begin anew; nobody has started them."""
    everyone = common.names(lab)
    await common.stop_all(lab, everyone)
    for node in everyone:
        shutil.rmtree(lab.node(node).directory / layout.STORAGE / "jetstream" / lab.keys.identity.system.key)


async def store_moved_and_restarted(lab: Lab, *nodes: str) -> None:
    """Name another store in nats.config and restart some nodes, or all: they begin with empty ones."""
    moved = nodes or common.names(lab)
    await store_moved(lab, *moved)
    await common.stop_all(lab, moved)
    await common.start_all(lab, moved)


async def off_by_itself(lab: Lab, node: str) -> None:
    """Let a server run without JetStream that its nats.config has."""
    await _runs_with_old(lab, node, "jetstream-disabled")


async def old_cluster_name(lab: Lab, node: str) -> None:
    """Let a server run with another cluster name than its nats.config has."""
    await _runs_with_old(lab, node, "cluster-name")


async def old_server_name(lab: Lab, node: str) -> None:
    """Let a server run under the name of another one, while its nats.config has its own again."""
    await _runs_with_old(lab, node, "duplicate-server-name")


async def _runs_with_old(lab: Lab, node: str, fault: str) -> None:
    path = lab.node(node).directory / layout.NATS_CONFIG
    text = path.read_text()
    await lab.break_(fault, node)
    layout.write_private(path, text)


async def setting_differs(lab: Lab, node: str) -> None:
    """Give one node another max_payload."""
    await common.reconfigure(lab, node, f"server_name: {node}\n", f"server_name: {node}\nmax_payload: 2MB\n")


async def jwt_cut_short(lab: Lab, node: str) -> None:
    """Cut the JWT of the Symphony account short in one nats.config: the server does not start any more."""
    await lab.stop_node(node)
    jwt = lab.keys.identity.symphony.jwt
    common.edit_nats_config(lab, node, jwt, jwt[:300])


async def wrong_route(lab: Lab, node: str, other: str) -> None:
    """Let a route name a host that does not exist."""
    port = lab.node(other).route_port
    await common.reconfigure(lab, node, f"nats-route://127.0.0.1:{port}", f"nats-route://{other}.invalid:{port}")


async def without_ui(lab: Lab) -> None:
    """Let nothing answer on the UI ports, while the servers run."""
    await stop_ui(lab)


async def emptied(lab: Lab, *nodes: str) -> None:
    """Lose machines with all that is on them, and put new ones in their place that have nothing yet."""
    for node in nodes:
        await lab.stop_node(node, kill=True)
        shutil.rmtree(lab.node(node).directory)
        lab.node(node).directory.mkdir()


async def lost_for_good(lab: Lab, *nodes: str) -> None:
    """Lose machines with all that is on them; they are not replaced, and the doctor is not told of them."""
    await emptied(lab, *nodes)
    lab.state.nodes = [state for state in lab.state.nodes if state.address.name not in nodes]


async def expiring(lab: Lab, account: str) -> None:
    """Let the JWT of a user account expire in some days."""
    await _push(lab, account, expires_at=int(time.time()) + 5 * 86400)


async def nearly_full(lab: Lab, account: str) -> None:
    """Give an account hardly more disk space than it uses."""
    await _push(lab, account, jetstream=replace(jwt_make.UNLIMITED_JETSTREAM, disk_storage=700_000))


async def as_many_streams_as_allowed(lab: Lab, account: str) -> None:
    """Allow an account the streams that it has, and no more."""
    async with lab.system_client() as system:
        servers = await control.streams(system, expect=len(lab.nodes))
    names = {name for reported in servers.values() for name in reported.get(common.user(lab, account).key, ())}
    await _push(lab, account, jetstream=replace(jwt_make.UNLIMITED_JETSTREAM, streams=len(names)))


async def restored(lab: Lab, account: str) -> None:
    """Delete an account, and push its JWT again as it was."""
    await delete_account(lab, account)
    async with lab.system_client() as system:
        await control.push_account(system, common.user(lab, account).jwt, expect=len(lab.nodes))


async def deletion_missed(lab: Lab, account: str, node: str) -> None:
    """Delete an account while a node is down, and start the node."""
    await lab.stop_node(node)
    await common.settle_without(lab, node)
    await delete_account(lab, account)
    await lab.start_node(node)


async def delete_account(lab: Lab, account: str) -> None:
    """Delete an account on the nodes that run."""
    owner = common.user(lab, account)
    identity = lab.keys.identity
    running = len(lab.urls())
    claims = {
        "sub": public_of_seed(identity.operator_seed),
        "nats": {"accounts": [owner.key], "type": "generic", "version": 2},
    }
    request = jwt_make.encode(claims, identity.operator_seed, issued_at=int(time.time()))
    async with lab.system_client() as system:
        await control.ask_servers(system, "$SYS.REQ.CLAIMS.DELETE", request.encode(), expect=running)

        async def complaint() -> str | None:
            held = await control.ask_servers(system, "$SYS.REQ.CLAIMS.LIST", expect=running)
            if any(owner.key in (each or ()) for each in held.values()):
                return "a resolver has it"
            served = await control.streams(system, expect=running)
            return "a server has its streams" if any(owner.key in each for each in served.values()) else None

        await control.until(complaint, within=10)


async def signing_key_retired(lab: Lab) -> None:
    """Replace the signing key in the operator JWT of all nodes, and restart them."""
    own = lab.keys.identity
    new = create_seed(NkeyKind.OPERATOR)
    claims = jwt_make.operator_claims(
        public_of_seed(own.operator_seed),
        "symphony",
        system_account=own.system.key,
        signing_keys=[public_of_seed(new)],
    )
    operator = jwt_make.encode(claims, own.operator_seed, issued_at=int(time.time()))
    for node in common.names(lab):
        common.edit_nats_config(lab, node, own.operator_jwt, operator)
    lab.keys.identity = replace(own, operator_signing_seed=new, operator_jwt=operator)
    await common.stop_all(lab, common.names(lab))
    await common.start_all(lab, common.names(lab))


async def expired(lab: Lab, account: str) -> None:
    """Let the JWT of a user account expire."""
    ends = int(time.time()) + 2
    await _push(lab, account, expires_at=ends)

    async def complaint() -> str | None:
        return None if time.time() > ends + 1 else "the JWT is still valid"

    await control.until(complaint, within=10)


async def removed(lab: Lab, account: str) -> None:
    """Wait until the resolvers have removed the JWT that has expired: they look once a minute."""
    key = common.user(lab, account).key

    async def complaint() -> str | None:
        there = [node for node in common.names(lab) if common.jwt_file(lab, node, key).exists()]
        return f"{there} still have it" if there else None

    await control.until(complaint, within=100)


async def forgotten(lab: Lab, account: str) -> None:
    """Let an account disappear from all resolvers, as after a deletion or where a server removed the expired JWT."""
    everyone = common.names(lab)
    await common.stop_all(lab, everyone)
    for node in everyone:
        common.jwt_file(lab, node, common.user(lab, account).key).unlink()
    await common.start_all(lab, everyone)


async def unknown_account(lab: Lab, node: str) -> None:
    """Leave data of an account on one node that neither a resolver nor the meta group knows; its operator does."""
    await lab.break_("orphan-data", node)
    store = lab.node(node).directory / layout.STORAGE / "jetstream"
    found = {each.name for each in store.iterdir() if (each / "streams").is_dir()}
    (key,) = found - {lab.keys.identity.symphony.key, *(each.key for each in lab.keys.users)}
    new = create_user_account(lab.keys.identity, UNKNOWN)
    await lab.stop_node(node)
    (store / key).rename(store / new.key)
    # with consumers
    orders = Path("streams", contents.ORDERS)
    shutil.copytree(store / common.user(lab, "alice").key / orders, store / new.key / orders)
    await lab.start_node(node)
    lab.keys.users.append(new)
    layout.write_private(lab.credentials_of(UNKNOWN), credentials(new, UNKNOWN))


async def restart_all(lab: Lab) -> None:
    """Restart all nodes, one after the other."""
    for node in common.names(lab):
        await lab.restart_node(node)


async def other_identity(lab: Lab, *nodes: str) -> None:
    """Give some nodes one new identity and empty stores; the others keep theirs, and the data."""
    await common.stop_all(lab, common.names(lab))
    identity = create_identity()
    for node in nodes:
        faults_identity._erase_data(lab, node)
        faults_identity._write_identity(lab, node, identity)
    await common.start_all(lab, common.names(lab))
    await sample_data.wait_leaderless(lab, common.others(lab, *nodes)[0])


async def _push(
    lab: Lab,
    account: str,
    *,
    jetstream: JetStreamLimits = jwt_make.UNLIMITED_JETSTREAM,
    expires_at: int | None = None,
) -> None:
    owner = common.user(lab, account)
    imports = mirror_imports(owner.key, lab.keys.identity.symphony.key)
    claims = jwt_make.account_claims(owner.key, owner.name, jetstream=jetstream, imports=imports, expires_at=expires_at)
    jwt = jwt_make.encode(claims, lab.keys.identity.operator_signing_seed, issued_at=int(time.time()))
    async with lab.system_client() as system:
        await control.push_account(system, jwt, expect=len(lab.nodes))


async def _alone(lab: Lab, node: str) -> None:
    """Run a node as a single instance, and put its cluster block back once it does."""
    path = lab.node(node).directory / layout.NATS_CONFIG
    text = path.read_text()
    layout.write_private(path, _CLUSTER.sub("", text))
    await lab.start_node(node)
    layout.write_private(path, text)


def _empty(lab: Lab, node: str) -> None:
    store = lab.node(node).directory / layout.STORAGE
    shutil.rmtree(store)
    store.mkdir(mode=0o700)
