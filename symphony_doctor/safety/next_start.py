"""The next start of a node: whether its server will start with the present nats.config, and rejoin the cluster."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from msgspec import Struct

from symphony_doctor.model.certificate import Port
from symphony_doctor.model.cluster import Cluster, Node
from symphony_doctor.model.configuration import ConfigProblem, NatsConfig
from symphony_doctor.model.evidence import Missing, Reason, Seen, State
from symphony_doctor.model.identity import Located, Token
from symphony_doctor.model.lookup import items_of
from symphony_doctor.model.server import Greeting, Server

SERVER_NAME: Final = "server_name"
CLUSTER_NAME: Final = "cluster.name"
ROUTE_TLS: Final = "cluster.tls"
OPERATOR: Final = "operator"
SYSTEM_ACCOUNT: Final = "system_account"
STORE_DIR: Final = "jetstream.store_dir"
_DEFAULT_STORE: Final = "/nats/jetstream"
"""The end of the store's path without store_dir; the temporary directory of the system precedes it."""

_UNCHANGEABLE: Final = frozenset({SERVER_NAME, CLUSTER_NAME})


def configured_system_account(config: NatsConfig) -> str | None:
    """Return the system account that a server gets from its nats.config, or from the operator JWT in it."""
    if config.system_account is not None:
        return config.system_account.value
    if config.lacking("system_account") is not None:
        return None
    return next((system for each in config.operators if (system := getattr(each.value, "system_account", None))), None)


def first_problem(node: Node, config: NatsConfig) -> ConfigProblem | None:
    """Return the first setting with which the server of a node refuses to start."""
    version = node.version.value if isinstance(node.version, Seen) else None
    return next((each for each in config.problems if each.concerns(version)), None)


def cannot_start(node: Node) -> bool:
    """Return whether a server refuses to start with the configuration of its node."""
    config = node.nats_config
    if isinstance(config, Missing):
        return config.state in {State.ABSENT, State.UNREADABLE} and isinstance(node.symphony_config, Seen)
    is_nameless = config.value.server_name is None and config.value.cluster is not None
    is_refused = first_problem(node, config.value) is not None or bool(missing_certificates(node))
    return is_refused or (is_nameless and config.value.jetstream is not None)


def missing_certificates(node: Node) -> tuple[str, ...]:
    """Return the certificate files in the node's directory that nats.config names but that do not exist."""
    directory = node.nats_config.where.rpartition("/")[0]
    entries = items_of(node.certificates)
    return tuple(
        dict.fromkeys(
            entry.where
            for entry in entries
            if not entry.live
            and isinstance(entry.certificate, Missing)
            and entry.certificate.reason is Reason.NOT_FOUND
            and entry.where.startswith(f"{directory}/")
        )
    )


class SeparatingSetting(Struct, frozen=True):
    """A setting in nats.config that separates a node from the others at its next start.

    ``running`` is the value that the server still uses, ``written`` the one in the file at ``where``.
    """

    key: str
    running: str
    written: str
    where: str


def separating_settings(cluster: Cluster, node: Node) -> tuple[SeparatingSetting, ...]:
    """Return the changes that were made after the server loaded nats.config and that separate the node.

    Changes in the files of all nodes are omitted, because they apply to the whole cluster. The exceptions are the
    cluster name and the server names: after they change, existing streams cannot be scaled (nats-server, PR 7418).
    """
    return (*_changed_settings(cluster, node), *_dropped_store_dir(cluster, node))


def store_in_use(node: Node) -> str:
    """Return the store of a running server, as it reports or has last logged it; empty if unknown."""
    if isinstance(node.jetstream, Seen):
        return node.jetstream.value.store_dir if node.jetstream.value.enabled else ""
    logged = [log.store_directories[-1] for log in items_of(node.log) if log.store_directories]
    return logged[0] if node.is_up and len(set(logged)) == 1 else ""


