"""The time that client connections add to a healthy run: without a public address, and with one that has TLS.

Run: python -m benchmarks.client_paths [ROUNDS]

The public address is a relay in this process, which is slower than a real proxy. It ends TLS for HTTP and WebSockets.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
import ssl
import subprocess
import sys
import tempfile
from functools import partial
from pathlib import Path

import trustme

from benchmarks._paired import alternate, milliseconds, print_ratio, quartiles, usage
from symphony_doctor.lab.cluster import Lab

ROUNDS = 21
MAX_SECONDS = 0.3

_PROGRAM = """
import sys
from symphony_doctor.entry import main
from symphony_doctor.sources import network
async def nothing(self): pass
if sys.argv.pop(1) == "without": network._Network.walk_paths = nothing
main()
"""


async def _relay(ports: dict[bytes, int], reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    """Forward a connection to the port for its first bytes."""

    async def copy(source: asyncio.StreamReader, target: asyncio.StreamWriter) -> None:
        with contextlib.suppress(OSError), contextlib.closing(target):
            while data := await source.read(65536):
                target.write(data)

    first = await reader.readline() if len(ports) > 1 else b""
    port = next(port for prefix, port in ports.items() if first.startswith(prefix))
    from_node, to_node = await asyncio.open_connection("127.0.0.1", port)
    to_node.write(first)
    await asyncio.gather(copy(reader, to_node), copy(from_node, writer))


async def measure(root: Path, rounds: int) -> dict[str, dict[str, list[float]]]:
    """Return the seconds of each command, and its CPU seconds: other load changes those less."""
    authority = trustme.CA()
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    authority.issue_cert("localhost").configure_cert(context)
    authority.cert_pem.write_to_path(root / "ca.pem")
    async with Lab.running(root / "lab", nodes=3) as lab:
        node = lab.nodes[0]
        by_path = partial(_relay, {b"GET /ws": node.websocket_port, b"": node.ui_port})
        async with (
            await asyncio.start_server(by_path, "127.0.0.1", 0, ssl=context) as web,
            await asyncio.start_server(partial(_relay, {b"": node.client_port}), "127.0.0.1", 0) as nats,
        ):
            run = ["run", "--no-inventory", "--timeout", "60s", "--creds", str(lab.system_credentials)]
            run += [word for each in lab.nodes for word in ("--node", str(each.directory))]
            public = ["--tlsca", str(root / "ca.pem")]
            for scheme, server in (("https", web), ("nats", nats)):
                public += ["--url", f"{scheme}://localhost:{server.sockets[0].getsockname()[1]}"]
            commands = {
                "no connections": [sys.executable, "-P", "-c", _PROGRAM, "without", *run],
                "to the nodes": [sys.executable, "-P", "-c", _PROGRAM, "with", *run],
                "and to the public address": [sys.executable, "-P", "-c", _PROGRAM, "with", *run, *public],
            }
            report = await asyncio.to_thread(
                subprocess.check_output, [*commands["and to the public address"], "--json"]
            )
            passed = {each["code"] for each in json.loads(report)["checks"] if each["status"] == "passed"}
            assert passed >= {"LB005", "LB006", "LB007", "UI003"}, "a path was not walked to its end"
            used: dict[str, list[float]] = {name: [] for name in commands}
            for name in [*commands] * rounds:
                used[name].append((await asyncio.to_thread(usage, commands[name]))[0])
            return {"CPU seconds": used, "seconds": await asyncio.to_thread(alternate, commands, rounds)}


def main(rounds: int) -> None:
    """Print the times, and the seconds that the connections add in each round."""
    with tempfile.TemporaryDirectory() as folder:
        measured = asyncio.run(measure(Path(folder), rounds))
    for unit, seconds in measured.items():
        for name, times in seconds.items():
            print(f"{name:28}{milliseconds(times)}")
        base = seconds.pop("no connections")
        for name, times in seconds.items():
            added = quartiles([one - other for one, other in zip(times, base, strict=True)])
            print_ratio(f"{unit} added, {name}", added, most=MAX_SECONDS)


if __name__ == "__main__":
    main(int(sys.argv[1]) if sys.argv[1:] else ROUNDS)
