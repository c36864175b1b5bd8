"""What runs outranks what the files suggest. The nodes are real directories, with the logs that a server writes."""

from __future__ import annotations

import os
import re
import time
from collections.abc import Iterator
from datetime import datetime
from pathlib import Path
from unittest.mock import patch

import pytest
from msgspec.structs import replace

from symphony_doctor.api import (
    Cluster,
    Finding,
    Remedy,
    Seen,
    Severity,
    Subject,
    cannot_start,
    check,
    separating_settings,
)
from symphony_doctor.diagnosis.engine.diagnose import diagnose
from symphony_doctor.model.command import SettingChange
from symphony_doctor.model.completion import with_completed_configs
from symphony_doctor.model.configuration import Listen
from symphony_doctor.model.instance import Instance, Invocation, OpenFiles, Override, UnitStart
from symphony_doctor.model.server import Greeting
from symphony_doctor.model.steps import Edit
from symphony_doctor.sources.nats.credentials import Tls
from symphony_doctor.sources.node.completed import unread_directories
from symphony_doctor.sources.observation import NodeFiles, ServerAnswers
from symphony_doctor.testing import judge, judge_all
from tests.unit.checks.trees import Tree, assembled, observed

STORE_LINE = '  store_dir: "storage"\n'
RESOLVER_LINE = '  dir: "accounts"\n'


class Started(Tree):
    """Three nodes whose servers have logged a start."""

    def log(self, name: str, *lines: str) -> None:
        time.sleep(0.02)  # the kernel's clock for files is coarse
        now = f"{datetime.now():%Y/%m/%d %H:%M:%S.%f}"  # noqa: DTZ005 - as the server writes it
        with (self.directory(name) / "nats.log").open("a") as file:
            file.writelines(f"[7] {now} [INF] {line}\n" for line in lines)
        time.sleep(0.02)

    def start(self, *names: str, data: str = ".", port: int = 4222, loads: str = "nats.config") -> None:
        """Log a start with the data below ``data`` in each node's directory."""
        for name in names or self.names:
            folder = Path(os.path.normpath(self.directory(name) / data))
            (folder / "storage/jetstream" / self.identity.symphony.key).mkdir(parents=True, exist_ok=True)
            self.log(
                name,
                "Starting nats-server",
                f"  Name:     {name}",
                *([f"Using configuration file: {self.directory(name) / loads} "] if loads else []),
                f"Managing all jwt in exclusive directory {folder}/accounts",
                f'  Store Directory: "{"storage" if data == "." else folder / "storage"}/jetstream"',
                "Listening for websocket clients on ws://0.0.0.0:9222",
                "Listening for route connections on 0.0.0.0:6222",
                f"Listening for client connections on 0.0.0.0:{port}",
                "Server is ready",
            )

    def everywhere(self, old: str, new: str = "") -> None:
        for name in self.names:
            self.replace(name, "nats.config", old, new)

    def append(self, name: str, text: str) -> None:
        self.edit(name, "nats.config", lambda former: former + text)

    def move_accounts(self, data: str) -> None:
        for name in self.names:
            (self.directory(name) / data).mkdir()
            (self.directory(name) / "accounts").rename(self.directory(name) / data / "accounts")

    def running(self, *, version: str = "2.15.1", stopped: str = "", **instance: object) -> Cluster:
        """Return the cluster whose servers have processes and send their greetings."""
        observations = []
        for files in observed(*map(self.directory, self.names)):
            name = Path(files.directory).name if isinstance(files, NodeFiles) else ""
            if name in {"", stopped}:
                observations.append(files)
                continue
            greeting = Greeting(name, f"N{name}", version, "symphony-cluster", True, True, False, ())  # noqa: FBT003
            process = Seen(Instance(is_running=True, started_at=time.time() - 600, **instance), name)
            observations.append(replace(files, instance=process))
            observations.append(ServerAnswers(f"{name}:4222", files.directory, Seen(greeting, "INFO")))
        return assembled(observations)


def set_by_symphony(cluster: Cluster, name: str) -> dict[str, str]:
    return {setting.key: setting.shown for setting in cluster.node(name).nats_config.get().set_by_symphony}


def alarms(cluster: Cluster) -> set[str]:
    """Return the codes of the checks of files and stores that warn."""
    outcomes = {code: outcome for code, outcome in judge_all(cluster).items() if re.match("CF|DL|RT004|JS01[35]", code)}
    return {
        code
        for code, outcome in outcomes.items()
        if any((finding.severity or outcome.check.severity) > Severity.INFO for finding in outcome.findings)
    }


@pytest.fixture
def tree(tmp_path: Path) -> Started:
    return Started(tmp_path)


