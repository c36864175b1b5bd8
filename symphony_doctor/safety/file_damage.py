"""Damage in the configuration files of a node that its peers can mend, and the peers whose files serve as models."""

from __future__ import annotations

import ipaddress
import re
from collections.abc import Iterable, Iterator, Sequence
from typing import Final

from symphony_doctor.model.cluster import Cluster, Node
from symphony_doctor.model.configuration import Listen, NatsConfig, Setting, SymphonyConfig
from symphony_doctor.model.edits import IDENTITY
from symphony_doctor.model.evidence import Missing, Seen, State
from symphony_doctor.model.identity import Token
from symphony_doctor.model.listeners import FIRST_FREE_PORT
from symphony_doctor.model.steps import DamagedFile
from symphony_doctor.safety.next_start import cannot_start, first_problem

NATS: Final = "nats.config"
SYMPHONY: Final = "symphony.config"

KeyPath = tuple[str, ...]
ALTERNATIVES: Final = (
    ({"listen"}, {"host", "port"}),
    ({"http", "https"}, {"http_port", "https_port"}),
    ({"advertise"}, {"cluster_advertise"}),
)
"""Pairs of ways to set the same thing in one block. A file that uses one way does not lack the other."""
OF_ONE_MACHINE: Final = frozenset({"server_tags", "server_metadata"})
"""Settings that describe a machine, so that no other node's value fits."""

_EMPTY: Final = frozenset({"", '""', "null", "[]", "{}", "secret:empty"})
_NUMERIC_HOST: Final = re.compile(r"[0-9.]+")
_LINE: Final = re.compile(r":(\d+):\d+$")
_SEVERAL: Final = 2


def damage_of(cluster: Cluster, node: Node) -> tuple[DamagedFile, ...]:
    """Return the files of a node that are damaged, each with the peers to derive it from; none if a peer is lacking."""
    found = [damaged for damaged in (_nats_damage(cluster, node), _symphony_damage(cluster, node)) if damaged]
    return tuple(found) if all(damaged.sources for damaged in found) else ()


def is_empty(setting: Setting) -> bool:
    """Tell whether a setting has no value."""
    return setting.shown.strip() in _EMPTY


def is_unusable(evidence: Seen[NatsConfig] | Seen[SymphonyConfig] | Missing) -> bool:
    """Tell whether a file is known to be absent, empty or unparsable. One that only the doctor cannot read is not."""
    if isinstance(evidence, Seen):
        return not evidence.value.settings and not getattr(evidence.value, "unknown", ())
    return evidence.state in {State.ABSENT, State.UNREADABLE}


# --- nats.config -----------------------------------------------------------------------------------------------------


def nats_models(cluster: Cluster, node: Node) -> list[tuple[str, NatsConfig]]:
    """Return the peers whose nats.config is whole, with that file. The oldest is first, since it was edited least."""
    models = [
        (peer.name, peer.nats_config.value)
        for peer in cluster.nodes
        if peer is not node and isinstance(peer.nats_config, Seen) and _is_whole(peer, peer.nats_config.value)
    ]
    return sorted(models, key=lambda model: model[1].written_at or 0.0)


def _is_whole(node: Node, config: NatsConfig) -> bool:
    has_blocks = config.cluster is not None and config.jetstream is not None and config.resolver is not None
    tokens = [*(operator.value for operator in config.operators), *(entry.token for entry in config.preload)]
    has_identity = bool(config.operators) and all(isinstance(it, Token) and it.signature_valid for it in tokens)
    return has_blocks and has_identity and not cannot_start(node) and not _includes_files(config)


def _includes_files(config: NatsConfig) -> bool:
    has_unread = any(unknown.is_block for unknown in config.unknown)
    return has_unread or any(not setting.where.startswith(f"{config.path}:") for setting in config.settings)


def _nats_damage(cluster: Cluster, node: Node) -> DamagedFile | None:
    models = nats_models(cluster, node)
    sources = tuple(name for name, _ in models)
    if is_unusable(node.nats_config):
        return DamagedFile(NATS, sources)
    if not models or not isinstance(node.nats_config, Seen) or _includes_files(node.nats_config.value):
        return None
    own = node.nats_config.value
    configs = [config for _, config in models]
    if _is_whole(node, own) and not _can_overrule(own, configs):
        return None
    faulty = [*_refused_lines(node, own, configs[0]), *map(_line_of, unusable_listeners(node, own, configs))]
    is_damaged = faulty or lacking_keys(own, configs) or _differs_in_identity(own, configs[0])
    return DamagedFile(NATS, sources, tuple(sorted(set(faulty)))) if is_damaged else None


