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
from symphony_doctor.model.configuration import Listen, NatsConfig, SymphonyConfig
from symphony_doctor.model.effective import FileState, file_state, option_for
from symphony_doctor.model.evidence import EvidenceState, Missing, Reason, Seen
from symphony_doctor.model.file_times import is_written_since_start
from symphony_doctor.model.identity import Token
from symphony_doctor.model.last_start import logged_start
from symphony_doctor.model.listeners import ALL_INTERFACES, DEFAULT_UI_PORT
from symphony_doctor.model.log import StartSettings
from symphony_doctor.model.lookup import items_of
from symphony_doctor.model.names import format_address

_SYMPHONY: Final = "symphony.config"
_OPERATOR: Final = "the operator"
_SYMPHONY_ACCOUNT: Final = "the Symphony account"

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
    """Return the ports, TLS, JetStream and JWT directory that a running server uses, but its nats.config has lost.

    A setting is omitted if the command line overrides it, or if the edit makes the node fit the others.
    """
    if not node.is_up or not isinstance(node.nats_config, Seen) or not _may_be_edited(cluster, node):
        return ()
    config = node.nats_config.value
    edits = (*_dropped_listeners(node, config), *_dropped_features(node, config))
    effective_edits = [setting for setting in edits if not _is_overridden(node, setting.block)]
    dropped = [setting for setting in effective_edits if not _is_repair(cluster, node, setting.block)]
    return (*dropped, *_dropped_resolver_directory(node, config))


def _dropped_resolver_directory(node: Node, config: NatsConfig) -> Iterator[DroppedSetting]:
    """Yield the directory of JWTs that a server has logged at its start, if nats.config does not name it any more."""
    start_settings = _logged_start_settings(node)
    directory_in_use = start_settings.resolver_directory if start_settings is not None else ""
    if directory_in_use and not _is_resolver_in(config, directory_in_use):
        yield from _dropped_directory(node, config, directory_in_use)


def lost_at_last_start(node: Node) -> tuple[DroppedSetting, ...]:
    """Return the WebSocket port and the directory of JWTs that a server has lost with its last start, by its log.

    Each counts only while nats.config still has the mistake.
    """
    last_start = _logged_start_settings(node)
    if last_start is None or not isinstance(node.nats_config, Seen):
        return ()
    config = node.nats_config.value
    lost: list[DroppedSetting] = []
    if last_start.websocket is None:
        lost.extend(_former_websocket_port(node, config))
    if last_start.former_resolver_directory and _is_resolver_in(config, last_start.resolver_directory):
        lost.extend(_dropped_directory(node, config, last_start.former_resolver_directory))
    return tuple(lost)


def _former_websocket_port(node: Node, config: NatsConfig) -> Iterator[DroppedSetting]:
    """Yield the last WebSocket port that a server has logged, if its nats.config is known to have no such block."""
    former_ports = [log.websocket_port for log in items_of(node.log) if log.websocket_port]
    has_no_websocket = config.websocket is None and not config.lacking("websocket")
    if former_ports and has_no_websocket:
        yield DroppedSetting("websocket", "websocket.port", str(former_ports[-1]), "", config.path)


def _dropped_from_symphony_config(cluster: Cluster, node: Node) -> Iterator[DroppedSetting]:
    """Yield what a running Symphony would lack at its next start: its whole symphony.config, its UI port, or seeds.

    Symphony reports none of its settings, so their former values are unknown. The port and the seeds count only if
    the file was written since the start, and not by a repair of `fix`. A missing seed does not count if another
    running node has started without it, or if nothing shows that Symphony keeps it readable in this file.
    """
    file = node.symphony_config
    if isinstance(file, Missing) or not file.value.settings:
        if _has_lost_symphony_config(node):
            yield DroppedSetting(_SYMPHONY, _SYMPHONY, in_use="", written="", where=file.where, file=_SYMPHONY)
        return
    if file.value.was_repaired or not is_written_since_start(cluster, node, _SYMPHONY):
        return
    ui_port = file.value.ui_port or DEFAULT_UI_PORT
    if _has_started_with_other_ui_port(cluster, node, ui_port):
        yield DroppedSetting("network", "network.uiport", "", written=str(ui_port), where=file.where, file=_SYMPHONY)
    needless_seeds = _needless_seeds(cluster)
    for owner in _lacking_seeds(cluster, node):
        if owner not in needless_seeds and _had_seeds(cluster, file.value):
            yield DroppedSetting("identity", f"seed of {owner}", "", written="", where=file.where, file=_SYMPHONY)


