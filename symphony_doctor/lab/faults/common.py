"""Functions that faults share: choose a node, edit its files, restart it."""

from __future__ import annotations

import asyncio
import json
from pathlib import Path
from typing import Any

from msgspec import Struct

from symphony_doctor.lab import layout, sample_data
from symphony_doctor.lab.errors import LabError
from symphony_doctor.lab.identity import AccountKeys
from symphony_doctor.lab.layout import NodeAddress
from symphony_doctor.lab.servers import LabServers


class MadeFault(Struct, frozen=True):
    """The outcome of breaking something: what a diagnosis should find."""

    text: str
    nodes: tuple[str, ...] = ()
    account: str | None = None
    stream: str | None = None
    key: str | None = None
    fault: str = ""
    """its name, which ``Fault.make`` adds"""


def stream_fault(owner: AccountKeys, stream: str, text: str, nodes: tuple[str, ...]) -> MadeFault:
    """Describe a fault of a user's stream. ``text`` follows the names of both."""
    return MadeFault(f"{stream} of {owner.name} {text}", nodes, owner.key, stream)


def names(lab: LabServers) -> tuple[str, ...]:
    """All nodes' names, in order."""
    return tuple(state.address.name for state in lab.state.nodes)


def others(lab: LabServers, *excluded: str) -> tuple[str, ...]:
    """All nodes but some."""
    return tuple(name for name in names(lab) if name not in excluded)


def another(lab: LabServers, node: str, named: str | None) -> str:
    """Choose the node at the other end: the named one, or the first that is not `node`."""
    if named == node:
        raise LabError(f"{node} cannot be both nodes")
    return lab.node(named).name if named else others(lab, node)[0]


def user(lab: LabServers, name: str | None) -> AccountKeys:
    """Return the user account with this name or key; the first one if ``name`` is ``None``."""
    for account in lab.keys.users:
        if name in (None, account.name, account.key):
            return account
    raise LabError(f"no user account {name or ''!r} in this lab")


def leader_of(lab: LabServers, answer: dict[str, Any]) -> str:
    """Read a stream's leader in the answer to STREAM.INFO; a lab of one node names none."""
    leader: str | None = answer.get("cluster", {}).get("leader")
    return leader or names(lab)[0]


def addresses(lab: LabServers) -> tuple[NodeAddress, ...]:
    """Give the addresses of all nodes."""
    return tuple(state.address for state in lab.state.nodes)


def jwt_file(lab: LabServers, node: str, key: str) -> Path:
    """Where a node's resolver keeps an account."""
    return lab.node(node).directory / layout.ACCOUNTS / f"{key}.jwt"


def edit_nats_config(lab: LabServers, node: str, old: str, new: str) -> None:
    """Replace one passage of a nats.config."""
    path = lab.node(node).directory / layout.NATS_CONFIG
    text = path.read_text()
    if text.count(old) != 1:
        raise LabError(f"{path}: {old!r} is there {text.count(old)} times, not once")
    layout.write_private(path, text.replace(old, new))


async def reconfigure(lab: LabServers, node: str, old: str, new: str) -> None:
    """Replace one passage of a nats.config, restart its server, and wait until the cluster is healthy with it."""
    edit_nats_config(lab, node, old, new)
    await lab.restart_node(node)
    await sample_data.wait_healthy(lab)


def edit_symphony_config(lab: LabServers, node: str, key: str, value: str | None) -> str:
    """Set one key of a symphony.config, given by its dotted path, and return the new value.

    Without a ``value``, a suffix is added to the old one. Raises ``LabError`` if the key does not exist.
    """
    path = lab.node(node).directory / layout.SYMPHONY_CONFIG
    document: dict[str, Any] = json.loads(path.read_text())
    section: Any = document
    *parents, field = key.split(".")
    for parent in parents:
        section = section.get(parent) if isinstance(section, dict) else None
    if not isinstance(section, dict) or field not in section:
        raise LabError(f"{path}: no key {key}")
    new_value = value if value is not None else f"{section[field]}-changed"
    section[field] = new_value
    layout.write_private(path, json.dumps(document, indent=2) + "\n")
    return new_value


async def stop_all(lab: LabServers, nodes: tuple[str, ...]) -> None:
    """Stop nodes at the same time."""
    await asyncio.gather(*(lab.stop_node(name) for name in nodes))


async def start_all(lab: LabServers, nodes: tuple[str, ...]) -> None:
    """Start nodes at the same time."""
    await asyncio.gather(*(lab.start_node(name) for name in nodes))


async def settle_without(lab: LabServers, name: str) -> None:
    """Wait until the other nodes have settled, if they are a majority."""
    rest = others(lab, name)
    if len(rest) * 2 > len(names(lab)):
        await sample_data.wait_settled(lab, rest)
