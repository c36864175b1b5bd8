"""Whether the unit of a node starts its server as it runs, and as the units of its peers do.

A difference alone is not a fault, because hosts may be set up differently. It counts if the unit names something that
does not exist, or if it contradicts the node's own files.
"""

from __future__ import annotations

import posixpath
from collections.abc import Iterable, Iterator
from itertools import chain
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from symphony_doctor.model.cluster import Cluster, Node
from symphony_doctor.model.configuration import NatsConfig
from symphony_doctor.model.evidence import Seen
from symphony_doctor.model.instance import Invocation, ObstacleKind, Override, StartObstacle, UnitStart, Variable
from symphony_doctor.model.lookup import items_of, meta_view
from symphony_doctor.model.raft import peer_id
from symphony_doctor.model.shared_host import are_units_of_one_host, store_sharers
from symphony_doctor.model.units import found_unit, unit_start
from symphony_doctor.safety.node_identity import meta_peers

_IDENTITY: Final = ("server_name", "cluster.name", "jetstream.store_dir")
"""The settings with which a server returns to its cluster and its data."""

_OBSTACLES: Final = {
    ObstacleKind.MASKED: ("is masked", "run `sudo systemctl unmask {unit}`"),
    ObstacleKind.NO_UNIT_FILE: ("has no unit file any more", "restore the unit file"),
    ObstacleKind.INVALID: (
        "has a setting that systemd rejects",
        "correct what `systemd-analyze verify {unit}` reports",
    ),
    ObstacleKind.SECOND_COMMAND: (
        "has a second ExecStart, which systemd rejects",
        "remove one, or put an empty ExecStart= before the second",
    ),
    ObstacleKind.REFUSED: ("refuses `systemctl start`", "remove {directive}"),
    ObstacleKind.UNLOADED: (
        "requires {value}, which is missing, masked or invalid",
        "repair {value}, or remove it from {directive}",
    ),
    ObstacleKind.ABSENT: ("has {directive}={value}, which does not exist", "correct {directive}, or create {value}"),
    ObstacleKind.PRESENT: ("does not start while {value} exists", "correct {directive}, or remove {value}"),
    ObstacleKind.NOT_EXECUTABLE: (
        "runs {value}, which is not executable",
        "correct {directive}, or the mode of {value}",
    ),
}
"""The problem and the correction for each kind of obstacle."""


class UnitFault(Struct, frozen=True):
    """A wrong ``directive`` of a unit. ``problem`` follows the words "The unit", and ``correction`` is imperative."""

    directive: str
    problem: str
    correction: str
    blocks_start: bool = True
    """the server does not start, or does not return to its cluster with its data"""
    precondition: str = ""
    """what must be done before the correction"""
    is_corrected: bool = False
    """the files of the unit no longer have the fault, but systemd has not loaded them"""


def unit_faults(cluster: Cluster, node: Node) -> tuple[UnitFault, ...]:
    """Return the mistakes in the unit of a node; none if the unit is unknown.

    If its files differ from what systemd has loaded, both versions count. A restart uses the loaded one. The files
    apply after a reboot or any `daemon-reload`, and after a stop if no other unit refers to this one.
    """
    if not isinstance(node.instance, Seen) or (start := node.instance.value.start) is None:
        return ()
    loaded = tuple(_UnitReview(cluster, node, start).faults())
    pending_start = node.instance.value.pending_start
    if pending_start is None:
        return loaded
    written = tuple(_UnitReview(cluster, node, pending_start).faults())
    return *written, *(replace(fault, is_corrected=True) for fault in loaded if fault not in written)


def blocking_unit_fault(cluster: Cluster, node: Node) -> str:
    """Return a clause on why a node must not start before a person has corrected its unit; empty if it may."""
    for fault in unit_faults(cluster, node):
        if fault.blocks_start:
            until = " until `systemctl daemon-reload`" if fault.is_corrected else ""
            return f"the unit of {node.name} {fault.problem}{until}"
    return ""


