"""The faults of one sequence, drawn from its seed."""

from __future__ import annotations

import random
from dataclasses import dataclass

NODES = ("node1", "node2", "node3")
FAULTS = ("stop", "kill", "partition")


@dataclass(frozen=True)
class Action:
    """A fault, its end (``undo``) or a ``reload``, after a pause in seconds."""

    pause: float
    kind: str
    node: str


def plan(seed: int) -> list[list[Action]]:
    """Return two incidents. Each has one or two faults on different nodes, and half of them have a reload."""
    chance = random.Random(seed)  # noqa: S311 - repeatable
    return [_incident(chance) for _ in range(2)]


def _incident(chance: random.Random) -> list[Action]:
    victims = chance.sample(NODES, chance.choice((1, 2, 2)))
    actions = [Action(chance.uniform(1, 15), chance.choice(FAULTS), node) for node in victims]
    if chance.random() < 0.5:
        untouched = next(node for node in NODES if node not in victims)
        actions.insert(chance.randrange(len(actions) + 1), Action(chance.uniform(0, 3), "reload", untouched))
    chance.shuffle(victims)
    pauses = (chance.uniform(6, 40), chance.uniform(0, 10))
    return [*actions, *(Action(pause, "undo", node) for pause, node in zip(pauses, victims, strict=False))]