def _dropped_store_dir(cluster: Cluster, node: Node) -> Iterator[SeparatingSetting]:
    """Yield store_dir if the server runs with one, the other nodes set one, and the node's nats.config does not."""
    config = node.configured(STORE_DIR, "store_dir")
    block = config.value.jetstream if isinstance(config, Seen) else None
    if block is None or not block.enabled or block.store_dir is not None:
        return
    blocks = (each.nats_config.value.jetstream for each in cluster.nodes if isinstance(each.nats_config, Seen))
    used = store_in_use(node)
    if used and not used.endswith(_DEFAULT_STORE) and any(other and other.store_dir for other in blocks):
        yield SeparatingSetting(STORE_DIR, used.removesuffix("/jetstream"), "not set", block.where)


def _changed_settings(cluster: Cluster, node: Node) -> tuple[SeparatingSetting, ...]:
    """Return the names, the identity and the TLS of routes, if nats.config differs from the server in them."""
    config = node.nats_config
    server = node.server
    if cluster.size == 1 or not node.is_up or not isinstance(config, Seen):
        return ()
    if not isinstance(server, Seen):
        # every client sees the name of a server
        is_named = isinstance(node.greeting, Seen) and not _is_provisional(cluster, node, node.greeting.value)
        return tuple(_separating(config.value, {SERVER_NAME: node.peer_name} if is_named else {}, []))
    is_loaded = bool(config.value.digest) and config.value.digest == server.value.config_digest
    if is_loaded or (config.value.written_at or 0.0) <= server.value.config_loaded_at:
        return ()
    running = dict(_running(server.value))
    if _is_provisional(cluster, node, server.value):
        del running[SERVER_NAME]
    others = [each for each in cluster.nodes if each is not node]
    for each in others:
        if isinstance(each.server, Seen):
            # if the servers already differ, the change in the file may be the repair
            used = dict(_running(each.server.value))
            running = {key: value for key, value in running.items() if key == SERVER_NAME or used.get(key) == value}
    files = [dict(_written(each.nats_config.value)) for each in others if isinstance(each.nats_config, Seen)]
    return tuple(_separating(config.value, running, files))


def _is_provisional(cluster: Cluster, node: Node, server: Server | Greeting) -> bool:
    """Tell whether a server needs a new name, because its name is its id or another node's name."""
    return server.server_name == server.server_id or any(
        each.server_name.value == server.server_name
        for each in cluster.nodes
        if each is not node and isinstance(each.server_name, Seen)
    )


def _separating(
    config: NatsConfig, running: dict[str, str], others: list[dict[str, Located[str]]]
) -> Iterator[SeparatingSetting]:
    for key, written in _written(config):
        used = running.get(key)
        if not used or used == written.value:
            continue
        # Symphony also encrypts routes if only the client port has TLS
        is_certain = bool(others) or key != ROUTE_TLS or not config.has_client_tls
        differs = key in _UNCHANGEABLE or not others or any(key in each and each[key].value == used for each in others)
        if is_certain and differs:
            yield SeparatingSetting(key, used, written.value, written.where)


def _running(server: Server) -> Iterator[tuple[str, str]]:
    yield SERVER_NAME, server.server_name
    yield CLUSTER_NAME, server.cluster_name
    yield OPERATOR, ", ".join(sorted(server.operator_keys))
    yield SYSTEM_ACCOUNT, server.system_account or ""
    routes = server.listener(Port.ROUTE)
    if routes is not None:
        yield ROUTE_TLS, _tls(is_on=routes.tls)


def _written(config: NatsConfig) -> Iterator[tuple[str, Located[str]]]:
    """Yield the settings that nats.config sets, with their values. Missing and unknown ones are omitted."""
    if config.server_name is not None:
        yield SERVER_NAME, config.server_name
    if config.cluster is not None:
        if config.cluster.name is not None:
            yield CLUSTER_NAME, config.cluster.name
        if config.lacking(ROUTE_TLS, "tls") is None:
            yield ROUTE_TLS, Located(_tls(is_on=config.cluster.has_tls), config.cluster.where)
    operators = [each.value.subject for each in config.operators if isinstance(each.value, Token)]
    if operators and len(operators) == len(config.operators):
        yield OPERATOR, Located(", ".join(sorted(operators)), config.operators[0].where)
    account = configured_system_account(config)
    if account is not None:
        where = config.system_account.where if config.system_account is not None else config.operators[0].where
        yield SYSTEM_ACCOUNT, Located(account, where)


def _tls(*, is_on: bool) -> str:
    return "TLS" if is_on else "no TLS"
