"""Settings of nats.config that cannot be resolved: each is unknown by itself, and no check takes it for a fault."""

from __future__ import annotations

import asyncio
import json
import re
from pathlib import Path

import pytest

from symphony_doctor.api import Cluster, Missing, NatsConfig, Seen
from symphony_doctor.model.report import CheckStatus
from symphony_doctor.sources.deadline import Deadline
from symphony_doctor.sources.node.directory import NodeDirectory, NodeReader
from symphony_doctor.sources.node.stream_configs import StreamConfigReader
from symphony_doctor.sources.node.tokens import TokenReader
from symphony_doctor.testing import judge, judge_all

from .judging import found, silent, skipped
from .trees import Tree, assembled, observed

_LEAF = re.compile(r"^(?P<key>\s*\w+): *(?P<value>[^{\[\s].*)$", re.MULTILINE)
_BLOCK = re.compile(r"^(?P<key>\w+)(?P<open>:? *\{)[^}]*\}", re.MULTILINE)
_ROUTE = re.compile(r"nats-route://\S+")
_INCLUDE = "include ../common/shared.conf"


def titles(cluster: Cluster) -> dict[str, list[str]]:
    found = {code: [finding.title for finding in each.findings] for code, each in judge_all(cluster).items()}
    return {code: each for code, each in found.items() if each}


def changes(text: str) -> dict[str, str]:
    """Return the text with one thing unknown in each: every setting, every block, every place for an include."""
    found = {
        f"{match['key'].strip()} in line {text.count(chr(10), 0, match.start()) + 1}": (
            f"{text[: match.start('value')]}$SOME_VALUE{text[match.end('value') :]}"
        )
        for match in _LEAF.finditer(text)
    }
    for match in _ROUTE.finditer(text):
        found[f"route {match[0]}"] = text.replace(match[0], "$SOME_VALUE")
    for match in _BLOCK.finditer(text):
        found[f"block {match['key']}"] = f"{text[: match.start()]}{match['key']}: $SOME_VALUE{text[match.end() :]}"
        inside = match.end("open")
        found[f"include first in {match['key']}"] = f"{text[:inside]}\n{_INCLUDE}\n{text[inside:]}"
        found[f"include last in {match['key']}"] = f"{text[: match.end() - 1]}\n{_INCLUDE}\n{text[match.end() - 1 :]}"
        found[f"include before {match['key']}"] = f"{text[: match.start()]}{_INCLUDE}\n{text[match.start() :]}"
    found["include at the end"] = f"{text}\n{_INCLUDE}\n"
    return found


@pytest.mark.extended
@pytest.mark.parametrize("nodes", [("node2",), ("node1", "node2", "node3")], ids=["one", "all"])
def test_no_check_takes_anything_unknown_for_a_fault(tmp_path: Path, nodes: tuple[str, ...]) -> None:
    tree = Tree(tmp_path)
    usual = titles(tree.cluster())
    texts = {name: changes(tree.read(name, "nats.config")) for name in nodes}
    same = observed(*(tree.directory(name) for name in tree.names if name not in nodes))
    faults = {}
    for at, what in enumerate(texts[nodes[0]]):
        for name, every in texts.items():
            tree.write(name, "nats.config", [*every.values()][at])
        found = titles(assembled([*same, *observed(*map(tree.directory, nodes))]))
        if new := {code: each for code, each in found.items() if each != usual.get(code)}:
            faults[what] = new
    assert not faults, json.dumps(faults, indent=1)


def test_a_name_from_the_environment_costs_the_checks_about_names_alone(tmp_path: Path) -> None:
    tree = Tree(tmp_path)
    before = undecided(tree.cluster())
    for name in tree.names:
        tree.replace(name, "nats.config", f"server_name: {name}", "server_name: $POD_NAME")
    assert undecided(tree.cluster()) - before <= {"CF001", "CF010", "RT004", "JS007", "RT006"}


def undecided(cluster: Cluster) -> set[str]:
    return {code for code, each in judge_all(cluster).items() if each.result.status is CheckStatus.SKIPPED}


