"""A deployment tool that writes another identity into the files of running nodes."""

from __future__ import annotations

import json
import time
from collections.abc import Iterable
from pathlib import Path
from tempfile import TemporaryDirectory

from msgspec.structs import replace

from symphony_doctor.formats.nats.nkey import NkeyKind, create_seed
from symphony_doctor.lab import layout
from symphony_doctor.lab.cluster import Lab
from symphony_doctor.lab.identity import LabIdentity, create_identity, sign_operator, sign_system
from symphony_doctor.lab.layout import NodeAddress
from tests.measure.following.entries import NatsConfig

_IDENTITY_KEYS = ("operator", "system_account", "resolver_preload")


def with_new_system_account(identity: LabIdentity) -> LabIdentity:
    """Return the same operator and accounts with another system account."""
    changed = replace(identity, system=replace(identity.system, seed=create_seed(NkeyKind.ACCOUNT)))
    changed = replace(changed, system=replace(changed.system, jwt=sign_system(changed)))
    return replace(changed, operator_jwt=sign_operator(changed))


def with_identity(directory: Path, address: NodeAddress, identity: LabIdentity) -> dict[Path, str]:
    """Return both files of a node directory with an identity. nats.config keeps its other settings."""
    model = NatsConfig(layout.nats_config(address, (address,), identity))
    text = (directory / layout.NATS_CONFIG).read_text()
    for key in _IDENTITY_KEYS:
        text = NatsConfig(text).change("copy", (key,), model)
    with TemporaryDirectory() as folder:
        layout.write_node(Path(folder), address, (address,), identity)
        settings = json.loads((Path(folder) / layout.SYMPHONY_CONFIG).read_text())
    settings["network"] = json.loads((directory / layout.SYMPHONY_CONFIG).read_text())["network"]
    return {directory / layout.NATS_CONFIG: text, directory / layout.SYMPHONY_CONFIG: json.dumps(settings, indent=2)}


def deploy(lab: Lab, nodes: Iterable[str], identity: LabIdentity | None = None) -> dict[Path, str]:
    """Write an identity, by default a new one, into both files of some nodes. Return the former files."""
    identity = identity or create_identity()
    texts = {}
    for node in map(lab.node, nodes):
        texts |= with_identity(node.directory, node, identity)
    return write_later(texts)


def write_later(texts: dict[Path, str]) -> dict[Path, str]:
    """Write files so that they are newer than a server that has just started. Return the former files."""
    former = {file: file.read_text() for file in texts}
    time.sleep(2.5)  # the doctor knows a start only to two seconds
    for file, text in texts.items():
        file.write_text(text)
    return former
