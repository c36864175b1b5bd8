"""``backup save`` and ``backup restore`` against the nats command line, side by side on one cluster.

Run: python -m benchmarks.backups [ROUNDS] [ACCOUNTS] [STREAMS_OF_AN_ACCOUNT] [MEGABYTES] [MEGABYTES_OF_A_BUCKET]

0 accounts or 0 megabytes leave out that part. Both sides get the credentials of every account. Without `nats` on the
path, only the doctor is timed. The bucket is as large as the stream by default.
"""

from __future__ import annotations

import asyncio
import json
import os
import shlex
import shutil
import sys
import tempfile
import time
from collections import defaultdict
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import asynccontextmanager
from pathlib import Path

from nats.aio.client import Client

from benchmarks._paired import print_ratio, quartiles, ratios, usage
from benchmarks.live import AT_ONCE, filled
from symphony_doctor.lab import buckets, control, layout
from symphony_doctor.lab.cluster import Lab

ROUNDS = 3
ACCOUNTS = 300
STREAMS = 3
MEGABYTES = 1_000
MAX_MEMORY = 150

DOCTOR = str(Path(sys.executable).with_name("symphony-doctor"))
_KEYS = 20
_MESSAGE = 1_000
_TOGETHER = 2_000
_PATIENCE = 300.0


async def _for_each(lab: Lab, accounts: Sequence[str], work: Callable[[Client], Awaitable[None]]) -> None:
    turns = asyncio.Semaphore(AT_ONCE)

    async def one(account: str) -> None:
        async with turns, lab.client(account) as client:
            await work(client)

    await asyncio.gather(*map(one, accounts))


async def _names(client: Client) -> list[str]:
    return (await buckets.request(client, "STREAM.NAMES", within=_PATIENCE, attempt=20))["streams"] or []


async def _delete(client: Client) -> None:
    for name in await _names(client):
        await buckets.request(client, f"STREAM.DELETE.{name}", within=_PATIENCE, attempt=60)


async def _count(lab: Lab, accounts: Sequence[str]) -> int:
    counts = []

    async def count(client: Client) -> None:
        for name in await _names(client):
            info = await buckets.request(client, f"STREAM.INFO.{name}", within=_PATIENCE, attempt=20)
            counts.append(info["state"]["messages"])

    await _for_each(lab, accounts, count)
    return sum(counts)


def _commands(lab: Lab, accounts: Sequence[str], target: Path) -> dict[str, list[str]]:
    """Return the commands to time, by name. Each saves to a directory of its own."""
    access = [word for node in lab.nodes for word in ("--node", str(node.directory))]
    access += [
        "--creds",
        str(lab.system_credentials),
        "--journal",
        str(target / "journal"),
        "--timeout",
        "60s",
        "--yes",
    ]
    given = [word for each in lab.keys.users for word in ("--repair-creds", str(lab.credentials_of(each.name)))]
    found = {
        "save": [DOCTOR, "backup", "save", str(target / "doctor"), *access, *given],
        "save, nothing changed": [DOCTOR, "backup", "save", str(target / "doctor"), *access, *given],
        "save --temporary-keys": [DOCTOR, "backup", "save", str(target / "keys"), *access, "--temporary-keys"],
        "restore": [DOCTOR, "backup", "restore", str(target / "doctor"), *access, *given],
    }
    if len(accounts) == 1:
        del found["save --temporary-keys"]
    if program := shutil.which("nats"):

        def loop(*words: str) -> list[str]:
            def again(call: tuple[str, ...]) -> str:
                if words[0] == "account":
                    return f"rm -rf {shlex.quote(call[-1])}"
                # a restore stops at the first stream that exists
                nats = shlex.join(call[: len(start) + 1])
                return f"sleep 1; {nats} stream ls --names | xargs -r -n 1 {nats} stream rm --force"

            start = (program, "--server", ",".join(lab.urls()), "--timeout", "5m", "--creds")
            calls = ((*start, str(lab.credentials_of(it)), "backup", *words, f"{target}/nats/{it}") for it in accounts)
            script = lab.root / f"{words[0]}.sh"
            # the command line gives up during an election, which a busy machine causes
            lines = (f"{shlex.join(each)} || {{ {again(each)}; {shlex.join(each)}; }}" for each in calls)
            script.write_text("\n".join(lines))
            return ["sh", "-e", str(script)]

        found = {"nats backup": loop("account", "--force"), **found, "nats restore": loop("restore", "account")}
    return found