def test_the_environment_of_the_doctor_is_that_of_no_node(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("POD_NAME", "node1")
    tree = Tree(tmp_path)
    for name in tree.names:
        tree.replace(name, "nats.config", f"server_name: {name}", "server_name: $POD_NAME")
    assert skipped("RT004", tree.cluster()).count("nats.config: $POD_NAME (server_name) is unknown") == 1


def test_every_check_gives_one_reason_for_several_values(tmp_path: Path) -> None:
    tree = Tree(tmp_path)
    tree.replace("node2", "nats.config", "server_name: node2", "server_name: $POD_NAME")
    tree.replace("node2", "nats.config", "max_mem: 256MB", "max_mem: $JS_MEM")
    cluster = tree.cluster()
    said = "nats.config: $JS_MEM (jetstream.max_mem) is unknown, $POD_NAME (server_name) is unknown"
    assert all(said in skipped(code, cluster) for code in ("CF003", "CF010", "RT004"))


def test_nodes_with_a_known_value_are_still_compared(tmp_path: Path) -> None:
    """Two nodes differ in max_payload, and the third takes it from its environment: it is not among those that do."""
    tree = Tree(tmp_path)
    for name, value in (("node1", "2MB"), ("node2", "$PAYLOAD"), ("node3", "4MB")):
        tree.edit(name, "nats.config", f"max_payload: {value}\n{{}}".format)
    (finding,) = judge("CF009", tree.cluster()).findings
    assert finding.nodes == ("node1", "node3")


def test_a_variable_that_the_file_sets_is_known(tmp_path: Path) -> None:
    tree = Tree(tmp_path)
    for name in tree.names:
        tree.replace(name, "nats.config", f"server_name: {name}", f"NAME = {name}\nserver_name: $NAME")
    assert silent("RT004", tree.cluster())


def test_an_included_file_that_is_gone_keeps_the_server_from_starting(tmp_path: Path) -> None:
    tree = Tree(tmp_path)
    tree.edit("node2", "nats.config", lambda text: f"include accounts.conf\n{text}")
    cluster = tree.cluster()
    assert "expected a file to include" in found("CF001", cluster)[0].detail
    assert silent("RT004", cluster)


def test_what_an_included_file_may_replace_is_unknown(tmp_path: Path) -> None:
    tree = Tree(tmp_path)
    tree.edit("node2", "nats.config", lambda text: text.replace("port: 4222", "include ../common.conf\nport: 4222"))
    config = tree.cluster().nodes[1].nats_config
    assert isinstance(config, Seen)
    assert config.value.server_name is None
    assert isinstance(config.value.lacking("server_name"), Missing)
    assert config.value.lacking("cluster.name", "jetstream", "port") is None


def test_a_secret_from_the_environment_is_masked(tmp_path: Path) -> None:
    tree = Tree(tmp_path)
    tree.edit("node2", "nats.config", lambda text: text.replace("jetstream {", "jetstream {\n  key: $JS_KEY"))
    config = read(tree, "node2", {"JS_KEY": "correct-horse-battery"})
    assert not config.unknown
    assert "jetstream.key" in {each.key for each in config.settings if each.secret}
    assert "correct-horse" not in repr(config)


def read(tree: Tree, name: str, environment: dict[str, str]) -> NatsConfig:
    """Return the nats.config of a node whose server has this environment."""
    reading = (TokenReader(), StreamConfigReader(str), lambda _: "a fingerprint", lambda: environment)
    files = asyncio.run(NodeReader(NodeDirectory(tree.directory(name)), *reading).collect(Deadline.after(30)))
    return files.nats_config.get()


def test_values_of_the_environment_are_read_as_those_of_the_file(tmp_path: Path) -> None:
    tree = Tree(tmp_path)
    tree.replace("node1", "nats.config", "max_mem: 256MB", "max_mem: $MEM")
    tree.replace("node1", "nats.config", "server_name: node1", "server_name: $NAME")
    tree.edit("node1", "nats.config", lambda text: f"max_payload: $OTHER\n{text}")
    config = read(tree, "node1", {"MEM": "1GB", "NAME": '"pod-1"', "OTHER": "$MEM"})
    assert config.jetstream is not None
    assert config.server_name is not None
    assert (config.jetstream.max_memory, config.server_name.value) == (1 << 30, "pod-1")
    assert ("max_payload", str(1 << 30)) in {(each.key, each.shown) for each in config.settings}


def test_a_value_that_the_server_cannot_read_is_a_problem_of_that_setting(tmp_path: Path) -> None:
    tree = Tree(tmp_path)
    tree.replace("node1", "nats.config", "server_name: node1", "server_name: $NAME")
    config = read(tree, "node1", {"NAME": "[ correct-horse"})
    assert [each.message for each in config.problems if "the environment's NAME to be a value" in each.message]
    assert "correct-horse" not in repr(config)
    assert config.cluster is not None
