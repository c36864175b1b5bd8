"""CF015: settings that may differ between nodes, but with which a node cannot serve like the others."""

from __future__ import annotations

import re

import pytest

from symphony_doctor.api import Running, Seen
from symphony_doctor.testing import changed

from .judging import only, silent
from .trees import Tree


def with_node2_down(tree):
    return changed(tree.cluster(), "node2", running=Seen(Running(up=False, how="refused"), ""))


@pytest.mark.quick_cases(2)
@pytest.mark.parametrize(
    ("file", "pattern", "replacement", "title"),
    [
        ("nats.config", r"  port: 9222\n", "", "nats.config of node2 lacks websocket.port"),
        ("nats.config", r"(?ms)^cluster \{.*?^\}\n", "", "nats.config of node2 lacks the cluster block"),
        ("nats.config", r"  listen: .*\n", "", "nats.config of node2 lacks cluster.listen"),
        ("nats.config", r"operator: .*", 'operator: ""', "nats.config of node2 lacks operator"),
        ("nats.config", r"store_dir: .*", 'store_dir: ""', "nats.config of node2 lacks jetstream.store_dir"),
        ("nats.config", "port: 9222", "port: 922", "node2 cannot listen on websocket.port 922"),
        ("nats.config", "port: 4222", 'host: "0.0.0"', "node2 cannot listen on host 0.0.0"),
        ("symphony.config", "8080", "808", "node2 cannot listen on network.uiport 808"),
    ],
)
def test_a_setting_with_which_a_node_cannot_serve(tmp_path, file, pattern, replacement, title):
    tree = Tree(tmp_path)
    tree.edit("node2", file, lambda text: re.sub(pattern, replacement, text, count=1))
    finding = only("CF015", with_node2_down(tree))
    assert (finding.title, finding.nodes) == (title, ("node2",))


def test_other_ports_and_default_values_are_no_fault(tmp_path):
    tree = Tree(tmp_path, one_host=True)
    tree.replace("node2", "nats.config", "port: 4224\n", "")
    assert silent("CF015", with_node2_down(tree))


def test_a_low_port_is_no_fault_if_all_nodes_use_it_or_the_node_may_run_with_it(tmp_path):
    tree = Tree(tmp_path)
    tree.replace("node2", "nats.config", "port: 9222", "port: 443")
    assert silent("CF015", tree.cluster())
    for node in ("node1", "node3"):
        tree.replace(node, "nats.config", "port: 9222", "port: 443")
    assert silent("CF015", with_node2_down(tree))


def test_nodes_without_a_websocket_port_are_no_fault_if_another_one_has_none(tmp_path):
    tree = Tree(tmp_path)
    for node in ("node2", "node3"):
        tree.edit(node, "nats.config", lambda text: re.sub(r"(?ms)^websocket \{.*?^\}\n", "", text))
    assert silent("CF015", tree.cluster())
