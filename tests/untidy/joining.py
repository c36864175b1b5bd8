"""Runs ``join`` on the untidy data, and confirms the losses that the servers cannot avoid."""

from __future__ import annotations

import re
import signal
from collections.abc import Awaitable, Callable

from tests.untidy import commands
from tests.untidy.commands import NODES, Done
from tests.untidy.site import Site


async def run_join(
    one: Site,
    *options: str,
    nodes: tuple[str, ...] = NODES,
    service: str = "",
    stop_when: Callable[[], Awaitable[None]] | None = None,
    stop_with: signal.Signals = signal.SIGKILL,
) -> Done:
    """Run join. If it asks to confirm losses, run it again with these confirmations."""
    command = commands.join(one, *options, nodes=nodes, service=service)
    confirmed: set[str] = set()
    while True:
        done = await commands.run(command, stop_when=stop_when, stop_with=stop_with)
        names = set(re.findall(r"--yes-destructive[ =]'?([\w.-]*\w)", done.output)) - {"NAME"} - confirmed
        if done.status <= 0 or not names:
            return done
        expect_losses(one, names, is_undo="--undo" in options)
        confirmed |= names
        command += [word for name in sorted(names) for word in ("--yes-destructive", name)]


def expect_losses(one: Site, names: set[str], *, is_undo: bool) -> None:
    """Accept the losses that the servers cannot avoid. Any other is a fault, confirmed or not."""
    for (_, stream), record in one.records.items():
        if stream not in names:
            continue
        is_in_memory = record.config["storage"] == "memory"
        record.may_be_lost |= is_in_memory and one.minor_version < 15
        record.may_skip |= is_undo and "sources" in record.config
        for each in record.consumers.values():
            # a backup from a cluster lacks the acknowledgements after the oldest pending message
            each.may_restart |= (record.may_be_lost or is_undo) if is_in_memory else "mem_storage" in each.config