async def _compare(lab: Lab, accounts: Sequence[str], rounds: int) -> dict[str, list[float]]:
    """Time each command in each round, print the medians, and return the seconds."""
    target = lab.root.with_name("backups")
    messages = await _count(lab, accounts)
    seconds = defaultdict[str, list[float]](list)
    megabytes = defaultdict[str, float](float)
    for _ in range(rounds):
        shutil.rmtree(target, ignore_errors=True)
        for name, command in _commands(lab, accounts, target).items():
            if "restore" in name:
                await _for_each(lab, accounts, _delete)
            began = time.perf_counter()
            processor, size = await asyncio.to_thread(usage, command)
            seconds[name].append(time.perf_counter() - began)
            megabytes[name] = max(megabytes[name], size)
            print(f"    {name}: {seconds[name][-1]:.1f} s, {processor:.1f} s of CPU, {size:.0f} MB")
            if "restore" in name and await _count(lab, accounts) != messages:
                raise SystemExit(f"{name} did not bring back all messages")
    for name, values in seconds.items():
        print(f"  {name:<24}{quartiles(values)[0]:7.1f} s{megabytes[name]:6.0f} MB")
    most = max(size for name, size in megabytes.items() if not name.startswith("nats"))
    print_ratio("memory of the doctor in MB", (most, most, most), most=MAX_MEMORY)
    return seconds


async def many(folder: Path, rounds: int, accounts: int, streams: int) -> None:
    """Compare on three nodes with many accounts, which have small buckets with three replicas."""

    async def put(client: Client) -> None:
        for number in range(streams):
            subjects = (f"$KV.ext_{number}.key{key}" for key in range(_KEYS))
            await asyncio.gather(*(buckets.put(client, each, os.urandom(100), within=_PATIENCE) for each in subjects))

    async with await filled(folder / "lab", accounts, streams) as lab:
        names = [each.name for each in lab.keys.users if each.name.startswith("bench")]
        await _for_each(lab, names, put)
        print(f"{accounts:,} accounts with {accounts * streams:,} streams:")
        seconds = await _compare(lab, names, rounds)
    if "nats backup" in seconds:
        print_ratio("nats / save", ratios(seconds["nats backup"], seconds["save"]), least=3)
        print_ratio("nats / restore", ratios(seconds["nats restore"], seconds["restore"]), least=3)


@asynccontextmanager
async def one_node(folder: Path, megabytes: int) -> AsyncIterator[Lab]:
    """Start a single node with the account `bench`, and with room for three copies of so much data."""
    async with Lab.running(folder / "lab", nodes=1, user_accounts=0) as lab:
        config = lab.nodes[0].directory / layout.NATS_CONFIG
        config.write_text(config.read_text().replace("max_file: 1GB", f"max_file: {3 * megabytes + 1000}MB"))
        await lab.restart_node("node1")
        await lab.wait_healthy()
        lab.add_account("bench")
        async with lab.system_client() as system:
            await control.push_account(system, lab.keys.users[-1].jwt, expect=1)
        yield lab


