"""Edits of a node's files that take away something that it offers or uses: a port, TLS, JetStream, JWTs or seeds.

One tool can write the same mistake to all nodes, so no peer's file need have the right value. The server has it: in
its reports, its greeting, and the lines of its start. Such an edit can be intended, so only an operator applies it.
"""

from __future__ import annotations

import posixpath
from collections.abc import Iterator, Sequence
from itertools import chain
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from symphony_doctor.model.access import account_signers
from symphony_doctor.model.certificate import Port
from symphony_doctor.model.cluster import Cluster, Node
from symphony_doctor.model.configuration import Listen, NatsConfig
from symphony_doctor.model.effective import FileState, file_state, option_for
from symphony_doctor.model.evidence import Missing, Reason, Seen, State
from symphony_doctor.model.file_times import is_written_since_start
from symphony_doctor.model.identity import Token
from symphony_doctor.model.listeners import ALL_INTERFACES, DEFAULT_UI_PORT
from symphony_doctor.model.log import StartSettings
from symphony_doctor.model.lookup import items_of
from symphony_doctor.model.names import format_address

_SYMPHONY: Final = "symphony.config"

_CLIENTS: Final = ""
"""The block of the client port, which is the top level."""

_LISTENER_BLOCKS: Final = (_CLIENTS, "websocket", "cluster")


class DroppedSetting(Struct, frozen=True):
    """A setting of a ``block`` whose value ``in_use`` a file no longer has. An absent or unknown value is empty."""

    block: str
    key: str
    in_use: str
    written: str
    where: str
    file: str = "nats.config"

    @property
    def is_block(self) -> bool:
        """Tell whether the whole block is missing, or is switched off."""
        return self.key == self.block


def dropped_settings(cluster: Cluster, node: Node) -> tuple[DroppedSetting, ...]:
    """Return what a running node would lose at its next start, because its files were edited.

    An edit that makes a node fit the others is a repair, and is omitted.
    """
    if not node.is_up or not isinstance(node.nats_config, Seen):
        return ()
    return (*dropped_from_nats_config(cluster, node), *_dropped_from_symphony_config(cluster, node))


def dropped_from_nats_config(cluster: Cluster, node: Node) -> tuple[DroppedSetting, ...]:
    """Return those of the ``dropped_settings`` that were in nats.config."""
    if not node.is_up or not isinstance(node.nats_config, Seen) or not _may_be_edited(cluster, node):
        return ()
    config = node.nats_config.value
    edits = (*_dropped_listeners(node, config), *_dropped_features(node, config))
    effective_edits = [setting for setting in edits if not _is_overridden(node, setting.block)]
    dropped = [setting for setting in effective_edits if not _is_repair(cluster, node, setting.block)]
    started = _start_settings(node)
    if started is not None and started.resolver_directory and not _is_resolver_in(config, started.resolver_directory):
        dropped.extend(_dropped_directory(node, config, started.resolver_directory))
    return tuple(dropped)


def lost_at_last_start(node: Node) -> tuple[DroppedSetting, ...]:
    """Return the WebSocket port and the directory of JWTs that a server has lost with its last start, by its log."""
    started = _start_settings(node)
    if started is None or not isinstance(node.nats_config, Seen):
        return ()
    config = node.nats_config.value
    lost = []
    former_ports = [log.websocket_port for log in items_of(node.log) if log.websocket_port]
    if former_ports and started.websocket is None and config.websocket is None and not config.lacking("websocket"):
        lost.append(DroppedSetting("websocket", "websocket.port", str(former_ports[-1]), "", config.path))
    if started.former_resolver_directory and _is_resolver_in(config, started.resolver_directory):
        lost.extend(_dropped_directory(node, config, started.former_resolver_directory))
    return tuple(lost)


