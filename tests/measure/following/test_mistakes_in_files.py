"""Two generated mistakes in the configuration files: no remedy edits a node that has none. No server runs."""

from __future__ import annotations

import os
import time
from random import Random

import pytest

from symphony_doctor.changes.repairs.plan import proposals
from symphony_doctor.diagnosis.engine.diagnose import diagnose
from symphony_doctor.model.steps import Edit, Move, MoveAside
from symphony_doctor.testing import installed_checks
from tests.unit.checks.trees import Tree

from .entries import FORMATS, draw_change

YESTERDAY = time.time() - 86400


def make_mistake(tree, node, name, peer_text, random):
    text = tree.read(node, name)
    if random.random() < 0.15:
        changed = text[: random.choice((0, len(text) // 2))]
        words = "cut short"
    else:
        changed, words = draw_change(FORMATS[name](text), FORMATS[name](peer_text), random)
    tree.write(node, name, changed)
    return f"{node}: {name}: {words}"


def changed_nodes(remedy):
    """Return the nodes whose files a remedy changes in an exact way."""
    edits = [step for step in remedy.procedure if isinstance(step, Edit) and step.change and step.change.operation]
    moves = [step for step in remedy.procedure if isinstance(step, Move | MoveAside)]
    return {step.node for step in (*edits, *moves)}


@pytest.mark.parametrize("seed", range(int(os.environ.get("MISTAKE_SEEDS", "100"))))
def test_no_remedy_edits_the_node_without_a_mistake(seed, tmp_path):
    random = Random(seed)
    tree = Tree(tmp_path)
    innocent, *mistaken = random.sample(tree.names, 3)
    # in the same file, or the mistakes would rarely meet
    name = random.choice(list(FORMATS))
    for node in tree.names:
        os.utime(tree.directory(node) / name, (YESTERDAY, YESTERDAY))
    mistakes = [make_mistake(tree, node, name, tree.read(innocent, name), random) for node in mistaken]
    for found in diagnose(installed_checks(), tree.cluster()).roots:
        for remedy in (*found.finding.remedies[:1], *proposals(found)):
            assert innocent not in changed_nodes(remedy), f"{mistakes} {found.code} {remedy.title}"
