"""What runs outranks what the files suggest: each nats.config, completed to what its server gets at the next start.

Symphony embeds its server, so it can set any option that the file lacks, and override any that the file has. A value
that a server got from neither its unchanged file nor its start command is Symphony's. All nodes run the same program,
so what one node shows also holds for a peer that is stopped, or whose file was edited.
"""

from __future__ import annotations

import posixpath
from collections.abc import Mapping, Sequence
from math import inf
from typing import Final, NamedTuple

from msgspec.structs import replace

from symphony_doctor.model.cluster import Node
from symphony_doctor.model.config_values import values_by_key, with_values
from symphony_doctor.model.configuration import (
    SYMPHONY,
    ConfigProblem,
    NatsConfig,
    Setting,
    Stage,
    UnknownSetting,
)
from symphony_doctor.model.effective import (
    JETSTREAM,
    MAX_FILE,
    MAX_MEMORY,
    RESOLVER_DIR,
    ROUTES,
    SERVER_NAME,
    STORE_DIR,
    option_for,
)
from symphony_doctor.model.evidence import Seen
from symphony_doctor.model.identity import Located
from symphony_doctor.model.last_start import (
    OPEN_FILES,
    Acceptance,
    acceptance,
    last_good_start,
    logged_start,
    values_in_use,
)
from symphony_doctor.model.lookup import items_of
from symphony_doctor.model.store_paths import is_default_store, is_same_path
from symphony_doctor.model.units import unit_start

_DEFAULTS: Final = {
    "host": "", "websocket.host": "", "cluster.host": "", SERVER_NAME: "",
    "max_connections": "65536", "max_subscriptions": "0", "max_payload": "1048576", "max_pending": "67108864",
    "max_control_line": "4096", "ping_max": "2", "ping_interval": "120s", "write_deadline": "10s",
    "cluster.pool_size": "3",
}  # fmt: skip
"""What a server takes where nothing sets a key (const.go, opts.go)."""

_FIXED_AT_START: Final = frozenset(
    {SERVER_NAME, STORE_DIR, "host", "port", "websocket.host", "websocket.port", "cluster.host", "cluster.port"}
)
"""A server refuses a reload that changes one of these (reload.go), so a reload shows their origin as a start does."""

_PATHS: Final = frozenset({STORE_DIR, RESOLVER_DIR})


class _Start(NamedTuple):
    """The last start of a node whose nats.config was read."""

    node: Node
    host: str
    """the name of its machine, without the domain; empty if only an address is known"""
    config: NatsConfig
    acceptance: Acceptance
    written: Mapping[str, str]
    in_use: Mapping[str, Located[str]]

    def shows_origin_of(self, key: str) -> bool:
        """Tell whether the server has got this setting with the present file."""
        if self.acceptance is Acceptance.RELOADED:
            return key in _FIXED_AT_START
        return self.acceptance is Acceptance.STARTED

    def uses_written(self, key: str) -> bool:
        """Tell whether the server is known to run with the value in the file."""
        if key not in self.written or key not in self.in_use:
            return False
        written = self.written[key]
        used = self.in_use[key].value
        is_from_open_files = self.in_use[key].where == OPEN_FILES
        if key == STORE_DIR and not is_from_open_files:
            return posixpath.normpath(used) == posixpath.normpath(written)  # a server reports it as it gets it
        if key == STORE_DIR:
            # Open files have their real paths, and follow a store that is moved. So they outrank the file only at the
            # place that the specification gives the store.
            store = self.node.store
            read_path = (store.value.real_path or store.value.path) if isinstance(store, Seen) else ""
            return posixpath.dirname(read_path) == used or not used.endswith("/storage")
        if key == RESOLVER_DIR:
            # the server logs an absolute path, so a relative one counts only if it leads to JWTs
            leads_to_jwts = written.startswith("/") or bool(items_of(self.node.account_files))
            return not is_from_open_files and leads_to_jwts and is_same_path(used, written)
        if key == SERVER_NAME:
            return used in {written, written.partition(" ")[0]}  # a logged name ends at a space
        return used == written

    def disproves(self, problem: ConfigProblem) -> bool:
        """Tell whether the server has passed the step at which this problem would stop it."""
        if any(log.fatal for log in items_of(self.node.log)):
            return False  # a later start has failed, perhaps with another program
        if problem.stage is Stage.PARSING:
            return self.acceptance is not Acceptance.UNKNOWN
        return problem.stage is Stage.STARTING and self.acceptance is Acceptance.STARTED


