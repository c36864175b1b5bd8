"""The files of a damaged node are derived from those of its peers. No server runs."""

from __future__ import annotations

import asyncio
import json
import os
import re
from dataclasses import dataclass
from pathlib import Path
from random import Random

import pytest
from msgspec.structs import replace

from symphony_doctor.changes.derivation.rebuilding import derive_files
from symphony_doctor.changes.nodes.shell import NodeShell
from symphony_doctor.diagnosis.engine.diagnose import diagnose
from symphony_doctor.formats.nats.nkey import NkeyKind, create_seed
from symphony_doctor.lab.identity import create_identity, sign_all
from symphony_doctor.lab.layout import nats_config
from symphony_doctor.model.action import RepairRefused
from symphony_doctor.model.steps import DeriveConfiguration
from symphony_doctor.remedies.rebuild import rebuild
from symphony_doctor.remedies.render import RemedyRenderer
from symphony_doctor.sources.node.directory import NodeDirectory
from symphony_doctor.testing import installed_checks
from tests.measure.following.entries import FORMATS, draw_change
from tests.unit.checks.trees import Tree

NATS = "nats.config"
SYMPHONY = "symphony.config"
LONG_AGO = (1e9, 1e9)


@dataclass
class Directory:
    root: Path

    def path(self, relative):
        return os.path.normpath(self.root / relative)

    data_path = path

    async def read(self, path):
        return Path(path).read_bytes() if await self.exists(path) else None

    async def exists(self, path):
        return os.path.lexists(path)


def tree_of(folder, **options):
    tree = Tree(folder, **options)
    for node in tree.names:
        for name in FORMATS:
            os.utime(tree.directory(node) / name, LONG_AGO)
    return tree


def step_for(tree, name="node2"):
    cluster = tree.cluster()
    remedy = rebuild(cluster, cluster.node(name))
    return next((step for step in remedy.commands if isinstance(step, DeriveConfiguration)), None) if remedy else None


def derived(tree, name="node2"):
    files = asyncio.run(derive_files(step_for(tree, name), lambda node: Directory(tree.directory(node))))
    return {Path(file.path).name: file for file in files}


def text_of(tree, file=NATS):
    return derived(tree)[file].content.decode()


def values(file, text):
    """Return the settings as the generator reads them. Neither quotation marks nor the order of routes matter."""
    found = {path: str(value).strip('"') for path, value in FORMATS[file](text).values().items()}
    routes = sorted(found.pop(path) for path in list(found) if path[:2] == ("cluster", "routes"))
    return found, routes


@pytest.mark.quick_cases(8)
@pytest.mark.parametrize("seed", range(int(os.environ.get("MISTAKE_SEEDS", "60"))))
def test_a_generated_mistake_is_taken_back_and_no_other_node_is_rebuilt(seed, tmp_path):
    random = Random(seed)
    tree = tree_of(tmp_path)
    file = random.choice((NATS, NATS, SYMPHONY))
    whole = tree.read("node2", file)
    is_cut = random.random() < 0.3
    if is_cut:
        broken = whole[: random.randrange(len(whole) - 3)]
        words = "cut short"
    else:
        broken, words = draw_change(FORMATS[file](whole), FORMATS[file](tree.read("node1", file)), random)
    tree.write("node2", file, broken)

    findings = diagnose(installed_checks(), tree.cluster()).findings
    rebuilt = {remedy.rebuilds for found in findings for remedy in found.finding.remedies if remedy.rebuilds}
    assert rebuilt == {"node2"} if is_cut else rebuilt <= {"node2"}, words
    if rebuilt:
        assert values(file, text_of(tree, file)) == values(file, whole), words


@pytest.mark.parametrize("one_host", [False, True])
def test_a_blank_node_gets_its_name_and_routes_and_ports_that_are_free(tmp_path, one_host):
    tree = tree_of(tmp_path, one_host=one_host)
    for node in tree.names if one_host else ():
        tree.edit(node, NATS, lambda text: re.sub(r"node\d\.example\.com", "127.0.0.1", text))
    whole, routes = values(NATS, tree.read("node2", NATS))
    for file in FORMATS:
        (tree.directory("node2") / file).unlink()
    files = derived(tree)
    settings, new_routes = values(NATS, files[NATS].content.decode())
    assert (settings["server_name",], settings["cluster", "listen"]) == ("node2", whole["cluster", "listen"])
    assert new_routes == routes
    ports = settings["port",], settings["websocket", "port"], json.loads(files[SYMPHONY].content)["network"]["uiport"]
    assert ports == (("4224", "9224", 8084) if one_host else ("4222", "9222", 8080))


@pytest.mark.parametrize("shows_wizard", [True, False])
def test_the_printed_steps_copy_both_files_only_to_a_node_without_an_identity(tmp_path, shows_wizard):
    tree = tree_of(tmp_path)
    (tree.directory("node2") / NATS).unlink()
    if shows_wizard:
        tree.write("node2", SYMPHONY, '{"network": {"uiport": 8080}}')
    commands = RemedyRenderer(tree.cluster()).commands([step_for(tree)])
    assert any(command.configuration_of for command in commands) is shows_wizard
    assert ("own network.uiport, server_name" if shows_wizard else "not its name") in commands[-1].comment


def test_own_values_and_comments_stay_in_a_file_that_cannot_be_parsed(tmp_path):
    tree = tree_of(tmp_path)
    tree.replace("node2", NATS, "port: 4222\n", "# behind the old firewall\nport: 4333\nserver_tags: [rack7]\n")
    tree.replace("node2", NATS, "max_file: 1GB", "max_file: 7GB # the large disk")
    own = tree.read("node2", NATS)
    tree.replace("node2", NATS, "  no_tls: true\n}", "  no_tls: true")
    assert text_of(tree).split() == own.split()


