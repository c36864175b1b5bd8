"""One seed, from the cluster to the verdict."""

from __future__ import annotations

import asyncio
import shlex
import time
from dataclasses import dataclass
from typing import Any

from symphony_doctor.lab.errors import LabError
from tests.support.program import PROGRAM, Done

from .arena import Arena, arena, grow_old
from .faults import CannotMakeError, make
from .judging import Verdict, judge
from .plan import Plan, plan


@dataclass(frozen=True)
class Trial:
    """What became of a seed; without a verdict, ``why`` says what could not be made."""

    plan: Plan
    verdict: Verdict | None
    done: Done | None
    seconds: float
    why: str = ""

    def line(self) -> dict[str, Any]:
        """Give what is kept of it."""
        made = [
            " ".join([fault.kind, *fault.nodes, *([f"{fault.amount:+d} s"] if fault.amount else [])])
            for fault in self.plan.faults
        ]
        kept: dict[str, Any] = {"seed": self.plan.seed, "nodes": self.plan.size, "moment": self.plan.moment}
        kept |= {"faults": made, "seconds": round(self.seconds, 1)}
        if self.verdict is None or self.done is None:
            return kept | {"not_made": self.why}
        said = {"roots": self.verdict.roots, "extra": self.verdict.extra}
        return (
            kept
            | {"right": self.verdict.right, "status": self.done.status}
            | {
                name: [f"{code} {severity} {' '.join(nodes)}" for code, severity, nodes in all_]
                for name, all_ in said.items()
            }
            | {"missed": [" ".join([kind, *nodes]) for kind, nodes in self.verdict.missed]}
            | {"hidden": [" ".join([kind, *nodes]) for kind, nodes in self.verdict.hidden]}
        )


def trial(seed: int, *, keep: bool = False) -> Trial:
    """Run one seed. With ``keep`` the broken cluster stays until a line is read from standard input."""
    what = plan(seed)
    began = time.monotonic()
    try:
        with arena(what.size) as built:
            asyncio.run(_break(built, what))
            time.sleep(what.moment)
            done = built.site.run("both")
            verdict = judge(what, done.report)
            if keep:
                command = [str(PROGRAM), "run", *built.site.arguments("both")]
                space = built.site.hosts.namespace("operator")
                input(f"ip netns exec {space} {shlex.join(command)}\nEnter ends it: ")
    except (CannotMakeError, LabError) as error:
        return Trial(what, None, None, time.monotonic() - began, str(error))
    return Trial(what, verdict, done, time.monotonic() - began)


async def _break(built: Arena, what: Plan) -> None:
    if any(fault.kind == "backup" for fault in what.faults):
        await grow_old(built)
    for fault in what.faults:
        await make(built, fault)