def test_a_server_that_uses_its_file_has_nothing_from_symphony(tree: Started) -> None:
    tree.start()
    cluster = tree.running()
    assert not set_by_symphony(cluster, "node1")
    assert not alarms(cluster)


@pytest.mark.parametrize("is_in_file", [False, True])
def test_the_data_is_read_where_symphony_keeps_it(tree: Started, is_in_file: bool) -> None:  # noqa: FBT001
    if not is_in_file:
        tree.everywhere(STORE_LINE)
        tree.everywhere(RESOLVER_LINE)
    tree.move_accounts("data")
    tree.start(data="data")
    cluster = tree.running()
    node = cluster.node("node2")
    assert node.store.get().path == f"{tree.directory('node2')}/data/storage/jetstream"
    assert tree.user.key in node.accounts.get()
    assert not alarms(cluster)
    assert not cannot_start(node)
    assert not separating_settings(cluster, node)


def test_a_missing_jwt_is_found_in_the_directory_that_symphony_sets(tree: Started) -> None:
    tree.everywhere(RESOLVER_LINE)
    tree.move_accounts("data")
    tree.start(data="data")
    (tree.directory("node2") / f"data/accounts/{tree.user.key}.jwt").unlink()
    assert [finding.nodes for finding in judge("AC001", tree.running()).findings] == [("node2",)]


def test_a_stopped_peer_without_a_log_gets_the_values_of_the_others(tree: Started) -> None:
    tree.everywhere(RESOLVER_LINE)
    tree.move_accounts("data")
    tree.start(data="data")
    (tree.directory("node3") / "nats.log").unlink()
    cluster = tree.running(stopped="node3")
    assert cluster.node("node3").store.get().path == f"{tree.directory('node3')}/data/storage/jetstream"
    assert not alarms(cluster)


def test_a_peer_on_the_same_machine_never_gets_the_store_of_another(tree: Started) -> None:
    tree.start("node1", data="../elsewhere")
    files = [each for each in tree.running(stopped="node3").nodes if each.name != "node2"]
    assert "jetstream.store_dir" in set_by_symphony(replace(tree.cluster(), nodes=tuple(files)), "node1")
    stopped = files[1].nats_config.get()
    assert stopped.is_set_by_symphony("jetstream.store_dir")
    assert stopped.lacking("jetstream.store_dir")


def test_a_relative_store_outranks_an_absolute_one_with_the_same_ending(tree: Started) -> None:
    for name in tree.names:
        tree.replace(name, "nats.config", '"storage"', f'"{tree.directory(name)}/unused/storage"')
    tree.start()
    cluster = tree.running(working_directory="/")
    assert cluster.node("node2").store.get().path == f"{tree.directory('node2')}/storage/jetstream"
    assert not alarms(cluster)


@pytest.mark.parametrize(("runs_in", "expected"), [("/data", "/data/storage"), ("/etc/symphony", None)])
def test_a_stopped_peer_has_its_data_where_the_others_go(tree: Started, runs_in: str, expected: str | None) -> None:
    start = UnitStart((), "", Invocation("symphony", "", "/etc/symphony", "symphony"))
    running, stopped = (replace(observed(tree.directory(name))[0], host=name) for name in ("node1", "node2"))
    running = replace(running, instance=process(working_directory=runs_in, start=start))
    stopped = replace(stopped, instance=Seen(Instance("symphony", "/etc/symphony", False, start=start), ""))  # noqa: FBT003
    assert unread_directories(stopped, [running, stopped]).get("jetstream.store_dir") == expected


def test_a_stopped_peer_gets_the_name_that_symphony_makes_of_its_host(tree: Started) -> None:
    tree.everywhere("server_name: node", "server_name: unused")
    observations = []
    for name, files in zip(tree.names, observed(*map(tree.directory, tree.names)), strict=True):
        observations.append(replace(files, host=f"{name}.example.com"))
        if name != "node3":
            greeting = Greeting(f"symphony-{name}", f"N{name}", "2.15.1", "symphony-cluster", True, True, False, ())  # noqa: FBT003
            observations[-1] = replace(observations[-1], instance=process())
            observations.append(ServerAnswers(f"{name}:4222", files.directory, Seen(greeting, "INFO")))
    assert [node.name for node in assembled(observations).nodes] == [f"symphony-{name}" for name in tree.names]


def test_stopped_nodes_show_their_last_start(tree: Started) -> None:
    tree.everywhere(RESOLVER_LINE)
    tree.everywhere("server_name: node", "# node")
    tree.start()
    cluster = tree.cluster()
    assert [node.peer_name for node in cluster.nodes if not cannot_start(node)] == list(tree.names)
    assert not alarms(cluster)


def test_a_file_that_no_server_has_started_with_keeps_its_problem(tree: Started) -> None:
    tree.everywhere(RESOLVER_LINE)
    assert "CF001" in alarms(tree.cluster())