def test_only_the_lacking_block_is_added(tmp_path):
    tree = tree_of(tmp_path)
    tree.edit("node2", NATS, lambda text: re.sub(r"(?ms)^cluster \{.*?^\}\n", "", text))
    file = derived(tree)[NATS]
    assert file.content.decode().startswith(tree.read("node2", NATS))
    assert [line.split(":")[0] for line in file.difference] == [
        "+ cluster.listen", "+ cluster.name", "+ cluster.routes.0", "+ cluster.routes.1",
    ]  # fmt: skip


@pytest.mark.quick_cases(1)
@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
@pytest.mark.parametrize("file", FORMATS)
def test_a_file_in_another_encoding_keeps_its_text(tmp_path, file, encoding):
    tree = tree_of(tmp_path)
    text = tree.read("node2", file).replace("8080", "8282").replace("4222", "4333")
    # with a byte order mark alone, symphony.config can be read
    broken = text.replace('"short": "Symphony",', "") if file == SYMPHONY else text
    (tree.directory("node2") / file).write_bytes(broken.encode(encoding))
    assert values(file, text_of(tree, file)) == values(file, text)


def test_paths_with_the_name_of_a_peer_get_that_of_the_node(tmp_path):
    tree = tree_of(tmp_path)
    for node in tree.names:
        tree.replace(node, NATS, "nats.log", f"{node}.log")
        tree.edit(node, NATS, lambda text, node=node: f"{text}client_advertise: {node}.example.com\n")
    whole = tree.read("node2", NATS)
    tree.write("node2", NATS, "")
    assert values(NATS, text_of(tree)) == values(NATS, whole)


def test_the_difference_shows_no_secret(tmp_path):
    tree = tree_of(tmp_path)
    for node in tree.names:
        tree.replace(node, NATS, "nats-route://", "nats-route://mesh:Tr0ub4dor-horse@")
        tree.replace(
            node, NATS, "  routes: [", '  authorization { user: mesh, password: "Tr0ub4dor-horse" }\n  routes: ['
        )
    for file in FORMATS:
        tree.write("node2", file, "")
    files = derived(tree)
    assert files[NATS].content.count(b"Tr0ub4dor-horse") == 3
    shown = "\n".join(line for file in files.values() for line in (*file.difference, repr(file)))
    identity = tree.identity
    assert "+ server_name: node2" in shown
    for secret in ("Tr0ub4dor", identity.operator_seed, identity.storage_salt[:12], identity.operator_jwt[:40]):
        assert secret not in shown


def test_where_the_peers_differ_the_file_that_was_edited_least_is_the_model(tmp_path):
    tree = tree_of(tmp_path)
    whole = tree.read("node2", SYMPHONY)
    tree.replace("node1", SYMPHONY, "login.example.com", "logn.example.com")
    tree.write("node2", SYMPHONY, "")
    assert text_of(tree, SYMPHONY) == whole


def test_a_whole_file_is_not_rebuilt_from_one_newer_peer(tmp_path):
    tree = tree_of(tmp_path)
    tree.replace("node1", SYMPHONY, '"issuer"', '"isuer"')
    tree.write("node3", SYMPHONY, "{")
    assert step_for(tree) is None
    assert step_for(tree, "node3").files[0].sources == ("node2", "node1")


def test_a_node_of_another_identity_is_not_rebuilt(tmp_path):
    tree = tree_of(tmp_path)
    tree.write("node2", NATS, nats_config(tree.addresses[1], tree.addresses[1:2], create_identity()))
    assert step_for(tree) is None


def with_another_system_account(tree):
    """Return a nats.config for node2 whose operator has the same key, but names another system account."""
    system = replace(tree.identity.system, seed=create_seed(NkeyKind.ACCOUNT))
    return nats_config(tree.addresses[1], tree.addresses, sign_all(replace(tree.identity, system=system)))


def test_a_node_whose_operator_names_another_system_account_is_not_rebuilt(tmp_path):
    tree = tree_of(tmp_path)
    tree.write("node2", NATS, with_another_system_account(tree))
    assert step_for(tree) is None


def test_a_result_that_contradicts_its_operator_is_refused_before_any_change(tmp_path):
    tree = tree_of(tmp_path)
    tree.write("node2", NATS, "")
    step = step_for(tree)
    tree.write("node2", NATS, with_another_system_account(tree))
    with pytest.raises(RepairRefused, match="the JWT of the operator contains a different system account"):
        asyncio.run(derive_files(step, lambda node: Directory(tree.directory(node))))


def test_a_file_that_includes_others_is_not_rebuilt(tmp_path):
    tree = tree_of(tmp_path)
    tree.write("node2", "more.conf", "debug: false\n")
    tree.edit("node2", NATS, lambda text: text.replace("  port: 9222\n", "") + "include more.conf\n")
    assert step_for(tree) is None


def test_a_certificate_that_the_node_lacks_is_refused_before_any_change(tmp_path):
    tree = tree_of(tmp_path)
    tree.write("node2", NATS, "")
    step = step_for(tree)
    for node in ("node1", "node3"):
        tree.edit(node, NATS, lambda text: f'{text}tls {{ cert_file: "own.pem", key_file: "own.key" }}\n')
    with pytest.raises(RepairRefused, match=r"Issue a certificate for node2.*own\.pem"):
        asyncio.run(derive_files(step, lambda node: NodeShell(node, NodeDirectory(tree.directory(node)), {}, "")))
