"""The next start of a node: whether its server will start with the present nats.config, and rejoin the cluster."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from msgspec import Struct

from symphony_doctor.model.accounts import Account
from symphony_doctor.model.cluster import Cluster, Node
from symphony_doctor.model.configuration import ConfigProblem, NatsConfig
from symphony_doctor.model.effective import (
    CLUSTER_NAME,
    MEMBERSHIP,
    ROUTE_TLS,
    SERVER_NAME,
    STORE_DIR,
    SYSTEM_ACCOUNT,
    FileState,
    effective_settings,
    file_state,
    option_for,
    written_values,
)
from symphony_doctor.model.evidence import EvidenceState, Missing, Reason, Seen
from symphony_doctor.model.file_times import is_written_since_start
from symphony_doctor.model.identity import Located
from symphony_doctor.model.lookup import items_of
from symphony_doctor.model.server import Greeting, Server
from symphony_doctor.model.store_paths import is_default_store

_UNCHANGEABLE_KEYS: Final = frozenset({SERVER_NAME, CLUSTER_NAME})


def first_problem(node: Node, config: NatsConfig) -> ConfigProblem | None:
    """Return the first problem in a nats.config that keeps the node's server version from starting, if any."""
    # after an upgrade, the running version is not that of the next start
    is_upgraded = isinstance(node.instance, Seen) and node.instance.value.is_program_replaced
    version = node.version.value if isinstance(node.version, Seen) and not is_upgraded else None
    for problem in config.problems:
        if problem.concerns(version):
            return problem
    return None


def cannot_start(node: Node) -> bool:
    """Return whether a server refuses to start with the configuration of its node.

    The causes are an absent or unreadable nats.config, a refused setting, and a missing certificate file.
    """
    if isinstance(node.nats_config, Missing):
        is_unusable = node.nats_config.state in {EvidenceState.ABSENT, EvidenceState.UNREADABLE}
        # a readable symphony.config shows that this is really the directory of a node
        return is_unusable and isinstance(node.symphony_config, Seen)
    return first_problem(node, node.nats_config.value) is not None or bool(missing_certificates(node))


def lacks_jetstream(node: Node) -> bool:
    """Tell whether the nats.config of a node is known not to enable JetStream."""
    if not isinstance(node.nats_config, Seen):
        return False
    config = node.nats_config.value
    return config.lacking("jetstream") is None and (config.jetstream is None or not config.jetstream.enabled)


def has_unusable_system_account(node: Node) -> bool:
    """Tell whether a server refuses to start with the system_account in its nats.config."""
    problems = node.nats_config.value.problems if isinstance(node.nats_config, Seen) else ()
    return any(problem.key == SYSTEM_ACCOUNT for problem in problems)


def missing_certificates(node: Node) -> tuple[str, ...]:
    """Return the certificate files in the node's directory that nats.config names but that do not exist."""
    directory, _, _ = node.nats_config.where.rpartition("/")
    paths = []
    for entry in items_of(node.certificates):
        if entry.live:
            continue  # presented by a port, not read from a file
        is_absent = isinstance(entry.certificate, Missing) and entry.certificate.reason is Reason.NOT_FOUND
        if is_absent and entry.where.startswith(f"{directory}/"):
            paths.append(entry.where)
    return tuple(dict.fromkeys(paths))


class SeparatingSetting(Struct, frozen=True):
    """A setting in nats.config that separates a node from the others at its next start.

    ``running`` is the value that the server still uses, ``written`` the one in the file at ``where``.
    """

    key: str
    running: str
    written: str
    where: str


def separating_settings(cluster: Cluster, node: Node) -> tuple[SeparatingSetting, ...]:
    """Return the edits of nats.config that the server has not loaded, and that separate it from its cluster.

    Changes in the files of all nodes are omitted, because they apply to the whole cluster. The exceptions are the
    cluster name and the server names: after they change, existing streams cannot be scaled (nats-server, PR 7418).
    """
    return (*_changed_settings(cluster, node), *_dropped_store_dir(cluster, node), *_dropped_tls(cluster, node))


