"""Whether the unit of a node starts its server as it runs, and as the units of its peers do.

A difference alone is not a fault, because hosts may be set up differently. It counts if the unit names something that
does not exist, or if it contradicts the node's own files.
"""

from __future__ import annotations

import posixpath
from collections.abc import Iterable, Iterator
from itertools import chain

from msgspec import Struct

from symphony_doctor.model.cluster import Cluster, Node
from symphony_doctor.model.configuration import NatsConfig
from symphony_doctor.model.evidence import Seen
from symphony_doctor.model.instance import Invocation, Override, UnitStart, Variable
from symphony_doctor.model.lookup import items_of, meta_view
from symphony_doctor.model.raft import peer_id
from symphony_doctor.model.shared_host import are_units_of_one_host, store_sharers
from symphony_doctor.model.units import unit_start
from symphony_doctor.safety.node_identity import meta_peers


class UnitFault(Struct, frozen=True):
    """A wrong ``directive`` of a unit. ``problem`` follows the words "The unit", and ``correction`` is imperative."""

    directive: str
    problem: str
    correction: str
    blocks_start: bool = True
    """the server does not start, or does not return to its cluster with its data"""
    precondition: str = ""
    """what must be done before the correction"""


def unit_faults(cluster: Cluster, node: Node) -> tuple[UnitFault, ...]:
    """Return the mistakes in the unit of a node; none if the unit is unknown."""
    start = unit_start(node)
    return tuple(_Review(cluster, node, start).faults()) if start is not None else ()


def unit_obstacle(cluster: Cluster, node: Node) -> str:
    """Return a clause on why a node must not start before a person has corrected its unit; empty if it may."""
    for fault in unit_faults(cluster, node):
        if fault.blocks_start:
            return f"the unit of {node.name} {fault.problem}"
    return ""


