"""From a fault in a file to the edited file: check, plan and action together, without servers."""

from __future__ import annotations

import asyncio
import json
from collections.abc import Callable
from pathlib import Path
from unittest.mock import AsyncMock, Mock

import pytest
from msgspec.structs import replace

from symphony_doctor.changes import atomic_files
from symphony_doctor.changes.repairs.actions._config_edits import edited
from symphony_doctor.changes.repairs.actions.config import set_key
from symphony_doctor.formats.json_edit import replace_value
from symphony_doctor.model.action import Refusal
from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.command import SettingChange
from symphony_doctor.model.evidence import Missing, Seen
from symphony_doctor.model.finding import Remedy
from symphony_doctor.model.reason import Reason
from symphony_doctor.testing import changed, healthy, judge
from tests.support.program import doctor
from tests.unit.checks.trees import Tree

NATS = "nats.config"
SAVED: dict[str, Callable[[str], str]] = {
    "plain": str,
    "Windows": lambda text: text.replace("\n", "\r\n"),
    "tabs and equals signs": lambda text: text.replace("  ", "\t").replace(": ", " = "),
    "other names": lambda text: text.replace("max_file", "max_file_store").replace("jetstream", "JetStream"),
}


def apply(remedy: Remedy, cluster: Cluster) -> None:
    steps = set_key.plan(dict(remedy.parameters), cluster)
    assert not isinstance(steps, Refusal), steps
    action_io = Mock(
        read=AsyncMock(side_effect=lambda path: atomic_files.read(Path(path))),
        replace=AsyncMock(side_effect=lambda path, _old, new: Path(path).write_bytes(new)),
    )
    for step in steps:
        asyncio.run(set_key.apply(step, action_io))


def repair(code: str, tree: Tree) -> list[bool]:
    """Repair all findings of a check, and return for each whether it was a choice."""
    cluster = tree.cluster()
    remedies = [each.remedies[0] for each in judge(code, cluster).findings]
    # as `fix` does, make an edit that several findings need only once
    for each in {remedy.parameters: remedy for remedy in remedies}.values():
        apply(each, cluster)
    assert not judge(code, tree.cluster()).findings
    return [each.is_choice for each in remedies]


@pytest.mark.quick_cases(5)
@pytest.mark.parametrize("saved", SAVED)
@pytest.mark.parametrize(
    ("code", "old", "new", "is_choice"),
    [
        ("RT001", "  name: ", "  name: other", False),
        ("CF002", "jetstream {", "jetstream {\n  enabled: false", False),
        ("CF003", "max_file: ", "max_file: 1MB # ", False),
        ("CF005", "interval: ", 'interval: "2h" # ', False),
        ("CF009", "jetstream {", "max_payload: 2MB\njetstream {", True),
    ],
)
def test_nats_config(code: str, old: str, new: str, saved: str, tmp_path: Path, *, is_choice: bool) -> None:
    tree = Tree(tmp_path)
    tree.replace("node2", NATS, old, new)
    tree.write("node2", NATS, SAVED[saved](tree.read("node2", NATS)))
    assert repair(code, tree) == [is_choice]


@pytest.mark.quick_cases(1)
@pytest.mark.parametrize("nodes", [("node2",), ("node1", "node3")])
@pytest.mark.parametrize("value", ['"a"', '{"a": {"b": 1}, "c": 2}', '["a", "b"]'])
def test_a_key_of_symphony_config_is_added_or_removed(nodes: tuple[str, ...], value: str, tmp_path: Path) -> None:
    tree = Tree(tmp_path)
    for name in nodes:
        tree.edit(name, "symphony.config", lambda text: text.replace("{", f'{{"extra": {value},', 1))
    assert repair("CF008", tree)
    assert json.loads(tree.read("node2", "symphony.config")) == json.loads(tree.read("node1", "symphony.config"))


@pytest.mark.parametrize("keys", ["a", "ab", "ba", "bac"])
def test_a_json_key_is_removed_from_any_place(keys: str) -> None:
    before, after = (json.dumps(dict.fromkeys(each, 1), indent=2) for each in (keys, keys.replace("a", "")))
    assert replace_value(before.encode(), "f", ("a",), None).decode().replace("{\n}", "{}") == after


def test_a_key_of_an_included_file_is_not_planned(tmp_path: Path) -> None:
    tree = Tree(tmp_path)
    tree.write("node2", "name.conf", "name: other\n")
    tree.replace("node2", NATS, "  name: ", "  include name.conf\n  # ")
    (finding,) = judge("RT001", tree.cluster()).findings
    assert "name.conf:1" in set_key.plan(dict(finding.remedies[0].parameters), tree.cluster()).reason


