"""CF008, CF009: what may differ between the nodes' configuration files, and what may not."""

from __future__ import annotations

import json
from pathlib import Path

import pytest
from msgspec.structs import replace

from symphony_doctor.lab.identity import create_identity
from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.evidence import Missing, Reason, Seen
from symphony_doctor.model.finding import Subject
from symphony_doctor.model.report import CheckStatus
from symphony_doctor.testing import changed, healthy, judge

from .configurations import edit_json
from .judging import causes, found, only, silent
from .trees import Tree, seen_offline


def test_cf008_absent_on_three_nodes(tmp_path: Path) -> None:
    """The files are the same on all nodes, UI ports apart."""
    assert silent("CF008", Tree(tmp_path, one_host=True).cluster())


@pytest.mark.parametrize(
    ("key", "unread", "has_steps"), [("salt", "node3", False), ("salt", "node2", True), ("label", "node3", True)]
)
def test_cf008_replaces_no_key_of_a_node_whose_identity_is_unknown(tmp_path, key, unread, has_steps) -> None:
    tree = Tree(tmp_path)
    for name in tree.names:
        config = json.loads(tree.read(name, "symphony.config"))
        config["storage"][key] = "its own" if name == "node3" else "common"
        tree.write(name, "symphony.config", json.dumps(config))
    cluster = changed(tree.cluster(), unread, nats_config=Missing.of(Reason.READ_TIMED_OUT))
    assert any(remedy.commands for remedy in only("CF008", cluster).remedies) is has_steps


def test_cf008_near_miss_another_ui_port(tmp_path: Path) -> None:
    """network.uiport differs by right, also where one node leaves it, or its whole group, to the default."""
    tree = Tree(tmp_path)
    edit_json(tree, "node1", network={"uiport": 18080})
    edit_json(tree, "node2", network={})
    assert silent("CF008", tree.cluster())


def test_cf008_near_miss_order_and_layout(tmp_path: Path) -> None:
    """Another order of keys, another indentation and escaped characters change no value."""
    tree = Tree(tmp_path)

    def turned_round(text: str) -> str:
        return json.dumps(dict(reversed(json.loads(text).items())), ensure_ascii=True, separators=(",", ":"))

    for name in tree.names:
        tree.replace(name, "symphony.config", "The data orchestration", "Die Datenübersicht, data orchestration")
    tree.edit("node3", "symphony.config", turned_round)
    assert silent("CF008", tree.cluster())


def test_cf008_near_miss_equal_secrets(tmp_path: Path) -> None:
    """Equal secrets have equal fingerprints, whichever file they were read from."""
    tree = Tree(tmp_path)
    for name in tree.names:
        tree.replace(name, "symphony.config", "lab-client-secret-", "another-secret-")
    assert silent("CF008", tree.cluster())


def test_cf008_fault_without_a_majority(tmp_path: Path) -> None:
    """Three nodes with three values: all are named, and no value is called the right one."""
    tree = Tree(tmp_path)
    for name in ("node2", "node3"):
        tree.replace(name, "symphony.config", "login.example.com", f"login.{name}.example.com")
    finding = only("CF008", tree.cluster())
    assert finding.nodes == ("node1", "node2", "node3")
    assert "choose the correct value of oidc.issuer" in finding.remedies[0].title


def test_hundreds_of_further_keys_are_one_finding_without_a_repair(tmp_path: Path) -> None:
    tree = Tree(tmp_path)
    # the fingerprints of these trees tell only lengths apart
    further = "".join(f'"{"7x" * length}": 1, ' for length in range(10, 310))
    tree.replace("node2", "symphony.config", '"rbac"', f'{further}"rbac"')
    finding = only("CF008", tree.cluster())
    assert finding.title == "symphony.config differs in 300 settings on node2"
    assert [remedy.action for remedy in finding.remedies] == [None]


def test_cf008_fault_one_finding_a_key(tmp_path: Path) -> None:
    """Each key that differs is one finding with the nodes that differ from most."""
    tree = Tree(tmp_path)
    tree.replace("node2", "symphony.config", '"viewer"', '"editor"')
    tree.replace("node2", "symphony.config", '"groups"', '"roles"')
    findings = found("CF008", tree.cluster())
    assert {(finding.subject.name, finding.nodes) for finding in findings} == {
        ("symphony.config/rbac.default_role", ("node2",)),
        ("symphony.config/rbac.groups_claim", ("node2",)),
    }
    assert "Only network.uiport" in findings[0].detail
    assert findings[0].remedies[0].action == "config.set"
    assert dict(findings[0].remedies[0].parameters) == {
        "file": "symphony.config", "key": "rbac.default_role", "nodes": "node2", "operation": "copy", "from": "node1",
    }  # fmt: skip


