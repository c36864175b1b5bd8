"""Damage in the configuration files of a node that its peers can mend, and the peers whose files serve as models.

A model is the intact file of a peer, from which a damaged file can be derived.
"""

from __future__ import annotations

import ipaddress
import re
from collections.abc import Collection, Iterable, Iterator, Sequence
from typing import Final

from symphony_doctor.model.cluster import Cluster, Node
from symphony_doctor.model.configuration import Listen, NatsConfig, Setting, SymphonyConfig
from symphony_doctor.model.edits import IDENTITY
from symphony_doctor.model.evidence import EvidenceState, Missing, Seen
from symphony_doctor.model.identity import Token
from symphony_doctor.model.listeners import FIRST_FREE_PORT
from symphony_doctor.model.shared_host import taken_ports
from symphony_doctor.model.steps import DamagedFile
from symphony_doctor.model.tls_files import Condition
from symphony_doctor.safety.dropped_settings import dropped_from_nats_config
from symphony_doctor.safety.next_start import cannot_start, first_problem

NATS: Final = "nats.config"
SYMPHONY: Final = "symphony.config"

KeyPath = tuple[str, ...]
ALTERNATIVES: Final = (
    ({"listen"}, {"host", "port"}),
    ({"http", "https"}, {"http_port", "https_port"}),
    ({"advertise"}, {"cluster_advertise", "leafnode_advertise"}),
)
"""Pairs of ways to set the same thing in one block. A file that uses one way does not lack the other."""
OF_ONE_MACHINE: Final = frozenset({"server_tags", "server_metadata"})
"""Settings that describe a machine, so that no other node's value fits."""

_EMPTY: Final = frozenset({"", '""', "null", "[]", "{}", "secret:empty"})
_TLS_PROTECTIONS: Final = frozenset({"tls.cert_file", "tls.key_file", "tls.ca_file", "tls.verify"})
_NUMERIC_HOST: Final = re.compile(r"[0-9.]+")
_LINE: Final = re.compile(r":(\d+):\d+$")
_MIN_PEERS_TO_OVERRULE: Final = 2


def damage_of(cluster: Cluster, node: Node) -> tuple[DamagedFile, ...]:
    """Return the damaged configuration files of a node, each with the peers whose intact files can mend it.

    The result is empty unless all damaged files can be mended in this way.
    """
    files = tuple(file for file in (_nats_damage(cluster, node), _symphony_damage(cluster, node)) if file is not None)
    return files if all(file.sources for file in files) else ()


def is_empty(setting: Setting) -> bool:
    """Tell whether a setting has no value."""
    return setting.shown.strip() in _EMPTY


def is_unusable(evidence: Seen[NatsConfig] | Seen[SymphonyConfig] | Missing) -> bool:
    """Tell whether a configuration file is known to be absent, empty or unreadable, as with a syntax error.

    A file that the doctor merely cannot reach, or has no permission for, does not count.
    """
    if isinstance(evidence, Seen):
        # only a nats.config has parts that the doctor could not resolve
        unresolved = getattr(evidence.value, "unknown", ())
        return not evidence.value.settings and not unresolved
    return evidence.state in {EvidenceState.ABSENT, EvidenceState.UNREADABLE}


def is_not_set_up(node: Node) -> bool:
    """Tell whether a node is known to have no usable nats.config, and no identity in its symphony.config."""
    shows_wizard = isinstance(node.symphony_config, Seen) and not node.symphony_config.value.has_identity
    return is_unusable(node.nats_config) and (shows_wizard or is_unusable(node.symphony_config))


def _written_at(peer_and_config: tuple[str, NatsConfig | SymphonyConfig]) -> float:
    """Return the modification time of the file in a pair of a peer's name and its file; 0 if it is unknown."""
    _, config = peer_and_config
    return config.written_at or 0.0


# --- nats.config -----------------------------------------------------------------------------------------------------