class _UnitReview:
    """Finds the faults of one node's systemd unit, by comparing it with reference units.

    The references are the units of the peers. Without peers, the reference is the way in which the running server
    was started before the unit was edited.
    """

    def __init__(self, cluster: Cluster, node: Node, start: UnitStart) -> None:
        """Collect the reference units, with which the unit of a node is compared. ``start`` describes that unit.

        The references are the units of the other nodes. If none of them was read, but the server still runs from
        before an edit of its unit, the way in which it was started is the reference.
        """
        self._cluster = cluster
        self._node = node
        self._start = start
        self._unit = start.declared
        self._config = node.nats_config.value if isinstance(node.nats_config, Seen) else None
        self._peer_starts = _unit_starts_of_peers(cluster, node)
        runs_from_before_edit = start.is_edited and start.outside_process is None and node.is_up
        self._start_before_edit = start.running if runs_from_before_edit else None
        self._reference_units: list[Invocation] = [peer.declared for peer in self._peer_starts]
        if not self._peer_starts and self._start_before_edit is not None:
            self._reference_units = [self._start_before_edit]

    @property
    def _lacks_config(self) -> bool:
        """Tell whether the node has no nats.config, or only the one that a join plans for it."""
        return self._config is None or self._config.path in self._start.absent_paths

    def faults(self) -> Iterator[UnitFault]:
        """Yield the faults in the unit's command, user, working directory, options and variables."""
        for obstacle in self._start.obstacles:
            yield from self._obstacle_faults(obstacle)
        if any(not obstacle.value for obstacle in self._start.obstacles):
            return  # systemd rejects the whole unit
        yield from self._command_faults()
        yield from self._user_faults()
        yield from self._working_directory_faults()
        if not self._start.is_partial:
            yield from self._shared_directory_faults()
        yield from self._option_faults()
        for variable in self._start.variables:
            yield from self._variable_faults(variable)

    def _obstacle_faults(self, obstacle: StartObstacle) -> Iterator[UnitFault]:
        """Yield the fault for a reason why systemd does not start the unit."""
        is_retired = not self._node.is_up and not self._name_in_meta_group("")
        if obstacle.kind is ObstacleKind.MASKED and is_retired:
            return  # that keeps a removed node from coming back
        values = {"unit": found_unit(self._node), "directive": obstacle.directive, "value": obstacle.value}
        problem, correction = _OBSTACLES[obstacle.kind]
        yield UnitFault(obstacle.directive or "unit", problem.format_map(values), correction.format_map(values))

    def _command_faults(self) -> Iterator[UnitFault]:
        """Yield the first fault of ExecStart: it is missing, or its program or its configuration file is wrong."""
        unit = self._unit
        if not unit.program:
            yield UnitFault("ExecStart", "has no ExecStart", f"set ExecStart to {self._expected_command()}")
        elif unit.program in self._start.absent_paths:
            yield UnitFault("ExecStart", f"runs {unit.program}, which does not exist", self._program_correction())
        elif problem := self._config_file_problem():
            yield UnitFault("ExecStart", problem, f"use -c {self._own_config_path()} in ExecStart")

    def _usual_program(self) -> str:
        """Return the program that all reference units run; empty if they do not agree on one."""
        return _common_value(reference.program for reference in self._reference_units)

    def _do_references_name_config(self) -> bool:
        """Tell whether there are reference units, and each passes a configuration file to its program."""
        return bool(self._reference_units) and all(reference.config for reference in self._reference_units)

    def _own_config_path(self) -> str:
        """Return the path of this node's nats.config on its host."""
        return posixpath.join(self._node.host_directory or "", "nats.config")

    def _expected_command(self) -> str:
        """Return the command line for ExecStart if the reference units show it, else a general description."""
        usual_program = self._usual_program()
        if usual_program and self._do_references_name_config():
            return f"{usual_program} -c {self._own_config_path()}"
        return "the command of Symphony"

    def _program_correction(self) -> str:
        """Return the advice for a program that does not exist. Its path may be right if all reference units run it."""
        usual_program = self._usual_program()
        if usual_program == self._unit.program:
            return f"correct the program in ExecStart, or install {usual_program} again"
        right_program = usual_program or "that of Symphony"
        return f"set the program in ExecStart to {right_program}"

    def _config_file_problem(self) -> str:
        """Describe what is wrong with the configuration file that ExecStart names; empty if nothing is.

        To name no file is wrong only if all reference units name one, and the server does not already run without it.
        """
        unit = self._unit
        if self._start.starts_other_node:
            directory = posixpath.dirname(unit.config) or unit.working_directory
            return f"reads the configuration in {directory}, not its own"
        if self._lacks_config:
            return ""  # the node has lost its file, and the unit may be right
        if unit.config in self._start.absent_paths:
            return f"reads {unit.config}, which does not exist"
        if self._start.is_partial:
            return ""  # a wrapper may name the file
        if not unit.config and self._do_references_name_config() and not self._runs_with_declared("config"):
            return "does not name nats.config"
        before = self._start_before_edit
        if before is not None and before.config == self._own_config_path() and unit.config not in {"", before.config}:
            return f"reads {unit.config} instead of nats.config"
        return ""

    def _runs_with_declared(self, field: str) -> bool:
        """Tell whether the server is up, and was started with the unit's present value of a field of ``Invocation``."""
        running = self._start.running
        if running is None or not self._node.is_up:
            return False
        is_from_unit = self._start_before_edit is None and self._start.outside_process is None
        return is_from_unit or getattr(running, field) == getattr(self._unit, field)

    def _user_faults(self) -> Iterator[UnitFault]:
        """Yield a fault if the unit's user does not exist, or is not the data's owner, whom the reference units name.

        Another user blocks the start, unless that user is root or the server already runs as that user.
        """
        user = self._unit.user
        owner = self._start.data_owner
        has_other_owner = owner not in {"", "root", user}
        correction = f"set User={owner}" if has_other_owner else "correct User, or create that user"
        may_change_user = self._start.is_partial and user == "root"
        usual_user = _common_value(reference.user for reference in self._reference_units)
        if not self._start.is_user_listed and not self._runs_with_declared("user"):
            yield UnitFault("User", f"names the user {user}, which does not exist", correction)
        elif has_other_owner and owner == usual_user and not may_change_user:
            blocks_start = user != "root" and not self._runs_with_declared("user")
            yield UnitFault("User", f"runs Symphony as {user} instead of {owner}", correction, blocks_start)

    def _working_directory_faults(self) -> Iterator[UnitFault]:
        """Yield a fault if WorkingDirectory does not exist, or if relative paths in nats.config miss the data there."""
        if self._unit.working_directory in self._start.absent_paths:
            yield from self._absent_directory_faults()
        elif not self._start.is_partial and self._may_miss_data():
            yield from self._wrong_directory_faults()

    def _usual_directory(self) -> str:
        """Return the working directory of all reference units; empty if they do not agree on one."""
        return _common_value(reference.working_directory for reference in self._reference_units)

    def _expected_directory(self) -> str:
        """Return the directory that the unit should work in: the usual one, unless the node's data is elsewhere."""
        data_directories = self._start.data_directories
        usual_directory = self._usual_directory()
        if usual_directory in data_directories or not data_directories:
            return usual_directory
        return data_directories[0]

    def _absent_directory_faults(self) -> Iterator[UnitFault]:
        """Yield the fault for a WorkingDirectory that does not exist, with a better directory if one is known.

        A blank machine, which lacks nats.config too, has no such fault: it gets the directory together with its files.
        """
        directory = self._unit.working_directory
        expected = self._expected_directory()
        problem = f"works in {directory}, which does not exist"
        if expected not in {"", directory}:
            yield UnitFault("WorkingDirectory", problem, f"set WorkingDirectory={expected}")
        elif not self._lacks_config:
            yield UnitFault("WorkingDirectory", problem, f"correct WorkingDirectory, or mount or create {directory}")

    def _may_miss_data(self) -> bool:
        """Tell whether the relative paths in nats.config may not lead to the node's data from WorkingDirectory."""
        if not _has_relative_data(self._config):
            return False
        if self._runs_with_declared("working_directory"):
            return False  # the running server proves that the directory works
        has_data = self._unit.working_directory in self._start.data_directories
        return not has_data or self._was_edited_to_leave(self._usual_directory())

    def _wrong_directory_faults(self) -> Iterator[UnitFault]:
        """Yield the fault for a WorkingDirectory that lacks the node's data, if there is evidence that this matters.

        Symphony may resolve relative paths itself. So either the data must be in the directory that the reference
        units work in, or the server must be known to depend on its working directory.
        """
        directory = self._unit.working_directory
        data_directories = self._start.data_directories
        if self._usual_directory() in data_directories or (data_directories and self._depends_on_directory()):
            expected = self._expected_directory()
            problem = f"works in {directory}, but its data is in {expected}"
            yield UnitFault("WorkingDirectory", problem, f"set WorkingDirectory={expected}")
        # no directory with the data is known to suggest, but "/" is what systemd uses for a unit without
        # WorkingDirectory
        elif directory == "/" and self._peer_starts and self._depends_on_directory():
            correction = "set WorkingDirectory to the directory with its accounts and storage"
            yield UnitFault("WorkingDirectory", "works in /, but its peers work in their data directories", correction)

    def _was_edited_to_leave(self, usual: str) -> bool:
        """Tell whether the server still works in the ``usual`` directory of its peers, but its next start will not."""
        return (
            bool(self._peer_starts)
            and self._start_before_edit is not None
            and self._start_before_edit.working_directory == usual
        )

    def _shared_directory_faults(self) -> Iterator[UnitFault]:
        """Yield a fault if the unit works in the data directory of another node, and its own data is elsewhere.

        Two servers destroy a store that they share. So if this server already runs there, it must first be stopped.
        """
        directory = self._unit.working_directory
        other_data_directories = [path for path in self._start.data_directories if path != directory]
        if not other_data_directories or directory not in self._start.data_directories:
            return
        own_directory = other_data_directories[0]
        for neighbor in self._cluster.nodes:
            if self._works_in_directory_of(neighbor, own_directory) and self._may_use_store_of(neighbor):
                stop_now = f"Stop {self._node.name} at once: two servers destroy one store"
                precondition = stop_now if self._runs_with_declared("working_directory") else ""
                problem = f"works in {directory}, with the data of {neighbor.name}"
                correction = f"set WorkingDirectory={own_directory}"
                yield UnitFault("WorkingDirectory", problem, correction, precondition=precondition)

    def _works_in_directory_of(self, neighbor: Node, own_directory: str) -> bool:
        """Tell whether this unit's working directory belongs to ``neighbor``, another unit on the same host.

        It does if the neighbor works there too, and has no data in ``own_directory``, where this node has data.
        """
        neighbor_start = unit_start(neighbor)
        if neighbor_start is None or not are_units_of_one_host(self._node, neighbor):
            return False
        return (
            neighbor_start.declared.working_directory == self._unit.working_directory
            and own_directory not in neighbor_start.data_directories
        )

    def _may_use_store_of(self, neighbor: Node) -> bool:
        """Tell whether this node may use the store of a ``neighbor`` that has the same working directory.

        Nodes can work in one directory if each has its own store_dir. Without nats.config, assume the worst.
        """
        if self._config is None:
            return True
        shares_store = store_sharers(self._node, (neighbor,)) or _will_share_store(self._node, neighbor)
        return bool(_has_relative_data(self._config) and shares_store)

    def _depends_on_directory(self) -> bool:
        """Tell whether the working directory is shown to decide where the data is.

        With peers, each of them must work in its own data directory. Without any, the log must show a relative
        store.
        """
        if self._peer_starts:
            return all(peer.declared.working_directory in peer.data_directories for peer in self._peer_starts)
        stores = [log.store_directories[-1] for log in items_of(self._node.log) if log.store_directories]
        return any(not store.startswith("/") for store in stores)

    def _option_faults(self) -> Iterator[UnitFault]:
        """Yield at most one fault for each setting that an option in ExecStart replaces, or has replaced so far."""
        contradictions = {override.key: list(self._override_faults(override)) for override in self._unit.overrides}
        yield from chain.from_iterable(contradictions.values())
        before = self._start_before_edit
        if before is None:
            return
        for key in _IDENTITY:
            if not contradictions.get(key):
                yield from self._changed_option_faults(key, before)

    def _changed_option_faults(self, key: str, before: Invocation) -> Iterator[UnitFault]:
        """Yield a fault if an edit of an option gives the running server another name, cluster or store.

        The edit is a correction if it leads to what the cluster knows, what the peers pass, or else to nats.config.
        """
        former = _option_for(key, before)
        present = _option_for(key, self._unit)
        if former == present or (present is None and self._start.is_partial):
            return  # a wrapper may add the option
        written = _written_value(self._config, key)
        value_now = former.value if former else written
        next_value = present.value if present else written
        if key == "server_name":
            is_harmless = self._name_in_meta_group(next_value) in {"", next_value} and bool(next_value)
        else:
            peer_options = (_option_for(key, peer.declared) for peer in self._peer_starts)
            usual_values = {option.value for option in peer_options if option} or {written}
            is_harmless = next_value in usual_values - {""}
        if is_harmless or not self._differs(key, value_now, next_value):
            return
        problem = f"passes {present.option} {present.value}" if present else f"no longer passes {key}"
        if former is None:
            yield UnitFault("ExecStart", f"{problem}, unlike its running server", "remove that option from ExecStart")
            return
        argument = f"{former.option} {former.value}"
        problem = f"{problem} instead of {former.value}" if present else f"no longer passes {argument}"
        yield UnitFault("ExecStart", problem, f"use {argument} in ExecStart")

    def _override_faults(self, override: Override) -> Iterator[UnitFault]:
        """Yield a fault if an option in ExecStart contradicts the nats.config of a cluster member, and no peer has it.

        The fault blocks the start only if a reference unit shows that the option is unusual.
        """
        written = _written_value(self._config, override.key)
        contradicts = bool(written) and self._differs(override.key, written, override.value)
        if not contradicts or self._cluster.size == 1 or self._is_intended(override):
            return
        argument = f"{override.option} {override.value}"
        correction = f"remove {argument} from ExecStart"
        is_unusual = any(override not in reference.overrides for reference in self._reference_units)
        running = self._start.running if self._node.is_up else None
        if running is not None and override in running.overrides and not is_unusual:
            return  # the server works with it, and only the units of the peers could show a mistake
        if running is not None and override not in running.overrides and not self._start.is_edited:
            return  # a wrapper does not pass it on
        if not is_unusual:
            correction += ", unless the units of the other nodes have that option too"
        problem = f"passes {argument}, but {override.key} is {written} in nats.config"
        yield UnitFault("ExecStart", problem, correction, blocks_start=is_unusual)

    def _differs(self, key: str, value: str, other: str) -> bool:
        """Tell whether two values of a setting differ. A relative and an absolute path can lead to the same store."""
        if key != "jetstream.store_dir" or not value or not other:
            return value != other
        directory = self._unit.working_directory
        return len({posixpath.normpath(posixpath.join(directory, path)) for path in (value, other)}) > 1

    def _is_intended(self, override: Override) -> bool:
        """Tell whether an option in ExecStart should stay, although it contradicts nats.config.

        If a peer's unit overrides the same key, the cluster is set up that way. An option that gives the server its
        name in the meta group must stay too: without it, the server would leave its cluster.
        """
        peer_overrides = chain.from_iterable(peer.declared.overrides for peer in self._peer_starts)
        if any(other.key == override.key for other in peer_overrides):
            return True
        return override.key == "server_name" and self._name_in_meta_group(override.value) == override.value

    def _variable_faults(self, variable: Variable) -> Iterator[UnitFault]:
        """Yield a fault if the unit does not set a variable that nats.config needs, or sets the wrong server name."""
        name = variable.name
        expected = self._name_in_meta_group(variable.value) if variable.key == "server_name" else ""
        correction = f"set Environment={name}={expected}" if expected else f"set {name} with Environment="
        if variable.is_set:
            # a bundle can have a value with a specifier, such as %H
            if expected not in {"", variable.value} and "%" not in variable.value:
                problem = f"sets {name} to {variable.value}, but the cluster knows this server as {expected}"
                yield UnitFault("Environment", problem, correction)
        elif self._must_set(variable):
            if variable.is_exported:
                correction = f"remove `export` before {name}, because systemd ignores such a line"
            yield UnitFault("Environment", f"does not set {name}, which nats.config uses", correction)

    def _must_set(self, variable: Variable) -> bool:
        """Tell whether a variable that nats.config uses, and that the unit does not set, has to come from the unit.

        The unit is not always at fault: systemd sets some variables itself, and nats.config may be wrong. If peers
        use the variable too, the unit must set it if one of their units does. If no peer uses it, the unit must set
        it if the running server has a value for it or has never needed one, or if the node is down and has no peer to
        compare with.
        """
        # `is_changed` means that the running server and the unit differ. The unit has no value, so the server has one
        server_has_value = variable.is_changed
        was_started_by_present_unit = not self._start.is_edited and self._start.outside_process is None
        if server_has_value and was_started_by_present_unit:
            return False  # the server gets the value in another way
        if peer_variables := self._variables_of_peers(variable.name):
            return any(other.is_set for other in peer_variables)
        return server_has_value or variable.is_new or (self._node.is_down and not self._peer_starts)

    def _variables_of_peers(self, name: str) -> list[Variable]:
        """Return the variable ``name`` of each peer whose nats.config uses it."""
        peer_variables = chain.from_iterable(peer.variables for peer in self._peer_starts)
        return [variable for variable in peer_variables if variable.name == name]

    def _name_in_meta_group(self, declared: str) -> str:
        """Return the node's name in the meta group; empty if no candidate is a peer that no other node claims.

        The candidates are the name that the unit has ``declared``, the server's present name, and the short host
        name.
        """
        peers = set(meta_peers(self._cluster))
        peers.update(peer_id(view.leader) for view in map(meta_view, self._cluster.nodes) if view is not None)
        peers -= {peer_id(other.peer_name) for other in self._cluster.nodes if other is not self._node}
        # a server that has joined under a new name keeps it: it has deleted its replicas, and the quorum needs it
        candidates = (declared, self._node.peer_name, self._start.host.partition(".")[0])
        return next((name for name in candidates if name and peer_id(name) in peers), "")