def test_a_key_that_a_newer_server_accepts_is_no_problem(tree: Started) -> None:
    tree.append("node2", "option_of_tomorrow: 5\n")
    tree.start()
    assert not alarms(tree.running()) - {"CF009"}


def test_a_reload_shows_that_a_file_can_be_parsed(tree: Started) -> None:
    tree.start()
    tree.append("node2", "option_of_tomorrow: 5\n")
    assert cannot_start(tree.running().node("node2"))
    tree.log("node2", "Reloaded server configuration ")
    assert not cannot_start(tree.running().node("node2"))


def test_a_reload_does_not_show_that_a_file_starts(tree: Started) -> None:
    tree.start()
    tree.routes("node2")
    tree.log("node2", "Reloaded server configuration ")
    assert cannot_start(tree.running().node("node2"))


@pytest.mark.parametrize("line", [STORE_LINE, RESOLVER_LINE, "server_name: node2\n"])
@pytest.mark.parametrize("keeps_time", [False, True])
def test_an_edit_under_a_running_server_is_not_taken_for_symphony(tree: Started, line: str, keeps_time: bool) -> None:  # noqa: FBT001
    tree.start()
    tree.replace("node2", "nats.config", line, "")
    if keeps_time:  # as with `rsync -a`
        os.utime(tree.directory("node2") / "nats.config", (1e9, 1e9))
    cluster = tree.running()
    node = cluster.node("node2")
    assert not set_by_symphony(cluster, "node2")
    assert cannot_start(node) or separating_settings(cluster, node)


def test_an_edit_of_an_included_file_is_a_change(tree: Started) -> None:
    tree.write("node2", "more.conf", "ping_max: 2\n")
    tree.append("node2", "include more.conf\n")
    tree.start()
    tree.write("node2", "more.conf", "ping_maxx: 2\n")
    assert cannot_start(tree.running().node("node2"))


def test_a_prediction_covers_only_the_edit(tree: Started) -> None:
    tree.everywhere(STORE_LINE)
    tree.everywhere(RESOLVER_LINE)
    tree.start(data="./")
    tree.append("node2", "ping_maxx: 2\n")
    cluster = tree.running()
    assert [problem.message for problem in cluster.node("node2").nats_config.get().problems] == [
        "unknown field ping_maxx"
    ]
    assert not separating_settings(cluster, cluster.node("node2"))


@pytest.mark.parametrize(("loads", "is_fault"), [("", False), ("generated.conf", False), ("nats.config", True)])
def test_the_resolver_after_an_edit_of_every_file(tree: Started, loads: str, is_fault: bool) -> None:  # noqa: FBT001
    """A server that has loaded nats.config itself has found the directory there."""
    tree.start(loads=loads)
    tree.everywhere(RESOLVER_LINE)
    assert cannot_start(tree.running().node("node2")) == is_fault


def test_a_file_that_nats_config_names_can_vanish_after_the_start(tree: Started) -> None:
    (tree.directory("node2") / "run").mkdir()
    tree.append("node2", 'pid_file: "run/nats.pid"\n')
    tree.start()
    (tree.directory("node2") / "run").rmdir()
    assert cannot_start(tree.running().node("node2"))


@pytest.mark.parametrize("is_upgraded", [False, True])
def test_a_name_with_a_space_stops_only_a_newer_program(tree: Started, is_upgraded: bool) -> None:  # noqa: FBT001
    tree.everywhere("name: symphony-cluster", 'name: "symphony cluster"')
    tree.start()
    assert cannot_start(tree.running(version="2.10.26", is_program_replaced=is_upgraded).node("node2")) == is_upgraded


def test_an_option_of_the_start_command_is_not_symphony_s(tree: Started) -> None:
    tree.start(port=4333)
    assert set_by_symphony(tree.running(), "node2") == {"port": "4333"}
    assert not set_by_symphony(tree.running(overrides=(Override("-p", "port", "4333"),)), "node2")


def test_an_unseen_start_command_may_explain_the_value_of_one_node(tree: Started) -> None:
    tree.start("node1", "node3")
    tree.start("node2", port=4333)
    assert not set_by_symphony(tree.running(stopped="node2"), "node2")


@pytest.mark.parametrize(("open_store", "is_used"), [("/srv/storage/jetstream", True), ("/srv/old/jetstream", False)])
def test_open_files_outrank_the_file_unless_the_store_may_have_been_moved(
    tree: Started,
    open_store: str,
    is_used: bool,  # noqa: FBT001
) -> None:
    node = tree.cluster().node("node1")
    (completed,) = with_completed_configs([replace(node, instance=process(open_files=OpenFiles(open_store)))], [""])
    assert completed.nats_config.get().is_set_by_symphony("jetstream.store_dir") == is_used