def _can_overrule(own: NatsConfig | SymphonyConfig, models: Sequence[NatsConfig | SymphonyConfig]) -> bool:
    """Tell whether peers are better evidence than a file that works. A single newer file may have the mistake."""
    return len(models) >= _SEVERAL or (own.written_at or 0.0) > (models[0].written_at or 0.0)


def lacking_keys(own: NatsConfig, models: Sequence[NatsConfig]) -> list[KeyPath]:
    """Return the outermost blocks and keys that all models set and a file does not."""
    present = _with_blocks(own.settings) | {unknown.path for unknown in own.unknown}
    shared = set.intersection(*(_with_blocks(model.settings) for model in models))
    lacking = []
    for path in sorted(shared - present):
        siblings = {other[-1] for other in present if other[:-1] == path[:-1]}
        is_outermost = len(path) == 1 or path[:-1] in present
        if is_outermost and path[0] not in OF_ONE_MACHINE and not is_set_otherwise(path[-1], siblings):
            lacking.append(path)
    has_store = own.jetstream is not None and own.jetstream.store_dir is not None
    return [path for path in lacking if not (has_store and path[-1] == "store_dir")]


def is_set_otherwise(key: str, siblings: Iterable[str]) -> bool:
    """Tell whether a block that has the keys ``siblings`` sets in another way what ``key`` would set."""
    present = set(siblings)
    return any((key in one and present & other) or (key in other and present & one) for one, other in ALTERNATIVES)


def _with_blocks(settings: Iterable[Setting]) -> set[KeyPath]:
    """Return the paths of the settings that have a value, and of their blocks. A list counts as one setting."""
    paths: set[KeyPath] = set()
    for setting in settings:
        if is_empty(setting):
            continue
        for length, name in enumerate(setting.path, 1):
            if name.isdecimal():
                break
            paths.add(setting.path[:length])
    return paths


def _refused_lines(node: Node, own: NatsConfig, model: NatsConfig) -> Iterator[int]:
    """Yield the line with which the server refuses to start, if the model has something else there."""
    problem = first_problem(node, own)
    if problem is None:
        return
    line = _line_of(problem.where)
    usual = {(setting.path, setting.shown) for setting in model.settings}
    written = [setting for setting in own.settings if _line_of(setting.where) == line]
    # a certificate is the node's own: the name of another one's does not help
    if all("tls" not in setting.path and (setting.path, setting.shown) not in usual for setting in written):
        if written or problem.message.startswith("unknown field"):
            yield line
        else:
            yield from _differing_lines_of_block(own, model, line)


def _differing_lines_of_block(own: NatsConfig, model: NatsConfig, line: int) -> Iterator[int]:
    """Yield the lines of the resolver block, if it begins at ``line``, whose values differ from the model's."""
    if own.resolver is None or _line_of(own.resolver.where) != line:
        return
    usual = {(setting.path, setting.shown) for setting in model.settings}
    for setting in own.settings:
        if setting.path[0] == "resolver" and setting.path[-1] != "dir" and (setting.path, setting.shown) not in usual:
            yield _line_of(setting.where)


def unusable_listeners(node: Node, own: NatsConfig, models: Sequence[NatsConfig]) -> list[str]:
    """Return the places of the addresses on which a server cannot listen: a malformed host, or a reserved port."""
    places = []
    for block, listen in _listeners(own).items():
        usual = [_listeners(model).get(block) for model in models]
        settings = {setting.path[-1]: setting.where for setting in own.settings if setting.path[:-1] == block}
        if listen.host and _is_malformed(listen.host):
            places.append(settings.get("listen") or settings.get("host", ""))
        is_reserved = 0 < listen.port < FIRST_FREE_PORT and all(it and it.port >= FIRST_FREE_PORT for it in usual)
        if is_reserved and not _has_started_with(node, own):
            places.append(settings.get("listen") or settings.get("port", ""))
    return [place for place in places if place]


def _listeners(config: NatsConfig) -> dict[KeyPath, Listen]:
    route = config.cluster.listen if config.cluster else None
    every = {(): config.client, ("websocket",): config.websocket, ("cluster",): route}
    return {block: listen for block, listen in every.items() if listen is not None}


def _is_malformed(host: str) -> bool:
    """Tell whether a host is neither a name nor an address."""
    if not _NUMERIC_HOST.fullmatch(host):
        return False
    try:
        ipaddress.ip_address(host)
    except ValueError:
        return True
    return False


def _has_started_with(node: Node, config: NatsConfig | SymphonyConfig) -> bool:
    """Tell whether a server may be running with the present file."""
    started_at = node.instance.value.started_at if isinstance(node.instance, Seen) else None
    if node.has_process and started_at is not None and config.written_at is not None:
        # the time of a start is up to a second too early
        return config.written_at <= started_at + 1
    return not node.is_down


