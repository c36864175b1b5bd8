"""Judge the recorded output of client libraries. With --record, first make it again: that needs Go, Maven and npm."""

# ruff: noqa: T201 - it reports to a person, and takes the tools from PATH

from __future__ import annotations

import argparse
import asyncio
import shutil
import socket
import subprocess
import sys
import sysconfig
import tempfile
from collections import Counter
from contextlib import AsyncExitStack
from pathlib import Path

from symphony_doctor.lab import buckets
from symphony_doctor.lab.cluster import Lab
from tests.measure.client_errors.failures import COPIES, FAILURES, RECORDED, SILENT, mistakes, recordings
from tests.support.tenants import Tenant

_COMMANDS = {
    "go": ("./client",),
    "python": (sys.executable, "client.py"),
    "java": ("java", "-cp", "lib/*:.", "Client"),
    "javascript-2": ("node", "client2.cjs"),
    "javascript-3": ("node", "client3.mjs"),
}
_STYLES = ("uncaught", "wrapped")


def _build(folder: Path) -> None:
    shutil.copytree(Path(__file__).with_name("programs"), folder)
    for command in (
        ("go", "build", "-mod=mod", "-trimpath", "-o", "client", "client.go"),
        ("mvn", "--quiet", "dependency:copy-dependencies", "-DoutputDirectory=lib"),
        ("javac", "-cp", "lib/*", "Client.java"),
        ("npm", "install", "--silent", "--ignore-scripts"),
    ):
        subprocess.run(command, cwd=folder, check=True)


async def _users(lab: Lab, stack: AsyncExitStack) -> dict[str, str]:
    """Make the accounts, streams and subscribers of the failures. Return the credentials file of each user."""
    tenant = await Tenant(lab, stack).push({"streams": 4})
    client = await tenant.stream()
    await tenant.consumer(client, max_batch=5)
    await tenant.stream("FULL", subjects=["full"], max_msgs=1, discard="new")
    await buckets.put(client, "full", b"1")
    await tenant.stream("SMALL", subjects=["small"], max_msg_size=10)
    await client.jetstream().create_key_value(bucket="jobs")
    await tenant.subscribe("mute")
    unlimited = await tenant.other()
    await unlimited.stream()
    core = await Tenant(lab, stack).push(dict.fromkeys(("disk_storage", "mem_storage", "streams", "consumer"), 0))
    return {
        "owner": tenant.creds,
        "narrow": tenant.user("narrow", deny_publish=["orders.vip"]),
        "expired": tenant.user("late", expires_at=2),
        "unlimited": unlimited.creds,
        "core": core.creds,
    }


async def _run_all(folder: Path, server: str, url: str, users: dict[str, str], outputs: dict[str, str]) -> None:
    paths = {str(folder): "/app", sysconfig.get_path("purelib"): "/app/site-packages"}
    for name, failure in FAILURES.items():
        if failure.server != server:
            continue
        for client, command in _COMMANDS.items():
            for style in () if (client, name) in SILENT else _STYLES:
                arguments = (*command, url, users[failure.user], style, failure.action, failure.name)
                options = {"stdout": subprocess.PIPE, "stderr": subprocess.STDOUT, "text": True, "timeout": 60}
                output = (await asyncio.to_thread(subprocess.run, arguments, cwd=folder, **options)).stdout
                for path, neutral in paths.items():
                    output = output.replace(path, neutral)
                outputs[client] += f"=== {name} {style}\n{output}"


async def _record(root: Path) -> dict[str, str]:
    folder = root / "programs"
    outputs = dict.fromkeys(_COMMANDS, "")
    await asyncio.to_thread(_build, folder)
    async with AsyncExitStack() as stack:
        lab = await Lab.create(root / "plain", user_accounts=0)
        stack.push_async_callback(lab.stop)
        users = await _users(lab, stack)
        url = lab.urls("node2")[0]
        await _run_all(folder, "plain", url, users, outputs)
    with socket.socket() as reserved:
        reserved.bind(("127.0.0.1", 0))
        await _run_all(folder, "stopped", f"nats://127.0.0.1:{reserved.getsockname()[1]}", users, outputs)
    lab = await Lab.create(root / "tls", user_accounts=0, tls=True)
    try:
        await _run_all(folder, "tls", f"tls://{lab.urls('node2')[0].partition('://')[2]}", users, outputs)
    finally:
        await lab.stop()
    return outputs


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--record", action="store_true")
    if parser.parse_args().record:
        with tempfile.TemporaryDirectory() as root:
            for client, text in asyncio.run(_record(Path(root))).items():
                (RECORDED / f"{client}.txt").write_text(text, "utf-8")
    right = Counter()
    every = Counter()
    for (client, failure, style), output in recordings().items():
        for way, copy in COPIES.items():
            every[way] += 1
            if found := mistakes(client, failure, copy(output)):
                print(f"{client} {failure} {style}, {way}:", *(mistake[:100] for mistake in found))
            else:
                right[way] += 1
    for way, count in every.items():
        print(f"{way}: {right[way]} of {count} right")
    return int(right != every)


if __name__ == "__main__":
    sys.exit(main())
