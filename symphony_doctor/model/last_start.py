"""The last start of a node's server: the values that it got, and whether it got them with the present nats.config."""

from __future__ import annotations

import posixpath
import re
from enum import IntEnum
from typing import Final

from symphony_doctor.model.certificate import Port
from symphony_doctor.model.cluster import Node
from symphony_doctor.model.config_values import listener_of
from symphony_doctor.model.configuration import Listen
from symphony_doctor.model.effective import (
    CLUSTER_NAME,
    JETSTREAM,
    OPERATOR,
    RESOLVER_DIR,
    ROUTE_TLS,
    SERVER_NAME,
    STORE_DIR,
    TLS,
    reported_values,
    was_reloaded,
)
from symphony_doctor.model.evidence import Seen
from symphony_doctor.model.identity import Located
from symphony_doctor.model.listeners import ALL_INTERFACES, LOOPBACK_HOSTS
from symphony_doctor.model.log import Log
from symphony_doctor.model.lookup import items_of
from symphony_doctor.model.names import is_server_id
from symphony_doctor.model.units import unit_start

OPEN_FILES: Final = "the open files of the server"

_ROUNDING_SECONDS: Final = 1.0
"""The start of a process can appear this much too early, because the boot time is in whole seconds."""

_ZONE_STEP_SECONDS: Final = 900.0
_MAX_START_SECONDS: Final = 30.0


class Acceptance(IntEnum):
    """How far a server has shown that it accepts the present content of its nats.config."""

    UNKNOWN = 0
    RELOADED = 1
    """it has parsed the file. A reload does not apply every setting, and skips some rules of a start"""
    STARTED = 2


def logged_start(node: Node) -> Log | None:
    """Return the log with the last start of a node's server, if that start came as far as the client port."""
    logs = [log for log in items_of(node.log) if log.started_with and log.started_with.client]
    log = max(logs, key=lambda log: log.started_at or 0.0, default=None)
    if log is None:
        return None
    # nodes with a copied nats.config can write to one file, whose last start is then that of any of them
    configured_name = node.nats_config.value.server_name if isinstance(node.nats_config, Seen) else None
    if configured_name and configured_name.value != log.server_name and configured_name.value in log.former_names:
        return None
    process_started_at = node.instance.value.started_at if isinstance(node.instance, Seen) else None
    if process_started_at is not None and (log.started_at or 0.0) < process_started_at - _ROUNDING_SECONDS:
        return None  # the running server logs somewhere else
    return log


def _is_serving(node: Node) -> bool:
    """Tell whether a node's server has come up. A process alone may be the setup wizard, or be about to fail."""
    if isinstance(node.instance, Seen) and node.instance.value.is_running is False:
        return False  # another server responds at its address
    if any(log.fatal for log in items_of(node.log)):
        return False
    has_open_store = isinstance(node.instance, Seen) and bool(node.instance.value.open_files.store)
    is_listening = has_open_store or "host" in _bound_hosts(node)
    return is_listening or isinstance(node.greeting, Seen) or isinstance(node.server, Seen)


def last_good_start(node: Node) -> float | None:
    """Return when a node's server last started with success; ``None`` if unknown, and for a copy of its files."""
    log = logged_start(node)
    logged_at = log.started_at if log is not None else None
    if not isinstance(node.instance, Seen) and not isinstance(node.pod, Seen):
        return logged_at if log is not None and log.is_original else None
    if not _is_serving(node):
        return logged_at
    if isinstance(node.server, Seen):
        return node.server.value.started_at
    process_started_at = node.instance.value.started_at if isinstance(node.instance, Seen) else None
    if process_started_at is None:
        return logged_at
    # The setup wizard writes the files, and then starts the server in its own process. But a log file has no time zone,
    # so a start that it has whole quarter hours later is that of the process.
    delay = (logged_at or 0.0) - process_started_at
    is_in_other_zone = delay >= _ZONE_STEP_SECONDS and delay % _ZONE_STEP_SECONDS < _MAX_START_SECONDS
    return process_started_at + _ROUNDING_SECONDS if logged_at is None or is_in_other_zone else logged_at


def acceptance(node: Node) -> Acceptance:
    """Tell whether a server has started with its present nats.config and start command, or has reloaded that file.

    Equal digests prove that, and so does a file that is older. Another digest disproves nothing, because Symphony can
    give the server a text that it has made from the file.
    """
    if not isinstance(node.nats_config, Seen) or _has_other_start_command(node):
        return Acceptance.UNKNOWN
    config = node.nats_config.value
    loads: list[tuple[Acceptance, str, float | None]] = [(Acceptance.STARTED, "", last_good_start(node))]
    log = logged_start(node)
    if log is not None and (logged := log.started_with) is not None:
        loads.append((Acceptance.STARTED, logged.digest, None))
        loads.append((Acceptance.RELOADED, logged.reloaded_digest, logged.reloaded_at))
    if isinstance(node.server, Seen) and _is_serving(node):
        server = node.server.value
        if was_reloaded(node):
            loads.append((Acceptance.RELOADED, server.config_digest, server.config_loaded_at))
        else:
            loads.append((Acceptance.STARTED, server.config_digest, None))

    # the times of a copy are those of the copying, or of its origin at that time
    changed_at = config.changed_at if last_good_start(node) is not None else None
    shown = Acceptance.UNKNOWN
    for kind, digest, loaded_at in loads:
        is_older = changed_at is not None and loaded_at is not None and changed_at <= loaded_at
        if is_older or (digest and digest == config.digest):
            shown = max(shown, kind)
    return shown


