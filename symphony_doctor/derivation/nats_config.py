"""The nats.config of a joining node: the primary's identity with the node's names, addresses and paths.

The primary's text is edited in place, so that comments and unknown settings survive.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from msgspec import Struct

from symphony_doctor.formats.nats.edit import EditError, remove_key, set_source, set_value, source_at, spelled
from symphony_doctor.formats.position import FormatError
from symphony_doctor.safety.preflight import NO_PLACEMENT_TAG

_OWN: Final = (
    ("server_name",),
    ("host", "net", "port", "listen", "client_advertise"),
    ("http", "http_port", "https", "https_port", "monitor_port"),
    ("logfile", "log_file"),
    ("pidfile", "pid_file"),
    ("ports_file_dir",),
    ("tls",),
    ("websocket", "ws"),
    ("server_tags",),
)
"""Groups of per-node settings. If a node sets any key of a group, it takes none of that group from the primary."""

_OWN_BELOW: Final = (
    ("jetstream", "store_dir"),
    ("jetstream", "max_mem"),
    ("jetstream", "max_memory_store"),
    ("jetstream", "max_file"),
    ("jetstream", "max_file_store"),
    ("resolver", "dir"),
)
"""Per-node settings inside blocks that otherwise come from the primary."""


class NodeNetwork(Struct, frozen=True):
    """Names and addresses that a node gets. ``None`` leaves a port as it is; ``routes`` are URLs to all others."""

    server_name: str
    cluster_name: str
    route_listen: str
    routes: tuple[str, ...]
    client_port: int | None = None
    websocket_port: int | None = None


_MONITORING: Final = _OWN[2]
_OTHER_PORTS: Final = ("leafnodes", "leaf", "leafnode", "mqtt", "gateway")


def joining_config(
    primary: str,
    own: str | None,
    network: NodeNetwork,
    moved: tuple[str, str],
    file: str,
    *,
    shares_machine: bool = False,
) -> str:
    """Return the nats.config of a joining node. Raises ``EditError`` or ``FormatError``.

    ``own`` is the node's current nats.config. ``moved`` are the directories of the primary and of the node: absolute
    paths in the first are mapped to the second. With ``shares_machine``, the node cannot use the primary's ports.
    """
    text = primary
    if name_variable(text, file):
        # the unit of this node may not set the variable
        text = set_source(text, file, ("server_name",), spelled(network.server_name))
    header = []
    for group in _OWN:
        mine = [(key, source) for key in group if own and (source := source_at(own, file, (key,))) is not None]
        # the primary's tags describe its machine, so they are never copied
        if mine or "server_tags" in group or (shares_machine and group is _MONITORING):
            for key in group:
                text = remove_key(text, file, (key,))
            header += [f"{key}: {source}" for key, source in mine]
    for path in _OWN_BELOW:
        source = _source_below(own, file, path)
        if source is not None:
            text = set_source(text, file, path, source)
    for key in _OTHER_PORTS if shares_machine else ():
        if source_at(text, file, (key,)) is not None:
            raise EditError(f"{key} listens on a port, which two nodes of one machine cannot share")
    text = _rebased("\n".join((*header, text)), file, moved)
    return clustered_config(text, _shared_block(primary, own, file), network, file)


def _shared_block(primary: str, own: str | None, file: str) -> str | None:
    """Return the primary's cluster block with the node's own advertised address and TLS files.

    If the primary has none, return the node's own block without the route credentials of its former cluster.
    """
    shared = source_at(primary, file, ("cluster",))
    mine = source_at(own, file, ("cluster",)) if own else None
    text = f"cluster {shared if shared is not None else mine or '{}'}"
    if shared is None:
        return source_at(remove_key(text, file, ("cluster", "authorization")), file, ("cluster",))
    for key in ("advertise", "cluster_advertise"):
        text = remove_key(text, file, ("cluster", key))
    for key in ("advertise", "cluster_advertise", "tls"):
        source = _source_below(own, file, ("cluster", key))
        if source is not None:
            text = set_source(text, file, ("cluster", key), source)
    return source_at(text, file, ("cluster",))


def _source_below(own: str | None, file: str, path: tuple[str, ...]) -> str | None:
    try:
        return source_at(own, file, path) if own else None
    except EditError:
        return None  # the block is a plain value such as `jetstream: enabled`


def name_variable(text: str, file: str) -> str:
    """Return the variable that is the server_name of a nats.config; empty if there is none, or if that is unclear."""
    try:
        source = source_at(text, file, ("server_name",)) or ""
    except (EditError, FormatError):
        return ""
    return source[1:] if source.startswith("$") else ""


def clustered_config(text: str, block: str | None, network: NodeNetwork, file: str) -> str:
    """Return a nats.config with the name, the ports and the cluster block of a member; ``block`` is its former one."""
    if not name_variable(text, file):
        text = set_value(text, file, ("server_name",), network.server_name)
    if network.client_port is not None:
        text = _with_port(text, file, (), network.client_port)
    if network.websocket_port is not None:
        text = _with_port(text, file, ("websocket",), network.websocket_port)
    block = block if block is not None else source_at(text, file, ("cluster",))
    text = remove_key(text, file, ("cluster",)).rstrip("\n")
    return f"{text}\n\ncluster {_cluster(block, network, file)}\n"


def without_tag(text: str, file: str) -> str:
    """Return a nats.config without ``NO_PLACEMENT_TAG``."""
    tags = source_at(text, file, ("server_tags",))
    if tags is None or NO_PLACEMENT_TAG not in tags:
        return text
    inner = tags[1:-1].replace(spelled(NO_PLACEMENT_TAG), "").strip().strip(",").strip()
    return (
        set_source(text, file, ("server_tags",), f"[ {inner} ]") if inner else remove_key(text, file, ("server_tags",))
    )


def _cluster(block: str | None, network: NodeNetwork, file: str) -> str:
    """Return the text of the cluster block. It keeps the former block's settings except name, address and routes."""
    routes = _routes(network.routes)
    if block is None or block.strip("{} \t\r\n") == "":
        return (
            f"{{\n  name: {spelled(network.cluster_name)}\n  listen: {spelled(network.route_listen)}\n"
            f"  routes: {routes}\n}}"
        )
    text = f"cluster {block}"
    for key in ("host", "net", "port"):
        text = remove_key(text, file, ("cluster", key))
    text = set_source(text, file, ("cluster", "routes"), routes)
    text = set_source(text, file, ("cluster", "listen"), spelled(network.route_listen))
    text = set_source(text, file, ("cluster", "name"), spelled(network.cluster_name))
    return source_at(text, file, ("cluster",)) or ""