def _dropped_from_symphony_config(cluster: Cluster, node: Node) -> Iterator[DroppedSetting]:
    """Yield the whole file, the UI port and the seeds, if Symphony may have started with them and would lack them.

    Symphony reports none of its settings, so their former values are unknown.
    """
    file = node.symphony_config
    if isinstance(file, Missing) or not file.value.settings:
        is_unusable = isinstance(file, Seen) or file.state in {State.ABSENT, State.UNREADABLE}
        if is_unusable and (node.has_process or isinstance(node.pod, Seen)):
            yield DroppedSetting(_SYMPHONY, _SYMPHONY, "", "", file.where, _SYMPHONY)
        return
    if file.value.was_repaired or not is_written_since_start(cluster, node, _SYMPHONY):
        return
    ui_port = file.value.ui_port or DEFAULT_UI_PORT
    is_port_closed = isinstance(node.ui, Missing) and node.ui.reason is Reason.REFUSED
    if is_port_closed and ui_port not in _open_ui_ports(cluster):
        yield DroppedSetting("network", "network.uiport", "", str(ui_port), file.where, _SYMPHONY)
    # a node that has started without a seed shows that it is not needed
    unedited = [other for other in cluster.nodes if is_written_since_start(cluster, other, _SYMPHONY) is False]
    needless = set(chain.from_iterable(_lacking_seeds(cluster, other) for other in unedited if other.is_up))
    for owner in _lacking_seeds(cluster, node):
        if owner not in needless:
            yield DroppedSetting("identity", f"seed of {owner}", "", "", file.where, _SYMPHONY)


def _open_ui_ports(cluster: Cluster) -> set[int]:
    """Return the configured UI ports on which a node responds."""
    files = [node.symphony_config for node in cluster.nodes if isinstance(node.ui, Seen)]
    return {file.value.ui_port or DEFAULT_UI_PORT for file in files if isinstance(file, Seen)}


def _lacking_seeds(cluster: Cluster, node: Node) -> list[str]:
    """Return which of the operator and the Symphony account have no valid seed in the symphony.config of a node."""
    if not isinstance(node.symphony_config, Seen):
        return []
    seeds = {seed.public_key for seed in node.symphony_config.value.seeds}
    lacking = []
    # the operators of the next start; a running server can have others
    written = node.nats_config.value.operators if isinstance(node.nats_config, Seen) else ()
    operators = [located.value for located in written if isinstance(located.value, Token)]
    if operators and all(seeds.isdisjoint((operator.subject, *operator.signing_keys)) for operator in operators):
        lacking.append("the operator")
    account = cluster.symphony_account
    if account is not None and account not in seeds and not _is_of_other_operator(cluster, account, operators):
        lacking.append("the Symphony account")
    return lacking


def _is_of_other_operator(cluster: Cluster, key: str, operators: Sequence[Token]) -> bool:
    """Tell whether an account is known not to be signed by any of the ``operators``. Its seed is then of no use."""
    account = cluster.account(key)
    return account is not None and bool(operators) and account.token.issuer not in account_signers(operators)


def _may_be_edited(cluster: Cluster, node: Node) -> bool:
    state = file_state(node)
    if state is FileState.UNKNOWN:
        return bool(is_written_since_start(cluster, node, "nats.config"))
    return state is not FileState.LOADED


def _start_settings(node: Node) -> StartSettings | None:
    """Return what the server has logged at its last start, if it came as far as its client port."""
    starts = [log for log in items_of(node.log) if log.started_with and log.started_with.client and not log.stopped]
    return max(starts, key=lambda log: log.started_at or 0.0).started_with if starts else None


def _running_listeners(node: Node) -> dict[str, Listen | None]:
    """Return by block the address on which a server listens; ``None`` for a closed port. Unknown ones are omitted."""
    listeners: dict[str, Listen | None] = {}
    if started := _start_settings(node):
        listeners = {_CLIENTS: started.client, "websocket": started.websocket, "cluster": started.route}
    elif isinstance(node.server, Seen):
        server = node.server.value
        websocket = server.listener(Port.WEBSOCKET)
        listeners["websocket"] = Listen(None, websocket.number, "VARZ") if websocket else None
        listeners["cluster"] = Listen(None, server.cluster_port, "VARZ") if server.cluster_port else None
        settings = node.nats_config.value.settings if isinstance(node.nats_config, Seen) else ()
        # VARZ has the advertised address, if there is one
        if all(setting.key != "client_advertise" for setting in settings):
            listeners[_CLIENTS] = Listen(server.client_host, server.client_port, "VARZ")
    return listeners


def _written_listener(config: NatsConfig, block: str) -> Listen | None:
    if block == "cluster":
        return config.cluster.listen if config.cluster else None
    return config.client if block == _CLIENTS else config.websocket


def _listener_keys(block: str) -> tuple[str, str, str]:
    """Return the keys ``port``, ``host`` and ``listen`` of a block."""
    prefix = f"{block}." if block else ""
    return f"{prefix}port", f"{prefix}host", f"{prefix}listen"


def _address(listener: Listen) -> str:
    return format_address(listener.host or "0.0.0.0", listener.port)  # noqa: S104 - a value to show or to write