def _differs_in_identity(own: NatsConfig, model: NatsConfig) -> bool:
    """Tell whether a file has an identity that is damaged. A JWT that was reissued is valid, and no damage."""
    tokens = [*(operator.value for operator in own.operators), *(entry.token for entry in own.preload)]
    if not all(isinstance(token, Token) and token.signature_valid for token in tokens):
        return True
    own_keys, model_keys = ({it.path for it in config.settings if it.path[0] in IDENTITY} for config in (own, model))
    accounts = [config.system_account.value for config in (own, model) if config.system_account]
    return bool(model_keys - own_keys) or len(set(accounts)) > 1


def _line_of(where: str) -> int:
    found = _LINE.search(where)
    return int(found[1]) if found else 0


# --- symphony.config -------------------------------------------------------------------------------------------------


def has_damaged_identity(cluster: Cluster, node: Node) -> bool:
    """Tell whether the symphony.config of a node lacks a seed or a JWT that all its peers have."""
    models = [config for _, config in _symphony_models(cluster, node)]
    if not models or not isinstance(node.symphony_config, Seen):
        return False
    return bool(set.intersection(*map(_identity_of, models)) - _identity_of(node.symphony_config.value))


def _symphony_damage(cluster: Cluster, node: Node) -> DamagedFile | None:
    models = _symphony_models(cluster, node)
    sources = tuple(name for name, _ in models)
    if is_unusable(node.symphony_config):
        return DamagedFile(SYMPHONY, sources)
    if not models or not isinstance(node.symphony_config, Seen):
        return None
    own = node.symphony_config.value
    configs = [config for _, config in models]
    if own.has_identity and not _has_garbled_key(own, configs) and not _can_overrule(own, configs):
        return None
    shared = set.intersection(*(_with_blocks(config.settings) for config in configs))
    is_damaged = shared - _with_blocks(own.settings) or has_damaged_identity(cluster, node)
    if (port := reserved_ui_port(cluster, node)) is not None:
        return DamagedFile(SYMPHONY, sources, (_line_of(port.where),))
    return DamagedFile(SYMPHONY, sources) if is_damaged else None


def reserved_ui_port(cluster: Cluster, node: Node) -> Setting | None:
    """Return network.uiport of a node if it is below 1024, unlike that of its peers, and may not work."""
    models = [config for _, config in _symphony_models(cluster, node)]
    if not models or not isinstance(node.symphony_config, Seen):
        return None
    own = node.symphony_config.value
    is_usual = any(0 < (model.ui_port or 0) < FIRST_FREE_PORT for model in models)
    if is_usual or not 0 < (own.ui_port or 0) < FIRST_FREE_PORT:
        return None
    is_closed = isinstance(node.ui, Missing) and node.ui.state is State.UNREACHABLE and node.has_process
    return own.setting("network.uiport") if is_closed or not _has_started_with(node, own) else None


def _symphony_models(cluster: Cluster, node: Node) -> list[tuple[str, SymphonyConfig]]:
    configs = _symphony_configs(cluster)
    models = [
        (name, config)
        for name, config in configs.items()
        if name != node.name and config.has_identity and not _has_garbled_key(config, configs.values())
    ]
    return sorted(models, key=lambda model: model[1].written_at or 0.0)


def _symphony_configs(cluster: Cluster) -> dict[str, SymphonyConfig]:
    return {node.name: node.symphony_config.value for node in cluster.nodes if isinstance(node.symphony_config, Seen)}


def valid_key_paths(config: SymphonyConfig) -> set[KeyPath]:
    """Return the settings that have a seed with the right checksum, or a JWT with a valid signature."""
    places = {seed.where for seed in config.seeds}
    places |= {token.where for token in config.tokens if token.value.signature_valid}
    return {setting.path for setting in config.settings if setting.where in places}


def _has_garbled_key(config: SymphonyConfig, others: Iterable[SymphonyConfig]) -> bool:
    """Tell whether a file has other text in a setting where another file has a valid seed or JWT."""
    valid_somewhere = {path for other in others for path in valid_key_paths(other)}
    written = {setting.path for setting in config.settings if not is_empty(setting)}
    return bool((written & valid_somewhere) - valid_key_paths(config))


def _identity_of(config: SymphonyConfig) -> set[str]:
    """Return the public keys of the valid seeds and JWTs in a file."""
    seeds = {f"seed {seed.public_key}" for seed in config.seeds}
    return seeds | {f"JWT {token.value.subject}" for token in config.tokens if token.value.signature_valid}
