"""No node gets a value that names the machine of another one: by join, by a copy of the identity, or by a rebuild."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

from symphony_doctor.changes.derivation.difference import difference
from symphony_doctor.changes.derivation.nats_model import PeerFile, settings_of
from symphony_doctor.changes.derivation.node_files import NodeConfiguration, plan_nodes, read_config
from symphony_doctor.changes.derivation.own_settings import kind_of
from symphony_doctor.changes.derivation.rebuilding import derived_text
from symphony_doctor.changes.nodes.shell import NodeShell
from symphony_doctor.common.errors import InputError
from symphony_doctor.formats.nats.config import parse, problems
from symphony_doctor.formats.nats.config.option_kinds import BLOCKS, TOP
from symphony_doctor.formats.nats.settings import canonical_key
from symphony_doctor.lab.identity import create_identity
from symphony_doctor.model.steps import DamagedFile, DeriveConfiguration
from symphony_doctor.sources.node.directory import NodeDirectory

NATS = "nats.config"
_IDENTITY = create_identity()
IDENTITY = f"operator: {_IDENTITY.operator_jwt}\nsystem_account: {_IDENTITY.system.key}\n"


def config_of(number, settings):
    """Return the file of a node. In ``settings``, # stands for its number."""
    resolver = "" if "resolver" in settings else "resolver { type: full, dir: accounts }\n"
    return f"{resolver}server_name: node#\n{settings}\n{IDENTITY}".replace("#", str(number))


def files_of(number, text, machine=None):
    shell = NodeShell(f"node{number}", NodeDirectory(Path(f"/opt/n{number}"), name=f"node{number}"), {}, "")
    config = read_config(text, NATS) if text else None
    address = "" if machine else f"10.0.0.{number}"
    return NodeConfiguration(shell, text, b"{}", config, None, machine or f"machine{number}", address, address)


def joined(primary, own=None, *, member=None, machine=None):
    """Return node2 after a join. ``member`` is the file of node3, which is in the cluster already."""
    nodes = [files_of(1, config_of(1, primary), machine), files_of(2, own, machine)]
    nodes += [files_of(3, config_of(3, member), machine)] if member is not None else []
    node = plan_nodes(nodes, members=frozenset({"node3"}))[1]
    assert not problems(parse(node.after.nats.encode(), NATS, read_include=None, environment={}))
    return node


def values(text):
    return {".".join(setting.path): setting.shown for setting in settings_of(text).settings}


def rebuilt(peers, own="", store=""):
    """Return the file of node2, rebuilt from those of node1 and node3."""
    routes = ("10.0.0.1:6222", "10.0.0.3:6222")
    damaged = DamagedFile(NATS, ("node1", "node3"))
    step = DeriveConfiguration(
        node="node2", files=(damaged,), server_name="node2", address="10.0.0.2:6222", routes=routes, store=store
    )
    cluster = "" if "cluster" in peers else "\ncluster { name: c, port: 6222 }"
    files = [PeerFile(config_of(number, peers + cluster), f"/opt/n{number}") for number in (1, 3)]
    return derived_text(step, damaged, own, "/opt/n2", files)


OF_EACH_MACHINE = [
    'client_advertise: "10.0.0.#:4222"',
    'port: 4333\nclient_advertise: "10.0.0.#"',
    'net: 10.0.0.#\nws { listen: "10.0.0.#:9222", advertise: "10.0.0.#:9222", no_tls: true }',
    "listen: '10.0.0.#:4222'\nhttp: '10.0.0.#:8222'",
    'cluster { name: c, port: 6222, cluster_advertise: "10.0.0.#:6222" }',
    'leaf { host: "10.0.0.#", port: 7422, leafnode_advertise: "10.0.0.#:7422" }',
    'gateway { name: symphony-cluster, listen: "10.0.0.#:7222", advertise: "10.0.0.#:7222" }',
    'mqtt { net: "10.0.0.#", port: 1883 }',
    'store_dir: "/opt/n#/data"\njetstream: enabled',
    'StoreDir: "/data/node#"\njetstream { max_file: 1GB }',
    'jetstream { store: "/opt/n#/node#" }\nresolver { type: full, dir: "/opt/n#/accounts" }',
    'log_file: "/var/log/node#.log"\npidfile: "/opt/n#/pid"\nports_file_dir: "/opt/n#"',
    'ocsp_cache { type: local, local_store: "/opt/n#/ocsp" }',
    'tls { certs: [ { cert_file: "/opt/n#/a.pem", key_file: "/etc/ssl/node#.key" } ] }',
    'leafnodes { remotes: [ { url: "nats://hub:7422", creds: "/opt/n#/hub.creds" } ] }',
]


