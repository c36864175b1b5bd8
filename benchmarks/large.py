"""CPU time and memory of the doctor on a very large live cluster, and how they grow with the number of streams.

Run: python -m benchmarks.large [ROUNDS] [ACCOUNTS] [STREAMS_OF_AN_ACCOUNT] [--run-only]

No cluster of this size fits on one machine. Three real servers have ten accounts, and stand-ins before them repeat
these under other names: see ``_magnified``. What the servers need for such an answer is not measured.
Where Chromium is installed, it opens the HTML page. ``--run-only`` measures only the growth and the memory of
`run` on the healthy cluster.
"""

from __future__ import annotations

import asyncio
import html
import json
import math
import os
import pty
import re
import select
import shutil
import subprocess
import sys
import tempfile
import termios
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path

from benchmarks._paired import milliseconds, print_ratio, quartiles, usage
from benchmarks.live import filled
from symphony_doctor.lab import buckets
from symphony_doctor.lab.cluster import Lab

ROUNDS = 3
ACCOUNTS = 10_000
STREAMS = 10
REPEATED_ACCOUNTS = 10
MAX_EXPONENT = 1.05
MAX_MEMORY = 300
MAX_SECONDS_TO_FIRST_RESULT = 2.0
MAX_SECONDS_TO_OPEN = 5.0
PARTS = (4, 1)

_SECONDS_TO_NOTICE = 20.0
_LONGEST = 300.0

_BROWSERS = ("chromium", "chromium-browser", "google-chrome")
_HARNESS = """<!DOCTYPE html><meta charset="utf-8"><iframe id="frame" width="1200" height="900"></iframe><pre></pre>
<script>
const frame = document.getElementById("frame"), began = performance.now();
frame.onload = () => {
  const opened = performance.now(), page = frame.contentDocument;
  const table = page.querySelector(".matrix-scroll"), rows = page.querySelectorAll("#streams-rows > tr");
  table.scrollTop = table.scrollHeight;
  rows[rows.length - 1].getBoundingClientRect();
  document.querySelector("pre").textContent = JSON.stringify([opened - began, performance.now() - opened]);
};
frame.srcdoc = PAGE;
</script>
"""


@contextmanager
def magnified(lab: Lab, accounts: int) -> Iterator[str]:
    """Run stand-ins that report so many accounts; give their URLs."""
    command = [sys.executable, "-m", "benchmarks._magnified", str(lab.root), str(accounts)]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as process:
        try:
            assert process.stdout is not None
            yield process.stdout.readline().strip()
        finally:
            process.kill()


async def _template(root: Path, streams: int) -> Lab:
    """Start a small cluster, with some messages in every stream."""
    lab = await filled(root, REPEATED_ACCOUNTS, streams, detached=True)
    for account in range(REPEATED_ACCOUNTS):
        async with lab.client(f"bench{account:05}") as client:
            for stream in range(streams):
                for record in range(stream + 1):
                    await buckets.put(client, f"$KV.ext_{stream}.{record}", bytes(300))
    return lab


async def _lose_node(lab: Lab) -> None:
    """Kill the last server, and wait until the others have new leaders and report it as unreachable."""
    await lab.stop_node(lab.nodes[-1].name, kill=True)
    await asyncio.sleep(_SECONDS_TO_NOTICE)


def _commands(servers: str, credentials: Path, page: Path) -> dict[str, Sequence[str]]:
    doctor = str(Path(sys.executable).with_name("symphony-doctor"))
    access = ["--server", servers, "--creds", str(credentials), "--timeout", "300s"]
    return {
        "run": [doctor, "run", *access],
        "run --samples 2": [doctor, "run", *access, "--samples", "2", "--interval", "0.1s"],
        "run --format html": [doctor, "run", *access, "--format", "html", "--output", str(page)],
        "streams": [doctor, "streams", *access],
        "streams --json": [doctor, "streams", *access, "--json"],
        "run --format json": [doctor, "run", *access, "--format", "json"],
        "fix --dry-run": [doctor, "fix", *access, "--dry-run"],
    }


def _print_costs(
    commands: Mapping[str, Sequence[str]], quarters: Mapping[str, Sequence[str]], rounds: int, statuses: str
) -> None:
    for command, line in commands.items():
        used = [(usage(quarters[command], statuses), usage(line, statuses)) for _ in range(rounds)]
        print(f"  {command:18}{milliseconds([of_whole[0] for _, of_whole in used])}")
        steps = [math.log(of_whole[0] / of_part[0], 4) for of_part, of_whole in used]
        print_ratio("  growth exponent, a quarter to the whole", quartiles(steps), most=MAX_EXPONENT)
        most = max(of_whole[1] for _, of_whole in used)
        verdict = "met" if most <= MAX_MEMORY else "MISSED"
        print(f"    memory: {most:.0f} MB, at most {MAX_MEMORY} is the goal: {verdict}", flush=True)


