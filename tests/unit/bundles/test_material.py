"""The texts of a bundle: what people read of each node without the doctor."""

from __future__ import annotations

import pytest

from symphony_doctor.model.cluster import Cluster, Kind
from symphony_doctor.model.evidence import Seen
from symphony_doctor.model.identity import Flaw
from symphony_doctor.model.log import LogEvent, LogKind
from symphony_doctor.sources.bundles.readable_files import node_folders, readable_files, server_folders
from symphony_doctor.testing import (
    NOW,
    OPERATOR,
    SYMPHONY,
    SYSTEM,
    USER,
    changed,
    healthy,
    log,
    replace,
    token,
    without,
)

FILES = ("symphony.config.txt", "nats.config.txt", "figures.txt", "streams.txt", "log.txt", "accounts.txt")


def text_of(cluster: Cluster, name: str) -> str:
    """Return one text on node1."""
    return {each.name: each.text for each in readable_files(cluster, node_folders(cluster))}[f"nodes/node1/{name}"]


def test_each_node_has_a_folder_and_what_helps_most_comes_first() -> None:
    """Where a bundle must be small, the files at the end are left out."""
    written = list(readable_files(healthy(2), {"node1": "a", "node2": "b"}))
    assert [each.name for each in written] == [f"nodes/{folder}/{name}" for name in FILES for folder in ("a", "b")]
    assert written[0].origin == "/node1/symphony.config"


@pytest.mark.parametrize("name", ["symphony.config", "nats.config"])
def test_settings_stand_with_their_line(name: str) -> None:
    shown = {
        "symphony.config": "symphony.config:2:3  network.uiport = 8080",
        "nats.config": "nats.config:4:1  max_payload = 1048576",
    }
    lines = text_of(healthy(), f"{name}.txt").splitlines()
    assert lines[0] == f"# /node1/{name}"
    assert shown[name] in lines


@pytest.mark.parametrize(
    ("kind", "name"),
    [
        (Kind.SYMPHONY_CONFIG, "symphony.config.txt"),
        (Kind.NATS_CONFIG, "nats.config.txt"),
        (Kind.STREAM_DIRECTORIES, "streams.txt"),
        (Kind.LOG, "log.txt"),
        (Kind.ACCOUNT_FILES, "accounts.txt"),
    ],
)
def test_what_could_not_be_looked_at_is_said(kind: Kind, name: str) -> None:
    assert text_of(without(healthy(), kind), name) == "(timed out) taken away by a test\n"


def test_figures_of_the_disk_and_of_the_server() -> None:
    text = text_of(healthy(), "figures.txt")
    assert text.splitlines() == [
        "# /node1/storage/jetstream",
        "disk 1099511627776 bytes, 549755813888 free, 50 % used",
        "# VARZ",
        "nats-server 2.15.1, node1 Nnode1, start 2027-01-15T06:00:00+00:00",
        "clock +0.000 s, round trip 0.000 s",
        "jetstream memory 0 of 268435456 bytes, storage 0 of 1073741824 bytes",
    ]
    silent = text_of(without(healthy(), Kind.JETSTREAM), "figures.txt")
    assert silent.splitlines()[-1] == "jetstream: taken away by a test"


def test_accounts_with_what_their_jwts_say() -> None:
    cluster = healthy()
    system, symphony, user = cluster.nodes[0].account_files.get()
    foreign = token("account", "A" + "X" * 55, OPERATOR, signature_valid=False, signing_keys=("AKEY",))
    files = (system, replace(symphony, token=Flaw("truncated", "it ends early")), replace(user, token=foreign))
    lines = text_of(changed(cluster, "node1", account_files=Seen(files, "accounts")), "accounts.txt").splitlines()
    text = "\n".join(lines)
    assert [line.partition(",")[0] for line in lines if " bytes" in line] == [
        f"{key}.jwt" for key in (SYSTEM, SYMPHONY, USER)
    ]
    assert "  truncated: it ends early" in lines
    assert f"by {OPERATOR}, signature valid" in text
    assert f"by {OPERATOR}, signature INVALID" in text
    assert foreign.subject in text
    assert "  signing keys AKEY" in lines
    assert "not before (no time), until (no time)" in text
    assert lines.count("  JetStream not granted") == lines.count("  JetStream granted") == 1
    assert f"  SHA-256 {foreign.digest}" in lines