ROUTE = SettingChange("cluster.routes", "replace", "b:2", old="b:1")


@pytest.mark.parametrize(
    ("before", "change", "after"),
    [
        ('cluster {routes: ["nats://u:p@B:1"]} # b:1', ROUTE, 'cluster {routes: ["nats://u:p@b:2"]} # b:1'),
        ("cluster {routes: [nats://b:1, nats://b:2]}", ROUTE, "cluster {routes: [nats://b:2]}"),
        ("cluster {name: a}", SettingChange("cluster.name", "set", "12"), 'cluster {name: "12"}'),
        (
            "jetstream {max_mem_store: 0}",
            SettingChange("jetstream.max_mem", "set", "1GB"),
            "jetstream {max_mem_store: 1GB}",
        ),
        ("jetstream {}", SettingChange("jetstream.max_mem", "set", "1GB"), "jetstream {\n  max_mem: 1GB\n}"),
        ("port: 1", SettingChange("ping_interval", "set", "2m"), 'ping_interval: "2m"\nport: 1'),
        ("port: 1", SettingChange("authorization", "set", "{ timeout: 9 }"), "authorization: { timeout: 9 }\nport: 1"),
        (
            "ws {port: 1}",
            SettingChange("websocket.allowed_origins", "add", "https://a"),
            "ws {allowed_origins: [ https://a ], port: 1}",
        ),
    ],
)
def test_one_edit(before: str, change: SettingChange, after: str) -> None:
    assert edited(f"{before}\n".encode(), NATS, change).decode() == f"{after}\n"


def running(tree: Tree) -> Cluster:
    """Return the files with servers that are up, and whose route ports answer where the files say."""
    cluster = tree.cluster()
    model = healthy().nodes[0]
    cluster = replace(cluster, nodes=tuple(each for each in cluster.nodes if each.directory))
    ports = {f"{it.name}.example.com:{it.nats_config.get().cluster.listen.port}": it.name for it in cluster.nodes}
    for node in cluster.nodes:
        routes = tuple(
            replace(each, targets=(ports[each.address],), probe=model.configured_routes.get()[0].probe)
            if each.address in ports
            else replace(each, targets=(), probe=Missing.of(Reason.REFUSED))
            for each in node.configured_routes.get()
        )
        cluster = changed(cluster, node.name, running=model.running, configured_routes=Seen(routes, NATS))
    return cluster


@pytest.mark.quick_cases(1)
@pytest.mark.parametrize(
    ("nodes", "old", "new"),
    [
        (("node2",), "node3.example.com:6222", "node3.example.com:6224"),
        (("node2",), "node3.example.com", "nod3.example.com"),
        (("node2",), "com:6222", "com:4222"),
        (("node1", "node2"), "node3.example.com:6222", "node3.example.com:6224"),
        (("node1", "node2", "node3"), "com:6222", "com:6224"),
        (("node2",), "0.0.0.0:6222", "0.0.0.0:6223"),
    ],
)
def test_a_wrong_address_is_put_right(nodes: tuple[str, ...], old: str, new: str, tmp_path: Path) -> None:
    tree = Tree(tmp_path)
    before = [tree.read(name, NATS).replace('"', "") for name in tree.names]
    for name in nodes:
        tree.replace(name, NATS, old, new)
    cluster = running(tree)
    for finding in judge("RT003", cluster).findings:
        apply(finding.remedies[0], cluster)
    assert [tree.read(name, NATS).replace('"', "") for name in tree.names] == before


def test_fix_makes_an_edit_once_if_several_findings_need_it(tmp_path: Path) -> None:
    tree = Tree(tmp_path)
    tree.edit("node2", "symphony.config", lambda text: text.replace("{", '{"extra": ["a", "b"],', 1))
    nodes = [f"--node={tmp_path / name}" for name in ("node1", "node2", "node3")]
    findings = doctor("run", *nodes, "--offline", "--select=CF008", "--format=json").report["findings"]
    selection = [f"--select={finding['id']}" for finding in findings]
    done = doctor("fix", *nodes, "--offline", *selection, "--yes", f"--journal={tmp_path / 'journal'}")
    assert "2. no longer needed: " in done.out, done.out + done.err
    assert "extra" not in json.loads(tree.read("node2", "symphony.config"))
