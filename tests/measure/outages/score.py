"""Compares what `timeline` reports of a sequence with the record of its clients and its faults."""

from __future__ import annotations

import json
from collections.abc import Iterable
from dataclasses import dataclass, field
from datetime import UTC, datetime
from itertools import pairwise
from pathlib import Path

from tests.support.program import call

from .plan import NODES
from .trial import RECORD

OUTAGE = 5.0
"""Seconds without an acknowledged write that must be reported, and by which a reported time may be wrong."""

_NOTICED = 2.0
"""Seconds between two acknowledgements of a stream that are more than the pace of the clients."""

_KINDS = {"stop": "stopped", "kill": "killed", "partition": "cut-off"}

Period = tuple[float, float]


@dataclass
class Score:
    """The outages of the clients, and a sentence for each mistake of the timeline."""

    outages: int = 0
    missed: list[str] = field(default_factory=list)
    inexact: list[str] = field(default_factory=list)
    invented: list[str] = field(default_factory=list)
    wrong_causes: list[str] = field(default_factory=list)


def timeline_of(folder: Path, *nodes: str) -> dict:
    """Return the timeline of a sequence, from the logs of some nodes or of all."""
    record = json.loads((folder / RECORD).read_text())
    since, until = (datetime.fromtimestamp(record[each], UTC).isoformat() for each in ("began", "ended"))
    places = [word for node in nodes or NODES for word in ("--node", folder / node)]
    done = call("timeline", *places, "--offline", "--json", "--since", since, "--until", until, "--journal", folder)
    assert done.returncode == 0, done.stderr
    return json.loads(done.stdout)


def score(folder: Path) -> Score:
    """Judge the timeline of a sequence. Outages of the clients that are less than ``OUTAGE`` apart count as one."""
    record = json.loads((folder / RECORD).read_text())
    episodes = timeline_of(folder)["episodes"]
    began = record["began"]
    gaps = [
        (one - began, other - began)
        for times in record["acknowledged"].values()
        for one, other in pairwise((*times, record["ended"]))
        if other - one > _NOTICED and other > began
    ]
    real = _joined(gaps)
    every = (_period(each, began) for episode in episodes for each in episode["outages"])
    # the lab is stopped right after the clients
    reported = [each for each in every if each[0] < record["ended"] - began - 1]
    found = Score(invented=[_text(each) for each in _joined(reported) if not any(_overlap(each, one) for one in real)])
    for outage in real:
        if not any(end - begin > OUTAGE and _overlap((begin, end), outage) for begin, end in gaps):
            continue
        found.outages += 1
        same = [each for each in reported if _overlap(each, outage)]
        if not same:
            found.missed.append(_text(outage))
        elif max(abs(same[0][0] - outage[0]), abs(same[-1][1] - outage[1])) > OUTAGE:
            found.inexact.append(f"{_text(outage)} as {', '.join(map(_text, same))}")
        found.wrong_causes += _wrong_cause(outage, record, episodes)
    return found


def _wrong_cause(outage: Period, record: dict, episodes: list[dict]) -> list[str]:
    """Compare the first fault of the incident with the first event of the episode."""
    began = record["began"]
    firsts = [next(each for each in incident if each["kind"] in _KINDS) for incident in record["incidents"]]
    fault = next((each for each in reversed(firsts) if each["at"] - began < outage[1]), None)
    right = (_KINDS[fault["kind"]], fault["node"]) if fault else None
    named = [
        (each["first"]["kind"], each["first"]["node"])
        for each in episodes
        if any(_overlap(_period(one, began), outage) for one in each["outages"])
    ]
    return [] if named[:1] == [right] else [f"{_text(outage)}: {right} as {named}"]


def _period(found: dict, began: float) -> Period:
    begin, end = (datetime.fromisoformat(found[each]).timestamp() - began for each in ("begin", "end"))
    return begin, end


def _joined(periods: Iterable[Period]) -> list[Period]:
    found: list[Period] = []
    for begin, end in sorted(periods):
        if found and begin - found[-1][1] < OUTAGE:
            found[-1] = found[-1][0], max(end, found[-1][1])
        else:
            found.append((begin, end))
    return found


def _overlap(one: Period, other: Period) -> bool:
    return one[0] < other[1] and other[0] < one[1]


def _text(period: Period) -> str:
    return f"{period[0]:.0f} to {period[1]:.0f} s"
