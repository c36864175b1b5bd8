"""The files that ``join`` writes: identity of the primary, all else of each node's own, and the way back."""

from __future__ import annotations

import json
import re
from pathlib import Path

import pytest

from symphony_doctor.changes.derivation.nats_config import without_tag
from symphony_doctor.changes.derivation.node_files import read_config
from symphony_doctor.changes.join.record import JoinRecord, PathBackup, Phase, RecordFile
from symphony_doctor.changes.session.lock import locked
from symphony_doctor.cli import main
from symphony_doctor.lab.identity import LabIdentity, create_identity

from .join_nodes import write


@pytest.fixture(scope="module")
def identity() -> LabIdentity:
    return create_identity()


def join(folder: Path, *arguments: object) -> int:
    return main.run(["join", *map(str, arguments), "--journal", str(folder / "journal")])


def contents(folder: Path) -> dict[str, bytes]:
    return {
        str(path.relative_to(folder)): path.read_bytes()
        for path in folder.rglob("*")
        if path.is_file() and "before-join" not in str(path) and "journal" not in path.parts
    }


def test_a_node_gets_the_identity_and_keeps_its_addresses(tmp_path: Path, identity: LabIdentity) -> None:
    """node2 ran the wizard by itself, node3 does not exist, and the copy in node4 has every port of the primary."""
    first = write(tmp_path, "node1", 21000, identity)
    second = write(tmp_path, "node2", 21100, create_identity())
    (second / "accounts" / "A.jwt").write_text("foreign")
    copied = write(tmp_path, "node4", 21000, identity)
    (copied / "nats.config").write_text((first / "nats.config").read_text())
    before = contents(tmp_path)
    assert join(tmp_path, first, second, tmp_path / "node3", copied, "--config-only", "--yes") == 0
    configs = {
        name: read_config((tmp_path / name / "nats.config").read_text(), name)
        for name in ("node1", "node2", "node3", "node4")
    }
    assert {each.system_account.value for each in configs.values() if each.system_account} == {identity.system.key}
    assert [each.server_name.value for each in configs.values() if each.server_name] == [*configs]
    clients = [each.client.port for each in configs.values() if each.client]
    assert clients[:2] == [21000, 21100]
    listens = {name: each.cluster.listen.port for name, each in configs.items() if each.cluster and each.cluster.listen}
    uis = [json.loads((tmp_path / name / "symphony.config").read_text())["network"]["uiport"] for name in configs]
    websockets = [each.websocket.port for each in configs.values() if each.websocket]
    every = [*clients, *listens.values(), *uis, *websockets]
    assert len({*every}) == len(every) == 16
    for name, config in configs.items():
        assert config.cluster is not None
        assert {each.port for each in config.cluster.routes} == {*listens.values()} - {listens[name]}
    assert not (second / "accounts" / "A.jwt").exists()
    assert next(second.glob("before-join-*/accounts/A.jwt")).read_text() == "foreign"
    assert join(tmp_path, first, second, tmp_path / "node3", copied, "--undo", "--yes") == 0
    assert contents(tmp_path) == before


def test_a_dry_run_changes_nothing(tmp_path: Path, identity: LabIdentity, capsys: pytest.CaptureFixture[str]) -> None:
    first = write(tmp_path, "node1", 21000, identity)
    before = contents(tmp_path)
    assert join(tmp_path, first, tmp_path / "node2", "--dry-run") == 0
    assert contents(tmp_path) == before
    assert not (tmp_path / "node2").exists()
    shown = capsys.readouterr().out
    assert not re.search(r"eyJ|\bS[NCOAUX][A-Z2-7]{56}\b", shown)
    assert all(len(line) <= 80 for line in shown.splitlines() if str(tmp_path) not in line)


@pytest.mark.parametrize(
    ("more", "words"),
    [
        ('include "more.conf"\n', "includes more.conf"),
        ('cluster { name: c, authorization { user: a, password: "$2a$11$abc" } }\n', "password"),
        ("x {\n", "cannot read"),
    ],
)
def test_what_is_uncertain_stops_before_the_first_change(
    tmp_path: Path, identity: LabIdentity, capsys: pytest.CaptureFixture[str], more: str, words: str
) -> None:
    first = write(tmp_path, "node1", 21000, identity, more=more)
    before = contents(tmp_path)
    assert join(tmp_path, first, tmp_path / "node2", "--config-only", "--yes") == 2
    assert contents(tmp_path) == before
    assert words in capsys.readouterr().err