class _Review:
    """A unit with its witnesses: the units of the peers, and the server from before the last edit."""

    def __init__(self, cluster: Cluster, node: Node, start: UnitStart) -> None:
        self._cluster = cluster
        self._node = node
        self._start = start
        self._unit = start.declared
        self._config = node.nats_config.value if isinstance(node.nats_config, Seen) else None
        self._peers = [peer for other in cluster.nodes if other is not node and (peer := unit_start(other))]
        is_former = start.is_edited and start.outside_process is None and node.is_up
        self._former = start.running if is_former else None
        self._witnesses: list[Invocation] = [peer.declared for peer in self._peers]
        if not self._peers and self._former is not None:
            self._witnesses = [self._former]

    @property
    def _lacks_config(self) -> bool:
        """Tell whether the node has no nats.config, or only the one that a join plans for it."""
        return self._config is None or self._config.path in self._start.absent_paths

    def faults(self) -> Iterator[UnitFault]:
        yield from self._command()
        yield from self._user()
        yield from self._working_directory()
        yield from self._directory_of_neighbor()
        for override in self._unit.overrides:
            yield from self._override(override)
        for variable in self._start.variables:
            yield from self._variable(variable)

    def _command(self) -> Iterator[UnitFault]:
        unit = self._unit
        program = _agreed(witness.program for witness in self._witnesses)
        others_name_config = bool(self._witnesses) and all(witness.config for witness in self._witnesses)
        config = posixpath.join(self._node.host_directory or "", "nats.config")
        if not unit.program:
            command = f"{program} -c {config}" if program and others_name_config else "the command of Symphony"
            yield UnitFault("ExecStart", "has no ExecStart", f"set ExecStart to {command}")
        elif unit.program in self._start.absent_paths:
            correction = f"set the program in ExecStart to {program or 'that of Symphony'}"
            if program == unit.program:
                correction = f"correct the program in ExecStart, or install {program} again"
            yield UnitFault("ExecStart", f"runs {unit.program}, which does not exist", correction)
        elif self._start.starts_other_node:
            directory = posixpath.dirname(unit.config) or unit.working_directory
            problem = f"reads the configuration in {directory}, not its own"
            yield UnitFault("ExecStart", problem, f"use -c {config} in ExecStart")
        elif self._lacks_config:
            return  # the node has lost its file, and the unit may be right
        elif unit.config in self._start.absent_paths:
            yield UnitFault("ExecStart", f"reads {unit.config}, which does not exist", f"use -c {config} in ExecStart")
        elif not unit.config and others_name_config and not self._works_with("config"):
            yield UnitFault("ExecStart", "does not name nats.config", f"use -c {config} in ExecStart")

    def _works_with(self, field: str) -> bool:
        """Tell whether the server is up, and was started with the unit's present value of a field of ``Invocation``."""
        running = self._start.running
        if running is None or not self._node.is_up:
            return False
        is_from_unit = self._former is None and self._start.outside_process is None
        return is_from_unit or getattr(running, field) == getattr(self._unit, field)

    def _user(self) -> Iterator[UnitFault]:
        user = self._unit.user
        owner = self._start.data_owner
        if owner in {"", "root", user}:
            return
        correction = f"set User={owner}"
        if not self._start.is_user_listed and not self._works_with("user"):
            yield UnitFault("User", f"names the user {user}, which is not in /etc/passwd", correction)
        elif owner == _agreed(witness.user for witness in self._witnesses):
            blocks_start = user != "root" and not self._works_with("user")
            yield UnitFault("User", f"runs Symphony as {user} instead of {owner}", correction, blocks_start)

    def _working_directory(self) -> Iterator[UnitFault]:
        directory = self._unit.working_directory
        with_data = self._start.data_directories
        usual = _agreed(witness.working_directory for witness in self._witnesses)
        expected = usual if usual in with_data else next(iter(with_data), usual)
        correction = f"set WorkingDirectory={expected}"
        if directory in self._start.absent_paths:
            if self._lacks_config and expected in {"", directory}:
                return  # a blank machine gets the directory with its files
            if expected in {"", directory}:
                correction = f"correct WorkingDirectory, or mount or create {directory}"
            yield UnitFault("WorkingDirectory", f"works in {directory}, which does not exist", correction)
            return
        if not _has_relative_data(self._config) or self._works_with("working_directory"):
            return
        if directory in with_data and not self._was_edited_to_leave(usual):
            return
        # Symphony may resolve relative paths itself, so something must show that the directory matters
        if usual in with_data or (with_data and self._depends_on_directory()):
            yield UnitFault("WorkingDirectory", f"works in {directory}, but its data is in {expected}", correction)
        elif directory == "/" and self._peers and self._depends_on_directory():
            correction = "set WorkingDirectory to the directory with its accounts and storage"
            yield UnitFault("WorkingDirectory", "works in /, but its peers work in their data directories", correction)

    def _was_edited_to_leave(self, usual: str) -> bool:
        """Tell whether the server still works in the ``usual`` directory of its peers, but its next start will not."""
        return bool(self._peers) and self._former is not None and self._former.working_directory == usual

    def _directory_of_neighbor(self) -> Iterator[UnitFault]:
        """Yield a fault if the unit works in the data directory of another node, and its own data is elsewhere."""
        directory = self._unit.working_directory
        own = [path for path in self._start.data_directories if path != directory]
        if not own or directory not in self._start.data_directories:
            return
        for other in self._cluster.nodes:
            theirs = unit_start(other)
            if theirs is None or not are_units_of_one_host(self._node, other):
                continue
            is_theirs = theirs.declared.working_directory == directory and own[0] not in theirs.data_directories
            # nodes may work in one directory if each has its own store_dir
            shares_store = store_sharers(self._node, (other,)) or _will_share_store(self._node, other)
            has_their_store = _has_relative_data(self._config) and shares_store
            if is_theirs and (self._config is None or has_their_store):
                correction = f"set WorkingDirectory={own[0]}"
                stop = f"Stop {self._node.name} at once: two servers destroy one store"
                precondition = stop if self._works_with("working_directory") else ""
                problem = f"works in {directory}, with the data of {other.name}"
                yield UnitFault("WorkingDirectory", problem, correction, precondition=precondition)

    def _depends_on_directory(self) -> bool:
        """Tell whether each peer works in its own data directory. Without peers, the log must show a relative store."""
        if self._peers:
            return all(peer.declared.working_directory in peer.data_directories for peer in self._peers)
        stores = [log.store_directories[-1] for log in items_of(self._node.log) if log.store_directories]
        return any(not store.startswith("/") for store in stores)

    def _override(self, override: Override) -> Iterator[UnitFault]:
        written = _written(self._config, override.key)
        values = {written, override.value}
        if override.key == "jetstream.store_dir":
            values = {posixpath.normpath(posixpath.join(self._unit.working_directory, path)) for path in values}
        if not written or len(values) == 1 or self._cluster.size == 1:
            return
        of_peers = chain.from_iterable(peer.declared.overrides for peer in self._peers)
        if any(other.key == override.key for other in of_peers):
            return  # this cluster is set up that way
        if override.key == "server_name" and self._server_name(override.value) == override.value:
            return  # without the option, the server would leave its cluster
        argument = f"{override.option} {override.value}"
        correction = f"remove {argument} from ExecStart"
        is_alone = any(override not in witness.overrides for witness in self._witnesses)
        if not is_alone:
            correction += ", unless the units of the other nodes have that option too"
        problem = f"passes {argument}, but {override.key} is {written} in nats.config"
        yield UnitFault("ExecStart", problem, correction, blocks_start=is_alone)

    def _variable(self, variable: Variable) -> Iterator[UnitFault]:
        name = variable.name
        expected = self._server_name(variable.value) if variable.key == "server_name" else ""
        correction = f"set Environment={name}={expected}" if expected else f"set {name} with Environment="
        if variable.is_set:
            # the doctor does not resolve every specifier, such as %H
            if expected not in {"", variable.value} and "%" not in variable.value:
                problem = f"sets {name} to {variable.value}, but the cluster knows this server as {expected}"
                yield UnitFault("Environment", problem, correction)
        elif self._must_set(variable):
            yield UnitFault("Environment", f"does not set {name}, which nats.config uses", correction)

    def _must_set(self, variable: Variable) -> bool:
        """Tell whether a variable has to come from the unit. systemd sets some itself, and nats.config may be wrong."""
        had_it = variable.is_changed
        if had_it and not self._start.is_edited and self._start.outside_process is None:
            return False
        of_peers = chain.from_iterable(peer.variables for peer in self._peers)
        elsewhere = [other.is_set for other in of_peers if other.name == variable.name]
        if elsewhere:
            return any(elsewhere)
        return had_it or (self._node.is_down and not self._peers)

    def _server_name(self, declared: str) -> str:
        """Return the node's name in the meta group; empty if no candidate is a peer that no other node claims."""
        peers = set(meta_peers(self._cluster))
        peers.update(peer_id(view.leader) for view in map(meta_view, self._cluster.nodes) if view is not None)
        peers -= {peer_id(other.peer_name) for other in self._cluster.nodes if other is not self._node}
        # a server that has joined under a new name keeps it: it has deleted its replicas, and the quorum needs it
        candidates = (declared, self._node.peer_name, self._start.host.partition(".")[0])
        return next((name for name in candidates if name and peer_id(name) in peers), "")