def store_in_use(node: Node) -> str:
    """Return the jetstream directory of a running server; empty if it is unknown, or if JetStream is disabled."""
    if isinstance(node.jetstream, Seen):
        return node.jetstream.value.store_dir if node.jetstream.value.enabled else ""
    if not node.is_up:
        return ""
    logged = {log.store_directories[-1] for log in items_of(node.log) if log.store_directories}
    if len(logged) == 1:
        return logged.pop()
    return node.instance.value.open_files.store if isinstance(node.instance, Seen) else ""


def _dropped_store_dir(cluster: Cluster, node: Node) -> Iterator[SeparatingSetting]:
    """Yield store_dir if the server runs with one, and the node's nats.config no longer has it.

    The next start would then use the default store in the temporary directory, without the node's data.
    """
    config = node.configured(STORE_DIR, "store_dir")
    jetstream_block = config.value.jetstream if isinstance(config, Seen) else None
    if jetstream_block is None or not jetstream_block.enabled or jetstream_block.store_dir is not None:
        return
    store = store_in_use(node)
    if not store or is_default_store(store):
        return
    # a command-line option can set the store too, so require a sign that the file once had the setting
    if _file_had_store_dir(cluster, node):
        yield SeparatingSetting(
            STORE_DIR, running=store.removesuffix("/jetstream"), written="not set", where=jetstream_block.where
        )


def _file_had_store_dir(cluster: Cluster, node: Node) -> bool:
    """Tell whether a server seems to have taken its store_dir from a line that its nats.config no longer has.

    One sign is that no command-line option sets store_dir, and the file was edited after the start. The other sign is
    that the files of other nodes have the setting.
    """
    configs = [other.nats_config.value for other in cluster.nodes if isinstance(other.nats_config, Seen)]
    is_edited = option_for(node, STORE_DIR) is None and is_written_since_start(cluster, node, "nats.config")
    is_set_on_other_node = any(other.jetstream and other.jetstream.store_dir for other in configs)
    return is_edited or is_set_on_other_node


def _dropped_tls(cluster: Cluster, node: Node) -> Iterator[SeparatingSetting]:
    """Yield the tls block if the routes of a server use it, a peer has it, and the node's nats.config does not."""
    config = node.configured("tls", ROUTE_TLS)
    runs_with_tls = node.is_up and isinstance(node.route_tls, Seen) and node.route_tls.value
    if not runs_with_tls or not isinstance(config, Seen) or route_tls_key(node):
        return
    if any(route_tls_key(other) == "tls" for other in cluster.nodes):
        yield SeparatingSetting("tls", running="TLS", written="no TLS", where=config.where)


def route_tls_key(node: Node) -> str:
    """Return the block of a node's nats.config from which Symphony takes the TLS of routes; empty if none is known."""
    if not isinstance(node.nats_config, Seen):
        return ""
    config = node.nats_config.value
    if config.cluster is not None and config.cluster.has_tls:
        return ROUTE_TLS
    return "tls" if config.has_client_tls else ""


def _changed_settings(cluster: Cluster, node: Node) -> tuple[SeparatingSetting, ...]:
    """Return the edits in a running node's nats.config that would separate it from the cluster at its next start.

    These are changes of its names, its identity or its route TLS, compared with the values that its server runs with.
    """
    if cluster.size == 1 or not node.is_up or not isinstance(node.nats_config, Seen):
        return ()
    config = node.nats_config.value
    if not isinstance(node.server, Seen):
        # without the server's report, only the names in its greeting can be compared
        return tuple(_separating_differences(config, running=_names_to_keep(cluster, node), other_files=[]))
    if file_state(node) not in {FileState.CHANGED, FileState.NEWER}:
        return ()  # nothing shows that the file was written after the server loaded it
    running_values = _settings_to_keep(cluster, node, node.server.value)
    return tuple(_separating_differences(config, running_values, _settings_of_other_nodes(cluster, node)))