def with_completed_configs(nodes: Sequence[Node], hosts: Sequence[str]) -> list[Node]:
    """Return the nodes with the values that Symphony sets, and without the problems that a start has disproved.

    ``hosts`` has the name of each node's machine, or an empty string.
    """
    starts = []
    for node, host in zip(nodes, hosts, strict=True):
        if isinstance(node.nats_config, Seen):
            config = node.nats_config.value
            machine = host.partition(".")[0] if host[:1].isalpha() and ":" not in host else ""
            starts.append(_Start(node, machine, config, acceptance(node), values_by_key(config), values_in_use(node)))
    shown_keys = [(start, _keys_shown_by(start, starts)) for start in starts]
    keys_of_any_node = set[str]().union(*(keys for _, keys in shown_keys))
    configs = {}
    for start, own_keys in shown_keys:
        values = {key: start.in_use.get(key) or _found_directory(start.node, key) for key in own_keys}
        for key in keys_of_any_node - own_keys:
            models = [peer for peer, keys in shown_keys if key in keys]
            is_overridden = any(key in model.written for model in models)
            is_in_doubt = not start.shows_origin_of(key) or key not in start.in_use
            if is_in_doubt and (is_overridden or key not in start.written) and not _is_explained(start, key):
                values[key] = start.in_use.get(key) or _value_by_analogy(start, key, models)
        problems = [problem for problem in start.config.problems if not _is_disproved(problem, start, starts, values)]
        config = _with_resolved_variables(replace(start.config, problems=tuple(problems)), start)
        configs[id(start.node)] = _with_values_of_symphony(config, values)
    return [
        replace(node, nats_config=replace(node.nats_config, value=configs[id(node)])) if id(node) in configs else node
        for node in nodes
    ]


def _keys_shown_by(start: _Start, starts: Sequence[_Start]) -> set[str]:
    """Return the settings that the last start of a node shows to be Symphony's."""
    keys = {key for key in start.in_use if start.shows_origin_of(key) and _is_unexpected(start, key)}
    # the server has started although the file lacks what it needs, even if no source has the value
    keys.update(problem.lacks for problem in start.config.problems if problem.lacks and start.disproves(problem))
    if "cluster.port" in keys and ROUTES not in start.written:
        keys.add(ROUTES)
    keys = {key for key in keys if not _is_explained(start, key)}

    def is_left_to_other_files(key: str) -> bool:
        return any(peer.shows_origin_of(key) and peer.uses_written(key) for peer in starts)

    if not start.node.has_process:
        # the start command is unknown, and may have set the value
        keys = {key for key in keys if not is_left_to_other_files(key)}
    if _may_complete_resolver(start) and not is_left_to_other_files(RESOLVER_DIR):
        keys.add(RESOLVER_DIR)
    return keys


def _may_complete_resolver(start: _Start) -> bool:
    """Tell whether Symphony seems to add the resolver's directory, although nats.config has changed since the start.

    The specification prints that block without one. A server refuses such a file, so Symphony must give it another
    text. The server then logs another file, or none. Without the log, the change must be one of the owner or the mode.
    """
    if not any(problem.lacks == RESOLVER_DIR for problem in start.config.problems):
        return False
    log = logged_start(start.node)
    if log is not None and log.started_with is not None and log.started_with.config_file is not None:
        return not log.started_with.config_file.endswith("nats.config")
    last_start = last_good_start(start.node)
    return last_start is not None and (start.config.written_at or inf) <= last_start


def _is_unexpected(start: _Start, key: str) -> bool:
    """Tell whether a server runs with a value that is neither the one in its file nor a default."""
    used = start.in_use[key].value
    if key in start.written:
        # a server spells routes in its own way
        return key != ROUTES and not start.uses_written(key)
    if key == STORE_DIR:
        return not is_default_store(f"{used}/jetstream")
    if key in {MAX_FILE, MAX_MEMORY}:
        # the default is three quarters of what is free, so a round size that is no multiple of three is not one
        return int(used) % 2**20 == 0 and int(used) % 3 != 0
    if key.startswith("jetstream.limits."):
        return False  # the default depends on the version
    is_in_file = any(setting.key in _spellings(key) for setting in start.config.settings)
    if is_in_file and key != JETSTREAM and not key.endswith("host"):
        return False  # the written value cannot be compared, such as a random port
    return used != _DEFAULTS.get(key)


def _is_explained(start: _Start, key: str) -> bool:
    """Tell whether an option of the start command, a variable or an unread include sets a key."""
    unit = unit_start(start.node)
    is_option = option_for(start.node, key) or (unit and any(option.key == key for option in unit.declared.overrides))
    spellings = _spellings(key)
    is_variable = not set(spellings).isdisjoint(start.config.keys_with_variables)
    return bool(is_option) or is_variable or start.config.lacking(*spellings) is not None


def _spellings(key: str) -> tuple[str, ...]:
    """Return the keys of nats.config that can set a value."""
    block, _, name = key.rpartition(".")
    if name in {"host", "port"}:
        return key, f"{block}.listen".removeprefix(".")
    return (key, name) if key == STORE_DIR else (key,)


