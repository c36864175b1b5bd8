"""Symphony's own shape: many users, each with seven mirrors in memory, on three hosts with real servers.

Run as root: python -m benchmarks.users [ROUNDS] [USERS]

Each command runs on node1 with the default timeouts, first with a tenth of the users and then with all. Those that
change the cluster run once for each size. The restore replaces one system bucket, and so one mirror of each user. For
the rebuild, a node loses all its files. It needs what the tests of hosts need; see CONTRIBUTING.md.
"""

from __future__ import annotations

import asyncio
import statistics
import sys
import tempfile
import time
from functools import partial
from pathlib import Path

import nats.errors

from benchmarks._paired import print_ratio, quartiles, usage
from symphony_doctor.changes.jetstream.concurrency import for_each
from symphony_doctor.lab import buckets, control, identity, layout, sample_data
from tests.hosts.lab import HostLab, lab_of_hosts
from tests.hosts.machine import why_impossible

ROUNDS = 3
USERS = 1_500
MAX_GROWTH = 12.0
MAX_MEGABYTES = 200.0

_BACKUPS = "/var/backups/users"
_BUCKET = "KV_symphony_roles"
READING = {
    "run": "run",
    "run --ssh": "run --ssh",
    "why": "why --account alice --bucket symphony_roles",
    "backup save": f"backup save {_BACKUPS} --ssh --temporary-keys --yes",
}
CHANGING = {
    "backup restore": f"backup restore {_BACKUPS} --ssh --account symphony --stream {_BUCKET} "
    f"--yes-destructive {_BUCKET} --temporary-keys --yes",
    "restart": "restart --ssh --yes",
    "rebuild": "fix --ssh --restart --temporary-keys --yes --yes-destructive node3",
}
COMMANDS = READING | CHANGING

_AT_ONCE = 4
_PAGE = 500
_WITHIN = 600.0


async def grow(lab: HostLab, users: int) -> None:
    """Add users with their mirrors, up to this number."""

    async def add(name: str) -> None:
        account = identity.create_user_account(lab.keys.identity, name)
        lab.keys.users.append(account)
        layout.write_private(lab.credentials_of(name), identity.credentials(account, name))
        pushed = await control.ask_servers(system, "$SYS.REQ.CLAIMS.UPDATE", account.jwt.encode(), expect=3, window=60)
        assert [each["code"] for each in pushed.values()] == [200] * 3, pushed
        await control.until(partial(create_mirrors, name, account.key), within=_WITHIN)

    async def create_mirrors(name: str, key: str) -> str | None:
        try:
            await sample_data.load_account(lab, name)
            async with lab.client(name) as client:
                for stream in map(buckets.system_stream, buckets.SYSTEM_BUCKETS):
                    config = buckets.mirror_config(stream, key, 1)
                    await buckets.request(client, f"STREAM.CREATE.{stream}", config, within=_WITHIN, attempt=30)
        except (TimeoutError, nats.errors.Error) as error:
            # a busy server exceeds the two seconds of a login
            return f"{name} cannot log in: {error!r}"
        return None

    async with lab.system_client() as system:
        await for_each(add, [identity.user_name(each) for each in range(len(lab.keys.users), users)], _AT_ONCE)


async def wait_for_mirrors(lab: HostLab) -> None:
    """Write to each system bucket, and wait until every mirror has that message."""
    last = {}
    async with lab.client("symphony") as client:
        for bucket in buckets.SYSTEM_BUCKETS:
            stored = await client.jetstream().publish(f"$KV.symphony_{bucket}.record-0", b"{}", timeout=60)
            last[stored.stream] = stored.seq

    async def complaint() -> str | None:
        behind = {(user.key, stream) for user in lab.keys.users for stream in last}
        for offset in range(0, len(lab.keys.users) + 1, _PAGE):
            options = {"accounts": True, "streams": True, "offset": offset, "limit": _PAGE}
            behind -= {
                (account["id"], stream["name"])
                for answer in (await control.ping(system, "JSZ", options, expect=3, window=60)).values()
                for account in answer.get("account_details", ())
                for stream in account.get("stream_detail", ())
                if stream["state"]["last_seq"] == last.get(stream["name"])
            }
        return f"{len(behind)} mirrors are behind" if behind else None

    async with lab.system_client() as system:
        await control.until(complaint, within=_WITHIN, every=3)


def _prepare(lab: HostLab, command: str) -> None:
    if command == "backup save":
        # an earlier backup would spare the next one its work
        lab["node1"].sh(f"rm -rf {_BACKUPS}")
    if command == "rebuild":
        asyncio.run(wait_for_mirrors(lab))
        lab["node3"].sh("systemctl stop symphony; rm -rf /opt/symphony/*")


def measure(lab: HostLab, users: int, rounds: int) -> dict[str, list[float]]:
    """Return the median seconds, CPU seconds and MB of each command. Every call must exit with 0."""
    asyncio.run(grow(lab, users))
    asyncio.run(wait_for_mirrors(lab))
    print(f"{users:,} users with {users * len(buckets.SYSTEM_BUCKETS):,} mirrors:")
    medians = {}
    for name, arguments in COMMANDS.items():
        calls = []
        for _ in range(1 if name in CHANGING else rounds):
            _prepare(lab, name)
            began = time.perf_counter()
            used = usage(lab["node1"].command("symphony-doctor", *arguments.split()))
            calls.append((time.perf_counter() - began, *used))
        seconds, processor, megabytes = medians[name] = [*map(statistics.median, zip(*calls, strict=True))]
        print(f"  {name:15}{seconds:7.1f} s,{processor:6.1f} s of CPU,{megabytes:5.0f} MB", flush=True)
    asyncio.run(wait_for_mirrors(lab))
    return medians


def main(rounds: int, users: int) -> None:
    """Measure both sizes on one growing cluster, and print the growth."""
    if why := why_impossible():
        print(f"users: {why}")
        return
    with (
        tempfile.TemporaryDirectory(prefix="symphony-benchmark-") as folder,
        lab_of_hosts(Path(folder)) as lab,
        lab.following(),
    ):
        lab.set_system_seed(is_there=True)
        few = measure(lab, users // 10, rounds)
        many = measure(lab, users, rounds)
    print("Growth with ten times the users:")
    for name in COMMANDS:
        seconds, processor, _ = (after / before for before, after in zip(few[name], many[name], strict=True))
        print_ratio(f"{name}, time", quartiles([seconds]), most=MAX_GROWTH)
        print_ratio(f"{name}, CPU time", quartiles([processor]), most=MAX_GROWTH)
        print_ratio(f"{name}, MB with all users", quartiles([many[name][-1]]), most=MAX_MEGABYTES)


if __name__ == "__main__":
    numbers = [int(each) for each in sys.argv[1:]]
    main(*(numbers + [ROUNDS, USERS][len(numbers) :]))