def nats_models(cluster: Cluster, node: Node) -> list[tuple[str, NatsConfig]]:
    """Return the name and the nats.config of each other node whose file is intact, and so can serve as a model.

    The oldest file is first, since it was edited least. A file with weaker TLS than another peer's is not a model,
    nor is one that has lost a setting which its server uses.
    """
    peers = [peer for peer in cluster.nodes if peer is not node and isinstance(peer.nats_config, Seen)]
    models = []
    for peer in _without_weaker_tls(peers):
        config = peer.nats_config.get()
        has_lost_settings = bool(dropped_from_nats_config(cluster, peer))
        if _is_intact(peer, config) and not has_lost_settings:
            models.append((peer.name, config))
    return sorted(models, key=_written_at)


def _without_weaker_tls(nodes: Sequence[Node]) -> Iterator[Node]:
    """Yield the nodes, except those whose nats.config has only a proper subset of another one's TLS protections."""
    protections_per_node = [tls_protections(node.nats_config.get()) for node in nodes]
    for node, protections in zip(nodes, protections_per_node, strict=True):
        if not any(protections < other_protections for other_protections in protections_per_node):
            yield node


def tls_protections(config: NatsConfig) -> set[str]:
    """Return the settings of the tls block that a repair must not remove."""
    enabled = (setting for setting in config.settings if not is_empty(setting) and setting.shown.lower() != "false")
    return {setting.key for setting in enabled} & _TLS_PROTECTIONS


def _is_intact(node: Node, config: NatsConfig) -> bool:
    """Tell whether a nats.config has the main blocks and a valid identity, can start, and includes no other file."""
    if config.cluster is None or config.cluster.listen is None or config.jetstream is None or config.resolver is None:
        return False
    if any(listen.host and _is_malformed(listen.host) for listen in _listeners(config).values()):
        return False
    if not config.operators or not _are_jwts_valid(config):
        return False
    return not cannot_start(node) and not _includes_files(config)


def _are_jwts_valid(config: NatsConfig) -> bool:
    """Tell whether the JWTs of all operators and preloaded accounts are readable and have valid signatures."""
    tokens = [operator.value for operator in config.operators]
    tokens.extend(entry.token for entry in config.preload)
    return all(isinstance(token, Token) and token.signature_valid for token in tokens)


def _includes_files(config: NatsConfig) -> bool:
    """Tell whether a nats.config has settings from another file, or a block that could not be read."""
    has_unread = any(unknown.is_block for unknown in config.unknown)
    return has_unread or any(not setting.where.startswith(f"{config.path}:") for setting in config.settings)


def _nats_damage(cluster: Cluster, node: Node) -> DamagedFile | None:
    """Return the nats.config of a node as a damaged file, if it is unusable or the files of its peers reveal faults.

    The faults are lines that prevent a start, keys that only this file lacks, and a damaged identity. The intact files
    of the peers are the models to compare with.
    """
    models = nats_models(cluster, node)
    peer_names = tuple(name for name, _ in models)
    if is_unusable(node.nats_config):
        return DamagedFile(NATS, peer_names)
    peer_configs = [model for _, model in models]
    if not _is_nats_config_comparable(node, peer_configs):
        return None
    config = node.nats_config.get()
    oldest_peer_config = peer_configs[0]
    faulty_lines = _lines_that_prevent_start(cluster, node, peer_configs)
    if faulty_lines or lacking_keys(config, peer_configs) or _has_damaged_nats_identity(config, oldest_peer_config):
        return DamagedFile(NATS, peer_names, faulty_lines)
    return None


def _is_nats_config_comparable(node: Node, models: Sequence[NatsConfig]) -> bool:
    """Tell whether differences between a node's nats.config and the ``models``, its peers' files, count as damage.

    They do not if the file was not read, or includes other files. If the file looks intact, the mistake could be in a
    model instead, so the models must be the better evidence: several files, or an older one.
    """
    if not models or not isinstance(node.nats_config, Seen) or _includes_files(node.nats_config.value):
        return False
    config = node.nats_config.value
    return not _is_intact(node, config) or _can_overrule(config, models)


