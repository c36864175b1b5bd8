"""After a restore over a live stream, that stream is the backup's or the former one, and the result says which."""

from __future__ import annotations

import asyncio
import json

import pytest

from symphony_doctor.changes.jetstream.concurrency import for_each
from symphony_doctor.lab.cluster import Lab
from tests.support.backups import promise_more, save_words
from tests.support.program import PROGRAM
from tests.support.servers import LAST_PATCHES, MIDDLE, NEWEST, OLDEST, server_of
from tests.untidy import commands
from tests.untidy.draws import STREAM, Draw, content

pytestmark = pytest.mark.cluster

_ROUND = 50


async def _contents(draws):
    # queues remove acknowledged messages later, and servers learn of each other's usage later
    await asyncio.sleep(2)
    return await for_each(lambda each: content(each.lab, each.account), draws, 8)


async def _problems(lab, seeds, directory):
    draws = [Draw(lab, each) for each in seeds]
    await for_each(Draw.create, draws, 8)
    saved = await _contents(draws)
    logins = [f"--repair-creds={lab.credentials_of(each.account)}" for each in draws]
    _, _, *words = save_words(lab, directory, "--yes", *logins)
    assert (await commands.run([str(PROGRAM), "backup", "save", *words])).status == 0
    promise_more(directory, {each.account for each in draws if each.obstacle == "manifest"})
    await for_each(Draw.go_on, draws, 8)
    former = await _contents(draws)

    words += [
        it for each in draws for it in (f"--account={each.account}", f"--yes-destructive={each.account}/{STREAM}")
    ]
    done = await commands.run([str(PROGRAM), "backup", "restore", *words, "--stream", STREAM, "--json"])
    document = json.loads(done.output[done.output.index("\n{") :])
    names = {each["account"]: each["name"] for each in document["accounts"]}
    results = {names[each["account"]]: each for each in document["streams"]}
    assert done.status == (0 if all(each["restored"] for each in results.values()) else 1)

    problems = []
    for draw, backup, before, now in zip(draws, saved, former, await _contents(draws), strict=True):
        result = results[draw.account]
        why = result["error"] or result["reason"]
        outcome = "restored" if result["restored"] else "put back" if "stream is back" in why else "unchanged"
        print(f"outcome of {draw.account} ({draw.obstacle or 'plain'}, tight: {draw.is_tight}): {outcome}. {why}")  # noqa: T201
        expected = {**backup, "streams": before["streams"]} if result["restored"] else before
        if now != expected:
            parts = {key: (value, now and now[key]) for key, value in expected.items() if not now or now[key] != value}
            problems.append(f"{draw.account} is {outcome}, but differs: {parts!r:.1500} {draw.config}")
        # before NATS 2.15 an archive contains deleted messages, and can need more room than its stream
        elif not result["restored"] and not draw.obstacle and not (draw.is_tight and "storage limit" in why):
            problems.append(f"{draw.account} is not restored: {why} {draw.config}")
        elif result["restored"] and draw.obstacle == "manifest":
            problems.append(f"{draw.account} does not match its manifest, but counts as restored")
    return problems


@pytest.mark.drawn("version", "seeds")
@pytest.mark.parametrize(
    ("version", "seeds"),
    [
        pytest.param(NEWEST, range(12), id="few", marks=pytest.mark.safety),
        *(
            pytest.param(version, range(first, first + _ROUND), id=f"{version}-from-{first}")
            for version in (NEWEST, MIDDLE, OLDEST, *LAST_PATCHES)
            for first in range(0, 200, _ROUND)
        ),
    ],
)
def test_a_stream_is_the_backups_or_the_former_one(tmp_path, version, seeds):
    async def scenario():
        lab = await Lab.create(tmp_path / "lab", user_accounts=0, server=server)
        try:
            return await _problems(lab, seeds, tmp_path / "backups")
        finally:
            await lab.stop()

    server = server_of(version)
    problems = asyncio.run(scenario())
    assert not problems, "\n".join(problems)
