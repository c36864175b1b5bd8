"""The machines that a seed wipes or replaces. These draws are apart from the others, which they do not shift."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from random import Random

FIRST_SEED = 2000
"""Earlier seeds lose no machine, so that tests and published figures keep their mistakes."""

_SHARE_OF_MISTAKES = 0.2
_SHARE_OF_PAIRS = 0.4
"""Of the losses in seeds whose mistakes are all on one node. So the files of one node always stay intact."""


@dataclass(frozen=True)
class Loss:
    """Machines that die at the same moment. A blank one follows each, at a new address if it ``is_replaced``."""

    nodes: tuple[str, ...]
    is_replaced: bool


def draw_losses(seed: int, nodes: Sequence[str], targets: Sequence[str]) -> tuple[list[Loss], list[str]]:
    """Turn some of the mistakes on ``targets`` into losses. Return these, and the targets of the other mistakes."""
    random = Random(f"losses {seed}")
    losses: list[Loss] = []
    remaining: list[str] = []
    for target in targets:
        if seed < FIRST_SEED or random.random() >= _SHARE_OF_MISTAKES:
            remaining.append(target)
        elif target not in lost_nodes(losses):
            lost = {target}
            if {*targets} == lost and random.random() < _SHARE_OF_PAIRS:
                lost.add(random.choice([node for node in nodes if node != target]))
            losses.append(Loss(tuple(sorted(lost)), is_replaced=random.random() < 0.5))
    return losses, remaining


def lost_nodes(losses: Sequence[Loss]) -> list[str]:
    """Return the nodes whose machines die."""
    return [node for loss in losses for node in loss.nodes]
