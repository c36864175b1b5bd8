"""Runs a repair of nodes on the untidy data: kills it, and follows what the next diagnosis offers."""

from __future__ import annotations

import asyncio
import json
import re
import shlex
import signal
from typing import Any

from tests.support.program import PROGRAM, killing_service
from tests.untidy import commands
from tests.untidy.site import Site


async def diagnose(one: Site, *options: str) -> dict[str, Any]:
    """Return the report of ``run``. Prints its root causes, for a test that fails."""
    nodes = [word for node in one.lab.nodes for word in ("--node", str(node.directory))]
    access = ["--creds", str(one.lab.system_credentials), "--journal", str(one.root / "journal")]
    process = await asyncio.create_subprocess_exec(
        PROGRAM, "run", *nodes, *access, *options, "--format", "json", stdout=asyncio.subprocess.PIPE
    )
    output, _ = await process.communicate()
    report: dict[str, Any] = json.loads(output)
    for finding in report["findings"]:
        if finding["cause"] is None:
            print(finding["code"], finding["title"], [remedy["title"] for remedy in finding["remedies"]])  # noqa: T201
    print(report.get("unfinished"))  # noqa: T201
    return report


async def confirmed(command: list[str], *options: str) -> commands.Done:
    """Run a command. If it asks for a confirmation by name, run it again with that."""
    command = [*command, *options]
    done = await commands.run(command)
    names = set(re.findall(r"--yes-destructive[ =]'?([\w.-]*\w)", done.output)) - {"NAME"}
    if done.status <= 0 or not names:
        return done
    return await commands.run([*command, *(f"--yes-destructive={name}" for name in sorted(names))])


def fix_with_one_kill(one: Site, codes: str, action: str, node: str) -> list[str]:
    """Return a command line of ``fix`` that is killed once, in place of an action of a node's service."""
    service = killing_service(one.root, action, node, f"mkdir {one.root}/killed 2>/dev/null")
    return commands.fix(one, "--select", codes, "--restart", "--service", service)


async def run_until_killed(command: list[str]) -> commands.Done:
    killed = await confirmed(command)
    assert killed.status == -signal.SIGKILL, killed.output
    return killed


def offered_command(report: dict[str, Any]) -> list[str]:
    """Return the command that a report offers for the interrupted repair."""
    (unfinished,) = report["unfinished"]
    words = shlex.split(unfinished["command"])
    return [str(PROGRAM), *words[words.index("fix") :], "--yes"]


def expect_losses_of_all_memory(one: Site) -> None:
    """Note that no server has kept running, so that even replicated data in memory is gone."""
    for record in one.records.values():
        record.may_be_lost |= record.config["storage"] == "memory"
        for consumer in record.consumers.values():
            consumer.may_restart |= record.may_be_lost or bool(consumer.config.get("mem_storage"))


def expect_missed_acknowledgements(one: Site) -> None:
    """Note that a node was down while clients acknowledged.

    On NATS 2.10, its replicas of queues then keep the acknowledged messages that come after a pending one.
    """
    for record in one.records.values():
        record.may_keep_more |= one.minor_version == 10 and record.config["retention"] != "limits"


async def refill_interest_replicas(one: Site) -> None:
    """Apply the offered repair if a node that started empty has dropped messages of the interest stream.

    NATS 2.15 does so at times, before it has the consumers. The audit reports any such replica that is left.
    """
    for finding in (await diagnose(one, "--select", "JS016"))["findings"]:
        assert "EVENTS" in finding["title"]
        assert (await confirmed(commands.fix(one, "--select", finding["id"]))).status == 0