def with_settings(*settings: tuple[tuple[str, str], ...] | None) -> Cluster:
    """Give the streams on node1 these settings; ``None`` for one whose meta.inf cannot be read."""
    cluster = healthy()
    directories = tuple(
        replace(each, config=None, flaw="cut off")
        if own is None or each.config is None
        else replace(each, config=replace(each.config, settings=own))
        for each, own in zip(cluster.nodes[0].stream_directories.get(), settings, strict=False)
    )
    assert len(directories) == len(settings)
    return changed(cluster, "node1", stream_directories=Seen(directories, "storage"))


def test_of_streams_what_most_have_is_said_once() -> None:
    five = (("max_age", "5"),)
    six = (("max_age", "6"),)
    cluster = with_settings(five, None, five, six, (), five)
    names = [each.name for each in cluster.nodes[0].stream_directories.get()]
    lines = text_of(cluster, "streams.txt").splitlines()
    assert lines[:4] == ["# storage", "defaults for all streams:", "  max_age = 5", SYMPHONY]
    assert lines.count(SYMPHONY) == 1
    own = {line.split(":")[0].strip(): lines[at + 1 : at + 2] for at, line in enumerate(lines) if " replicas" in line}
    assert f"  {names[1]}: meta.inf: cut off" in lines
    assert [own[names[3]], own[names[4]]] == [["    max_age = 6"], ["    max_age: not set"]]
    assert "max_age" not in str(own[names[0]])


@pytest.mark.parametrize("settings", [((("a", "1"),), (("b", "2"),)), ((("a", "1"),),)], ids=["half", "one stream"])
def test_half_of_the_streams_are_not_most(settings: tuple[tuple[tuple[str, str], ...], ...]) -> None:
    assert "of every stream" not in text_of(with_settings(*settings), "streams.txt")


def test_complaints_of_the_log_with_their_times() -> None:
    event = LogEvent(LogKind.ROUTE, "TLS", "", 3, 7, None, NOW, "the line", "/node1/nats.log:7")
    noted = Seen((log("node1", event, first_at=1e20, started_at=None),), "/node1/nats.log")
    assert text_of(changed(healthy(), "node1", log=noted), "log.txt").splitlines() == [
        "# /node1/nats.log",
        "/node1/nats.log from (no time) to 2027-01-15T08:00:00+00:00, start (no time)",
        "  route TLS: 7 times, last 2027-01-15T08:00:00+00:00, /node1/nats.log:7",
        "    the line",
    ]


def test_folders_have_names_that_every_system_takes() -> None:
    """Nodes that look alike then, or have no name that can be shown, are numbered."""
    nodes = healthy(1).nodes
    names = ("node at 10.0.0.9:4222", "node/at/10.0.0.9/4222", "node at 10.0.0.9 4222", "..", "-", "x" * 99)
    cluster = replace(healthy(1), nodes=tuple(replace(nodes[0], name=name) for name in names))
    assert list(node_folders(cluster).values()) == [
        "node_at_10.0.0.9_4222", "node_at_10.0.0.9_4222_2", "node_at_10.0.0.9_4222_3", "node", "node_2", "x" * 60,
    ]  # fmt: skip
    assert node_folders(healthy(1), str.upper) == {"node1": "NODE1"}


def test_answers_are_put_to_the_node_of_their_server() -> None:
    cluster = without(healthy(), Kind.SERVER, ["node2"])
    assert server_folders(cluster, node_folders(cluster)) == {"Nnode1": "node1", "Nnode3": "node3"}
