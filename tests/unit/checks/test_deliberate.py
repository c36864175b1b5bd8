"""CF003, CF005, CF008, CF009: a value in the newer file of a working node is the operator's decision."""

from __future__ import annotations

import json
import os
import time
from pathlib import Path

import pytest
from msgspec.structs import replace

from symphony_doctor.api import Cluster, Finding, Running, Seen, UiAnswer
from symphony_doctor.changes.session.repair_options import RepairOptions
from symphony_doctor.diagnosis.engine.diagnose import diagnose
from symphony_doctor.diagnosis.engine.load import load_actions
from symphony_doctor.diagnosis.engine.providers import BUILT_IN_ACTIONS
from symphony_doctor.model.instance import Instance
from symphony_doctor.model.plan import Permit
from symphony_doctor.model.report import Report
from symphony_doctor.output.reports.text.screen import to_screen
from symphony_doctor.sources.node.directory import NodeDirectory
from symphony_doctor.sources.request import Request
from symphony_doctor.testing import NOW, changed, healthy, installed_checks
from symphony_doctor.workflows.diagnose import with_offered_commands
from symphony_doctor.workflows.fix.planner import Planner, WholePlan
from tests.measure.following.screens import Screen

from .configurations import edit_json
from .judging import found, only
from .trees import Tree

SYMPHONY = "symphony.config"
NATS = "nats.config"
ISSUER = (SYMPHONY, "login.example.com", "sso.example.com")


def running(tree: Tree, *, edited_ago: float = 600, started_ago: float = 300) -> Cluster:
    """Return the files on working nodes. Those of node1 have the given age, the others are a day old."""
    for name in tree.names:
        written = NOW - (edited_ago if name == "node1" else 86400)
        for file in (SYMPHONY, NATS):
            os.utime(tree.directory(name) / file, (written, written))
    cluster = tree.cluster()
    instance = Seen(Instance("symphony", is_running=True, started_at=NOW - started_ago), "host")
    for live in healthy(len(tree.names)).nodes:
        cluster_name = cluster.node("node3").nats_config.value.cluster.name.value
        greeting = Seen(replace(live.greeting.value, cluster=cluster_name), live.greeting.where)
        cluster = changed(cluster, live.name, running=live.running, greeting=greeting, ui=live.ui, instance=instance)
    return cluster


def edited(tmp_path: Path, file: str, old: str, new: str) -> Tree:
    tree = Tree(tmp_path)
    tree.replace("node1", file, old, new)
    return tree


def directions(finding: Finding) -> list[tuple[bool, str]]:
    """Return for each remedy whether it is a choice, and the nodes that it edits."""
    return [(remedy.is_choice, dict(remedy.parameters)["nodes"]) for remedy in finding.remedies]


BOTH = [(True, "node1"), (True, "node2,node3")]
ONLY_BACK = [(True, "node1")]
PLAIN = [(False, "node1")]


@pytest.mark.quick_cases(1)
@pytest.mark.parametrize(
    ("code", "file", "old", "new"),
    [
        ("CF008", *ISSUER),
        ("CF008", SYMPHONY, '"viewer"', '"editor"'),
        ("CF008", SYMPHONY, "lab-client-secret-", "rotated-"),
        ("CF008", SYMPHONY, '"groups_claim"', '"bootstrap": true, "groups_claim"'),
        ("CF009", NATS, "server_name:", "max_connections: 500\nserver_name:"),
        ("CF005", NATS, 'interval: "2m"', 'interval: "30s"'),
        ("CF003", NATS, "max_file: 1GB", "max_file: 512MB"),
    ],
)
def test_a_newer_value_has_both_directions_and_the_way_back_is_first(
    tmp_path: Path, code: str, file: str, old: str, new: str
) -> None:
    findings = found(code, running(edited(tmp_path, file, old, new)))
    assert {tuple(directions(finding)) for finding in findings} == {tuple(BOTH)}
    assert "The file of node1 is newer" in findings[0].detail


def test_a_node_that_missed_a_change_is_repaired(tmp_path: Path) -> None:
    assert directions(only("CF008", running(edited(tmp_path, *ISSUER), edited_ago=2 * 86400))) == PLAIN


def test_a_clock_that_is_ahead_does_not_make_a_file_newer(tmp_path: Path) -> None:
    cluster = running(edited(tmp_path, *ISSUER), edited_ago=86000)
    assert directions(only("CF008", cluster)) == BOTH
    server = replace(healthy(3).nodes[0].server.get(), clock_offset=3600.0)
    assert directions(only("CF008", changed(cluster, "node1", server=Seen(server, "VARZ")))) == PLAIN


def test_a_node_that_does_not_work_is_repaired(tmp_path: Path) -> None:
    cluster = running(edited(tmp_path, *ISSUER))
    ui = cluster.nodes[0].ui.get()
    greeting = cluster.nodes[0].greeting.get()
    for state in (
        {"running": Seen(Running(up=False, how="refused"), "node1:4222")},
        {"ui": Seen(replace(ui, answers=(UiAnswer("/api/v1/ready", 503),)), "ui")},
        {"ui": Seen(replace(ui, refused=True, answers=()), "ui")},
        {"routes": Seen((), "ROUTEZ")},
        {"greeting": Seen(replace(greeting, cluster=""), "INFO")},
    ):
        assert directions(only("CF008", changed(cluster, "node1", **state))) == PLAIN, state


@pytest.mark.parametrize("new", ['"default_role": "",', '"default_role": null,', ""])
def test_an_emptied_or_dropped_value_is_repaired(tmp_path: Path, new: str) -> None:
    tree = edited(tmp_path, SYMPHONY, '"default_role": "viewer",', new)
    assert directions(only("CF008", running(tree))) == PLAIN