def _dropped_listeners(node: Node, config: NatsConfig) -> Iterator[DroppedSetting]:
    keys = {setting.key for setting in config.settings}
    for block, running in _running_listeners(node).items():
        port_key, host_key, listen_key = _listener_keys(block)
        if running is None or config.lacking(port_key, host_key, listen_key) is not None:
            continue
        written = _written_listener(config, block)
        if written is None:
            if not any(key.startswith(f"{block}.") for key in keys):
                yield DroppedSetting(block, block, _address(running), "", config.path)
            elif block == "cluster":
                yield DroppedSetting(block, listen_key, _address(running), "", config.path)
            else:
                yield DroppedSetting(block, port_key, str(running.port), "", config.path)
            continue
        # a negative port is a random one
        has_other_port = written.port > 0 and written.port != running.port
        has_other_host = running.host is not None and (written.host or "") not in {*ALL_INTERFACES, running.host}
        if listen_key in keys and (has_other_port or has_other_host):
            in_use = _address(replace(running, host=running.host or written.host))
            yield DroppedSetting(block, listen_key, in_use, _address(written), written.where)
            continue
        if has_other_port:
            yield DroppedSetting(block, port_key, str(running.port), str(written.port), written.where)
        if has_other_host:
            yield DroppedSetting(block, host_key, running.host or "", written.host or "", written.where)


def _running_features(node: Node) -> dict[str, bool]:
    """Return by block whether a server has TLS and JetStream. Every client sees that in its greeting."""
    if not isinstance(node.greeting, Seen):
        return {}
    return {"tls": node.greeting.value.tls_required, "jetstream": node.greeting.value.jetstream}


def _dropped_features(node: Node, config: NatsConfig) -> Iterator[DroppedSetting]:
    written = {"tls": config.has_client_tls, "jetstream": config.jetstream is not None and config.jetstream.enabled}
    for block, is_on in _running_features(node).items():
        if is_on and not written[block] and config.lacking(block) is None:
            yield DroppedSetting(block, block, "on", "", config.path)


def _dropped_directory(node: Node, config: NatsConfig, directory: str) -> Iterator[DroppedSetting]:
    """Yield resolver.dir, with its former ``directory``, if the new one lacks the JWT of an account with streams."""
    written = config.resolver.directory if config.resolver else None
    is_known = isinstance(node.account_files, Seen) or node.account_files.is_absence
    if written is None or not is_known:
        return
    accounts = {file.account for file in items_of(node.account_files)} | {entry.account for entry in config.preload}
    if any(stream.account not in accounts for stream in items_of(node.stream_directories)):
        yield DroppedSetting("resolver", "resolver.dir", directory, written.value, written.where)


def _is_resolver_in(config: NatsConfig, directory: str) -> bool:
    """Tell whether resolver.dir can lead to a directory. A relative one depends on the working directory."""
    written = config.resolver.directory if config.resolver else None
    if written is None:
        return True
    path = posixpath.normpath(written.value)
    return directory == path or directory.endswith(f"/{path.rpartition('../')[2]}")


def _is_overridden(node: Node, block: str) -> bool:
    """Tell whether the command line of a server sets a block, so that nats.config does not matter."""
    keys = _listener_keys(block) if block in _LISTENER_BLOCKS else (f"{block}.enabled",)
    return any(option_for(node, key) for key in keys)


def _is_repair(cluster: Cluster, node: Node, block: str) -> bool:
    """Tell whether more servers run with a block as it is written than as this server does.

    A new route port is a repair, too, if the routes of the other nodes have it in place of the present one.
    """
    written = _written_listener(node.nats_config.get(), block) if block in _LISTENER_BLOCKS else None
    written_port = written.port if written else 0
    running_state = _state_of(node, block)
    if block == "cluster":
        routes = chain.from_iterable(items_of(other.configured_routes) for other in cluster.nodes if other is not node)
        expected_ports = {route.address.rpartition(":")[2] for route in routes}
        if str(written_port) in expected_ports and str(running_state) not in expected_ports:
            return True
    states = [_state_of(other, block) for other in cluster.nodes if other.is_up]
    return states.count(written_port) > states.count(running_state)


def _state_of(node: Node, block: str) -> int | None:
    """Return the port of a block on a running server, or 1 for a feature; 0 without it, and ``None`` if unknown."""
    if block not in _LISTENER_BLOCKS:
        is_on = _running_features(node).get(block)
        return None if is_on is None else int(is_on)
    listeners = _running_listeners(node)
    if block not in listeners:
        return None
    listener = listeners[block]
    return listener.port if listener else 0