def _has_lost_symphony_config(node: Node) -> bool:
    """Tell whether a node's symphony.config is empty, absent or unreadable in the directory where the node runs."""
    file = node.symphony_config
    is_unusable = (
        not file.value.settings
        if isinstance(file, Seen)
        else file.state in {EvidenceState.ABSENT, EvidenceState.UNREADABLE}
    )
    is_original_directory = node.has_process or isinstance(node.pod, Seen)
    return is_unusable and is_original_directory


def _has_started_with_other_ui_port(cluster: Cluster, node: Node, written_port: int) -> bool:
    """Tell whether a running Symphony refuses connections on the written UI port, and no node has that port open."""
    is_port_closed = isinstance(node.ui, Missing) and node.ui.reason is Reason.REFUSED
    return is_port_closed and written_port not in _open_ui_ports(cluster)


def _needless_seeds(cluster: Cluster) -> set[str]:
    """Return the owners of the seeds without which a running node has started, which shows that none needs them."""
    unedited = [node for node in cluster.nodes if is_written_since_start(cluster, node, _SYMPHONY) is False]
    return set(chain.from_iterable(_lacking_seeds(cluster, node) for node in unedited if node.is_up))


def _had_seeds(cluster: Cluster, config: SymphonyConfig) -> bool:
    """Tell whether something shows that a symphony.config had the seeds that the specification lists for it.

    Their absence alone shows nothing, because Symphony may keep them in a form that the doctor cannot read. The
    signs are another readable or damaged seed, a file without JWTs, a peer that has seeds, and a failing pod.
    """
    if config.seeds or config.damaged_seeds or not config.has_identity:
        return True
    has_peer_seeds = any(isinstance(file := node.symphony_config, Seen) and file.value.seeds for node in cluster.nodes)
    return has_peer_seeds or any(isinstance(node.pod, Seen) and node.pod.value.waiting for node in cluster.nodes)


def _open_ui_ports(cluster: Cluster) -> set[int]:
    """Return the configured UI ports on which a node responds."""
    files = [node.symphony_config for node in cluster.nodes if isinstance(node.ui, Seen)]
    return {file.value.ui_port or DEFAULT_UI_PORT for file in files if isinstance(file, Seen)}


def _lacking_seeds(cluster: Cluster, node: Node) -> list[str]:
    """Return the owners whose seeds a node's symphony.config lacks: "the operator" and "the Symphony account".

    Any signing key of an operator is enough. The list is empty if the file was not read.
    """
    if not isinstance(node.symphony_config, Seen):
        return []
    keys_with_seed = {seed.public_key for seed in node.symphony_config.value.seeds}
    owners = []
    operators = _operators_of_next_start(node)
    has_operator_seed = any(
        not keys_with_seed.isdisjoint((operator.subject, *operator.signing_keys)) for operator in operators
    )
    if operators and not has_operator_seed:
        owners.append(_OPERATOR)
    account = cluster.symphony_account
    if account is not None and account not in keys_with_seed and not _is_of_other_operator(cluster, account, operators):
        owners.append(_SYMPHONY_ACCOUNT)
    return owners


def _operators_of_next_start(node: Node) -> list[Token]:
    """Return the valid operator JWTs in a node's nats.config. Its running server may have started with others."""
    written_operators = node.nats_config.value.operators if isinstance(node.nats_config, Seen) else ()
    return [located.value for located in written_operators if isinstance(located.value, Token)]


def _is_of_other_operator(cluster: Cluster, key: str, operators: Sequence[Token]) -> bool:
    """Tell whether an account is known not to be signed by any of the ``operators``. Its seed is then of no use."""
    account = cluster.account(key)
    return account is not None and bool(operators) and account.token.issuer not in account_signers(operators)


def _may_be_edited(cluster: Cluster, node: Node) -> bool:
    state = file_state(node)
    if state is FileState.UNKNOWN:
        return bool(is_written_since_start(cluster, node, "nats.config"))
    return state is not FileState.LOADED


def _logged_start_settings(node: Node) -> StartSettings | None:
    """Return what the server has logged at its last start, if it came as far as its client port."""
    log = logged_start(node)
    return log.started_with if log is not None and not log.stopped else None


