"""The trial of one seed: find a draw that makes the client fail, ask `why`, and judge its answers."""

from __future__ import annotations

import contextlib
import itertools
from collections.abc import AsyncIterator, Iterable
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from symphony_doctor.lab.cluster import Lab

from .asking import DOCTOR, ask, ask_listening, follow_screen, question
from .baselines import WORKLOADS, Plan, baseline
from .deployment import Deployment, deployed
from .draws import Draw, applies
from .fields import FIELDS
from .judge import DISTURBED, Answer, Truth, judge, judge_healthy
from .servers import RefusedError, lab_with
from .workloads import Outcome, attempt


@dataclass
class Trial:
    plan: Plan
    has_credentials: bool
    draw: Draw | None = None
    outcome: Outcome | None = None
    """of the client's last attempt"""
    answers: list[Answer] = field(default_factory=list)
    verdicts: set[str] = field(default_factory=set)

    @property
    def truth(self) -> Truth:
        return Truth(self.plan["workload"], self.draw.field, self.draw.old_value(self.plan), self.draw.value)


def workload_of(seed: int) -> str:
    return WORKLOADS[seed % len(WORKLOADS)]


def has_credentials_in(seed: int) -> bool:
    """Alternate from seed to seed, and from one round of the workloads to the next."""
    return (seed + seed // len(WORKLOADS)) % 2 == 0


async def try_draw(
    lab: Lab,
    workload: str,
    full_name: str,
    value: Any,
    *,
    has_credentials: bool = True,
    index: int = 0,
    seed: int | None = None,
    doctor: Path | None = DOCTOR,
) -> Trial:
    """Run the trial of a given draw, for a test. The value `None` omits the field; `doctor=None` does not ask.

    Without a seed, take the first baseline in which the draw makes the client fail.
    """
    draw = Draw(full_name, value, index)
    plans = (baseline(workload, number) for number in (range(50) if seed is None else [seed]))
    for plan in itertools.islice((plan for plan in plans if applies(FIELDS[full_name], plan)), 6):
        if trial := await run_draw(lab, plan, draw, doctor, has_credentials=has_credentials):
            return trial
    raise AssertionError(f"{full_name} = {value!r} does not make the workload {workload} fail")


async def search(lab: Lab, plan: Plan, draws: Iterable[Draw], log: list[str]) -> AsyncIterator[Draw]:
    """Yield the draws with which the client fails, and works again after restoring. Log the result of each draw."""
    remaining = iter(draws)
    while True:
        async with deployed(lab, plan) as deployment:
            if not await _works(deployment):
                raise RefusedError(f"the baseline does not work: {await attempt(deployment)}")
            await deployment.restore(recreates_streams=False)
            for draw in remaining:
                if draw.field.owner == "server":
                    log.append(f"{draw}: needs a lab of its own")
                    is_kept = True
                    break
                result = await _result_of(deployment, draw)
                log.append(f"{draw}: {result}")
                has_failed = isinstance(result, Outcome) and not result.works
                is_restored = await _restore(deployment, is_damaged=has_failed)
                is_kept = has_failed and is_restored
                if is_kept or not is_restored:
                    break
            else:
                return
        if is_kept:
            yield draw


async def run_draw(lab: Lab, plan: Plan, draw: Draw, doctor: Path | None, *, has_credentials: bool) -> Trial | None:
    """Apply a draw in new accounts, and judge `why`. Return `None` unless the client fails."""
    async with contextlib.AsyncExitStack() as stack:
        try:
            if draw.field.owner == "server":
                lab = await stack.enter_async_context(lab_with(draw.applied_to(plan)["server"]))
            deployment = await stack.enter_async_context(deployed(lab, plan))
        except RefusedError:
            if draw.field.owner == "server":
                return None
            raise
        outcome = await _result_of(deployment, draw)
        if isinstance(outcome, RefusedError) or outcome.works:
            return None
        trial = Trial(plan, has_credentials, draw, outcome)
        if doctor:
            await _leave_other_users(deployment)
            words = question(deployment, outcome.error, has_credentials=has_credentials)
            trial.answers = await follow_screen(doctor, deployment, words)
            trial.verdicts = judge(trial.truth, trial.answers)
        return trial


async def run_healthy(lab: Lab, plan: Plan, doctor: Path | None, *, has_credentials: bool) -> Trial:
    """Ask about a workload that works, without and with listening."""
    async with deployed(lab, plan) as deployment:
        if not await _works(deployment):
            raise RefusedError(f"the baseline does not work: {await attempt(deployment)}")
        trial = Trial(plan, has_credentials, outcome=Outcome(works=True))
        if doctor:
            await _leave_other_users(deployment)
            words = question(deployment, "", has_credentials=has_credentials)
            first = await ask(doctor, deployment, words)
            second, outcomes = await ask_listening(doctor, deployment, words)
            trial.answers = [first, second]
            trial.verdicts = judge_healthy(trial.answers)
            if failures := [outcome for outcome in outcomes if not outcome.works]:
                trial.outcome = failures[0]
                trial.verdicts.add(DISTURBED)
        return trial


async def _result_of(deployment: Deployment, draw: Draw) -> Outcome | RefusedError:
    """Return a failure only after two in a row. The first attempt may still work, and use up a limit."""
    try:
        await deployment.change(draw)
        first = await attempt(deployment)
        second = await attempt(deployment)
        return await attempt(deployment) if first.works and not second.works else second
    except RefusedError as error:
        return error


async def _restore(deployment: Deployment, *, is_damaged: bool) -> bool:
    """Return to the baseline, and tell whether the client works in it."""
    try:
        await deployment.restore(recreates_streams=is_damaged)
        works = await _works(deployment)
        await deployment.restore(recreates_streams=False)  # removes the bucket of a first declaration
    except RefusedError:
        return False
    return works


async def _works(deployment: Deployment) -> bool:
    return (await attempt(deployment)).works or (await attempt(deployment)).works


async def _leave_other_users(deployment: Deployment) -> None:
    """Keep a second user connected only if the plan has one, or if it uses up the account's connections."""
    is_needed = deployment.plan["account"]["nats"]["limits"].get("conn") in {1, 2}
    if not deployment.plan["has_second_user"] and not is_needed:
        await deployment.disconnect("account")