def _measure(lab: Lab, folder: Path, rounds: int, accounts: int, *, run_only: bool = False) -> None:
    """Time all commands on stand-ins of two sizes for the servers that run."""
    part, whole = (max(1, accounts // each) for each in PARTS)
    # without a node there are errors, and `streams` cannot read all that it lists
    statuses = "0" if all(node.pid for node in lab.nodes) else "13"
    with magnified(lab, part) as small, magnified(lab, whole) as large:
        commands = _commands(large, lab.system_credentials, folder / "page.html")
        quarters = _commands(small, lab.system_credentials, folder / "quarter.html")
        _print_costs({"run": commands["run"]} if run_only else commands, quarters, rounds, statuses)
        if run_only:
            return
        first = [_seconds_to_first_result(commands["run"]) for _ in range(rounds)]
        print_ratio("seconds until the first result", quartiles(first), most=MAX_SECONDS_TO_FIRST_RESULT)
        _print_page(folder / "page.html", rounds)


def _seconds_to_first_result(command: Sequence[str]) -> float:
    """Return the seconds until a terminal shows the state of a server, or the report."""
    here, there = pty.openpty()
    termios.tcsetwinsize(there, (24, 80))
    began = time.perf_counter()
    with subprocess.Popen(
        command, stdin=there, stdout=there, stderr=there, env={**os.environ, "TERM": "xterm"}
    ) as process:
        shown = b""
        while b" is up" not in shown and b" nodes, " not in shown:
            if not select.select([here], [], [], _LONGEST)[0]:
                raise SystemExit(f"no result on the terminal: {shown[-500:]!r}")
            shown += os.read(here, 65536)
        took = time.perf_counter() - began
        process.kill()
    os.close(here)
    os.close(there)
    return took


def _open(browser: str, page: Path) -> tuple[float, float]:
    """Return the seconds until a browser has loaded a page, and until it has scrolled to the last stream."""
    harness = page.with_name("harness.html")
    document = json.dumps(page.read_text("utf-8")).replace("<", "\\u003c")
    harness.write_text(_HARNESS.replace("PAGE", document), "utf-8")
    options = [
        "--headless",
        "--disable-gpu",
        "--no-first-run",
        "--no-sandbox",
        f"--user-data-dir={page.parent / 'profile'}",
    ]
    done = subprocess.run(
        [browser, *options, "--dump-dom", harness.as_uri()], capture_output=True, text=True, check=True
    )
    found = re.search(r"<pre>(.+?)</pre>", done.stdout)
    if found is None:
        raise SystemExit(f"{browser} did not open the page")
    opened, scrolled = json.loads(html.unescape(found[1]))
    return opened / 1000, scrolled / 1000


def _print_page(page: Path, rounds: int) -> None:
    size = f"  the page has {page.stat().st_size / 1e6:.1f} MB"
    browser = next(filter(None, map(shutil.which, _BROWSERS)), None)
    if browser is None:
        print(f"{size}; no Chromium to open it")
        return
    opened, scrolled = zip(*(_open(browser, page) for _ in range(rounds)), strict=True)
    print(f"{size}; from its first to its last stream:{milliseconds(scrolled)}")
    print_ratio("seconds until it is open", quartiles(opened), most=MAX_SECONDS_TO_OPEN)


def main(rounds: int, accounts: int, streams: int, *, with_failure: bool = True, run_only: bool = False) -> None:
    """Start servers and stand-ins of two sizes, time all commands on them, print medians, growth and memory."""
    with tempfile.TemporaryDirectory(prefix="symphony-benchmark-") as name:
        folder = Path(name)
        lab = asyncio.run(_template(folder / "lab", streams))
        try:
            print(f"3 nodes, {accounts:,} accounts, {accounts * streams:,} streams, {rounds} rounds, CPU time:")
            _measure(lab, folder, rounds, accounts, run_only=run_only)
            if with_failure and not run_only:
                asyncio.run(_lose_node(lab))
                print("the same after the loss of a node:")
                _measure(lab, folder, rounds, accounts)
        finally:
            asyncio.run(Lab.open(lab.root).stop())


if __name__ == "__main__":
    numbers = [int(each) for each in sys.argv[1:] if each != "--run-only"]
    main(*(numbers + [ROUNDS, ACCOUNTS, STREAMS][len(numbers) :]), run_only="--run-only" in sys.argv)
