"""CF001, CF002, CF006: files that can be used, JetStream that is on, an instance that is set up."""

from __future__ import annotations

import json
import re
from pathlib import Path

import pytest

from symphony_doctor.model.configuration import ConfigProblem
from symphony_doctor.model.evidence import EvidenceState, Missing, Seen
from symphony_doctor.testing import changed, healthy

from .judging import causes, found, jetstream_of, only, silent, skipped
from .trees import Tree


def test_cf001_absent_on_three_nodes(tmp_path: Path) -> None:
    """Three node directories as the product's page lays them out can all be read."""
    assert silent("CF001", Tree(tmp_path).cluster())


def test_cf001_near_miss_comments_and_other_layout(tmp_path: Path) -> None:
    """Comments, JSON-style quotes, semicolons and CR LF line ends are all that the server accepts."""
    tree = Tree(tmp_path)
    tree.edit("node1", "nats.config", lambda text: "# by hand\n// and so\n" + text.replace("\n", "\r\n"))
    tree.replace("node2", "nats.config", 'store_dir: "storage"', '"store_dir" = storage;')
    tree.edit("node3", "symphony.config", lambda text: json.dumps(json.loads(text)))
    assert silent("CF001", tree.cluster())


def test_cf001_near_miss_node_known_from_its_server_alone(tmp_path: Path) -> None:
    """A node whose directory nobody gave has no unreadable file: the check does not judge it."""
    from symphony_doctor.testing import judge

    cluster = healthy()
    for name in ("symphony_config", "nats_config"):
        cluster = changed(cluster, "node3", **{name: Missing(EvidenceState.NOT_ASKED, "no --node directory")})
    assert judge("CF001", cluster).findings == ()


def test_cf001_near_miss_a_variable_of_the_service(tmp_path: Path) -> None:
    """What the environment of the service sets is not known here: that is no fault of the file."""
    tree = Tree(tmp_path)
    tree.replace("node2", "nats.config", "port: 4222", "port: $SYMPHONY_CLIENT_PORT")
    assert "$SYMPHONY_CLIENT_PORT (port) is unknown" in skipped("CF001", tree.cluster())


def test_cf001_fault_a_byte_order_mark(tmp_path: Path) -> None:
    """An editor of Windows wrote it: the server accepts it for a part of the first key."""
    tree = Tree(tmp_path)
    tree.edit("node2", "nats.config", lambda text: f"\ufeff{text}")
    assert "begins with a byte order mark" in only("CF001", tree.cluster()).detail
    # the first key of the file is read as it was meant
    assert silent("RT004", tree.cluster())


def test_cf001_fault_names_the_line(tmp_path: Path) -> None:
    """The first thing that the server does not accept is named with file, line and column."""
    tree = Tree(tmp_path)
    tree.replace("node2", "nats.config", "port: 4222", "port: 4222 4223")
    finding = only("CF001", tree.cluster())
    assert finding.nodes == ("node2",)
    assert finding.evidence[0].where.startswith(str(tree.directory("node2") / "nats.config"))
    assert ":2:" in finding.detail


def test_cf001_fault_missing_file(tmp_path: Path) -> None:
    """A directory without one of the two files is a finding, and names the file."""
    tree = Tree(tmp_path)
    (tree.directory("node3") / "symphony.config").unlink()
    finding = only("CF001", tree.cluster())
    assert (finding.subject.name, finding.nodes) == ("node3/symphony.config", ("node3",))


def test_cf002_absent_on_three_nodes() -> None:
    """JetStream is configured and on everywhere."""
    assert silent("CF002", healthy())


def test_cf002_near_miss_one_word_instead_of_a_block(tmp_path: Path) -> None:
    """``jetstream: enabled`` and ``jetstream: true`` turn it on as a block does, and so does an empty block."""
    tree = Tree(tmp_path)
    block = 'jetstream {\n  store_dir: "storage"\n  max_mem: 256MB\n  max_file: 1GB\n}\n'
    for name, written in (
        ("node1", "jetstream: enabled\n"),
        ("node2", "jetstream: true\n"),
        ("node3", "jetstream {}\n"),
    ):
        tree.replace(name, "nats.config", block, written)
    assert silent("CF002", tree.cluster())


def test_cf002_near_miss_enabled_spelled_out(tmp_path: Path) -> None:
    """A block that says ``enabled: yes`` is on."""
    tree = Tree(tmp_path)
    tree.replace("node1", "nats.config", "jetstream {\n", "jetstream {\n  enabled: yes\n")
    assert silent("CF002", tree.cluster())


def test_cf002_fault_turned_off_by_the_server() -> None:
    """The file asks for JetStream, the server that runs has turned it off: the finding says so."""
    cluster = changed(healthy(), "node2", jetstream_enabled=Seen(value=False, where="JSZ"))
    finding = only("CF002", cluster)
    assert "disabled it" in finding.detail
    assert finding.nodes == ("node2",)