def process(**fields: object) -> Seen[Instance]:
    """Return a process that has started after the files were written."""
    return Seen(Instance(is_running=True, started_at=time.time() + 1, **fields), "node1")


@pytest.mark.parametrize(
    ("written", "bound", "host"),
    [
        ("", "10.0.0.1", "10.0.0.1"),
        ("localhost", "10.0.0.1", "10.0.0.1"),
        ("10.0.0.1", "::", ""),
        ("localhost", "127.0.0.1", None),
        ("node1.example.com", "10.0.0.1", None),
        ("", "::", None),
    ],
)
def test_without_a_log_the_sockets_show_the_host(tree: Started, written: str, bound: str, host: str | None) -> None:
    if written:
        tree.append("node1", f'host: "{written}"\n')
    sockets = OpenFiles(listening=(Listen(bound, 4222, "/proc"),))
    running = replace(tree.cluster().node("node1"), instance=process(open_files=sockets))
    (node,) = with_completed_configs([running], [""])
    assert {setting.key: setting.shown for setting in node.nats_config.get().set_by_symphony}.get("host") == host


def test_without_a_log_the_jwts_are_found_beside_the_store(tree: Started) -> None:
    tree.replace("node1", "nats.config", '"accounts"', '"unused"')
    directory = tree.directory("node1")
    (directory / "unused").mkdir()
    running = process(open_files=OpenFiles(f"{directory}/storage/jetstream")).value
    with patch("symphony_doctor.sources.node_hosts.NodeHosts.instance", return_value=running):
        node = tree.cluster(["node1"]).node("node1")
    assert tree.user.key in node.accounts.get()
    assert node.nats_config.get().is_set_by_symphony("resolver.dir")


def test_the_log_that_the_server_has_open_is_read(tree: Started) -> None:
    tree.start(port=4333)
    directory = tree.directory("node1")
    log = (directory / "nats.log").rename(directory / "server.log")
    running = Instance(is_running=True, started_at=time.time() - 5, open_files=OpenFiles(logs=(str(log),)))
    with patch("symphony_doctor.sources.node_hosts.NodeHosts.instance", return_value=running):
        assert set_by_symphony(tree.cluster(["node1"]), "node1") == {"port": "4333"}


def test_a_directory_in_run_comes_with_the_start(tree: Started) -> None:
    tree.append("node2", 'pid_file: "/run/made-by-the-unit/nats.pid"\n')
    assert not cannot_start(tree.cluster().node("node2"))


def test_limits_that_no_file_sets_are_no_warning(tree: Started) -> None:
    tree.everywhere("  max_file: 1GB\n")
    assert [finding.severity for finding in judge("CF003", tree.cluster()).findings] == [Severity.INFO]
    tree.start()
    assert [finding.severity for finding in judge("CF003", tree.running()).findings] == [Severity.INFO]


def test_certificates_beside_the_configuration_are_trusted_if_it_names_none(tree: Started) -> None:
    for name in ("tls/ca.pem", "tls/server-key.pem", "storage/other.pem"):
        tree.write("node1", name, "")
    tls = Tls().with_nodes([tree.cluster().node("node1").nats_config.get()])
    assert tls.of_nodes == (tree.directory("node1") / "tls/ca.pem",)


def test_a_template_that_has_started_is_not_called_unreadable(tree: Started) -> None:
    tree.everywhere('"storage"', "{{ .Storage.Location }}/storage")
    for name in tree.names:
        tree.write(name, "nats.log", "")
    files = observed(tree.directory("node1"))
    running = process(open_files=OpenFiles("/srv/storage/jetstream"))
    assert judge("CF001", assembled(files)).findings
    assert not judge("CF001", assembled([replace(files[0], instance=running)])).findings


@pytest.mark.parametrize(("key", "is_offered"), [("port", False), ("ping_max", True)])
def test_no_remedy_edits_a_setting_of_symphony(tree: Started, key: str, is_offered: bool) -> None:  # noqa: FBT001
    tree.start(port=4333)
    edit = Remedy("Edit it", (Edit(("nats.config",), SettingChange(key, "set", "5"), node="node2"),))

    @check("ACME001", name="setting", severity=Severity.WARNING, needs=())
    def setting(cluster: Cluster) -> Iterator[Finding]:
        """A setting is wrong."""
        yield Finding("It is wrong", "", Subject("node", "node2"), ("node2",), (), (edit,))

    (reported,) = diagnose([setting], tree.running()).findings
    (remedy,) = reported.finding.remedies
    assert bool(remedy.procedure) == is_offered
    assert ("Symphony does not take it from nats.config" in remedy.title) != is_offered