def test_cf009_absent_on_three_nodes(tmp_path: Path) -> None:
    """Ports, server names and the cluster block differ, nothing else."""
    assert silent("CF009", Tree(tmp_path, one_host=True).cluster())


def test_cf009_near_miss_what_the_page_lets_differ(tmp_path: Path) -> None:
    """Host, ports, log and store of each node's own, and monitoring on one node alone, are no drift."""
    tree = Tree(tmp_path)
    tree.replace("node2", "nats.config", "port: 4222\n", 'listen: "10.0.0.2:4333"\nhttp: 8222\n')
    tree.replace("node2", "nats.config", "port: 9222", "port: 9333")
    tree.replace("node3", "nats.config", 'logfile: "nats.log"', 'log_file: "/var/log/symphony/nats.log"')
    tree.replace("node3", "nats.config", 'store_dir: "storage"', 'store_dir: "/data/symphony"')
    assert silent("CF009", tree.cluster())


def test_cf009_near_miss_all_that_is_a_nodes_own(tmp_path: Path) -> None:
    """Every address, port, tag and path of one server alone, under any of its names."""
    own = """
host: 10.0.0.2, client_advertise: "node2.example.com:4222"
monitor_port: 8222, https_port: 8443, https: "10.0.0.2:8443", prof_port: 6060
pidfile: "/run/nats.pid", ports_file_dir: "/run", store_dir: "/data/nats"
server_tags: ["rack:2"], server_metadata { rack: "2" }
mqtt { host: 10.0.0.2, port: 1883, listen: "10.0.0.2:1883" }
gateway { name: here, host: 10.0.0.2, port: 7222, listen: "10.0.0.2:7222", advertise: "node2.example.com:7222" }
leafnodes { host: 10.0.0.2, port: 7422, listen: "10.0.0.2:7422", advertise: "node2.example.com:7422" }
"""
    tree = Tree(tmp_path)
    tree.edit("node2", "nats.config", lambda text: text + own)
    for name in ("node1", "node3"):
        tree.edit(name, "nats.config", lambda text: text + "gateway { name: here }\n")
    websocket = 'host: 10.0.0.2, port: 9222, listen: "10.0.0.2:9222", advertise: "node2.example.com:9222"'
    tree.replace("node2", "nats.config", "  port: 9222\n", f"  {websocket}\n")
    assert silent("CF009", tree.cluster())


def test_cf009_near_miss_what_other_checks_compare(tmp_path: Path) -> None:
    """Limits, the resolver's interval and identities have checks of their own: one problem is one finding."""
    tree = Tree(tmp_path)
    tree.replace("node2", "nats.config", "max_mem: 256MB\n  max_file: 1GB", "max_mem: 512MB\n  max_file: 2GB")
    tree.replace("node2", "nats.config", 'interval: "2m"', 'interval: "1m"')
    other = create_identity()
    for old, new in (
        (tree.identity.operator_jwt, other.operator_jwt),
        (tree.identity.system.jwt, other.system.jwt),
        (tree.identity.system.key, other.system.key),
    ):
        tree.replace("node3", "nats.config", old, new)
    cluster = tree.cluster()
    assert silent("CF009", cluster)
    assert all(found(code, cluster) for code in ("CF003", "CF005", "ID001", "ID002", "ID003"))


def test_cf009_takes_no_address_from_the_allowed_origins(tmp_path: Path) -> None:
    """A single node has the new address of the load balancer: it is right, and not the majority."""
    tree = Tree(tmp_path)
    for name in tree.names:
        new = ', "https://new.example.com"' if name == "node2" else ""
        tree.replace(
            name, "nats.config", "websocket {", f'websocket {{ allowed_origins: ["https://a.example.com"{new}]'
        )
    finding = only("CF009", tree.cluster())
    assert finding.remedies[0].action is None
    assert "every address" in finding.remedies[0].title


