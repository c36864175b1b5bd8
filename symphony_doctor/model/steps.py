"""Typed steps of remedies: ``remedies.render`` prints them, and ``changes.repairs.actions.procedure`` applies them."""

from __future__ import annotations

from collections.abc import Iterable
from enum import Enum
from typing import Final, TypeAlias, TypeVar

from msgspec import Struct
from msgspec.structs import replace

from symphony_doctor.model.command import Command, Discard, Operation, SettingChange


class BackupLocation(Struct, frozen=True, tag="Aside"):  # the tag is in journals and reports
    """A backup path that no earlier repair has used: ``BASE.before-SUFFIX``, followed by ``below``.

    The suffix is the time of the report in a printed remedy, and the id of the step in ``fix``.
    """

    base: str
    below: str = ""

    def marked(self, mark: str) -> str:
        """Return the path with ``mark`` as its suffix."""
        return f"{self.base}.before-{mark}{self.below}"


class NodePath(Struct, frozen=True, tag=True):
    """An argument that is a path on the step's node. It is printed as a full path."""

    path: str


class Unit(Struct, frozen=True, tag=True):
    """An argument that is the name of the node's systemd unit."""


Argument: TypeAlias = str | NodePath | BackupLocation | Unit


class Goal(Enum):
    """A state to wait for. Its value has the codes of the checks that must find nothing."""

    UP = "QU001,QU002,QU004"
    """all nodes run; for restarts that only together make the cluster healthy"""
    HEALTHY = f"{UP},SV004"
    """all servers also pass their own health check"""
    CURRENT = f"{HEALTHY},JS003,JS004,JS006,CO002"
    """all streams and consumers also have a leader, and their replicas have caught up"""


class RemedyStep(Struct, frozen=True, kw_only=True, tag=True):
    """Base of all steps. ``node`` is where the step runs; ``None`` is the doctor's machine."""

    node: str | None = None
    heading: str = ""
    """printed above the step; consecutive steps with the same heading share it"""
    discards: Discard | None = None
    """the replicas of streams that the step gives up"""
    is_joined: bool = False
    """print it behind the previous step, on the same line"""
    is_prepared: bool = False
    """earlier steps of the remedy keep the data, so a prediction from the present state does not apply"""

    @property
    def operation(self) -> Operation | None:
        """Return the effect of the step on the data of ``subject``."""
        return None

    @property
    def subject(self) -> str | None:
        """Return the node or the peer that ``operation`` concerns."""
        return self.node

    @property
    def only_reads(self) -> bool:
        """Return whether the step only prints something for a person to read."""
        return False


class Stop(RemedyStep, frozen=True):
    """Stop Symphony."""

    @property
    def operation(self) -> Operation:
        """Return ``Operation.STOP``."""
        return Operation.STOP


class Start(RemedyStep, frozen=True):
    """Start Symphony. With ``is_replaced``, the node starts with an empty store or under another name."""

    is_replaced: bool = False

    @property
    def operation(self) -> Operation:
        """Return ``Operation.START`` or ``Operation.REPLACE``."""
        return Operation.REPLACE if self.is_replaced else Operation.START


class Restart(RemedyStep, frozen=True):
    """Restart Symphony."""

    @property
    def operation(self) -> Operation:
        """Return ``Operation.RESTART``."""
        return Operation.RESTART


class OkToStop(RemedyStep, frozen=True):
    """The decision of the gate on the next step, which stops ``nodes``. The engine inserts it; checks do not."""

    nodes: tuple[str, ...]
    doubt: str = ""
    """why the gate does not agree now, if a person may go on anyway"""
    refusal: str = ""
    """why the next step is not printed"""
    causes: frozenset[tuple[str, str]] = frozenset()
    """the codes and nodes of the findings that can report that reason"""


class Move(RemedyStep, frozen=True):
    """Rename a file or a directory. It fails if ``target`` is a directory that is not empty."""

    path: str
    target: str | BackupLocation


class MoveAside(Move, frozen=True):
    """Take a file or a directory out of use, and keep it under a new name."""

    target: BackupLocation


