"""Usage: python -m tests.measure.healing.service start|stop DIRECTORY LAB

Starts and stops a node of a lab as a service manager does with Symphony: an instance that starts is healthy, counts the
nodes anew, and creates the system buckets that are missing, if there is a meta leader.
"""

from __future__ import annotations

import asyncio
import sys
from pathlib import Path

import nats.errors

from symphony_doctor.lab import control
from symphony_doctor.lab.cluster import Lab
from symphony_doctor.lab.errors import LabError
from tests.measure.remedies import contents


async def serve(action: str, name: str, root: Path) -> None:
    """Start or stop the node whose directory has this name."""
    lab = Lab.open(root)
    if action == "stop":
        await lab.stop_node(name)
        return
    await lab.start_directory(name)
    state = lab.node_state(name)
    state.in_setup = False
    state.degraded = False
    lab.state.reported_replicas = None
    lab.save()
    if await _has_leader(lab, name):
        await contents.create_missing(lab)


async def _has_leader(lab: Lab, name: str) -> bool:
    try:
        async with lab.system_client(name) as system:
            answers = await control.ping(system, "JSZ", expect=len(lab.state.nodes), window=1.0)
    except nats.errors.Error:
        return False  # the node has another identity, as before the repair
    return any((answer.get("meta_cluster") or {}).get("leader") for answer in answers.values())


if __name__ == "__main__":
    try:
        asyncio.run(serve(sys.argv[1], Path(sys.argv[2]).name, Path(sys.argv[3])))
    except LabError as error:
        sys.exit(str(error))
