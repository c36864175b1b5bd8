"""How long clients cannot write while ``remove-node`` takes five nodes to three, on the untidy data set.

Run: python -m benchmarks.removing [SERVER_VERSION] [NODES]

A pause is the time between two acknowledged messages of a stream. Writers wait 2 s for a response, so one message that
is lost in a change of leaders makes a pause of over 2 s. Standard error gets the doctor's output, with the second of
each line, which shows the step in which a pause began.
"""

from __future__ import annotations

import asyncio
import contextlib
import sys
import tempfile
import time
from collections.abc import Iterator
from itertools import pairwise
from pathlib import Path

from tests.support.servers import NEWEST, server_of
from tests.untidy import audit, clients, commands, data, site, variants

VERSION = NEWEST
NODES = 5

_GOAL = 5.0
_SHOWN = 3


def _kind(stream: data.Stream) -> str:
    if (stream.account, stream.name) in data.UNFIT:
        return "streams that keep one replica"
    return "the work queue" if stream.settings.get("retention") == "workqueue" else "other streams"


def _pauses(one: site.Site, kind: str, began: float, ended: float) -> Iterator[tuple[float, float, str]]:
    """Yield the length, the start and the stream of each pause."""
    for stream in (each for each in one.streams if each.is_written and _kind(each) == kind):
        times = [each.sent for each in one.records[stream.account, stream.name].messages if began < each.sent < ended]
        yield from ((later - earlier, earlier, stream.name) for earlier, later in pairwise((began, *times, ended)))


async def main(version: str, nodes: int) -> None:
    """Remove all nodes but three while clients write, print the longest pauses, and check that nothing is lost."""
    with tempfile.TemporaryDirectory(prefix="symphony-benchmark-") as folder:
        async with site.running(Path(folder) / "lab", nodes=nodes, server=server_of(version)) as one:
            await site.place(one, f"node{nodes}", ("basic", "NOTES"), ("tight", "KV_data"), ("alice", "TASKS"))
            calls: dict[float, str] = {}
            async with clients.busy(one):
                for name in (f"node{number}" for number in range(nodes, 3, -1)):
                    calls[time.monotonic()] = name
                    with contextlib.redirect_stdout(sys.stderr):
                        if (await commands.run(commands.remove_node(one, name))).status:
                            raise SystemExit("symphony-doctor remove-node failed")
                began = min(calls)
                ended = time.monotonic()
            print(f"{nodes} nodes to 3 on nats-server 2.{one.minor_version}; remove-node took {ended - began:.0f} s:")
            for kind in sorted(set(map(_kind, one.streams))):
                longest = sorted(_pauses(one, kind, began, ended), reverse=True)[:_SHOWN]
                verdict = "met" if longest[0][0] <= _GOAL else "MISSED"
                print(f"  longest pause of {kind}: {longest[0][0]:.1f} s, at most {_GOAL:g} is the goal: {verdict}")
                for length, start, stream in longest:
                    call = max(each for each in calls if each <= start)
                    print(f"    {length:4.1f} s  {stream}, {start - call:.1f} s into the removal of {calls[call]}")
            variants.expect_replicated_consumers(one)
            if complaints := await audit.audit(one):
                raise SystemExit("\n".join(complaints))


if __name__ == "__main__":
    asyncio.run(main(sys.argv[1] if sys.argv[1:] else VERSION, int(sys.argv[2]) if sys.argv[2:] else NODES))