class MoveTorn(RemedyStep, frozen=True):
    """Move those of some ``parts`` of a store that exist, in their order, to the same paths below ``target``.

    The node copies them again from the other nodes. An undo leaves them there: a server could lead with a torn copy.
    """

    store: str
    parts: tuple[str, ...]
    target: BackupLocation


class ChangeOwner(RemedyStep, frozen=True):
    """Give a directory to a ``user``; with ``is_tree`` also its content. No symbolic link is followed."""

    path: str
    user: int
    is_tree: bool = True


class MakeDirectory(RemedyStep, frozen=True):
    """Create a directory and its parents."""

    path: str


class CopyFiles(RemedyStep, frozen=True):
    """Copy a directory with its owners and modes to ``target`` on the node ``to``.

    With ``members``, only these directories below ``path`` are copied, into a target that exists.
    """

    path: str | BackupLocation
    to: str
    target: str | BackupLocation
    members: tuple[str, ...] = ()


class CopyConfiguration(RemedyStep, frozen=True):
    """Give a node symphony.config and nats.config of the node ``source``, with its own name and addresses."""

    source: str


class DamagedFile(Struct, frozen=True):
    """A configuration file to derive from those of the nodes ``sources``. The first of them is the model."""

    file: str
    sources: tuple[str, ...]
    faulty_lines: tuple[int, ...] = ()
    """the lines whose settings the server refuses, although they can be parsed"""


class DeriveConfiguration(RemedyStep, frozen=True):
    """Complete the damaged files of a node from those of its peers. Its own values and comments stay.

    The other fields are what the cluster knows of the node. ``address`` and ``routes`` are ``host:port`` of its
    route port and of those of the others. ``store`` is the store_dir that has its data; empty if unknown.
    """

    files: tuple[DamagedFile, ...]
    server_name: str
    address: str
    routes: tuple[str, ...]
    store: str = ""
    tls_peers: tuple[tuple[str, str], ...] = ()
    """the name and the route host of each peer with TLS files. The node gets those that it needs and that they share"""
    user: int | None = None
    """the user that runs the server, and must be able to read its TLS files"""
    has_neighbour: bool = False
    """another node is known to run on its host, although the routes may give that host another name"""
    last_ports: tuple[int | None, int | None] = (None, None)
    """its former client and WebSocket ports, which it keeps on a shared host"""

    @property
    def names(self) -> tuple[str, ...]:
        """Return the names of the things that the step repairs."""
        return tuple(damaged.file for damaged in self.files) or ("the TLS files",)

    @property
    def shares_machine(self) -> bool:
        """Tell whether another node has the same host, so that the ports of the two must differ."""
        other_hosts = {route.rpartition(":")[0] for route in self.routes}
        return self.has_neighbour or self.address.rpartition(":")[0] in other_hosts


class Edit(RemedyStep, frozen=True):
    """Edit files. The doctor can do it if ``change`` has the new value; otherwise the remedy's title describes it."""

    files: tuple[str, ...]
    change: SettingChange | None = None


class Wait(RemedyStep, frozen=True):
    """Wait until the checks with some codes, separated by commas, find nothing. See ``Goal``; empty means all."""

    codes: str = Goal.HEALTHY.value
    minutes: int = 2


class Pause(RemedyStep, frozen=True):
    """Wait a fixed time, for a timer of the servers whose end cannot be observed."""

    seconds: int


class Nats(RemedyStep, frozen=True):
    """A command of the ``nats`` command line: ``nats WORDS NAME OPTIONS``. The doctor adds server and credentials."""

    words: tuple[str, ...]
    name: str | None = None
    """a name from the cluster, which can look like an option"""
    options: tuple[Argument, ...] = ()
    changes: bool = True
    is_system: bool = False
    """it needs credentials of the system account"""
    account: str | None = None
    """the public key of the account whose credentials it needs, if that is not the account of the finding"""
    server: str | None = None
    """the address of the only server that can answer"""
    feed: tuple[str, ...] = ()
    """a program whose output is the input"""
    input: str | BackupLocation | None = None
    """the file that the first program reads"""
    pipe: tuple[str, ...] = ()
    removes: str | None = None
    """the node or the peer that it removes from the meta group"""
    version: str = ""
    """the first version of ``nats`` that can run it, if 0.2.2 cannot; older ones must fail and change nothing"""
    asks: bool = False
    """it asks a question that no option answers"""

    @property
    def operation(self) -> Operation | None:
        """Return ``Operation.REMOVE`` if it removes a peer."""
        return Operation.REMOVE if self.removes is not None else None

    @property
    def subject(self) -> str | None:
        """Return the peer that it removes."""
        return self.removes

    @property
    def only_reads(self) -> bool:
        """Return whether it changes nothing."""
        return not self.changes