def _settings_of_other_nodes(cluster: Cluster, node: Node) -> list[dict[str, Located[str]]]:
    """Return the settings by key for each other node whose nats.config was read."""
    return [
        dict(written_values(other.nats_config.value))
        for other in cluster.nodes
        if other is not node and isinstance(other.nats_config, Seen)
    ]


def _names_to_keep(cluster: Cluster, node: Node) -> dict[str, str]:
    """Return by key the names of a server that must not change. Every client sees them in the greeting."""
    if not isinstance(node.greeting, Seen):
        return {}
    greeting = node.greeting.value
    names = {} if _needs_new_name(cluster, node, greeting) else {SERVER_NAME: node.peer_name}
    # if the servers already differ, the change in the file may be the repair
    cluster_names = {other.greeting.value.cluster for other in cluster.nodes if isinstance(other.greeting, Seen)}
    is_edited = is_written_since_start(cluster, node, "nats.config")
    if len(cluster_names) == 1 and is_edited and option_for(node, CLUSTER_NAME) is None:
        names[CLUSTER_NAME] = greeting.cluster
    return names


def _settings_to_keep(cluster: Cluster, node: Node, server: Server) -> dict[str, str]:
    """Return by key the values with which a server runs and that an edit of its nats.config must not change.

    These are its server name, unless that is unusable, and the cluster settings on which all servers agree.
    """
    running = _membership_settings(node)
    if _needs_new_name(cluster, node, server):
        del running[SERVER_NAME]
    for other in cluster.nodes:
        if other is node or not isinstance(other.server, Seen):
            continue
        # if the servers already differ, the change in the file may be the repair
        other_values = _membership_settings(other)
        running = {key: value for key, value in running.items() if key == SERVER_NAME or other_values.get(key) == value}
    return running


def _needs_new_name(cluster: Cluster, node: Node, server: Server | Greeting) -> bool:
    """Tell whether a server has the name of another node, or has none and therefore reports its id as its name."""
    if server.server_name == server.server_id:
        return True
    other_names = [other.server_name for other in cluster.nodes if other is not node]
    return any(isinstance(name, Seen) and name.value == server.server_name for name in other_names)


def _separating_differences(
    config: NatsConfig, running: dict[str, str], other_files: list[dict[str, Located[str]]]
) -> Iterator[SeparatingSetting]:
    """Yield the settings of a nats.config that differ from their ``running`` values, and so separate the node.

    ``other_files`` are the settings in the files of the other nodes, as far as they were read. A change that was
    made on all nodes separates none of them. But the server name and the cluster name must never change.
    """
    for key, written in dict(written_values(config)).items():
        running_value = running.get(key)
        if not running_value or running_value == written.value:
            continue
        # Symphony also uses the TLS of the client port for routes. So a file without a TLS block for routes does not
        # prove a change, unless it can be compared with the files of other nodes.
        if key == ROUTE_TLS and config.has_client_tls and not other_files:
            continue
        if key in _UNCHANGEABLE_KEYS or not _is_changed_everywhere(key, running_value, other_files):
            yield SeparatingSetting(key, running=running_value, written=written.value, where=written.where)


def _is_changed_everywhere(key: str, running_value: str, other_files: list[dict[str, Located[str]]]) -> bool:
    """Tell whether files of other nodes were read, and none of them still has the running value of a setting."""
    is_kept_elsewhere = any(key in file and file[key].value == running_value for file in other_files)
    return bool(other_files) and not is_kept_elsewhere


def _membership_settings(node: Node) -> dict[str, str]:
    """Return the value in use of each setting that ties a running server to its cluster."""
    return {key: setting.value for key, setting in effective_settings(node).items() if key in MEMBERSHIP}


def refused_system_account(node: Node) -> Account | None:
    """Return the system account of a node if its JWT there grants JetStream: the server then exits at its start."""
    if not isinstance(node.system_account, Seen):
        return None
    accounts = (account for account in items_of(node.account_claims) if account.key == node.system_account.get())
    return next((account for account in accounts if account.token.grants_jetstream), None)