def _lines_that_prevent_start(cluster: Cluster, node: Node, models: Sequence[NatsConfig]) -> tuple[int, ...]:
    """Return the numbers of the lines in a node's nats.config that the server refuses, or cannot listen on.

    ``models`` are the intact files of its peers, the oldest first.
    """
    config = node.nats_config.get()
    lines = set(_refused_lines(node, config, models[0]))
    unusable_places = unusable_listeners(node, config, models, taken_ports(node, cluster.nodes))
    lines.update(map(_line_of, unusable_places))
    return tuple(sorted(lines))


def _can_overrule(config: NatsConfig | SymphonyConfig, models: Sequence[NatsConfig | SymphonyConfig]) -> bool:
    """Tell whether the files of peers, the ``models``, are better evidence than a node's file that works.

    Several models are. A single one must be the older file, because the newer one may have the mistake.
    """
    if len(models) >= _MIN_PEERS_TO_OVERRULE:
        return True
    return (config.written_at or 0.0) > (models[0].written_at or 0.0)


def lacking_keys(config: NatsConfig, models: Sequence[NatsConfig]) -> list[KeyPath]:
    """Return the outermost blocks and keys that all ``models``, the files of peers, set and ``config`` does not.

    Omitted are settings that describe one machine, and those that ``config`` sets in another form or place, such as
    ``listen`` for ``port``. A setting whose value the doctor could not resolve counts as set.
    """
    present_paths = _paths_with_blocks(config.settings) | {unknown.path for unknown in config.unknown}
    lacking = []
    for path in sorted(_shared_paths(models) - present_paths):
        block = path[:-1]
        is_outermost = not block or block in present_paths
        describes_one_machine = path[0] in OF_ONE_MACHINE
        if is_outermost and not describes_one_machine and not _has_equivalent(config, path, present_paths):
            lacking.append(path)
    return lacking


def _has_equivalent(config: NatsConfig, path: KeyPath, present_paths: Iterable[KeyPath]) -> bool:
    """Tell whether a file that lacks the key at ``path`` sets the same thing in another form or place.

    ``present_paths`` are the keys that the file has. For example, ``listen`` replaces ``port`` in the same block.
    """
    block = path[:-1]
    key = path[-1]
    if key == "store_dir" and config.jetstream is not None and config.jetstream.store_dir is not None:
        return True
    keys_in_block = {other[-1] for other in present_paths if other[:-1] == block}
    return is_set_otherwise(key, keys_in_block)


def _shared_paths(configs: Sequence[NatsConfig | SymphonyConfig]) -> set[KeyPath]:
    """Return the paths of the settings and blocks that all of these files set."""
    paths_by_file = [_paths_with_blocks(config.settings) for config in configs]
    return set.intersection(*paths_by_file)


def is_set_otherwise(key: str, siblings: Iterable[str]) -> bool:
    """Tell whether the keys of a block, ``siblings``, have an alternative to ``key``, as ``listen`` is to ``port``."""
    present = set(siblings)
    for first_form, second_form in ALTERNATIVES:
        if key in first_form and present & second_form:
            return True
        if key in second_form and present & first_form:
            return True
    return False


def _paths_with_blocks(settings: Iterable[Setting]) -> set[KeyPath]:
    """Return the paths of the settings that have a value, and of their blocks. A list counts as one setting."""
    paths: set[KeyPath] = set()
    for setting in settings:
        if is_empty(setting):
            continue
        for length, name in enumerate(setting.path, 1):
            if name.isdecimal():
                break  # an index into a list
            paths.add(setting.path[:length])
    return paths