def test_cf002_fault_taken_out_of_the_file_only() -> None:
    """A server that still has JetStream loses it at its next start: the finding does not say that it is lost."""
    from msgspec.structs import replace

    cluster = healthy()
    node = cluster.node("node2")
    assert node is not None
    assert isinstance(node.nats_config, Seen)
    config = replace(node.nats_config.value, jetstream=None)
    cluster = changed(
        cluster,
        "node2",
        nats_config=Seen(config, config.path),
        jetstream_enabled=Seen(value=False, where=config.path),
    )
    assert jetstream_of(cluster, "node2").enabled
    assert "until its next start" in only("CF002", cluster).detail


def test_cf006_absent_on_three_nodes(tmp_path: Path) -> None:
    """Every node's configuration holds an identity."""
    assert silent("CF006", Tree(tmp_path).cluster())


def test_cf006_near_miss_identity_under_other_keys(tmp_path: Path) -> None:
    """The identity is recognised by its values: keys of another version of Symphony do not matter."""
    tree = Tree(tmp_path)
    for name in tree.names:
        tree.edit(
            name,
            "symphony.config",
            lambda text: (
                text.replace('"identity"', '"trust"').replace('"operator"', '"root"').replace('"jwt"', '"token"')
            ),
        )
    assert silent("CF006", tree.cluster())


def test_cf006_near_miss_identity_in_one_of_the_two_files(tmp_path: Path) -> None:
    """A node that is set up and keeps its identity in nats.config alone shows no wizard."""
    tree = Tree(tmp_path)
    tree.write("node2", "symphony.config", '{"network": {"uiport": 8282}}')
    assert silent("CF006", tree.cluster())


def test_cf006_fault_names_the_node_to_copy_from(tmp_path: Path) -> None:
    """An instance without any identity is found, and its remedy copies from one that has it."""
    tree = Tree(tmp_path)
    tree.write("node1", "symphony.config", '{"network": {"uiport": 8080}}')
    (tree.directory("node1") / "nats.config").unlink()
    (finding,) = found("CF006", tree.cluster())
    assert finding.nodes == ("node1",)
    assert f"ssh node2 sudo cat {tmp_path}/node2/symphony.config" in finding.remedies[0].lines[0]


def test_cf001_fault_tells_how_to_look_at_the_file(tmp_path: Path) -> None:
    """The file is listed under its path without the line; nats.config is tried by the server itself too."""
    tree = Tree(tmp_path)
    tree.replace("node2", "nats.config", "port: 4222", "port: 4222 4223")
    (tree.directory("node3") / "symphony.config").unlink()
    nats, symphony = found("CF001", tree.cluster())
    path = tree.directory("node2") / "nats.config"
    assert (nats.subject.kind, nats.subject.name) == ("file", "node2/nats.config")
    assert nats.remedies[0].lines == (f"ls -l {path}",)
    assert symphony.remedies[0].lines == (f"ls -l {tree.directory('node3') / 'symphony.config'}",)


def test_cf002_fault_each_way_has_its_remedy() -> None:
    """Turned off by the server: see why and restart; turned off in the file: the block is added."""
    from msgspec.structs import replace

    by_itself = only("CF002", changed(healthy(), "node2", jetstream_enabled=Seen(value=False, where="JSZ")))
    assert [remedy.title.split()[0] for remedy in by_itself.remedies] == ["Find", "Restart"]
    assert (by_itself.subject.kind, by_itself.subject.name) == ("node", "node2")
    cluster = healthy()
    node = cluster.node("node2")
    assert node is not None
    assert isinstance(node.nats_config, Seen)
    off = Seen(replace(node.nats_config.value, jetstream=None), "nats.config")
    reported = Seen(replace(jetstream_of(cluster, "node2"), enabled=False), "JSZ")
    cluster = changed(
        cluster, "node2", nats_config=off, jetstream=reported, jetstream_enabled=Seen(value=False, where="nats.config")
    )
    in_the_file = only("CF002", cluster)
    assert "Without JetStream, node2 " in in_the_file.detail
    assert [remedy.title[:26] for remedy in in_the_file.remedies] == ["Edit nats.config on node2:"]


def test_cf006_fault_after_a_node_that_was_not_read(tmp_path: Path) -> None:
    """A node whose files were not read is a gap; the next one is judged, and both files are copied from a third."""
    tree = Tree(tmp_path)
    tree.write("node2", "symphony.config", '{"network": {"uiport": 8282}}')
    tree.write("node2", "nats.config", "port: 4222\n")
    cluster = changed(tree.cluster(), "node1", symphony_config=Missing(EvidenceState.DENIED, "permission denied"))
    finding = next(each for each in found("CF006", cluster) if "node2" in each.title)
    assert finding.subject.kind == "node"
    assert finding.evidence[0].where == str(tree.directory("node2") / "symphony.config")
    assert finding.remedies[0].lines[0].startswith("bash -o pipefail -c 'ssh node")
    assert "ssh node2 " not in finding.remedies[0].lines[0]


