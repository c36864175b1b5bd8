"""Runs of `why` with what the user of a failing client has."""

from __future__ import annotations

import asyncio
import contextlib
import json
import os
import re
import sys
from asyncio.subprocess import DEVNULL, PIPE
from pathlib import Path

from tests.support.diagnosing import Doctor

from .deployment import Deployment
from .judge import Answer
from .servers import RefusedError
from .workloads import Outcome, attempt

DOCTOR = Path(sys.executable).with_name("symphony-doctor")
_RUN_TIMEOUT = 90
_RETRY_PAUSE = 0.25


def question(deployment: Deployment, error: str, *, has_credentials: bool) -> list[str]:
    """Return the arguments of `why`, without the operator's access."""
    words = [error] if error else []
    words += ["--account", deployment.account_name]
    for option, name in deployment.plan["request"]["names"].items():
        words += [f"--{option}", name]
    return [*words, "--as", str(deployment.credentials)] if has_credentials else words


async def follow_screen(doctor: Path, deployment: Deployment, words: list[str]) -> list[Answer]:
    """Ask, and ask again with `--listen` if the screen offers that."""
    first = await ask(doctor, deployment, words)
    if re.search(r"(?m)^ +\S*symphony-doctor why .* --listen ", first.screen):
        second, _ = await ask_listening(doctor, deployment, words)
        return [first, second]
    return [first]


async def ask(doctor: Path, deployment: Deployment, words: list[str]) -> Answer:
    """Run `why` for its JSON and then for its screen. Together, their logins could exceed a connection limit."""
    as_json = await _run(doctor, deployment, [*words, "--json"], asyncio.Event())
    return _answer(words, as_json, await _run(doctor, deployment, words, asyncio.Event()))


async def ask_listening(doctor: Path, deployment: Deployment, words: list[str]) -> tuple[Answer, list[Outcome]]:
    """Run `why --listen` for its JSON and its screen, while the client retries. Also return the client's outcomes."""
    words = [*words, "--listen", "3s"]
    listening = asyncio.Event()
    runs = asyncio.gather(
        _run(doctor, deployment, [*words, "--json"], listening), _run(doctor, deployment, words, listening)
    )
    outcomes = []
    await listening.wait()
    # both runs must have the same attempts to see, although one starts to listen later
    deadline = asyncio.get_running_loop().time() + 3.5
    while not runs.done() and asyncio.get_running_loop().time() < deadline:
        try:
            outcomes.append(await attempt(deployment))
        except RefusedError as error:
            outcomes.append(Outcome(works=False, error=f"another party failed: {error}"))
        await asyncio.sleep(_RETRY_PAUSE)
    return _answer(words, *await runs), outcomes


async def _run(
    doctor: Path, deployment: Deployment, words: list[str], listening: asyncio.Event
) -> tuple[int, str, str]:
    """Return the exit status, the output and the errors. Set the event when `why` listens or has ended."""
    environment = os.environ | {"COLUMNS": "80", "NO_COLOR": "1"}
    access = Doctor(deployment.lab).arguments("both")
    errors = []
    try:
        process = await asyncio.create_subprocess_exec(
            doctor, "why", *words, *access, stdin=DEVNULL, stdout=PIPE, stderr=PIPE, env=environment
        )
        output = asyncio.create_task(process.stdout.read())
        try:
            async with asyncio.timeout(_RUN_TIMEOUT):
                async for line in process.stderr:
                    errors.append(line.decode())
                    if b"Listening for" in line:
                        listening.set()
        except TimeoutError:
            process.kill()
        return await process.wait(), (await output).decode(), "".join(errors)
    finally:
        listening.set()


def _answer(words: list[str], as_json: tuple[int, str, str], as_screen: tuple[int, str, str]) -> Answer:
    report = None
    with contextlib.suppress(json.JSONDecodeError):
        report = json.loads(as_json[1])
    return Answer(words, report, as_screen[1], (as_json[0], as_screen[0]), as_json[2] + as_screen[2])
