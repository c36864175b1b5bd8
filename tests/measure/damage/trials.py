"""One random change of a block at a time, each judged by a run of `verify`."""

from __future__ import annotations

import json
import random
from collections import Counter
from collections.abc import Collection, Mapping
from pathlib import Path
from typing import Any

from symphony_doctor.formats.nats.message_block import MessageBlock, plain_checksums
from symphony_doctor.lab.cluster import Lab
from tests.measure.damage.stores import blocks_of, changed, flipped
from tests.support.program import call

FOUND = "found"
HARMLESS = "not found, and no client can notice it"
MISSED = "MISSED"
WRONG_NODE = "WRONG NODE"


def findings(lab: Lab, *arguments: str, nodes: Collection[str] = ()) -> list[dict[str, Any]]:
    """Run `verify` on some nodes, or on all, and return its findings."""
    chosen = (word for each in lab.nodes if not nodes or each.name in nodes for word in ("--node", str(each.directory)))
    done = call("verify", *chosen, *arguments, "--json", "--timeout", "30")
    assert done.returncode in {0, 1}, (done.returncode, done.stdout, done.stderr)
    found: list[dict[str, Any]] = json.loads(done.stdout)["findings"]
    return found


def without_findings(lab: Lab, live: Mapping[str, set[int]]) -> dict[str, set[int]]:
    """Leave out the streams whose copies differ before any change: 2.10 can keep other revisions on a new replica."""
    return {name: each for name, each in live.items() if not findings(lab, name, "--offline")}


def trials(
    lab: Lab, live: Mapping[str, set[int]], chance: random.Random, count: int, *, is_alone: bool = False
) -> Counter[str]:
    """Count the outcomes of so many changes: flipped bits, and every fourth a truncation. Print each failure."""
    outcomes: Counter[str] = Counter()
    options = () if any(each.pid for each in lab.nodes) else ("--offline",)
    for at in range(count):
        node = chance.choice(lab.nodes).name
        stream = chance.choice(list(live))
        path = chance.choice(blocks_of(lab, node, stream))
        before = path.read_bytes()
        place = _place(chance, before, path, stream)
        after = before[:place] if at % 4 == 3 else flipped(before, place, chance.randrange(8))
        with changed(path, after):
            blamed = {
                name
                for each in findings(lab, stream, *options, nodes=([node] if is_alone else []))
                for name in each["nodes"]
            }
        if blamed:
            outcome = FOUND if blamed == {node} else WRONG_NODE
        else:
            outcome = HARMLESS if _view(before, path, stream, live) == _view(after, path, stream, live) else MISSED
        outcomes[outcome] += 1
        if outcome != FOUND:
            change = "cut" if len(after) < len(before) else "flipped"
            print(f"{outcome}: {node} {stream} {path.name} {change} at {place} of {len(before)}")  # noqa: T201
    return outcomes


def _place(chance: random.Random, content: bytes, path: Path, stream: str) -> int:
    """Choose a byte. Half of them are at the start of a record, where damage is hardest to see."""
    block = MessageBlock(content, stream, int(path.stem), None)
    if chance.random() < 0.5 or block.data != content or not block.offsets:
        return chance.randrange(len(content))
    return chance.choice(block.offsets) + chance.choice((0, chance.randrange(30)))


def _view(content: bytes, path: Path, stream: str, live: Mapping[str, set[int]]) -> object:
    """Return what clients can get from a block, now or after a restart: its live messages and its tombstones."""
    block = MessageBlock(content, stream, int(path.stem), plain_checksums)
    records = {each: block.record(at) for at, each in enumerate(block.sequences) if each in live[stream]}
    return records, block.deleted
