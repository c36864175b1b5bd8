"""The remedies for the tls block and its files, in a cluster whose nodes have their own certificates."""

import asyncio
import os

import pytest

from symphony_doctor.changes.derivation.nats_model import settings_of
from symphony_doctor.changes.derivation.rebuilding import derive_files
from symphony_doctor.changes.nodes.shell import NodeShell
from symphony_doctor.changes.repairs.plan import first_remedy
from symphony_doctor.diagnosis.engine.diagnose import diagnose
from symphony_doctor.model.finding import Severity
from symphony_doctor.model.steps import DeriveConfiguration
from symphony_doctor.sources.node.directory import NodeDirectory
from symphony_doctor.testing import installed_checks
from tests.unit.checks.trees import Tree

from .tls_faults import AUTHORITY, FAULTS, write_pair

NATS = "nats.config"
SETTINGS = '  cert_file: "tls/cert"\n  key_file: "tls/key"\n  ca_file: "tls/ca"\n'
BLOCK = f"tls {{\n{SETTINGS}}}\n"
MISTAKES = [(BLOCK, ""), (SETTINGS, ""), ("tls {", "tsl {")]
for name in ("cert", "key", "ca"):
    MISTAKES += [(f"{name}_file", "#"), (f"{name}_file", f"{name}_fle"), (f"tls/{name}", ""), (f"tls/{name}", "tls/x")]


@pytest.fixture
def tree(tmp_path):
    tree = Tree(tmp_path)
    for node in tree.names:
        tree.write(node, "tls/ca", AUTHORITY.cert_pem.bytes().decode())
        write_pair(tree.directory(node) / "tls", AUTHORITY.issue_cert(f"{node}.example.com"))
        tree.edit(node, NATS, lambda text: text + BLOCK)
        os.utime(tree.directory(node) / NATS, (1, 1))
    return tree


def remedies(tree):
    checks = [check for check in installed_checks() if check.code.startswith(("CF", "RT", "SV"))]
    roots = diagnose(checks, tree.cluster()).roots
    return [first_remedy(root) for root in roots if root.severity > Severity.INFO]


def tls_of(text):
    return {setting.key: setting.shown for setting in settings_of(text).settings if setting.path[0] == "tls"}


def test_own_certificates_need_no_remedy(tree):
    assert remedies(tree) == []


@pytest.mark.parametrize("nodes", [("node2",), ("node2", "node3")], ids=["one", "majority"])
@pytest.mark.parametrize(("old", "new"), MISTAKES)
def test_the_block_is_restored(tree, nodes, old, new):
    for node in nodes:
        tree.replace(node, NATS, old, new)
    (step,) = [step for step in remedies(tree)[0].procedure if isinstance(step, DeriveConfiguration)]
    assert step.node in nodes
    (file,) = asyncio.run(derive_files(step, lambda node: NodeShell(node, NodeDirectory(tree.directory(node)), {}, "")))
    assert tls_of(file.content.decode()) == tls_of(BLOCK)


@pytest.mark.parametrize("fault", FAULTS)
def test_a_lost_certificate_is_left_to_a_person(tree, fault):
    FAULTS[fault](tree.directory("node2") / "tls")
    (remedy,) = set(remedies(tree))
    assert "Make it valid for node2.example.com" in remedy.text
    assert not remedy.procedure


def test_no_key_is_installed_at_the_path_of_the_key_of_a_neighbor(tree):
    tree.edit("node2", NATS, lambda text: text.replace("tls/key", str(tree.directory("node1") / "tls/key")))
    texts = [remedy.text for remedy in remedies(tree)]
    assert texts
    assert not [text for text in texts if "Install" in text]
