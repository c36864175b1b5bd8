"""The files of a node, as the product's High Availability page lays them out."""

from __future__ import annotations

import json
import os
from typing import TYPE_CHECKING

from msgspec import Struct

from symphony_doctor.formats.position import FormatError
from symphony_doctor.lab.errors import LabError
from symphony_doctor.lab.ports import HOST
from symphony_doctor.model.identity import Flaw

if TYPE_CHECKING:
    from collections.abc import Sequence
    from pathlib import Path

    from symphony_doctor.lab.identity import LabIdentity

CLUSTER_NAME = "symphony-cluster"
SYMPHONY_CONFIG = "symphony.config"
NATS_CONFIG = "nats.config"
NATS_LOG = "nats.log"
ACCOUNTS = "accounts"
STORAGE = "storage"
RESOLVER_INTERVAL = "2m"


class NodeAddress(Struct, frozen=True):
    """A node, its four ports, and where it is: on which host, and in which network namespace."""

    name: str
    client_port: int
    websocket_port: int
    route_port: int
    ui_port: int
    host: str = HOST
    namespace: str | None = None
    domain_name: str | None = None
    """of its host. A node with one listens on all addresses, has no log file, and routes have its name"""

    @property
    def listen_host(self) -> str:
        """Return the address that the node's ports are bound to."""
        return self.host if self.domain_name is None else "0.0.0.0"  # noqa: S104 - in a network namespace of its own


def write_node(
    directory: Path, node: NodeAddress, cluster: tuple[NodeAddress, ...], identity: LabIdentity, *, tls: bool = False
) -> None:
    """Write what an instance has before its first start."""
    for folder in (directory, directory / ACCOUNTS, directory / STORAGE):
        folder.mkdir(mode=0o700, parents=True, exist_ok=True)
    write_private(directory / SYMPHONY_CONFIG, symphony_config(identity, node.ui_port))
    write_private(directory / NATS_CONFIG, nats_config(node, cluster, identity, tls=tls))


def read_address(directory: Path, name: str) -> NodeAddress:
    """Read the ports of a node from its configuration. Raises ``LabError``."""
    # imported here, because the program that serves the UI ports needs neither
    from symphony_doctor.formats.nats.config import parse  # noqa: PLC0415
    from symphony_doctor.formats.nats.settings import nats_settings  # noqa: PLC0415

    try:
        network = json.loads((directory / SYMPHONY_CONFIG).read_bytes())["network"]
        tree = parse((directory / NATS_CONFIG).read_bytes(), NATS_CONFIG, read_include=_no_include, environment={})
        # only the listeners matter, so no JWT is decoded and no value is shown
        config = nats_settings(tree, NATS_CONFIG, _no_token, _no_token, lambda *_: ("", True))
        route_listener = config.cluster.listen if config.cluster else None
        client = config.client
        websocket = config.websocket
        if client is None or websocket is None:
            raise LabError(f"{directory}: {NATS_CONFIG} has no client and WebSocket port")
        ui_port = int(network["uiport"])
    except (OSError, ValueError, KeyError, FormatError) as error:
        raise LabError(f"{directory}: cannot read the ports of the node: {error}") from None
    route_port = route_listener.port if route_listener else 0
    return NodeAddress(name, client.port, websocket.port, route_port, ui_port, client.host or HOST)


def _no_include(name: str) -> bytes:
    raise OSError(f"{name} is not read")


def _no_token(_: str) -> Flaw:
    return Flaw("", "")


def nats_config(
    node: NodeAddress, cluster: tuple[NodeAddress, ...], identity: LabIdentity, *, tls: bool = False
) -> str:
    """Return the text of a node's nats.config, in the style of the product's High Availability page."""
    routing = _cluster_block(node, cluster, tls=tls) if len(cluster) > 1 else ""
    client_tls = tls_block() if tls else ""
    # a node with a domain name simulates a host of its own, and has no log file
    log = f'logfile: "{NATS_LOG}"\n' if node.domain_name is None else ""
    return f"""\
server_name: {node.name}
host: {node.listen_host}
port: {node.client_port}
{log}{client_tls}
websocket {{
  host: {node.listen_host}
  port: {node.websocket_port}
  no_tls: true
}}

jetstream {{
  store_dir: "{STORAGE}"
  max_mem: 256MB
  max_file: 1GB
}}
{routing}
operator: {identity.operator_jwt}
system_account: {identity.system.key}

resolver {{
  type: full
  dir: "{ACCOUNTS}"
  allow_delete: true
  interval: "{RESOLVER_INTERVAL}"
  timeout: "1.9s"
}}

resolver_preload: {{
  {identity.system.key}: {identity.system.jwt}
  {identity.symphony.key}: {identity.symphony.jwt}
}}
"""


def symphony_config(identity: LabIdentity, ui_port: int) -> str:
    """Return the text of a symphony.config.

    Its keys have the names from the product's documentation. Those of the identity are not public, and are invented.
    """
    document = {
        "naming": {
            "product": "Cirata Symphony",
            "short": "Symphony",
            "byline": "The data orchestration foundation for enterprise AI",
            "support_contact": "support@cirata.com",
        },
        "network": {"uiport": ui_port},
        "oidc": {
            "issuer": "login.example.com/realms/symphony",
            "clientid": "symphony-api",
            "uiclientid": "symphony-ui",
            "clientsecret": f"lab-client-secret-{identity.storage_salt[:12]}",
            "tls_skip_verify": False,
        },
        "rbac": {
            "groups_claim": "groups",
            "default_role": "viewer",
            "admin_group": "symphony-admins",
            "admin_subject": "",
        },
        "identity": {
            "operator": {
                "jwt": identity.operator_jwt,
                "seed": identity.operator_seed,
                "signing_seed": identity.operator_signing_seed,
            },
            "symphony": {
                "jwt": identity.symphony.jwt,
                "seed": identity.symphony.seed,
                "signing_seeds": [identity.symphony_signing_seed],
            },
        },
        "storage": {"location": STORAGE, "salt": identity.storage_salt},
    }
    return json.dumps(document, indent=2) + "\n"


def write_private(path: Path, text: str) -> None:
    """Write a file that only its owner reads, replacing what is there."""
    temporary = path.with_name(f".{path.name}.new")
    temporary.unlink(missing_ok=True)
    descriptor = os.open(temporary, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_NOFOLLOW, 0o600)
    with os.fdopen(descriptor, "w") as file:
        file.write(text)
    temporary.replace(path)


def routes(others: Sequence[NodeAddress]) -> str:
    """List the routes to other nodes, one a line."""
    return ",\n    ".join(f"nats-route://{other.domain_name or other.host}:{other.route_port}" for other in others)


def tls_block(indent: str = "") -> str:
    """Compose the block that turns TLS on; paths count from the node's directory."""
    files = {"cert_file": "server.pem", "key_file": "server-key.pem", "ca_file": "ca.pem"}
    lines = ("tls {", *(f'  {key}: "tls/{file}"' for key, file in files.items()), "}")
    return "".join(f"{indent}{line}\n" for line in lines)


def _cluster_block(node: NodeAddress, cluster: tuple[NodeAddress, ...], *, tls: bool) -> str:
    """Return the cluster block of a node's nats.config, with a route to each other node."""
    # Symphony encrypts routes by itself where the client port has TLS; the plain nats-server needs a block for it
    encrypted = tls_block("  ") if tls else ""
    others = [other for other in cluster if other.name != node.name]
    return f"""
cluster {{
  name: {CLUSTER_NAME}
  listen: {node.listen_host}:{node.route_port}
  routes: [
    {routes(others)}
  ]
{encrypted}}}
"""