def _will_share_store(node: Node, other: Node) -> bool:
    """Tell whether two units lead to one store. A running server still uses the store from before an edit."""
    own = _next_store(node)
    # a damaged nats.config of the other node does not free its store
    their_store = posixpath.dirname(other.store.value.path) if isinstance(other.store, Seen) else ""
    return bool(own) and own in {_next_store(other), their_store}


def _next_store(node: Node) -> str:
    """Return the store of a node after the next start of its unit; empty if it is unknown."""
    start = unit_start(node)
    if start is None or not isinstance(node.nats_config, Seen):
        return ""
    options = {override.key: override.value for override in start.declared.overrides}
    path = options.get("jetstream.store_dir") or _written(node.nats_config.value, "jetstream.store_dir")
    return posixpath.normpath(posixpath.join(start.declared.working_directory, path)) if path else ""


def _agreed(values: Iterable[str]) -> str:
    distinct = set(values)
    return distinct.pop() if len(distinct) == 1 else ""


def _written(config: NatsConfig | None, key: str) -> str:
    """Return the value in nats.config of a setting that an option can replace; empty if it is not set or unknown."""
    if config is None:
        return ""
    if key == "port":
        return str(config.client.port) if config.client else ""
    located = {
        "server_name": config.server_name,
        "cluster.name": config.cluster.name if config.cluster else None,
        "jetstream.store_dir": config.jetstream.store_dir if config.jetstream else None,
        "resolver.dir": config.resolver.directory if config.resolver else None,
    }.get(key)
    if key == "host":
        return (config.client.host or "") if config.client else ""
    return located.value if located else ""


def _has_relative_data(config: NatsConfig | None) -> bool:
    paths = (_written(config, "jetstream.store_dir"), _written(config, "resolver.dir"))
    return any(path and not path.startswith("/") for path in paths)