def test_cf009_near_miss_other_spellings_of_one_value(tmp_path: Path) -> None:
    """The same limits and times in other units, and the server's other names of a key, are the same."""
    tree = Tree(tmp_path)
    tree.replace("node1", "nats.config", "max_mem: 256MB", "max_memory_store: 268435456")
    tree.replace("node2", "nats.config", 'interval: "2m"', 'interval: "120s"')
    tree.replace("node2", "nats.config", 'timeout: "1.9s"', 'timeout: "1900ms"')
    tree.replace("node3", "nats.config", "no_tls: true", "no_tls: yes")
    tree.replace("node3", "nats.config", "websocket {", "ws {")
    assert silent("CF009", tree.cluster())


DEFAULTS = (
    ("debug", "no", "yes"), ("trace", "no", "yes"), ("trace_verbose", "no", "yes"), ("logtime", "yes", "no"),
    ("logtime_utc", "no", "yes"), ("max_payload", "1MB", "2MB"), ("max_control_line", "4KB", "5KB"),
    ("max_pending", "64MB", "65MB"), ("max_connections", "65536", "65537"), ("ping_interval", '"2m"', '"3m"'),
    ("ping_max", "2", "3"), ("write_deadline", '"10s"', '"11s"'), ("lame_duck_duration", '"2m"', '"3m"'),
    ("lame_duck_grace_period", '"10s"', '"11s"'),
    ("jetstream.enabled", "yes", "no"), ("jetstream.sync_interval", '"2m"', '"3m"'),
    ("websocket.same_origin", "no", "yes"), ("websocket.compression", "no", "yes"),
    ("resolver.allow_delete", "no", "yes"), ("resolver.hard_delete", "no", "yes"),
    ("resolver.timeout", '"1.9s"', '"2s"'),
)  # fmt: skip
"""What the server accepts where nothing is said, as nats.config writes it, and another value."""


def written_out(folder: Path, value: int, *other: str) -> Cluster:
    """Write one column of ``DEFAULTS`` into node2's file, where the others say nothing; of some keys another value."""
    tree = Tree(folder)
    for node in ("node1", "node2", "node3"):
        tree.replace(node, "nats.config", "  allow_delete: true\n", "")
        tree.replace(node, "nats.config", '  timeout: "1.9s"\n', "")
    for each in DEFAULTS:
        block, _, key = each[0].rpartition(".")
        begin = f"\n{block} {{\n" if block else "\nport: 4222\n"
        tree.replace("node2", "nats.config", begin, f"{begin}{key}: {each[2 if each[0] in other else value]}\n")
    return tree.cluster()


def test_cf009_near_miss_a_default_that_is_written_out(tmp_path: Path) -> None:
    """What one node sets to the server's default is the same as not set, and hides nothing that differs."""
    assert silent("CF009", written_out(tmp_path / "all", 1))
    assert only("CF009", written_out(tmp_path / "but one", 1, "write_deadline")).nodes == ("node2",)


def test_cf009_fault_another_value_than_the_default(tmp_path: Path) -> None:
    """What one node sets to anything else differs from the nodes that say nothing."""
    names = {finding.subject.name for finding in judge("CF009", written_out(tmp_path, 2)).findings}
    assert names == {f"nats.config/{key}" for key, _, _ in DEFAULTS}


def test_cf009_near_miss_variables(tmp_path: Path) -> None:
    """A variable counts where it is used: by its name alone nothing differs."""
    tree = Tree(tmp_path)
    tree.edit("node2", "nats.config", lambda text: f'MINE = 9222\nWAIT = "1.9s"\n{text}')
    tree.replace("node2", "nats.config", "port: 9222", "port: $MINE")
    tree.replace("node2", "nats.config", 'timeout: "1.9s"', "timeout: $WAIT")
    assert silent("CF009", tree.cluster())
    tree.replace("node2", "nats.config", 'WAIT = "1.9s"', 'WAIT = "5s"')
    assert only("CF009", tree.cluster()).subject == Subject("setting", "nats.config/resolver.timeout")


def test_cf009_near_miss_absolute_paths_of_each_node(tmp_path: Path) -> None:
    """The resolver's directory inside each node's own directory is the same place, absolute or relative."""
    tree = Tree(tmp_path)
    tree.replace("node2", "nats.config", 'dir: "accounts"', f'dir: "{tree.directory("node2")}/accounts"')
    tree.replace("node3", "nats.config", 'dir: "accounts"', f'dir: "{tree.directory("node3").resolve()}/accounts"')
    assert silent("CF009", tree.cluster())


def test_cf009_near_miss_paths_of_the_machines_they_were_copied_from(tmp_path: Path) -> None:
    """Copied directories name paths of other machines: those that are found inside the copies are compared so."""
    tree = Tree(tmp_path)
    for name in ("node1", "node2"):
        tree.replace(name, "nats.config", 'dir: "accounts"', f'dir: "/srv/{name}/symphony/accounts"')
    assert silent("CF009", tree.cluster())