def _refused_lines(node: Node, config: NatsConfig, model: NatsConfig) -> Iterator[int]:
    """Yield the line numbers of the first setting that prevents a start, if the peer's file ``model`` can fix it."""
    problem = first_problem(node, config)
    # a setting that only newer servers refuse was written on purpose, and the peers probably have it too
    if problem is None or problem.since:
        return
    line = _line_of(problem.where)
    settings_on_line = [setting for setting in config.settings if _line_of(setting.where) == line]
    if not _can_correct(model, config, settings_on_line):
        return
    if settings_on_line or problem.message.startswith("unknown field"):
        yield line
    else:
        # no setting is on that line, so the problem concerns a block that begins there
        yield from _differing_lines_of_block(config, model, line)


def _can_correct(model: NatsConfig, config: NatsConfig, settings: Sequence[Setting]) -> bool:
    """Tell whether the values in a peer's file, the ``model``, could correct these settings of ``config``.

    They cannot if a setting is the path of a TLS file that exists, or if the model has the same value.
    """
    if any(_names_own_tls_file(config, setting) for setting in settings):
        return False
    model_values = {(setting.path, setting.shown) for setting in model.settings}
    return not any((setting.path, setting.shown) in model_values for setting in settings)


def _names_own_tls_file(config: NatsConfig, setting: Setting) -> bool:
    """Tell whether a setting names a TLS file whose path may differ from that of a peer on purpose."""
    if setting.path[0] != "tls":
        return "tls" in setting.path
    file = config.tls_files.by_setting.get(setting.path[-1]) if config.tls_files else None
    return file is not None and file.condition is not Condition.ABSENT


def _differing_lines_of_block(config: NatsConfig, model: NatsConfig, line: int) -> Iterator[int]:
    """Yield the lines of the resolver block, if it begins at ``line``, whose values differ from the model's.

    ``model`` is the intact file of a peer. ``resolver.dir`` is ignored, because it may differ between nodes.
    """
    if config.resolver is None or _line_of(config.resolver.where) != line:
        return
    model_values = {(setting.path, setting.shown) for setting in model.settings}
    for setting in config.settings:
        is_comparable = setting.path[0] == "resolver" and setting.path[-1] != "dir"
        if is_comparable and (setting.path, setting.shown) not in model_values:
            yield _line_of(setting.where)


def unusable_listeners(
    node: Node, config: NatsConfig, models: Sequence[NatsConfig], taken: Collection[int] = ()
) -> list[str]:
    """Return the ``file:line:column`` of each address in a nats.config that the server cannot listen on.

    Such an address has a malformed host, one of the ports that are ``taken`` on its machine, or a port below 1024.
    The latter needs privileges, which the server may have. So it counts only if all ``models``, the intact files of the
    peers, have a higher port, and the server has not started with this file.
    """
    places = []
    for block, listen in _listeners(config).items():
        if listen.host and _is_malformed(listen.host):
            places.append(_place_of_address_part(config, block, "host"))
        if listen.port in taken:
            places.append(_place_of_address_part(config, block, "port"))
        is_unusually_low = _is_reserved(listen.port) and _all_use_unprivileged_port(models, block)
        if is_unusually_low and not _has_started_with(node, config):
            places.append(_place_of_address_part(config, block, "port"))
    return list(filter(None, places))


def _place_of_address_part(config: NatsConfig, block: KeyPath, key: str) -> str:
    """Return where a block sets its ``host`` or ``port``: in ``listen``, which has both, or in that key; else empty."""
    place_by_key = {setting.path[-1]: setting.where for setting in config.settings if setting.path[:-1] == block}
    return place_by_key.get("listen") or place_by_key.get(key, "")


def _all_use_unprivileged_port(configs: Sequence[NatsConfig], block: KeyPath) -> bool:
    """Tell whether each of the files sets a port of 1024 or above in this block. False if there are no files."""
    listeners = [_listeners(config).get(block) for config in configs]
    return bool(listeners) and all(listen is not None and listen.port >= FIRST_FREE_PORT for listen in listeners)