def _has_other_start_command(node: Node) -> bool:
    """Tell whether the unit of a node starts its server with other options or variables than it runs with."""
    start = unit_start(node)
    if start is None or start.running is None:
        return False
    return start.declared.overrides != start.running.overrides or any(used.is_changed for used in start.variables)


def values_in_use(node: Node) -> dict[str, Located[str]]:
    """Return by key of nats.config the values that a server runs with, or that it had at its last logged start.

    The keys are those of ``values_by_key``. An empty host stands for all interfaces.
    """
    values = _bound_hosts(node)
    if isinstance(node.instance, Seen):
        instance = node.instance.value
        paths = {STORE_DIR: posixpath.dirname(instance.open_files.store), RESOLVER_DIR: instance.accounts_beside_store}
        values |= {key: Located(path, OPEN_FILES) for key, path in paths.items() if path}
    log = logged_start(node)
    if log is not None and (logged := log.started_with) is not None:
        texts = {
            # a server without a name logs its ID instead
            SERVER_NAME: "" if is_server_id(log.server_name) else log.server_name,
            STORE_DIR: posixpath.dirname(logged.store),
            JETSTREAM: "true" if logged.store else "",
            RESOLVER_DIR: logged.resolver_directory,
        }
        values |= {key: Located(text, log.path) for key, text in texts.items() if text}
        for prefix, listener in (("", logged.client), ("websocket.", logged.websocket), ("cluster.", logged.route)):
            values |= _listener_values(prefix, listener, log.path)
    if _is_serving(node):
        values |= _reported_values(node)
    return values


def _bound_hosts(node: Node) -> dict[str, Located[str]]:
    """Return the address to which each port in nats.config is bound on the host of a running server."""
    if not node.has_process or not isinstance(node.nats_config, Seen):
        return {}
    listening = node.instance.get().open_files.listening
    hosts = {}
    for prefix in ("", "websocket.", "cluster."):
        written = listener_of(node.nats_config.value, prefix)
        sockets = [bound for bound in listening if written and bound.port == written.port]
        if written is None or len(sockets) != 1:
            continue
        bound_host = "" if sockets[0].host in ALL_INTERFACES else sockets[0].host or ""
        # a name in the file may resolve to that address
        is_name = re.search("[g-z]", written.host or "", re.IGNORECASE) is not None
        may_be_written = is_name and bound_host and (written.host == "localhost") == (bound_host in LOOPBACK_HOSTS)
        hosts[f"{prefix}host"] = Located(written.host or "" if may_be_written else bound_host, OPEN_FILES)
    return hosts


def _reported_values(node: Node) -> dict[str, Located[str]]:
    """Return the values that a server reports to every client, and to the system account."""
    where = node.server.where if isinstance(node.server, Seen) else node.greeting.where
    # VARZ has the advertised client port, and TLS on the routes is compared with the other nodes, not with a file
    values = {
        key: Located(value, where)
        for key, value in reported_values(node)
        if value and key not in {"port", ROUTE_TLS, OPERATOR}
    }
    if isinstance(node.greeting, Seen):
        greeting = node.greeting.value
        features = {JETSTREAM: greeting.jetstream, TLS: greeting.tls_required}
        values |= {key: Located("true", node.greeting.where) for key, is_on in features.items() if is_on}
        if greeting.server_name == greeting.server_id:
            values[SERVER_NAME] = Located("", where)
    if isinstance(node.server, Seen):
        for prefix, port in (("websocket.", Port.WEBSOCKET), ("cluster.", Port.ROUTE)):
            if listener := node.server.value.listener(port):
                values |= _listener_values(prefix, Listen(listener.host, listener.number, where), where)
        if not node.server.value.cluster_port:
            values.pop("cluster.port", None)
            values.pop(CLUSTER_NAME, None)
    if isinstance(node.jetstream, Seen) and node.jetstream.value.enabled:
        values[JETSTREAM] = Located("true", node.jetstream.where)
        if store := node.jetstream.value.store_dir:
            values[STORE_DIR] = Located(posixpath.dirname(store), node.jetstream.where)
    return values


def _listener_values(prefix: str, listener: Listen | None, where: str) -> dict[str, Located[str]]:
    if listener is None:
        return {}
    host = "" if (listener.host or "") in ALL_INTERFACES else listener.host or ""
    return {f"{prefix}host": Located(host, where), f"{prefix}port": Located(str(listener.port), where)}