def test_a_misspelt_key_is_not_spread(tmp_path: Path) -> None:
    findings = found("CF008", running(edited(tmp_path, SYMPHONY, '"default_role"', '"defualt_role"')))
    assert sorted(map(directions, findings)) == [PLAIN, PLAIN]


@pytest.mark.parametrize("key", ["salt", "storage_salt", "signing_key", "apiKeyPepper"])
def test_keys_and_the_salt_are_never_spread(tmp_path: Path, key: str) -> None:
    tree = Tree(tmp_path)
    for name in tree.names:
        edit_json(tree, name, vault={key: "a-longer-new-value" if name == "node1" else "former"})
    assert directions(only("CF008", running(tree))) == PLAIN


def test_the_place_of_the_data_is_neither_reverted_nor_spread(tmp_path: Path) -> None:
    tree = Tree(tmp_path)
    for name in tree.names:
        edit_json(tree, name, storage={"location": "/mnt/new" if name == "node1" else "/var/lib/symphony"})
    assert directions(only("CF008", running(tree))) == ONLY_BACK


def test_a_lower_limit_is_spread_only_if_the_streams_are_known_to_fit(tmp_path: Path) -> None:
    tree = edited(tmp_path, NATS, "max_file: 1GB", "max_file: 512MB")
    assert directions(only("CF003", running(tree, edited_ago=100))) == ONLY_BACK
    full = replace(healthy(3).nodes[1].jetstream.get(), storage=2**29 + 1, max_storage=2**30)
    assert directions(only("CF003", changed(running(tree), "node2", jetstream=Seen(full, "JSZ")))) == ONLY_BACK


def report_of(cluster: Cluster) -> Report:
    return diagnose([check for check in installed_checks() if check.code == "CF008"], cluster)


def request_of(tree: Tree) -> Request:
    directories = tuple(NodeDirectory(tree.directory(name)) for name in tree.names)
    return Request(directories, network=False, repeated=())


def plan(tree: Tree, cluster: Cluster, value_of: str) -> WholePlan:
    actions = load_actions([BUILT_IN_ACTIONS]).actions
    report = report_of(cluster)
    planner = Planner(cluster, request_of(tree), RepairOptions(restart=True, value_of=value_of), actions, {})
    return planner.plan("p", report, frozenset({Permit.RESTART}), restarting=report.roots)


@pytest.mark.parametrize(
    ("value_of", "edited_ago", "edits", "restarts"),
    [
        ("", 600, ["node1"], ["node1"]),
        ("node3", 600, ["node1"], ["node1"]),
        ("node1", 600, ["node2", "node3"], ["node2", "node3"]),
        ("node1", 100, ["node2", "node3"], ["node1", "node2", "node3"]),
    ],
)
def test_a_direction_restarts_every_node_that_has_not_loaded_the_value(
    tmp_path: Path, value_of: str, edited_ago: float, edits: list[str], restarts: list[str]
) -> None:
    tree = edited(tmp_path, *ISSUER)
    whole = plan(tree, running(tree, edited_ago=edited_ago), value_of)
    assert [planned.step["node"] for planned in whole.plan.steps] == edits
    assert [restart.node for restart in whole.restarts] == restarts


def test_value_of_never_takes_the_opposite_direction(tmp_path: Path) -> None:
    tree = edited(tmp_path, *ISSUER)
    (finding,) = report_of(running(tree)).findings
    assert not RepairOptions(findings=frozenset({finding.id}), value_of="nod1").chooses(finding)
    assert not RepairOptions().chooses(finding)
    outdated = plan(tree, running(tree, edited_ago=2 * 86400), "node1")
    assert (outdated.plan.steps, len(outdated.plan.refused_steps)) == ((), 1)


def test_settings_of_one_node_share_the_two_commands(tmp_path: Path) -> None:
    tree = edited(tmp_path, *ISSUER)
    tree.replace("node1", SYMPHONY, '"viewer"', '"editor"')
    cluster = running(tree)
    report = with_offered_commands(report_of(cluster), cluster, request_of(tree))
    selection = ",".join(finding.id for finding in report.findings)
    assert set(Screen("run", to_screen(report)).offers) == {
        f"fix --select {selection} --restart --system-key",
        f"fix --select {selection} --value-of node1 --restart --system-key",
    }


@pytest.mark.parametrize(("group", "key"), [("oidc", "issuer"), ("storage", "salt"), ("storage", None)])
@pytest.mark.parametrize("is_holder_older", [True, False])
def test_a_setting_that_most_nodes_lack_is_not_removed_from_the_last(
    tmp_path: Path, group: str, key: str | None, *, is_holder_older: bool
) -> None:
    tree = Tree(tmp_path)
    for name in ("node2", "node3"):
        document = json.loads(tree.read(name, "symphony.config"))
        del (document[group] if key else document)[key or group]
        tree.write(name, "symphony.config", json.dumps(document))
    written = time.time() + (-86400 if is_holder_older else 1)
    os.utime(tree.directory("node1") / "symphony.config", (written, written))
    first = [finding.remedies[0] for finding in found("CF008", tree.cluster())]
    changes = {(dict(remedy.parameters).get("nodes"), remedy.is_choice) for remedy in first}
    if is_holder_older:
        assert changes == {("node2,node3", True)}
    else:
        # node1 may have added a setting; the salt stays in any case
        assert changes == ({("node1", True)} if group == "oidc" else {(None, False)})