def _is_reserved(port: int | None) -> bool:
    """Tell whether only a privileged process can listen on a port."""
    return port is not None and 0 < port < FIRST_FREE_PORT


def _listeners(config: NatsConfig) -> dict[KeyPath, Listen]:
    """Return the addresses for clients, WebSocket and routes that a file sets, by the path of their block.

    The address for clients is at the top level, so its path is empty.
    """
    route = config.cluster.listen if config.cluster else None
    listeners = {(): config.client, ("websocket",): config.websocket, ("cluster",): route}
    return {block: listen for block, listen in listeners.items() if listen is not None}


def _is_malformed(host: str) -> bool:
    """Tell whether a host consists of digits and dots, but is not a valid IP address."""
    if not _NUMERIC_HOST.fullmatch(host):
        return False
    try:
        ipaddress.ip_address(host)
    except ValueError:
        return True
    return False


def _has_started_with(node: Node, config: NatsConfig | SymphonyConfig) -> bool:
    """Tell whether a server may be running with the present file, because it started after the last write.

    If one of the two times is unknown, that holds unless the node is known to be down.
    """
    started_at = node.instance.value.started_at if isinstance(node.instance, Seen) else None
    if node.has_process and started_at is not None and config.written_at is not None:
        # the recorded start time can be up to a second earlier than the real one
        return config.written_at <= started_at + 1
    return not node.is_down


def _has_damaged_nats_identity(config: NatsConfig, model: NatsConfig) -> bool:
    """Tell whether the identity in a nats.config is damaged: its operator, system account or preloaded accounts.

    It is if a JWT is invalid, or if ``model``, the intact file of a peer, has further such settings or another system
    account. A JWT that was reissued is valid, and does not count as damage.
    """
    if not _are_jwts_valid(config):
        return True
    lacking_paths = _identity_paths(model) - _identity_paths(config)
    if lacking_paths:
        return True
    if config.system_account is None or model.system_account is None:
        return False
    return config.system_account.value != model.system_account.value


def _identity_paths(config: NatsConfig) -> set[KeyPath]:
    """Return the paths of the settings that make up the identity in a nats.config."""
    return {setting.path for setting in config.settings if setting.path[0] in IDENTITY}


def _line_of(where: str) -> int:
    """Return the line number in a place such as ``nats.config:12:3``; 0 if it has none."""
    match = _LINE.search(where)
    return int(match[1]) if match else 0


# --- symphony.config -------------------------------------------------------------------------------------------------


def has_damaged_identity(cluster: Cluster, node: Node) -> bool:
    """Tell whether the symphony.config of a node lacks a seed or a JWT of all its peers, or misspells its key."""
    intact_peer_configs = [config for _, config in _symphony_models(cluster, node)]
    if not intact_peer_configs or not isinstance(node.symphony_config, Seen):
        return False
    shared_keys = set.intersection(*map(_identity_of, intact_peer_configs))
    shared_paths = set.intersection(*map(valid_key_paths, intact_peer_configs))
    config = node.symphony_config.value
    return not shared_keys <= _identity_of(config) or not shared_paths <= valid_key_paths(config)


def _symphony_damage(cluster: Cluster, node: Node) -> DamagedFile | None:
    """Return the symphony.config of a node as a damaged file, if it is unusable or its peers' files reveal faults.

    The faults are a reserved UI port, and settings, seeds or JWTs that only this file lacks. The intact files of the
    peers are the models to compare with.
    """
    models = _symphony_models(cluster, node)
    peer_names = tuple(name for name, _ in models)
    if is_unusable(node.symphony_config):
        return DamagedFile(SYMPHONY, peer_names)
    peer_configs = [model for _, model in models]
    if not _is_symphony_config_comparable(node, peer_configs):
        return None
    port_setting = reserved_ui_port(cluster, node)
    if port_setting is not None:
        return DamagedFile(SYMPHONY, peer_names, (_line_of(port_setting.where),))
    lacking_paths = _shared_paths(peer_configs) - _paths_with_blocks(node.symphony_config.get().settings)
    if lacking_paths or has_damaged_identity(cluster, node):
        return DamagedFile(SYMPHONY, peer_names)
    return None