def test_cf009_near_miss_certificates_of_each_host(tmp_path: Path) -> None:
    """Each host has a certificate of its own, under its own name."""
    tree = Tree(tmp_path)
    for name in tree.names:
        files = f'cert_file: "/etc/ssl/{name}.pem", key_file: "/etc/ssl/{name}.key", ca_file: "/etc/ssl/ca.pem"'
        tree.write(name, "nats.config", tree.read(name, "nats.config") + f"tls {{ {files} }}\n")
    assert silent("CF009", tree.cluster())


def test_cf009_near_miss_a_store_key_of_each_node(tmp_path: Path) -> None:
    """Each server encrypts its own store: with another key than its own it does not start."""
    tree = Tree(tmp_path)
    for name in tree.names:
        tree.replace(name, "nats.config", "  store_dir", f'  key: "key-of-{name}"\n  store_dir')
    tree.replace("node2", "nats.config", "  store_dir", '  prev_encryption_key: "former"\n  store_dir')
    assert silent("CF009", tree.cluster())


def test_cf009_near_miss_order_of_keys_and_preload(tmp_path: Path) -> None:
    """Another order of blocks and of preloaded accounts is the same configuration."""
    tree = Tree(tmp_path)
    system, symphony = (f"  {each.key}: {each.jwt}\n" for each in (tree.identity.system, tree.identity.symphony))
    tree.replace("node2", "nats.config", system + symphony, symphony + system)
    tree.edit("node3", "nats.config", lambda text: text.replace("port: 4222\n", "", 1) + "port: 4222\n")
    assert silent("CF009", tree.cluster())
    assert silent("ID003", tree.cluster())


def test_cf009_near_miss_one_directory_given_twice(tmp_path: Path) -> None:
    """A directory that is given twice, by another path, is one node, and no second one of its name."""
    tree = Tree(tmp_path)
    again = tmp_path / "link"
    again.symlink_to(tree.directory("node1"))
    cluster = seen_offline(
        *(tree.directory(name) for name in tree.names), again, tree.directory("node2") / ".." / "node2"
    )
    assert cluster.size == 3
    assert silent("CF009", cluster)
    assert silent("RT004", cluster)


def test_cf009_fault_certificates_on_one_node_only(tmp_path: Path) -> None:
    """TLS on one node and not on the others is drift, though the files' names are not compared."""
    tree = Tree(tmp_path)
    tree.edit("node2", "nats.config", lambda text: text + 'tls { cert_file: "/a.pem", key_file: "/a.key" }\n')
    first, second = found("CF009", tree.cluster())
    assert [each.subject for each in (first, second)] == [
        Subject("setting", "nats.config/tls.cert_file"), Subject("setting", "nats.config/tls.key_file"),
    ]  # fmt: skip
    assert first.nodes == second.nodes == ("node1", "node3")
    assert "Only addresses, paths" in first.detail
    assert [(entry.source, entry.actual) for entry in first.evidence] == [
        ("node1", "(not set)"), ("node2", "a file"), ("node3", "(not set)"),
    ]  # fmt: skip
    assert first.evidence[0].where.endswith("node1/nats.config")
    assert "node2/nats.config:" in first.evidence[1].where
    assert first.remedies[0].is_choice


def test_cf009_folds_under_the_pitfall_in_the_same_key_alone(tmp_path: Path) -> None:
    """A value that one server reads otherwise is one problem; what else differs on that node is another."""
    tree = Tree(tmp_path)
    for name in tree.names:
        more = "write_deadline: 2m\nmax_connections: 100\n" if name == "node2" else 'write_deadline: "2m"\n'
        tree.write(name, "nats.config", tree.read(name, "nats.config") + more)
    assert causes(tree.cluster(), "CF009", "CF010") == {
        "nats.config/write_deadline": "CF010",
        "nats.config/max_connections": "",
    }


def fingerprinted_apart(cluster: Cluster) -> Cluster:
    """Return the snapshot as bundles give it of which the last one's fingerprints were made with another key."""
    for node in cluster.nodes:
        key = "another" if node.name == "node3" else "one"
        for kind in ("symphony_config", "nats_config"):
            config = getattr(node, kind).get()
            settings = tuple(replace(each, shown=f"secret:{key}") if each.secret else each for each in config.settings)
            made = replace(config, settings=settings, fingerprints=key)
            cluster = changed(cluster, node.name, **{kind: Seen(made, config.path)})
    return cluster