def _value_by_analogy(start: _Start, key: str, models: Sequence[_Start]) -> Located[str] | None:
    """Return the value that Symphony sets on a node, judging by other nodes; ``None`` if it may be specific to each."""
    node = start.node
    values = set()
    for model in models:
        used = model.in_use.get(key)
        if used is None or key == ROUTES or (key.endswith("host") and used.value):
            continue
        value = used.value
        model_directory = model.node.host_directory
        if key in _PATHS and model_directory and f"{value}/".startswith(f"{model_directory}/"):
            value = f"{node.host_directory}{value.removeprefix(model_directory)}"
        if key == SERVER_NAME and model.host and start.host:
            value = value.replace(model.host, start.host)
        # no two nodes have one name, and two on one machine share neither a directory nor a port
        is_shared_machine = _machine_of(node) == _machine_of(model.node)
        is_exclusive = key == SERVER_NAME or (is_shared_machine and (key in _PATHS or key.endswith("port")))
        if not is_exclusive or value != used.value:
            values.add(value)
    if len(values) == 1:
        return Located(values.pop(), "the other nodes")
    return None if key in start.written else _found_directory(node, key)


def _machine_of(node: Node) -> str:
    return (node.directory or "").removesuffix(node.host_directory or "")


def _found_directory(node: Node, key: str) -> Located[str] | None:
    """Return the directory of the store or the resolver that was found by its content, without a setting."""
    if key == STORE_DIR and isinstance(node.store, Seen) and node.store.value.accounts:
        return Located(posixpath.dirname(node.store.value.path), node.store.where)
    if key == RESOLVER_DIR and isinstance(node.account_files, Seen):
        return Located(node.account_files.where, node.account_files.where)
    return None


def _is_disproved(
    problem: ConfigProblem, start: _Start, starts: Sequence[_Start], set_by_symphony: Mapping[str, object]
) -> bool:
    """Tell whether a server has started despite a problem: that of this node, or another one of the same version."""
    if problem.lacks:
        is_given = start.disproves(problem) and option_for(start.node, problem.lacks) is not None
        return is_given or problem.lacks in set_by_symphony
    if problem.since:
        return False  # it is a matter of the version, which ``ConfigProblem.concerns`` decides
    for other in starts:
        has_same_problem = any(problem.message == theirs.message for theirs in other.config.problems)
        versions = {node.greeting.value.version for node in (start.node, other.node) if isinstance(node.greeting, Seen)}
        if has_same_problem and other.disproves(problem) and len(versions) <= 1:
            return True
    return False


def _with_resolved_variables(config: NatsConfig, start: _Start) -> NatsConfig:
    """Fill in the settings from variables that the doctor cannot see, as far as the running server reports them."""
    if not isinstance(start.node.server, Seen):
        return config
    server = start.node.server.value
    # without the log, the advertised client address is the best evidence
    reported = {"host": server.client_host, "port": str(server.client_port)}
    in_use = {key: Located(value, "VARZ") for key, value in reported.items()} | dict(start.in_use)
    for unresolved in config.unknown:
        written_key = ".".join(unresolved.path)
        keys = [key for key in in_use if written_key in _spellings(key) and key not in {*_PATHS, ROUTES}]
        if unresolved.is_block or not keys:
            continue
        shown = ":".join(in_use[key].value for key in sorted(keys))
        # a listener is unknown as a whole
        block = written_key.removesuffix("listen").removesuffix("host").removesuffix("port")
        keys += [key for key in (f"{block}host", f"{block}port") if key in in_use]
        config = replace(
            with_values(config, {key: in_use[key] for key in keys}),
            settings=(*config.settings, Setting(unresolved.path, shown, unresolved.where)),
            unknown=tuple(other for other in config.unknown if other != unresolved),
        )
    return config


def with_name_of_symphony(config: NatsConfig, name: Located[str]) -> NatsConfig:
    """Return a configuration whose server name, which Symphony sets, has become known."""
    return replace(
        config,
        server_name=name,
        set_by_symphony=(*config.set_by_symphony, Setting((SERVER_NAME,), name.value, name.where)),
        unknown=tuple(setting for setting in config.unknown if setting.path != (SERVER_NAME,)),
    )


def _with_values_of_symphony(config: NatsConfig, values: Mapping[str, Located[str] | None]) -> NatsConfig:
    """Return a configuration with the settings of Symphony. One whose value is ``None`` becomes unknown."""
    if not values:
        return config
    known = {key: located for key, located in values.items() if located is not None}
    config = with_values(config, known)
    paths = {key: tuple(key.split(".")) for key in sorted(values)}
    return replace(
        config,
        pitfalls=tuple(pitfall for pitfall in config.pitfalls if pitfall.key not in values),
        set_by_symphony=tuple(Setting(paths[key], known[key].value, known[key].where) for key in sorted(known)),
        unknown=(
            *config.unknown,
            *(UnknownSetting(path, SYMPHONY, config.path) for key, path in paths.items() if key not in known),
        ),
    )
