"""Labs whose servers start with a drawn setting.

A reload or a restart of the shared lab would leave traces, which `why` would report in later trials.
"""

from __future__ import annotations

import asyncio
import json
import re
import tempfile
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import nats.errors

from symphony_doctor.lab import layout
from symphony_doctor.lab.cluster import Lab
from symphony_doctor.lab.errors import LabError

SYSTEM_NODE = "node1"
CLIENT_NODE = "node2"
ADMIN_NODE = "node3"
_START_WITHIN = 5


class RefusedError(Exception):
    """The servers refused a state, or a party other than the client failed in it."""


@asynccontextmanager
async def lab_with(settings: dict[str, Any]) -> AsyncIterator[Lab]:
    """Run a lab with these settings. Limits on clients apply only to the client's node: others must log in."""

    class ConfiguredLab(Lab):
        def start_server(self, node):
            if settings:
                _write_config(self, node.address.name, settings)
            return super().start_server(node)

    with tempfile.TemporaryDirectory(prefix="requests-", ignore_cleanup_errors=True) as folder:
        try:
            async with asyncio.timeout(_START_WITHIN if settings else None):
                lab = await ConfiguredLab.create(Path(folder) / "lab", user_accounts=1)
        except (LabError, nats.errors.Error, OSError) as error:
            raise RefusedError(f"the lab does not start: {error!r}") from error
        async with lab:
            yield lab


def _write_config(lab: Lab, name: str, settings: dict[str, Any]) -> None:
    addresses = tuple(node.address for node in lab.state.nodes)
    text = layout.nats_config(lab.node_state(name).address, addresses, lab.keys.identity)
    for key, value in settings.items():
        if key != "jetstream" and name == CLIENT_NODE:
            text += f"{key}: {json.dumps(value)}\n"
    for key, value in settings.get("jetstream", {}).items():
        text = re.sub(rf"^  {key}: .*\n", "", text, flags=re.MULTILINE)
        text = text.replace("jetstream {\n", f"jetstream {{\n  {key}: {json.dumps(value)}\n")
    layout.write_private(lab.root / name / layout.NATS_CONFIG, text)