def _is_symphony_config_comparable(node: Node, models: Sequence[SymphonyConfig]) -> bool:
    """Tell whether differences between a node's symphony.config and the ``models``, its peers' files, count as damage.

    They do not if the file was not read. If the file looks intact, the mistake could be in a model instead, so the
    models must be the better evidence: several files, or an older one.
    """
    if not models or not isinstance(node.symphony_config, Seen):
        return False
    config = node.symphony_config.value
    is_intact = config.has_identity and not _has_garbled_key(config, models)
    return not is_intact or _can_overrule(config, models)


def reserved_ui_port(cluster: Cluster, node: Node) -> Setting | None:
    """Return the setting network.uiport of a node if it names a privileged port that may not work; else ``None``.

    A port below 1024 needs privileges, which the process may have. So it counts only if no peer uses such a port,
    and nothing shows that it works: the process runs without a reachable UI, or has not started with this file yet.
    """
    peer_configs = [peer_config for _, peer_config in _symphony_models(cluster, node)]
    if not peer_configs or not isinstance(node.symphony_config, Seen):
        return None
    config = node.symphony_config.value
    if not _is_reserved(config.ui_port) or any(_is_reserved(peer_config.ui_port) for peer_config in peer_configs):
        return None
    if _runs_without_ui(node) or not _has_started_with(node, config):
        return config.setting("network.uiport")
    return None


def _runs_without_ui(node: Node) -> bool:
    """Tell whether a node's process runs, but its UI is unreachable."""
    return isinstance(node.ui, Missing) and node.ui.state is EvidenceState.UNREACHABLE and node.has_process


def _symphony_models(cluster: Cluster, node: Node) -> list[tuple[str, SymphonyConfig]]:
    """Return the peers whose symphony.config has an intact identity, with that file. The oldest is first."""
    configs = _symphony_configs(cluster)
    models = [
        (name, config)
        for name, config in configs.items()
        if name != node.name and config.has_identity and not _has_garbled_key(config, configs.values())
    ]
    return sorted(models, key=_written_at)


def _symphony_configs(cluster: Cluster) -> dict[str, SymphonyConfig]:
    """Return each symphony.config that was read, by node name."""
    return {node.name: node.symphony_config.value for node in cluster.nodes if isinstance(node.symphony_config, Seen)}


def valid_key_paths(config: SymphonyConfig) -> set[KeyPath]:
    """Return the settings that have a seed with the right checksum, or a JWT with a valid signature."""
    # the parser keeps only seeds with the right checksum
    places = {seed.where for seed in config.seeds}
    places |= {token.where for token in config.tokens if token.value.signature_valid}
    return {setting.path for setting in config.settings if setting.where in places}


def _has_garbled_key(config: SymphonyConfig, others: Iterable[SymphonyConfig]) -> bool:
    """Tell whether a file has an invalid value in a setting for which one of ``others`` has a valid seed or JWT."""
    valid_somewhere: set[KeyPath] = set()
    for other in others:
        valid_somewhere.update(valid_key_paths(other))
    written = {setting.path for setting in config.settings if not is_empty(setting)}
    should_be_valid = written & valid_somewhere
    return not should_be_valid.issubset(valid_key_paths(config))


def _identity_of(config: SymphonyConfig) -> set[str]:
    """Return a label for each valid seed and JWT in a file, with its kind and public key, for comparing files."""
    seeds = {f"seed {seed.public_key}" for seed in config.seeds}
    return seeds | {f"JWT {token.value.subject}" for token in config.tokens if token.value.signature_valid}
