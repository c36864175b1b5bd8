"""From a seed to what is done: cluster size, one to three faults with their victims, and when the doctor is run."""

from __future__ import annotations

import random
from dataclasses import dataclass

SIZES = (3, 5)
MOMENTS = (0.0, 2.0, 6.0, 12.0)
"""Seconds from the last fault to the diagnosis: in the middle of the elections, and after them."""

DOWN = ("killed", "stopped", "cut-off", "deaf", "mute")
"""The node does not answer anybody."""
NETWORK = ("split", "apart", "one-way")
"""The doctor reaches every node; nodes do not reach each other."""
SERVER = (*DOWN, *NETWORK, "slow-disk", "full-disk", "twice", "backup")
"""They concern a server as a whole: one of them a node, so that each can be told from the others."""
FILES = (
    "jwt-deleted",
    "jwt-truncated",
    "stream-deleted",
    "meta-truncated",
    "config-deleted",
    "config-truncated",
    "symphony-config-deleted",
    "symphony-config-truncated",
)
CONFIGURATIONS = ("config-deleted", "config-truncated")
KINDS = (*SERVER, "clock", *FILES)
WEIGHTS = {"killed": 4, "stopped": 3, "cut-off": 2, "split": 2, "apart": 2, "clock": 4, "full-disk": 3, "backup": 3}
WEIGHTS |= {"twice": 3, "slow-disk": 2}
_PAIRS = ("apart", "one-way")
_ORDER = ("backup", "full-disk", "twice", *FILES, "clock", "slow-disk", *NETWORK, "stopped", "cut-off", "deaf", "mute")


@dataclass(frozen=True)
class Fault:
    """One fault: what is done, and to whom. ``amount`` is in seconds for a clock, else unused."""

    kind: str
    nodes: tuple[str, ...]
    amount: int = 0


@dataclass(frozen=True)
class Plan:
    """All that follows from a seed. The faults stand in the order in which they are made."""

    seed: int
    size: int
    moment: float
    faults: tuple[Fault, ...]


def plan(seed: int) -> Plan:
    """Give the plan of a seed, always the same."""
    chance = random.Random(seed)  # noqa: S311 - the same for the same seed, and no secret
    size = chance.choice(SIZES)
    moment = chance.choice(MOMENTS)
    count = chance.randint(1, 3)
    names = [f"node{number}" for number in range(1, size + 1)]
    chosen: list[Fault] = []
    while len(chosen) < count:
        kind = chance.choices(KINDS, [WEIGHTS.get(each, 1) for each in KINDS])[0]
        nodes = tuple(sorted(chance.sample(names, 2 if kind in _PAIRS else 1)))
        fault = Fault(kind, nodes, chance.choice((-600, -30, 30, 600)) if kind == "clock" else 0)
        if all(_go_together(fault, other) for other in chosen):
            chosen.append(fault)
    return Plan(seed, size, moment, tuple(sorted(chosen, key=lambda fault: (*_ORDER, "killed").index(fault.kind))))


def _go_together(one: Fault, other: Fault) -> bool:
    """Whether two faults can be told apart by anybody who looks at the cluster."""
    kinds = {one.kind, other.kind}
    if kinds == {"clock"}:
        return False  # of three clocks of which two are wrong, nobody knows which
    if not set(one.nodes) & set(other.nodes):
        return True
    if kinds <= set(SERVER) or one.kind == other.kind:
        return False
    # what was restored, removed or cut is not changed a second time
    files = {"backup", "twice", *FILES}
    return not (kinds <= files and (kinds & {"backup", "twice"} or kinds <= set(CONFIGURATIONS) or _same_file(kinds)))


def _same_file(kinds: set[str]) -> bool:
    return len({kind.rpartition("-")[0].replace("meta", "stream") for kind in kinds}) == 1
