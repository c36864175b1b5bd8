"""A node is its host and directory. Its server name can be a copy of another node's."""

from __future__ import annotations

from itertools import permutations

import pytest
from msgspec.structs import replace

from symphony_doctor.model.evidence import Seen
from symphony_doctor.model.jetstream import MetaStore, Store
from symphony_doctor.model.kubernetes import Pod
from symphony_doctor.model.raft import peer_id
from symphony_doctor.sources.discovery.container import AddressMap
from symphony_doctor.sources.node_addresses import client_addresses

from .small_clusters import cluster, files, greets

NODES = ("node1", "node2", "node3")


def on_host(host, server_name):
    """Return the files of a node behind SSH that listens on all addresses."""
    found = files(3, host, directory=f"ssh://{host}/etc/symphony")
    config = found.nats_config.get()
    config = replace(
        config,
        server_name=replace(config.server_name, value=server_name),
        client=replace(config.client, host=None),
        cluster=replace(config.cluster, listen=replace(config.cluster.listen, host=None)),
    )
    return replace(found, host=host, nats_config=Seen(config, found.nats_config.where))


ADDRESSES = {name: f"10.0.0.{name[-1]}" for name in NODES}


def with_copy(node, model, copied):
    """Return the files of a node with the name, the whole file, or the file and a listen address of another."""
    own = node.nats_config.get()
    other = model.nats_config.get()
    config = replace(own, server_name=other.server_name) if copied == "name" else other
    return replace(node, nats_config=Seen(config, node.nats_config.where))


def listening_at_its_address(node):
    config = node.nats_config.get()
    config = replace(config, client=replace(config.client, host=ADDRESSES[node.host]))
    return replace(node, nats_config=Seen(config, node.nats_config.where))


@pytest.mark.parametrize("copied", ["name", "file", "file with a listen address"])
@pytest.mark.parametrize("ssh_host", ["{}", "alias-of-{}"])
@pytest.mark.parametrize(("copier", "owner"), list(permutations(NODES, 2)))
def test_a_node_is_not_looked_for_at_the_host_of_a_file_that_it_has_copied(copier, owner, ssh_host, copied):
    nodes = {host: on_host(host, host) for host in NODES}
    if copied == "file with a listen address":
        nodes = {host: listening_at_its_address(node) for host, node in nodes.items()}
    nodes[copier] = with_copy(nodes[copier], nodes[owner], copied)
    # SSH reports the address at which it has reached each host
    outside = AddressMap(hosts={node.directory: ADDRESSES[host] for host, node in nodes.items()})
    read = [replace(node, host=ssh_host.format(host)) for host, node in nodes.items()]
    found = {address.directory: address.host for address in client_addresses(read, outside)}
    for host, node in nodes.items():
        assert found[node.directory] in {host, ADDRESSES[host]}


def test_servers_with_one_name_are_called_by_their_hosts():
    twin = greets("node2:4222", "node3")
    twin = replace(twin, greeting=Seen(replace(twin.greeting.get(), server_id="Nother"), "INFO"))
    made = cluster(on_host("node1", "node1"), twin, greets("node3:4222", "node3"), credentials=False)
    assert {node.name: node.client_url for node in made.nodes if node.peer_name == "node3"} == {
        "node2": "node2:4222",
        "node3": "node3:4222",
    }


@pytest.mark.parametrize("written_name", [None, "node2"])
def test_a_server_without_a_name_is_the_node_of_its_host(written_name):
    """It runs alone, under its ID. Its file has no cluster block, and may have its name back."""
    node2 = on_host("node2", "node2")
    config = node2.nats_config.get()
    config = replace(config, cluster=None, server_name=config.server_name if written_name else None)
    node2 = replace(node2, nats_config=Seen(config, "nats.config"))
    nameless = replace(greets("node2:4222", ""), directory=node2.directory)
    greeting = replace(nameless.greeting.get(), server_name="NXYZ", server_id="NXYZ")
    peers = [on_host(name, name) for name in ("node1", "node3")]
    made = cluster(*peers, node2, replace(nameless, greeting=Seen(greeting, "INFO")), credentials=False)
    assert [node.name for node in made.nodes] == list(NODES)
    assert made.node("node2").peer_name == "NXYZ"


@pytest.mark.parametrize(("is_stopped", "count"), [(False, 3), (True, 4)])
def test_the_server_at_the_address_of_a_running_container_is_its_node_whatever_name_its_file_has(is_stopped, count):
    """All files have the name of node1 by now. Another server can have the address of a stopped container."""
    observations = []
    for name in NODES:
        container = Pod("", name, "", "", "", 0, "", None, "", (), None, is_stopped=is_stopped and name == "node3")
        node = replace(on_host(name, "node1"), host="", given_name=name, pod=Seen(container, "docker inspect"))
        observations += [node, replace(greets(f"{name}:4222", name), directory=node.directory)]
    assert len(cluster(*observations, credentials=False).nodes) == count


def test_the_name_of_a_node_does_not_depend_on_a_name_given_to_its_twin():
    """`fix` names the node that it renames, and must still find the other one."""
    first = on_host("node1", "node1")
    renamed = on_host("node2", "node3")
    owner = on_host("node3", "node3")
    meta = MetaStore("SYS", 3, tuple(map(peer_id, NODES)), 9, ())
    first = replace(first, store=Seen(Store("storage", (), None, Seen(meta, "_meta_")), "storage"))
    twins = [replace(node, host=f"{node.host}.example.com") for node in (renamed, owner)]
    for given_name in (None, "node2"):
        made = cluster(first, replace(twins[0], given_name=given_name), twins[1], network=False)
        assert [node.name for node in made.nodes] == list(NODES)


def test_a_node_whose_cluster_block_has_no_port_is_one_node():
    node3 = on_host("node3", "node3")
    config = node3.nats_config.get()
    node3 = replace(node3, nats_config=Seen(replace(config, cluster=replace(config.cluster, listen=None)), "file"))
    made = cluster(on_host("node1", "node1"), on_host("node2", "node2"), node3, network=False)
    assert [node.name for node in made.nodes] == list(NODES)
    assert {route.targets for route in made.node("node1").configured_routes.get()} == {("node2",), ("node3",)}