def _running_listeners(node: Node) -> dict[str, Listen | None]:
    """Return by block of nats.config the address on which a server listens: for clients, WebSocket and routes.

    The addresses come from the log of its start, else from its VARZ report. ``None`` stands for a closed port, and an
    unknown one is omitted.
    """
    if last_start := _logged_start_settings(node):
        return {_CLIENTS: last_start.client, "websocket": last_start.websocket, "cluster": last_start.route}
    if not isinstance(node.server, Seen):
        return {}
    server = node.server.value
    websocket = server.listener(Port.WEBSOCKET)
    listeners = {
        "websocket": Listen(None, websocket.number, "VARZ") if websocket else None,
        "cluster": Listen(None, server.cluster_port, "VARZ") if server.cluster_port else None,
    }
    # with client_advertise, VARZ has that address instead of the one on which the server listens
    settings = node.nats_config.value.settings if isinstance(node.nats_config, Seen) else ()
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
    """Yield a setting for each address on which a server listens, and which its nats.config omits or changes."""
    for block, running in _running_listeners(node).items():
        if running is None:
            continue  # the port is closed already
        if config.lacking(*_listener_keys(block)) is not None:
            continue  # the doctor could not resolve the written address
        written = _written_listener(config, block)
        if written is None:
            yield _omitted_listener(config, block, running)
        else:
            yield from _changed_listener(config, block, running, written)


def _omitted_listener(config: NatsConfig, block: str, running: Listen) -> DroppedSetting:
    """Return what a nats.config lacks to listen on the ``running`` address: the whole ``block``, or one key in it."""
    port_key, _, listen_key = _listener_keys(block)
    has_block = any(setting.key.startswith(f"{block}.") for setting in config.settings)
    if not has_block:
        return DroppedSetting(block, block, _address(running), "", config.path)
    if block == "cluster":
        return DroppedSetting(block, listen_key, _address(running), "", config.path)
    return DroppedSetting(block, port_key, str(running.port), "", config.path)


def _changed_listener(config: NatsConfig, block: str, running: Listen, written: Listen) -> Iterator[DroppedSetting]:
    """Yield the keys of a ``block`` whose ``written`` address no longer covers the ``running`` one.

    That is ``listen`` if the file uses this key. Otherwise ``port`` and ``host`` are compared separately.
    """
    port_key, host_key, listen_key = _listener_keys(block)
    has_other_port = _moves_port(running, written)
    has_other_host = _leaves_host(running, written)
    uses_listen_key = any(setting.key == listen_key for setting in config.settings)
    if uses_listen_key and (has_other_port or has_other_host):
        in_use = _address(replace(running, host=running.host or written.host))
        yield DroppedSetting(block, listen_key, in_use, _address(written), written.where)
        return
    if has_other_port:
        yield DroppedSetting(block, port_key, str(running.port), str(written.port), written.where)
    if has_other_host:
        yield DroppedSetting(block, host_key, running.host or "", written.host or "", written.where)


def _moves_port(running: Listen, written: Listen) -> bool:
    """Tell whether nats.config names another port than the one in use. A negative port, a random one, is ignored."""
    return written.port > 0 and written.port != running.port


def _leaves_host(running: Listen, written: Listen) -> bool:
    """Tell whether the host in use is known, and nats.config names neither that host nor all interfaces."""
    return running.host is not None and (written.host or "") not in {*ALL_INTERFACES, running.host}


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
    """Tell whether the edit of a block in nats.config makes a running node fit the other nodes.

    It does if more servers run with the written value than with this server's present one. The value is the port of a
    listener, or 0 for a listener or a feature that is off. A new route port is a repair, too, if the routes of the
    other nodes have it in place of the present one.
    """
    written_listener = _written_listener(node.nats_config.get(), block) if block in _LISTENER_BLOCKS else None
    written_value = written_listener.port if written_listener else 0
    running_value = _port_or_feature_flag(node, block)
    if block == "cluster":
        ports_in_routes = _ports_in_routes_of_others(cluster, node)
        if str(written_value) in ports_in_routes and str(running_value) not in ports_in_routes:
            return True
    values_in_use = [_port_or_feature_flag(member, block) for member in cluster.nodes if member.is_up]
    return values_in_use.count(written_value) > values_in_use.count(running_value)


def _ports_in_routes_of_others(cluster: Cluster, node: Node) -> set[str]:
    """Return the ports, as text, that the configured routes of all nodes except ``node`` connect to."""
    routes = chain.from_iterable(items_of(other.configured_routes) for other in cluster.nodes if other is not node)
    return {route.address.rpartition(":")[2] for route in routes}


def _port_or_feature_flag(node: Node, block: str) -> int | None:
    """Return the port of a block on a running server, or 1 for a feature; 0 without it, and ``None`` if unknown."""
    if block not in _LISTENER_BLOCKS:
        is_on = _running_features(node).get(block)
        return None if is_on is None else int(is_on)
    listeners = _running_listeners(node)
    if block not in listeners:
        return None
    listener = listeners[block]
    return listener.port if listener else 0