async def large(folder: Path, rounds: int, megabytes: int) -> None:
    """Compare on one node with one stream of random messages, so that no side waits for replicas."""
    async with one_node(folder, megabytes) as lab:
        async with lab.client("bench") as client:
            await buckets.create_streams(client, [{"name": "LARGE", "subjects": ["large.>"]}])
            for _ in range(max(1, megabytes * 1_000_000 // _MESSAGE // _TOGETHER)):
                for at in range(_TOGETHER - 1):
                    await client.publish(f"large.{at}", os.urandom(_MESSAGE))
                await buckets.put(client, "large.last", os.urandom(_MESSAGE), within=_PATIENCE)
        print(f"One stream of {megabytes:,} MB:")
        seconds = await _compare(lab, ["bench"], rounds)
    if "nats backup" in seconds:
        print_ratio("save / nats", ratios(seconds["save"], seconds["nats backup"]), most=1.2)
        print_ratio("restore / nats", ratios(seconds["restore"], seconds["nats restore"]), most=1.2)


def _document(size: int) -> bytes:
    """Return JSON of about this size, which compresses as real records do."""
    ids = (os.urandom(8) for _ in range(size // 76))
    states = ("finished", "running", "waiting")
    rows = [{"id": it.hex(), "state": states[it[0] % 3], "owner": f"u{it[1]}", "try": it[2] % 5} for it in ids]
    return json.dumps(rows).encode()


async def one_key(folder: Path, rounds: int, megabytes: int, kind: str) -> None:
    """Compare the restore of one key with that of its whole bucket, over the existing one and after its deletion."""
    value = _document if kind == "JSON" else os.urandom
    seconds = defaultdict[str, list[float]](list)
    most = 0.0
    batches = max(1, megabytes * 1_000_000 // _MESSAGE // _TOGETHER)
    async with one_node(folder, megabytes) as lab, lab.client("bench") as client:
        bucket = await client.jetstream(timeout=_PATIENCE).create_key_value(bucket="large")
        for batch in range(batches):
            for at in range(_TOGETHER - 1):
                await client.publish(f"$KV.large.{batch}.{at}", value(_MESSAGE))
            await bucket.put(f"{batch}.last", value(_MESSAGE))
        saved = (await bucket.get(key := f"{batches // 2}.7")).value
        commands = _commands(lab, ["bench"], folder / "backups")
        await asyncio.to_thread(usage, commands["save"])
        print(f"One bucket of {megabytes:,} MB with {kind} values:")
        ways = {"one key": ["--keys", key], "replaced bucket": ["--yes-destructive", "KV_large"], "deleted bucket": []}
        for name, words in [*ways.items()] * rounds:
            await (bucket.delete(key) if words else _delete(client))
            began = time.perf_counter()
            _, size = await asyncio.to_thread(usage, [*commands["restore"], "--stream", "KV_large", *words])
            seconds[name].append(time.perf_counter() - began)
            most = max(most, size) if name == "one key" else most
            print(f"    {name}: {seconds[name][-1]:.1f} s, {size:.0f} MB")
            if (await bucket.get(key)).value != saved:
                raise SystemExit(f"{name} did not bring back the key")
            shutil.rmtree(folder / "backups" / "journal")
    print_ratio("memory for one key in MB", (most, most, most), most=MAX_MEMORY)
    for name in [*ways][1:]:
        print_ratio(f"one key / {name}", ratios(seconds["one key"], seconds[name]), most=1)


async def main(rounds: int, accounts: int, streams: int, megabytes: int, bucket: int | None = None) -> None:
    """Run all comparisons, each on a new cluster."""
    if accounts:
        with tempfile.TemporaryDirectory(prefix="symphony-benchmark-") as folder:
            await many(Path(folder), rounds, accounts, streams)
    if megabytes:
        with tempfile.TemporaryDirectory(prefix="symphony-benchmark-") as folder:
            await large(Path(folder), rounds, megabytes)
    bucket = megabytes if bucket is None else bucket
    for kind in ("random", "JSON") if bucket else ():
        with tempfile.TemporaryDirectory(prefix="symphony-benchmark-") as folder:
            await one_key(Path(folder), rounds, bucket, kind)


if __name__ == "__main__":
    numbers = [int(each) for each in sys.argv[1:]]
    asyncio.run(main(*(numbers + [ROUNDS, ACCOUNTS, STREAMS, MEGABYTES][len(numbers) :])))