def _routes(urls: Iterable[str]) -> str:
    lines = ",\n".join(f"    {spelled(each)}" for each in urls)
    return f"[\n{lines}\n  ]" if lines else "[]"


def _with_port(text: str, file: str, block: tuple[str, ...], port: int) -> str:
    listen = source_at(text, file, (*block, "listen"))
    if listen is None:
        return set_source(text, file, (*block, "port"), str(port))
    host, colon, _ = listen.strip("\"'").rpartition(":")
    return set_source(text, file, (*block, "listen"), spelled(f"{host}{colon}{port}"))


def with_host(text: str, file: str, block: tuple[str, ...], host: str) -> str:
    """Return a nats.config whose client or WebSocket port listens on another host."""
    listen = source_at(text, file, (*block, "listen"))
    if listen is not None:
        return set_source(text, file, (*block, "listen"), spelled(f"{host}:{listen.strip(chr(34)).rpartition(':')[2]}"))
    key = "net" if source_at(text, file, (*block, "net")) is not None else "host"
    return set_source(text, file, (*block, key), spelled(host))


_PATHS: Final = (
    ("logfile",),
    ("log_file",),
    ("pidfile",),
    ("pid_file",),
    ("ports_file_dir",),
    ("jetstream", "store_dir"),
    ("resolver", "dir"),
    ("tls", "cert_file"),
    ("tls", "key_file"),
    ("tls", "ca_file"),
    ("websocket", "tls", "cert_file"),
    ("websocket", "tls", "key_file"),
    ("websocket", "tls", "ca_file"),
)


def _rebased(text: str, file: str, moved: tuple[str, str]) -> str:
    """Map absolute paths in the primary's directory to the node's directory."""
    before, after = moved
    if before == after:
        return text
    for path in _PATHS:
        source = source_at(text, file, path)
        value = source.strip("\"'") if source is not None else ""
        if value == before or value.startswith(f"{before}/"):
            text = set_source(text, file, path, spelled(f"{after}{value.removeprefix(before)}"))
    return text