def test_routes_log_in_as_the_primary_asks(tmp_path: Path, identity: LabIdentity) -> None:
    block = "cluster {\n  name: c\n  listen: 127.0.0.1:21005\n  authorization { user: route, password: pass_1 }\n}\n"
    first = write(tmp_path, "node1", 21000, identity, more=block)
    assert join(tmp_path, first, tmp_path / "node2", "--config-only", "--yes") == 0
    text = (tmp_path / "node2" / "nats.config").read_text()
    assert "nats-route://route:pass_1@127.0.0.1:21005" in text
    assert "authorization { user: route, password: pass_1 }" in text


def test_routes_of_a_former_cluster_are_forgotten(tmp_path: Path, identity: LabIdentity) -> None:
    """The login and the TLS files of the routes: the one is shared, the others are of each machine."""
    shared = "cluster { name: c, port: 21005, advertise: a.example, authorization { user: route, password: new } }\n"
    former = "cluster { name: d, port: 21105, advertise: b.example, authorization { user: x, password: old } }\n"
    first = write(tmp_path, "node1", 21000, identity, more=shared)
    second = write(tmp_path, "node2", 21100, create_identity(), more=former)
    assert join(tmp_path, first, second, "--config-only", "--yes") == 0
    text = (second / "nats.config").read_text()
    assert "password: new" in text
    assert "b.example" in text
    assert not re.search(r"password: old|name: d\b", text)
    assert not re.search(r"advertise: a\.example", text)


@pytest.mark.parametrize(
    ("tagged", "text"),
    [
        ('server_tags: [ "!jetstream" ]\nport: 1\n', "port: 1\n"),
        ('server_tags: [ "!jetstream", "a", b ]\nport: 1\n', 'server_tags: [ "a", b ]\nport: 1\n'),
    ],
)
def test_the_tag_of_an_earlier_release_is_removed(tagged: str, text: str) -> None:
    assert without_tag(tagged, "f") == text


@pytest.mark.parametrize(("grows", "why"), [(True, "remove-node NODE"), (False, "without the new nodes")])
def test_a_join_that_cannot_be_undone_says_why(
    tmp_path: Path, identity: LabIdentity, capsys: pytest.CaptureFixture[str], *, grows: bool, why: str
) -> None:
    places = [str(write(tmp_path, name, ports, identity)) for name, ports in (("node1", 21300), ("node2", 21400))]
    kept = [PathBackup(1, f"{places[1]}/nats.config", f"{places[1]}/before-join-1/nats.config")]
    record = JoinRecord("1", tuple(places), Phase.COMPLETE, grows=grows, inherits=not grows, kept=kept)
    RecordFile(tmp_path / "journal", places[0]).save(record)
    before = contents(tmp_path)
    assert join(tmp_path, *places, "--undo", "--yes") == 2
    assert why in capsys.readouterr().err.replace("\n", " ")
    assert contents(tmp_path) == before


@pytest.mark.quick_cases(1)
@pytest.mark.parametrize("mode", ["--config-only", "--undo"])
@pytest.mark.parametrize("folder", ["journal", "node1", "node2"])
def test_the_lock_of_another_command_stops_a_join(
    tmp_path: Path, identity: LabIdentity, capsys: pytest.CaptureFixture[str], folder: str, mode: str
) -> None:
    nodes = write(tmp_path, "node1", 21000, identity), tmp_path / "node2"
    assert join(tmp_path, *nodes, "--config-only", "--yes") == 0
    before = contents(tmp_path)
    with locked([tmp_path / folder]):
        assert join(tmp_path, *nodes, mode, "--yes") == 2
    assert "another symphony-doctor is running" in capsys.readouterr().err
    assert contents(tmp_path) == before


def test_a_file_that_the_new_node_lacks_stops_the_join(
    tmp_path: Path, identity: LabIdentity, capsys: pytest.CaptureFixture[str]
) -> None:
    remote = 'leafnodes { remotes: [ { url: "nats://127.0.0.1:21009", creds: "hub.creds" } ] }\n'
    first = write(tmp_path, "node1", 21000, identity, more=remote)
    (first / "hub.creds").touch()
    before = contents(tmp_path)
    assert join(tmp_path, first, tmp_path / "node2", "--config-only", "--yes") == 2
    assert "Install the file for leafnodes.remotes.creds on node2" in " ".join(capsys.readouterr().err.split())
    assert contents(tmp_path) == before