@pytest.mark.parametrize("settings", OF_EACH_MACHINE)
@pytest.mark.parametrize("way", ["blank", "replacement", "copy of the primary", "rebuild"])
def test_a_node_gets_the_values_of_its_own_machine(way, settings):
    expected = values(config_of(2, settings))
    if way == "rebuild":
        text = rebuilt(settings)
    elif way == "copy of the primary":
        text = joined(settings, config_of(1, settings)).after.nats
        # its directories and files have worked on its machine
        expected |= {key: value for key, value in values(config_of(1, settings)).items() if "/" in value}
    else:
        text = joined(settings, member=settings if way == "replacement" else None).after.nats
    expected.pop("cluster.port", None)
    assert {key: values(text).get(key) for key in expected} == expected


@pytest.mark.parametrize(
    "settings",
    [
        'client_advertise: "public#.example.com:4222"',
        'client_advertise: "10.0.0.#:443"',
        'websocket { port: 9222, no_tls: true, advertise: "203.0.113.#:9222" }',
        'server_tags: ["az:#"]',
        'server_metadata { rack: "#" }',
    ],
)
def test_what_cannot_be_derived_is_left_out_and_shown(settings):
    key = re.search(r"\w*advertise|server_\w+", settings)[0]
    node = joined(settings)
    assert key not in node.after.nats
    assert any(f"{key}: not set" in line for line in node.shown())
    assert key not in joined(settings, member=settings).after.nats
    assert key not in rebuilt(settings)


def test_a_load_balancer_is_advertised_only_if_two_nodes_agree():
    balancer = 'client_advertise: "nats.example.com:4222"'
    assert balancer in joined(balancer, member=balancer).after.nats
    assert balancer in joined(balancer, config_of(2, balancer)).after.nats
    assert balancer in rebuilt(balancer)
    assert "advertise" not in joined(balancer).after.nats
    assert "advertise" not in joined(balancer, config_of(1, balancer)).after.nats


@pytest.mark.parametrize("host", ["10.0.0.1", "node1.example.com"])
def test_an_address_that_was_copied_to_all_nodes_is_not_taken_for_a_load_balancer(host):
    copied = f'client_advertise: "{host}:4222"'
    assert f"{host}:4222" not in joined(copied, member=copied).after.nats
    assert f"{host}:4222" not in rebuilt(copied)


def test_a_host_name_is_made_only_from_a_pattern_of_the_cluster():
    named = 'client_advertise: "node#.example.com:4222"'
    assert "node2.example.com:4222" in joined(named, member=named).after.nats
    assert "advertise" not in joined(named).after.nats


def test_a_path_keeps_a_name_that_is_not_a_node_s():
    primary = files_of(1, f'server_name: symphony\nstore_dir: "/var/lib/symphony"\njetstream: true\n{IDENTITY}')
    assert plan_nodes([primary, files_of(2, None)])[1].after.store == "/var/lib/symphony"


STORES = ['store_dir: "{}"\njetstream: enabled', 'storedir: "{}"\njetstream {{}}', 'jetstream {{ store: "{}" }}']