@pytest.mark.parametrize("code", ["CF008", "CF009"])
def test_cf008_near_miss_fingerprints_of_several_keys(code: str, tmp_path: Path) -> None:
    """Fingerprints made with different keys differ by right: that the secrets were not compared is said."""
    tree = Tree(tmp_path)
    for name in tree.names:
        tree.edit(name, "nats.config", lambda text: text + 'authorization { user: "a", password: "the same" }\n')
    result = judge(code, fingerprinted_apart(tree.cluster())).result
    assert result.status is CheckStatus.SKIPPED
    assert result.unproven
    assert "its secrets cannot be compared" in result.reason


def test_cf008_fault_beside_fingerprints_of_several_keys(tmp_path: Path) -> None:
    """What is no secret is compared all the same."""
    tree = Tree(tmp_path)
    tree.replace("node2", "symphony.config", '"viewer"', '"editor"')
    finding = only("CF008", fingerprinted_apart(tree.cluster()))
    assert (finding.subject.name, finding.nodes) == ("symphony.config/rbac.default_role", ("node2",))


@pytest.mark.parametrize("code", ["CF008", "CF009"])
def test_a_setting_without_a_name_is_compared(code: str, tmp_path: Path) -> None:
    """No configuration has one, but a bundle from elsewhere may."""
    cluster = Tree(tmp_path).cluster()
    kind = "symphony_config" if code == "CF008" else "nats_config"
    config = getattr(cluster.nodes[1], kind).get()
    odd = replace(config, settings=(*config.settings, replace(config.settings[0], path=())))
    assert judge(code, changed(cluster, "node2", **{kind: Seen(odd, config.path)})).result.status is CheckStatus.FAILED


def test_a_key_that_most_nodes_do_not_set_is_removed(tmp_path: Path) -> None:
    """They have no value to copy; with half of a block no server starts."""
    tree = Tree(tmp_path)
    tree.edit(
        "node2", "nats.config", lambda text: text + "max_payload: 2MB\nmqtt { ack_wait: 30s, max_ack_pending: 9 }\n"
    )
    edit_json(tree, "node3", extra={"color": "red"})
    cluster = tree.cluster()
    changes = {each.subject.name: each.remedies[0].title.partition(": ")[2] for each in found("CF009", cluster)}
    end = ", and restart Symphony there"
    assert changes == {
        "nats.config/max_payload": f"remove max_payload{end}",
        "nats.config/mqtt.ack_wait": f"remove the mqtt block{end}",
        "nats.config/mqtt.max_ack_pending": f"remove the mqtt block{end}",
    }
    (remedy,) = only("CF008", cluster).remedies
    assert (remedy.title, remedy.is_choice) == (f"Edit symphony.config on node3: remove the extra block{end}", True)


def test_a_key_that_is_missing_is_copied(tmp_path: Path) -> None:
    """The other way round there is a value."""
    tree = Tree(tmp_path)
    for node in ("node1", "node3"):
        tree.edit(node, "nats.config", lambda text: text + "max_payload: 2MB\n")
    assert "set max_payload to the value of node1" in only("CF009", tree.cluster()).remedies[0].title


def running(**payloads: int) -> Cluster:
    """Return a cluster without files whose servers report these limits."""
    cluster = healthy(3)
    for name, payload in payloads.items():
        node = cluster.node(name)
        assert node is not None
        assert isinstance(node.server, Seen)
        server = replace(node.server.value, settings=(("max_payload", str(payload)), ("ping_interval", "120s")))
        missing = Missing.of(Reason.NO_DIRECTORY)
        cluster = changed(cluster, name, nats_config=missing, server=replace(node.server, value=server))
    return cluster


def test_cf009_fault_servers_run_with_other_limits() -> None:
    """Without files, the servers tell what they run with."""
    finding = only("CF009", running(node1=8388608, node2=1048576, node3=8388608))
    assert (finding.nodes, finding.subject.name) == (("node2",), "nats.config/max_payload")
    assert finding.remedies[0].lines[0] == "# Edit nats.config: set max_payload to 8388608"


def test_cf009_near_miss_servers_run_with_the_same_limits() -> None:
    """Without files, and all alike."""
    judged = judge("CF009", running(node1=8388608, node2=8388608, node3=8388608))
    assert judged.findings == ()
