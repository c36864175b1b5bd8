"""The files of a node of a described Symphony: nats.config, symphony.config, and the unit."""

from __future__ import annotations

import base64
import hashlib
import json
import re
from collections.abc import Iterator, Mapping, Sequence
from functools import cache
from typing import Any

from symphony_doctor.lab import layout
from symphony_doctor.lab.identity import LabIdentity, credentials
from symphony_doctor.lab.layout import NodeAddress

from .description import GIGABYTE, MEGABYTE, Symphony

_UNQUOTED = re.compile(r"eyJ[\w.-]+|A[A-Z2-7]{55}|nats-route://\S+|[\d.]+:\d+|node\d|symphony-cluster|full")
"""The values that the specification writes without quotes."""

_shared_credentials = cache(credentials)
"""Each call of ``credentials`` makes another user, but all nodes have one symphony.config."""


def placeholders(
    symphony: Symphony, node: NodeAddress, cluster: Sequence[NodeAddress], identity: LabIdentity
) -> dict[str, Any]:
    """Return the values of a node for the names in braces."""
    peers = [peer for peer in cluster if peer.name != node.name]
    return {
        "configuration": symphony.configuration,
        "data": symphony.data,
        "host": node.name,
        "address": node.host,
        "port": node.client_port,
        "websocket_port": node.websocket_port,
        "route_port": node.route_port,
        "routes": [f"nats-route://{peer.domain_name}:{peer.route_port}" for peer in peers],
        "routes_by_address": [f"nats-route://{peer.host}:{peer.route_port}" for peer in peers],
        "salt": identity.storage_salt,
        "operator_jwt": identity.operator_jwt,
        "system_key": identity.system.key,
        "system_jwt": identity.system.jwt,
        "symphony_key": identity.symphony.key,
        "symphony_jwt": identity.symphony.jwt,
    }


def expanded(value: Any, values: Mapping[str, Any]) -> Any:
    """Return a value with its placeholders replaced. One that stands alone keeps its type."""
    if isinstance(value, list):
        return [expanded(item, values) for item in value]
    if not isinstance(value, str):
        return value
    alone = re.fullmatch(r"\{(\w+)\}", value)
    return values[alone[1]] if alone else value.format_map(values)


def nats_config(symphony: Symphony, values: Mapping[str, Any]) -> str:
    entries = {expanded(key, values): expanded(value, values) for key, value in symphony.file.items()}
    include = ['include "nats.generated.conf"'] if symphony.loading == "include" else []
    return "\n".join((*_lines(_nested(entries)), *include, ""))


def _lines(block: Mapping[str, Any]) -> Iterator[str]:
    for key, value in block.items():
        if isinstance(value, dict):
            yield f"{key} {{"
            yield from (f"  {line}" for line in _lines(value))
            yield "}"
        elif isinstance(value, list):
            yield f"{key}: ["
            yield from ",\n".join(f"  {_literal(item)}" for item in value).splitlines()
            yield "]"
        else:
            yield f"{key}: {_literal(value)}"


def _literal(value: object) -> str:
    if isinstance(value, str) and _UNQUOTED.fullmatch(value):
        return value
    for size, unit in ((GIGABYTE, "GB"), (MEGABYTE, "MB")):
        if isinstance(value, int) and value >= size and value % size == 0:
            return f"{value // size}{unit}"
    return json.dumps(value)


def _nested(entries: Mapping[str, Any]) -> Any:
    """Return the tree of some dotted keys. Numbers are the indexes of a list."""
    tree: dict[str, Any] = {}
    for name in dict.fromkeys(key.partition(".")[0] for key in entries):
        below = {key.partition(".")[2]: value for key, value in entries.items() if key.startswith(f"{name}.")}
        tree[name] = _nested(below) if below else entries[name]
    return [tree[index] for index in sorted(tree)] if all(name.isdigit() for name in tree) else tree


def seeds_of(identity: LabIdentity) -> dict[str, str]:
    """Return the seeds that symphony.config can have, by their roles."""
    return {
        "operator_seed": identity.operator_seed,
        "operator_signing_seed": identity.operator_signing_seed,
        "symphony_seed": identity.symphony.seed,
        "symphony_signing_seed": identity.symphony_signing_seed,
        "system_seed": identity.system.seed,
    }


def written_seed(seed: str, form: str, salt: str) -> str:
    """Return a seed in one of its forms. tests/support/symphony/description.go reads them."""
    raw = base64.b32decode(f"{seed}======")[2:-2]
    kind = "OPERATOR" if seed.startswith("SO") else "ACCOUNT"
    encrypted = bytes(byte ^ mask for byte, mask in zip(raw, hashlib.sha256(salt.encode()).digest(), strict=True))
    return {
        "plain": seed,
        "file": seed,
        "decorated": f"-----BEGIN {kind} NKEY SEED-----\n{seed}\n------END {kind} NKEY SEED------\n",
        "base64": base64.b64encode(seed.encode()).decode(),
        "hex": raw.hex(),
        "encrypted": f"enc:v1:{base64.b64encode(encrypted).decode()}",
    }[form]


def symphony_config(symphony: Symphony, node: NodeAddress, identity: LabIdentity) -> dict[str, str]:
    """Return the texts of symphony.config and of any files with seeds, by their paths below its directory."""
    files = {}
    by_role = {
        "ui_port": node.ui_port,
        "location": symphony.location.format(data=symphony.data),
        "salt": identity.storage_salt,
        "operator_jwt": identity.operator_jwt,
        "symphony_jwt": identity.symphony.jwt,
        "symphony_key": identity.symphony.key,
        "system_jwt": identity.system.jwt,
        "system_credentials": _shared_credentials(identity.system, "system"),
        "tls_cert_file": f"{symphony.configuration}/tls/server.pem",
        "tls_key_file": f"{symphony.configuration}/tls/server-key.pem",
        "tls_ca_file": f"{symphony.configuration}/tls/ca.pem",
    }
    for role, seed in seeds_of(identity).items():
        by_role[role] = written_seed(seed, symphony.seed_form, identity.storage_salt)
        if symphony.seed_form == "file" and role in symphony.places:
            by_role[role] = f"keys/{role}.nk"
            files[by_role[role]] = f"{seed}\n"
    of_lab = json.loads(layout.symphony_config(identity, node.ui_port))
    documented = {section: of_lab[section] for section in ("naming", "oidc", "rbac")}
    described = _nested({place: by_role[role] for role, place in symphony.places.items()})
    return files | {layout.SYMPHONY_CONFIG: json.dumps(documented | described, indent=2) + "\n"}


def unit(symphony: Symphony) -> str:
    arguments = {
        "directory argument": f" serve --config {symphony.configuration}",
        "file argument": f" -c {symphony.configuration}/{layout.SYMPHONY_CONFIG}",
    }
    variable = f" SYMPHONY_CONFIG_DIR={symphony.configuration}" if symphony.found_by == "variable" else ""
    return f"""\
[Service]
Type=exec
User=symphony
WorkingDirectory={symphony.working_directory}
ExecStart={symphony.executable}{arguments.get(symphony.found_by, "")}
Environment=GOMAXPROCS=1{variable}
LogsDirectory=symphony
RuntimeDirectory=symphony
"""