class ScaleStream(RemedyStep, frozen=True):
    """Change the replicas of a stream from ``had`` to ``replicas``. ``account`` is the public key of its account.

    It is printed as a ``nats`` command only where one plain request is safe. Otherwise the doctor does it.
    """

    account: str
    stream: str
    had: int
    replicas: int
    is_room_proven: bool = False
    """the preflight has found room for the new replicas"""
    is_temporary: bool = False
    """a later step of the remedy adds the replicas again"""
    goal: str = ""
    """the beginning of the remedy's title, if its action does this scaling; empty within a longer procedure"""


class Doctor(RemedyStep, frozen=True):
    """Another command of the doctor, such as ``join``. The doctor adds the options for access."""

    command: str
    arguments: tuple[str, ...] = ()
    account: str | None = None
    """the public key of the account whose credentials it needs, if that is not the account of the finding"""


class Run(RemedyStep, frozen=True):
    """Any other program that changes something, or that must succeed. It is printed; ``fix`` never runs it.

    If the node is a container, the program runs in it if ``is_inside`` is set, or if an argument is a path of the node.
    """

    arguments: tuple[Argument, ...]
    as_root: bool = False
    is_inside: bool = False
    input: str | None = None
    pipe: tuple[str, ...] = ()


class Inspect(Run, frozen=True):
    """A program that changes nothing, and whose output a person reads."""

    @property
    def only_reads(self) -> bool:
        """Return true."""
        return True


class Resume(RemedyStep, frozen=True):
    """Let the hung servers of ``nodes`` go on, or else restart them. Only `fix` can do that in a safe order."""

    nodes: tuple[str, ...]


class ReadLog(RemedyStep, frozen=True):
    """Show the last ``lines`` of Symphony's log, or the lines that ``grep`` finds with these arguments."""

    lines: int = 0
    grep: tuple[str, ...] = ()

    @property
    def only_reads(self) -> bool:
        """Return true."""
        return True


class ByHand(RemedyStep, frozen=True):
    """A task without a command, which ``heading`` describes."""


class Verbatim(RemedyStep, frozen=True):
    """A ``Command`` of a check that no other step describes. It is printed as it is."""

    command: Command

    @property
    def operation(self) -> Operation | None:
        """Return the operation that the command declares."""
        return self.command.operation

    @property
    def subject(self) -> str | None:
        """Return the target that the command declares, else its node."""
        return self.command.target or self.node


AnyStep: TypeAlias = (
    Stop | Start | Restart | OkToStop | Move | MoveAside | MakeDirectory | CopyFiles | CopyConfiguration | Edit | Wait
    | Pause | Nats | ScaleStream | Doctor | Run | Inspect | ReadLog | ByHand | Verbatim | DeriveConfiguration
    | MoveTorn | ChangeOwner | Resume
)  # fmt: skip

WAIT_HEALTHY: Final = Command(
    ("symphony-doctor", "run", "--select", Goal.HEALTHY.value, "--wait", "2m"),
    comment="Wait until all nodes are healthy",
)
"""``Wait()`` for checks up to version 6 of the API."""

_Placed = TypeVar("_Placed", bound=AnyStep | Command)


def on_each(nodes: Iterable[str], *commands: _Placed) -> tuple[_Placed, ...]:
    """Repeat some steps for each of some nodes: all steps on the first node, then all on the next."""
    placed_commands: list[_Placed] = []
    for node in nodes:
        placed_commands += (replace(command, node=node) for command in commands)
    return tuple(placed_commands)
