"""The files of a seed in the directory of screens: its transcript, and the draw that was kept."""

from __future__ import annotations

import json
import shlex
from dataclasses import asdict
from pathlib import Path

from .baselines import Plan
from .draws import Draw
from .trial import Trial


def stored_draw(file: Path, plan: Plan) -> Draw | None:
    """Return the draw of an earlier run, if that had the same baseline."""
    if not file.exists():
        return None
    stored = json.loads(file.read_text())
    return Draw(**stored["draw"]) if stored["plan"] == plan else None


def store_draw(file: Path, plan: Plan, draw: Draw) -> None:
    file.parent.mkdir(exist_ok=True)
    file.write_text(json.dumps({"draw": asdict(draw), "plan": plan}))


def change_of(trial: Trial) -> str:
    """Return the draw as `owner.field: old -> new`."""
    if trial.draw is None:
        return "none"
    old, new = ("absent" if value is None else json.dumps(value) for value in (trial.truth.old, trial.truth.new))
    return f"{trial.draw.full_name}: {old} -> {new}"


def transcript(seed: int, trial: Trial, search_log: list[str]) -> str:
    lines = [
        f"seed: {seed}",
        f"workload: {trial.plan['workload']}",
        f"change: {change_of(trial)}",
        f"draw: {trial.draw}",
        f"client: {trial.outcome}",
        f"verdicts: {', '.join(sorted(trial.verdicts))}",
    ]
    for answer in trial.answers:
        command = f"$ symphony-doctor why {shlex.join(answer.arguments)}"
        lines += ["", command, answer.errors + answer.screen, f"exit statuses (JSON, screen): {answer.statuses}"]
    for number, answer in enumerate(trial.answers, 1):
        lines += ["", f"--- JSON {number}", json.dumps(answer.report, indent=1, ensure_ascii=False)]
    return "\n".join([*lines, "", "--- baseline", json.dumps(trial.plan), "", "--- search", *search_log, ""])