def _option_for(key: str, invocation: Invocation) -> Override | None:
    return next((override for override in reversed(invocation.overrides) if override.key == key), None)


def _will_share_store(node: Node, other: Node) -> bool:
    """Tell whether two units lead to one store. A running server still uses the store from before an edit."""
    next_store = _next_store(node)
    # a damaged nats.config of the other node does not free its store
    their_store = posixpath.dirname(other.store.value.path) if isinstance(other.store, Seen) else ""
    return bool(next_store) and next_store in {_next_store(other), their_store}


def _next_store(node: Node) -> str:
    """Return the store of a node after the next start of its unit; empty if it is unknown."""
    start = unit_start(node)
    if start is None or not isinstance(node.nats_config, Seen):
        return ""
    options = {override.key: override.value for override in start.declared.overrides}
    path = options.get("jetstream.store_dir") or _written_value(node.nats_config.value, "jetstream.store_dir")
    return posixpath.normpath(posixpath.join(start.declared.working_directory, path)) if path else ""


def _common_value(values: Iterable[str]) -> str:
    """Return the value that all ``values`` have; empty if they differ, or if there are none."""
    distinct = set(values)
    return distinct.pop() if len(distinct) == 1 else ""


def _unit_starts_of_peers(cluster: Cluster, node: Node) -> list[UnitStart]:
    """Return how the units of the other nodes start their servers, as far as these units were read."""
    other_starts = [unit_start(other) for other in cluster.nodes if other is not node]
    return [peer_start for peer_start in other_starts if peer_start]


def _written_value(config: NatsConfig | None, key: str) -> str:
    """Return the value in nats.config of a setting that an option can replace; empty if it is not set or unknown."""
    if config is None:
        return ""
    if key in {"host", "port"}:
        return _written_client_address(config, key)
    located = {
        "server_name": config.server_name,
        "cluster.name": config.cluster.name if config.cluster else None,
        "jetstream.store_dir": config.jetstream.store_dir if config.jetstream else None,
        "resolver.dir": config.resolver.directory if config.resolver else None,
    }.get(key)
    return located.value if located else ""


def _written_client_address(config: NatsConfig, key: str) -> str:
    """Return the "host" or the "port" on which nats.config lets clients connect; empty if it is not set."""
    if not config.client:
        return ""
    if key == "port":
        return str(config.client.port)
    return config.client.host or ""


def _has_relative_data(config: NatsConfig | None) -> bool:
    paths = (_written_value(config, "jetstream.store_dir"), _written_value(config, "resolver.dir"))
    return any(path and not path.startswith("/") for path in paths)
