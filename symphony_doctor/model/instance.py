"""A Symphony instance as its host runs it."""

from __future__ import annotations

from enum import Enum

from msgspec import Struct

from symphony_doctor.model.configuration import Listen


class DeniedData(Struct, frozen=True):
    """A directory with data that the user of the server cannot use. ``directory`` has no symbolic link in it.

    ``path`` is the uppermost entry concerned, and ``owner`` its user. ``changed_at`` is about when it got that owner,
    in Unix seconds by the clock of its host.
    """

    directory: str
    path: str
    owner: int
    changed_at: float | None = None
    is_tree: bool = True
    """false if only the directory itself is concerned, and not its content"""


class Override(Struct, frozen=True):
    """An ``option`` of the command line whose ``value`` replaces the setting ``key`` of nats.config."""

    option: str
    key: str
    value: str


class Invocation(Struct, frozen=True):
    """A start of a server. ``config`` is the path after -c. Other arguments can be secrets, and are not recorded."""

    program: str
    config: str
    working_directory: str
    user: str
    overrides: tuple[Override, ...] = ()


class Variable(Struct, frozen=True):
    """An environment variable that nats.config uses for the setting ``key``."""

    name: str
    key: str
    is_set: bool
    """the unit sets it"""
    is_changed: bool = False
    """the running server has another value than the unit, or only one of them has a value"""
    value: str = ""
    """the value in the unit; only for server_name"""
    is_new: bool = False
    """nats.config was changed since the start of the server, which does not have this variable"""
    is_exported: bool = False
    """an environment file of the unit has it after ``export``, and systemd ignores such a line"""


class ObstacleKind(Enum):
    """Why systemd does not start a unit."""

    MASKED = "masked"
    NO_UNIT_FILE = "no-unit-file"
    INVALID = "invalid"
    SECOND_COMMAND = "second-command"
    REFUSED = "refused"
    """it may be started only as a dependency"""
    UNLOADED = "unloaded"
    """a unit that it requires is missing, masked or invalid"""
    ABSENT = "absent"
    """a file, a program or a group does not exist"""
    PRESENT = "present"
    """a condition requires that a path does not exist"""
    NOT_EXECUTABLE = "not-executable"


class StartObstacle(Struct, frozen=True):
    """A reason why systemd does not start a unit, with the ``directive`` and its ``value`` if one is at fault."""

    kind: ObstacleKind
    directive: str = ""
    value: str = ""


class UnitStart(Struct, frozen=True):
    """The next start of a server as its unit has ``declared`` it, and the start of the ``running`` server."""

    files: tuple[str, ...]
    """the unit file, its drop-ins and its environment files"""
    host: str
    declared: Invocation
    running: Invocation | None = None
    outside_process: int | None = None
    """the PID of a server that the unit did not start"""
    is_edited: bool = False
    """the unit was changed after the server started"""
    absent_paths: tuple[str, ...] = ()
    """those paths of ``declared`` that must exist, and do not"""
    is_user_listed: bool = True
    """the host knows the user of the unit"""
    data_directories: tuple[str, ...] = ()
    """the possible working directories that contain accounts/ or storage/"""
    data_owner: str = ""
    variables: tuple[Variable, ...] = ()
    starts_other_node: bool = False
    """``declared`` leads to the configuration in another directory than that of the node"""
    obstacles: tuple[StartObstacle, ...] = ()
    is_partial: bool = False
    """``declared`` may not be what the server gets, as behind a wrapper, or the doctor does not run as root"""

    @property
    def changes_user(self) -> bool:
        """Tell whether the next server may be unable to use the files that the running one creates."""
        if self.running is None or not self.is_user_listed or self.is_partial:
            return False
        return self.declared.user not in {"root", self.running.user}


class OpenFiles(Struct, frozen=True):
    """What a running server has open, by the paths that it sees. They have no links, and follow a renaming."""

    store: str = ""
    """its jetstream directory. Empty if unknown: an idle server can close all these files"""
    logs: tuple[str, ...] = ()
    listening: tuple[Listen, ...] = ()
    """the listening sockets in its network namespace, also those of other programs"""


class Instance(Struct, frozen=True):
    """The systemd unit or the process that belongs to the directory of a node. A copy of a directory has neither.

    ``unit`` has no ``.service`` suffix. ``working_directory`` is the base of relative paths in nats.config. Both are
    empty if unknown. ``is_running`` is ``None`` if the doctor could not see or recognize the process.
    """

    unit: str = ""
    working_directory: str = ""
    is_running: bool | None = None
    has_own_network: bool = False
    """its process is in another network namespace than the doctor, so loopback does not lead to it"""
    started_at: float | None = None
    """when its process started, in Unix seconds by the clock of its host; up to a second too early"""
    user: int | None = None
    """the user that runs the server; ``None`` if it is unknown, or if it overrides permissions"""
    denied: tuple[DeniedData, ...] = ()
    """the data that this user cannot use, because another user owns it"""
    start: UnitStart | None = None
    """by the unit as systemd has loaded it; ``None`` without a unit or without systemd"""
    overrides: tuple[Override, ...] = ()
    """the options of its running process that replace settings of nats.config"""
    is_program_replaced: bool = False
    """the file of the running program was replaced or removed since the start, or the unit now starts another one"""
    open_files: OpenFiles = OpenFiles()
    accounts_beside_store: str = ""
    """the directory accounts/ beside the store, if it has JWTs and the one that nats.config names has none"""
    pending_start: UnitStart | None = None
    """by the files of the unit, if they have changed since systemd loaded them"""
    dependent_units: tuple[str, ...] = ()
    """the active units that systemd stops with this one, and does not start with it"""
    may_hit_start_limit: bool = False
    """the unit has failed, and systemd counts its starts for longer than the default 10 s"""
    groups: tuple[int, ...] = ()
    """the groups that its unit or its process gives the user"""
