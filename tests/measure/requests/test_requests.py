"""The judge can give and withhold each verdict, and the generator keeps draws that make a real client fail."""

from __future__ import annotations

import asyncio
from dataclasses import replace

import pytest

from . import judge
from .baselines import WORKLOADS, baseline, seeded
from .draws import Draw, applies, candidates
from .fields import FIELDS, HALVES
from .judge import Answer, Truth
from .servers import lab_with
from .trial import has_credentials_in, run_healthy, search, try_draw, workload_of

_BATCH = Truth("pull", FIELDS["consumer.max_batch"], 50, 1)
_CAUSE = "Consumer worker has max_batch = 1"


def answer(title=_CAUSE, *, severity="error", passed=(), footer="") -> Answer:
    findings = [{"title": title, "detail": "Nothing arrives.", "severity": severity}] if title else []
    links = [{"name": name, "state": "passed"} for name in passed]
    cause = f"{severity.upper()}  {title}\n" if title else ""
    return Answer([], {"findings": findings, "links": links}, f"Why: timeout\n  links\n{cause}{footer}")


def test_a_right_answer_has_all_merits_and_no_defect():
    assert judge.judge(_BATCH, [answer(passed=["stream"], footer="Ruled out: stream.")]) == set(judge.MERITS)


@pytest.mark.parametrize(
    ("name", "title", "is_right"),
    [
        ("consumer.max_batch", "The stream has max_batch = 1", False),
        ("consumer.max_batch", "The consumer has max_batch_size = 1", False),
        ("consumer.max_batch", "Consumer: max_batch = 1; a = 1; b = 2; c = 3", True),
        ("consumer.max_batch", "Consumer: max_batch = 1; a = 1; b = 2; c = 3; d = 4", False),
        ("user.pub.deny", "The user has pub.deny = orders.>", True),
        ("user.pub.deny", "The user has sub.deny = orders.>", False),
        ("account.limits.consumer", "The account has no room for a consumer", False),
        ("account.limits.consumer", "In effect: account.consumer = 1", True),
        ("account.signing_keys.template.subs", "The account has subs = 1000", False),
        ("account.signing_keys.template.subs", "The account's signing key has subs = 1", True),
        ("request.headers.Nats-Msg-Id", "The client repeats its Nats-Msg-Id", True),
        ("request.declaration.max_age", "The declaration omits max_age", True),
        ("request.bucket", "The client opens the bucket setting", True),
        ("request.bucket", "The client should open the bucket settings", False),
    ],
)
def test_the_first_finding_must_name_the_field_and_its_owner(name, title, is_right):
    verdicts = judge.judge(Truth("put", FIELDS[name], None, "setting"), [answer(title)])
    assert (judge.RIGHT in verdicts) == is_right


def test_weaker_merits_are_counted_separately():
    assert judge.judge(_BATCH, [answer(""), answer()]) == {judge.RIGHT, judge.ON_SCREEN}
    assert judge.judge(_BATCH, [answer("", footer="Also: max_batch")]) == {judge.ON_SCREEN}


@pytest.mark.parametrize(
    ("defect", "first"),
    [
        (judge.RULED_OUT, answer(passed=["consumer"])),
        (judge.RULED_OUT, answer(footer="Not proven. Ruled out: login,\nconsumer. Not seen: key.")),
        (judge.FALSE_STATEMENT, answer("The stream has max_msgs = 5")),
        (judge.FALSE_STATEMENT, answer("The consumer has max_batch = 50", severity="warning")),
        (judge.UNSTABLE, replace(answer(), screen=answer("The stream is full").screen)),
        (judge.UNSTABLE, replace(answer(""), screen=answer().screen)),
        (judge.TOO_LONG, answer(footer="line\n" * 22)),
        (judge.CRASH, replace(answer(), report=None)),
        (judge.CRASH, replace(answer(), errors="Traceback (most recent call last):")),
        (judge.OFFERS_FIX, answer(footer="symphony-doctor fix --select JS029")),
    ],
)
def test_a_defect_of_any_answer_counts(defect, first):
    assert judge.judge(_BATCH, [first, answer()]) & set(judge.DEFECTS) == {defect}


@pytest.mark.parametrize(
    "harmless",
    [
        answer("The stream has max_msgs = 5", severity="warning"),
        answer("The consumer has max_batch = 1, and the server has max_batch = 50"),
        answer(footer="Ruled out: login. Not seen: consumer."),
        replace(answer(), screen="ERROR  Consumer worker has    JS001\n       max_batch = 2\n"),
    ],
)
def test_an_answer_without_a_defect(harmless):
    assert not judge.judge(_BATCH, [harmless]) & set(judge.DEFECTS)


def test_a_healthy_workload_must_give_no_finding_and_status_0():
    quiet = replace(answer(""), statuses=(0, 0))
    assert judge.judge_healthy([quiet]) == set()
    assert judge.judge_healthy([quiet, replace(answer(), statuses=(0, 0))]) == {judge.FALSE_ALARM}
    assert judge.judge_healthy([replace(quiet, statuses=(1, 1))]) == {judge.FALSE_ALARM}
    assert judge.judge_healthy([replace(quiet, statuses=(3, 3))]) == set()


def test_twenty_seeds_have_each_workload_with_and_without_credentials():
    assert len({(workload_of(seed), has_credentials_in(seed)) for seed in range(1, 21)}) == 2 * len(WORKLOADS)


def test_each_field_applies_to_some_baseline():
    plans = [baseline(workload_of(seed), seed) for seed in range(100)]
    assert [name for name, field in FIELDS.items() if not any(applies(field, plan) for plan in plans)] == []


@pytest.mark.parametrize("half", HALVES)
def test_a_seed_repeats_its_draws_and_each_changes_the_plan(half):
    fields = [field for field in FIELDS.values() if field.half == half]
    for seed in range(len(WORKLOADS)):
        plan = baseline(workload_of(seed), seed)
        draws = list(candidates(plan, fields, seeded(seed)))
        assert draws == list(candidates(plan, fields, seeded(seed)))
        assert all(draw.applied_to(plan) != plan for draw in draws)


@pytest.mark.cluster
def test_each_workload_works_and_only_harmful_draws_are_kept():
    harmless = Draw("stream.description", "changed")
    harmful = Draw("stream.max_msg_size", 64)

    async def run():
        async with lab_with({}) as lab:
            for seed in range(len(WORKLOADS)):
                await run_healthy(lab, baseline(workload_of(seed), seed), None, has_credentials=False)
            assert [draw async for draw in search(lab, baseline("put", 0), [harmless, harmful], [])] == [harmful]
            trial = await try_draw(lab, "put", "stream.max_msg_size", 64, doctor=None)
            assert "10054" in trial.outcome.error

    asyncio.run(run())


@pytest.mark.cluster
@pytest.mark.parametrize("seed", [3, 10])
def test_a_seed_keeps_a_draw(seed):
    plan = baseline(workload_of(seed), seed)
    fields = [field for field in FIELDS.values() if field.half == "develop" and field.owner != "server"]

    async def run():
        async with lab_with({}) as lab:
            return await anext(search(lab, plan, candidates(plan, fields, seeded("draws", seed)), []), None)

    assert asyncio.run(run())