@pytest.mark.parametrize("primary", STORES)
@pytest.mark.parametrize("own", STORES)
def test_a_node_keeps_its_store_wherever_the_files_name_it(primary, own):
    node = joined(primary.format("/first"), config_of(2, own.format("/second")))
    assert node.after.store == "/second"
    assert "/first" not in node.after.nats
    assert any('store_dir: "/second"' in line for line in node.shown())


@pytest.mark.parametrize("peers", STORES)
@pytest.mark.parametrize("own", STORES)
@pytest.mark.parametrize("store", ["/usual", "/unusual"])
def test_a_rebuilt_node_gets_the_store_that_has_its_data(peers, own, store):
    text = rebuilt(peers.format("/usual"), config_of(2, own.format("/empty")), store)
    assert [value for key, value in values(text).items() if key.endswith("store_dir")] == [store]


def test_a_node_keeps_what_it_has_set_for_its_machine():
    primary = (
        'port: 4222\nclient_advertise: "10.0.0.1"\nmax_payload: 2MB\nhttp_port: 8222\nserver_tags: [ssd]\n'
        "mqtt { port: 1883, ack_wait: 5s }\njetstream { max_file: 1GB }"
    )
    own = (
        'listen: "10.0.0.2:4333"\nmax_payload: 1MB\nhttp: 8333\nserver_metadata { rack: b }\nprof_port: 6060\n'
        'mqtt { listen: "10.0.0.2:1884" }\njetstream { max_file_store: 2GB }'
    )
    before = config_of(2, own)
    changed = difference(NATS, before, joined(primary, before).after.nats)
    keys = {line[2:].partition(":")[0] for line in changed}
    assert {key for key in keys if not key.startswith("cluster.")} == {"max_payload", "mqtt.ack_wait"}


def test_variables_of_the_file_do_not_hide_a_value():
    primary = 'ADDRESS: "10.0.0.1:4222"\nDATA: "/opt/n1/data"\nlisten: $ADDRESS\nclient_advertise: $ADDRESS\n'
    primary += "jetstream { store_dir: $DATA }"
    found = values(joined(primary).after.nats)
    assert found["listen"] == found["client_advertise"] == "10.0.0.2:4222"
    assert found["jetstream.store_dir"] == "/opt/n2/data"
    assert joined(primary, config_of(2, 'DISK: "/disk"\nstore_dir: $DISK\njetstream: true')).after.store == "/disk"


def test_nodes_of_one_machine_share_no_port_and_no_file():
    primary = (
        'host: 127.0.0.1\nport: 24222\nclient_advertise: "127.0.0.1:24222"\nmonitor_port: 8222\nprof_port: 6060\n'
        'pid_file: "/run/nats.pid"\nleafnodes { remotes: [ { url: "nats://hub:7422" } ] }'
    )
    for own in (None, config_of(1, primary)):
        found = values(joined(primary, own, machine="one").after.nats)
        assert found["client_advertise"] == f"127.0.0.1:{found['port']}" != "127.0.0.1:24222"
        assert found["pid_file"] == "/opt/n2/nats.pid"
        assert not {"http_port", "prof_port"} & found.keys()

    with pytest.raises(InputError, match="mqtt listens on a port"):
        joined("mqtt { port: 1883 }", machine="one")
    assert "1884" in joined("mqtt { port: 1883 }", config_of(2, "mqtt { port: 1884 }"), machine="one").after.nats


def test_the_table_has_each_known_option_that_looks_like_an_address_or_a_path():
    paths = [(key,) for key in TOP]
    paths += [(block, key) for block, keys in BLOCKS.items() for key in keys]
    pattern = re.compile(r"(?<!no_)advertise$|^(listen|host|net|https?)$|(^|_)port$|dir$|(?<!max_)file$|^server_[tm]")
    canonical = {tuple(map(canonical_key, path)) for path in paths if pattern.search(path[-1])}
    from_the_network = {("cluster", "listen"), ("cluster", "host"), ("cluster", "port")}
    assert {path for path in canonical if kind_of(path) is None} == from_the_network
