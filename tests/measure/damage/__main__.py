"""Damage message blocks at random, and count what `verify` finds. The package describes the method."""

# ruff: noqa: T201 - it reports to a person

from __future__ import annotations

import argparse
import asyncio
import random
import tempfile
from pathlib import Path

from symphony_doctor.lab.cluster import Lab
from symphony_doctor.sources.content import verification
from tests.measure.damage import stores
from tests.measure.damage.trials import MISSED, WRONG_NODE, findings, trials, without_findings
from tests.support.servers import NEWEST, server_of


async def _while_written(lab: Lab, chance: random.Random, runs: int) -> int:
    """Return the number of findings in some runs while clients write."""

    async def write() -> None:
        async with lab.client(stores.ACCOUNT) as client:
            while not is_over.is_set():
                await stores.use(client, chance, pause=0.02)

    # the client can swallow a cancellation
    is_over = asyncio.Event()
    writing = asyncio.create_task(write())
    try:
        found = [each for _ in range(runs) for each in await asyncio.to_thread(findings, lab)]
    finally:
        is_over.set()
        await writing
    await stores.until_equal(lab)
    for each in found:
        print(each["title"], each["evidence"])
    return len(found)


def _intact(lab: Lab, state: str, *options: str) -> int:
    found = findings(lab, *options) + [one for each in lab.nodes for one in findings(lab, *options, nodes=[each.name])]
    print(f"intact, {state}: {len(found)} findings", *((each["title"], each["evidence"]) for each in found))
    return len(found)


def main() -> int:
    """Print the counts; return 1 after a false alarm, or a failure with all three stores."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--version", default=NEWEST, help="of nats-server")
    parser.add_argument("--changes", type=int, default=200)
    parser.add_argument("--runs", type=int, default=6, help="while clients write")
    parser.add_argument("--seed", type=int, default=1)
    given = parser.parse_args()
    chance = random.Random(given.seed)  # noqa: S311 - repeatable on purpose
    with tempfile.TemporaryDirectory(prefix="damage-") as folder:
        lab = asyncio.run(Lab.create(Path(folder) / "lab", server=server_of(given.version)))
        try:
            asyncio.run(stores.fill(lab, chance))
            alarms = asyncio.run(_while_written(lab, chance, given.runs))
            print(f"intact, while clients write: {alarms} findings in {given.runs} runs")
            alarms += _intact(lab, "running")
            live = asyncio.run(stores.messages(lab))
            alarms += _intact(lab, "running, read offline", "--offline")
        except BaseException:
            print(*(lab.log_of(each.name)[-3000:] for each in lab.nodes), sep="\n")
            raise
        finally:
            asyncio.run(lab.stop())
        alarms += _intact(lab, "stopped", "--offline")
        live = without_findings(lab, live)
        # nothing writes to stopped stores
        verification._PAUSE = 0.0
        together = trials(lab, live, chance, given.changes)
        print("three stores:", dict(together))
        print("one store alone:", dict(trials(lab, live, chance, given.changes // 4, is_alone=True)))
    return int(bool(alarms or together[MISSED] or together[WRONG_NODE]))


if __name__ == "__main__":
    raise SystemExit(main())
