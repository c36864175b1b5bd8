"""All benchmarks, one after the other.

Run: python -m benchmarks [--small]

The sizes are those of the goals, and take about an hour; with `--small` each is run on a small cluster, once, which
shows in two minutes that the benchmarks themselves work: its figures say nothing.
`releases` and `backup_releases` need a second installation, so run them separately.
`--small` pairs this one with itself.
"""

from __future__ import annotations

import asyncio
import logging
import sys
from pathlib import Path

from benchmarks import (
    backup_releases,
    backups,
    bundle,
    client_paths,
    diagnosis,
    elections,
    files,
    first_run,
    joining,
    jump_host,
    large,
    limits,
    live,
    probing,
    publishing,
    releases,
    removing,
    repairing,
    replacing,
    scaling,
    timeline,
    transports,
    users,
    verifying,
    watching,
)
from symphony_doctor.lab.attempts import ATTEMPTS

LARGEST = (10_000, 10)
"""Accounts, and streams of an account, of the largest node directories."""


def whole() -> None:
    """Run each at the size that its goals are for."""
    limits.main()
    diagnosis.main(diagnosis.ROUNDS)
    client_paths.main(client_paths.ROUNDS)
    files.main(files.ROUNDS, files.ACCOUNTS, files.STREAMS)
    files.main(files.ROUNDS, *LARGEST)
    bundle.main(bundle.ROUNDS, bundle.ACCOUNTS, bundle.STREAMS)
    bundle.main(large.ROUNDS, large.ACCOUNTS, large.ACCOUNTS * large.STREAMS)
    live.main(live.ROUNDS, live.ACCOUNTS, live.STREAMS)
    large.main(large.ROUNDS, large.ACCOUNTS, large.STREAMS)
    watching.main(watching.SECONDS, watching.ACCOUNTS, watching.STREAMS)
    asyncio.run(publishing.main(publishing.ROUNDS, publishing.ACCOUNTS, publishing.STREAMS))
    asyncio.run(joining.main(joining.ACCOUNTS, joining.STREAMS))
    asyncio.run(removing.main(removing.VERSION, removing.NODES))
    asyncio.run(scaling.main(scaling.ROUNDS, scaling.STREAMS))
    verifying.main(verifying.ROUNDS, verifying.MEGABYTES)
    asyncio.run(probing.main(probing.ROUNDS))
    asyncio.run(backups.main(backups.ROUNDS, backups.ACCOUNTS, backups.STREAMS, backups.MEGABYTES))
    timeline.main(timeline.ROUNDS, timeline.MEGABYTES)
    first_run.main(first_run.ROUNDS)
    jump_host.main(jump_host.ROUNDS)
    replacing.main(replacing.ROUNDS)
    repairing.main(repairing.ROUNDS)
    users.main(users.ROUNDS, users.USERS)
    elections.main(elections.RUNS, elections.USERS)
    transports.main()


def small() -> None:
    """Run each once on next to nothing, except `removing`, which has no small size, and those with containers."""
    limits.main(is_judged=False)
    diagnosis.main(1)
    client_paths.main(1)
    files.main(1, 32, 2)
    bundle.main(1, 10, 20)
    live.main(1, 4, 1)
    large.main(1, 40, 2, with_failure=False)
    watching.main(5, 4, 1)
    asyncio.run(publishing.main(1, 4, 1, seconds=1.0))
    asyncio.run(joining.main(2, 1))
    asyncio.run(scaling.main(1, 5))
    verifying.main(1, 6)
    releases.main(Path(sys.prefix), 1, accounts=1)
    asyncio.run(probing.main(1))
    asyncio.run(backups.main(1, 2, 1, 2))
    asyncio.run(backup_releases.main(Path(sys.prefix), 1, 2, 2))
    timeline.main(1, 1)


if __name__ == "__main__":
    if sys.argv[1:] not in ([], ["--small"]):
        raise SystemExit("usage: python -m benchmarks [--small]")
    ATTEMPTS.setLevel(logging.INFO)
    ATTEMPTS.addHandler(logging.StreamHandler())
    small() if sys.argv[1:] else whole()