def test_cf001_fault_in_what_the_file_says() -> None:
    """A file that can be read and that the server would refuse: the first of its problems is told."""
    from msgspec.structs import replace

    cluster = healthy()
    node = cluster.node("node2")
    assert node is not None
    assert isinstance(node.nats_config, Seen)
    problems = (ConfigProblem("n/nats.config:3:1", "no number"), ConfigProblem("n/nats.config:9:1", "no list"))
    config = replace(node.nats_config.value, problems=problems)
    finding = only("CF001", changed(cluster, "node2", nats_config=Seen(config, config.path)))
    assert finding.detail == "n/nats.config:3:1: no number."
    (correct,) = finding.remedies
    assert correct.title.startswith("Edit nats.config on node2:")
    assert "line 3," in correct.title
    assert "restart" in correct.title


@pytest.mark.parametrize(("lacking_on", "is_named"), [(("node2",), True), (("node2", "node3"), False), ((), False)])
def test_a_refused_file_names_the_setting_that_only_it_lacks(tmp_path, lacking_on, is_named):
    tree = Tree(tmp_path)
    for name in {"node1", "node2", "node3"}.difference(lacking_on):
        tree.edit(name, "nats.config", lambda text: text + "\nmax_payload: 2MB\n")
    tree.edit("node2", "nats.config", lambda text: text + "\nmax_paylod: 2MB\n")
    finding = only("CF001", tree.cluster())
    assert finding.detail.startswith("It lacks max_payload, which the other nodes have.") == is_named
    assert ("restore max_payload" in finding.remedies[0].title) == is_named


def test_a_file_that_does_not_exist_is_restored_and_not_corrected(tmp_path):
    tree = Tree(tmp_path)
    (tree.directory("node2") / "nats.config").unlink()
    (remedy,) = only("CF001", tree.cluster()).remedies
    assert remedy.title.startswith("Restore nats.config on node2")
    assert remedy.is_last_resort


def test_cf001_fault_in_an_included_file() -> None:
    """The file to correct is the included one."""
    from msgspec.structs import replace

    cluster = healthy()
    config = cluster.nodes[1].nats_config.get()
    wrong = replace(config, problems=(ConfigProblem("/n/accounts.conf:7:1", "no number"),))
    remedy = only("CF001", changed(cluster, "node2", nats_config=Seen(wrong, config.path))).remedies[0]
    assert "Edit /n/accounts.conf on node2: correct line 7," in remedy.title
    assert remedy.lines[0] == "# Edit /n/accounts.conf line 7"


def test_cf001_fault_a_missing_include_is_placed_once(tmp_path: Path) -> None:
    """The parser and the check both know the line."""
    tree = Tree(tmp_path)
    tree.edit("node2", "nats.config", lambda text: f"include missing.conf\n{text}")
    detail = only("CF001", tree.cluster()).detail
    assert detail.startswith(f"{tree.directory('node2') / 'nats.config'}:1:9: expected")
    assert detail.count(":1:9") == 1


def test_cf001_fault_a_new_machine_gets_the_files_of_another_node(tmp_path: Path) -> None:
    """Neither file is there: to look at them does not help."""
    tree = Tree(tmp_path)
    for name in ("symphony.config", "nats.config"):
        (tree.directory("node2") / name).unlink()
    finding = only("CF001", tree.cluster())
    assert finding.title == "node2 has neither symphony.config nor nats.config"
    remedy = finding.remedies[0]
    assert remedy.title.startswith("Copy symphony.config and nats.config from node1")
    assert remedy.condition == "the machine of node2 is new"
    assert f"ssh node1 sudo cat {tmp_path}/node1/nats.config" in remedy.lines[1]


def test_cf006_fault_copies_from_a_node_that_has_an_identity(tmp_path: Path) -> None:
    """Two of three are not set up: both get the files of the third, none those of the other one."""
    tree = Tree(tmp_path)
    for name in ("node1", "node2"):
        tree.write(name, "symphony.config", '{"network": {"uiport": 8282}}')
        tree.write(name, "nats.config", "port: 4222\n")
    commands = [finding.remedies[0].lines[0] for finding in found("CF006", tree.cluster())]
    assert ["ssh node3 sudo cat " in command for command in commands] == [True, True]


@pytest.mark.parametrize(("code", "key"), [("RT004", "server_name"), ("RT001", "  name"), ("ID002", "system_account")])
def test_cf001_near_miss_a_check_that_names_the_value(code: str, key: str, tmp_path: Path) -> None:
    """The server does not start without its identity: the check that knows the right value has the remedy."""
    tree = Tree(tmp_path)
    other = f"{key}: A{'X' * 55}" if key == "system_account" else ""
    tree.edit("node2", "nats.config", lambda text: re.sub(rf"^{key}: .*$", other, text, count=1, flags=re.MULTILINE))
    assert [*causes(tree.cluster(), "CF001", code).values()] == [code]


def test_cf001_fault_beside_a_missing_name(tmp_path: Path) -> None:
    """Another line that is wrong stays a finding of its own."""
    tree = Tree(tmp_path)
    tree.replace("node2", "nats.config", "server_name: node2\n", "max_payload: many\n")
    assert causes(tree.cluster(), "CF001", "RT004") == {"node2/nats.config": ""}
