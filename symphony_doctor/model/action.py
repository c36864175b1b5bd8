"""Repairs as data: an action, a step that it would take, and the hands that it is given for it."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence
from typing import Any, Final, Protocol, TypeAlias

from msgspec import Struct

from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.command import Command, Operation
from symphony_doctor.model.earlier_arguments import Version1Arguments
from symphony_doctor.model.finding import Risk
from symphony_doctor.model.steps import AnyStep

PROCEDURE: Final = "nodes.procedure"
"""The action that applies the steps of a remedy which names no action."""


class RepairRefused(Exception):  # noqa: N818 - named by what it is
    """What the step rests on does not hold (any more): nothing was changed."""


class RepairFailed(Exception):  # noqa: N818 - named by what it is
    """The change was not made: a server or the file system said no, in its own words."""


class RepairUncertain(Exception):  # noqa: N818 - named by what it is
    """The change was sent and no answer came: only another look can tell whether it was made."""


class Access(Struct, frozen=True):
    """Whose user a step needs: the account's public key, and all subjects that it publishes to."""

    account: str
    publish: tuple[str, ...]


class Step(Struct, frozen=True):
    """One change, ready to be made: all that is shown before anybody agrees to it.

    ``where`` is a file or an account, ``changes`` say what it will look like, secrets by fingerprint;
    ``confirm`` is what must be typed for a destructive one. ``afterwards`` are commands that are left to
    people; with ``waits`` the change takes effect only after them. ``operation`` is what it does to the data of
    ``targets``, which are nodes or peer ids.
    """

    action: str
    parameters: tuple[tuple[str, str], ...]
    title: str
    where: str
    changes: tuple[str, ...]
    risk: Risk
    access: Access | None = None
    confirm: str = ""
    afterwards: tuple[AnyStep | Command | str, ...] = ()
    waits: bool = False
    operation: Operation | None = None
    targets: tuple[str, ...] = ()

    def __getitem__(self, name: str) -> str:
        """Return one parameter; raise ``KeyError`` where it is not given."""
        return dict(self.parameters)[name]


class Refusal(Struct, frozen=True):
    """Reason why an action takes no step, in a sentence that says what would help."""

    reason: str


class NodeControl(Protocol):
    """Files and service of one node, wherever it is."""

    @property
    def host(self) -> str:
        """Return what two nodes of one machine have in common."""

    def path(self, relative: str) -> str:
        """Return a path that counts from the node's directory."""

    async def control(self, action: str) -> None:
        """Start or stop the node by its service manager."""

    async def read(self, path: str) -> bytes | None:
        """Return a file, ``None`` where there is none."""

    async def exists(self, path: str) -> bool:
        """Tell whether there is anything at a path."""

    async def write(self, path: str, content: bytes, kept: str) -> None:
        """Replace a file in one step. The old one stays as ``kept``."""

    async def execute(self, arguments: Sequence[str]) -> None:
        """Run a program in the node's directory."""

    async def copy(self, path: str, kept: str) -> None:
        """Copy a directory, unless the copy exists; an incomplete one never has its name."""

    async def put_back(self, path: str, kept: str, *, is_new: bool) -> None:
        """Let a kept file or directory take its former place."""


class ActionIO(Protocol):
    """All that an action can touch. What changes something is refused until ``began`` was called."""

    @property
    def now(self) -> float:
        """Return the time in Unix seconds."""

    @property
    def mark(self) -> str:
        """Return the number of the step, which ends the names of kept files."""

    def node(self, name: str) -> NodeControl:
        """Return the files and the service of a node; raise ``RepairRefused`` where they cannot be controlled."""

    async def send(self, node: str, arguments: Sequence[str], other: str, reading: Sequence[str]) -> None:
        """Run a program on a node, and another one on ``other`` that reads what the first one writes."""

    async def configuration(self, node: str, source: str, replaced: Collection[str]) -> Mapping[str, bytes]:
        """Compose the files that a node gets with the identity of another one, by path.

        ``replaced`` are all nodes that get it; the others are members already.
        """

    async def join(self, nodes: Sequence[str]) -> str:
        """Make a cluster of nodes that keeps the data of the first one; raise ``RepairFailed``."""

    async def until_healthy(self, codes: Sequence[str], seconds: float) -> None:
        """Wait until the checks with these codes find nothing; raise ``RepairFailed`` when time is over."""

    async def ask(self, subject: str, body: object = None) -> dict[str, Any]:
        """Ask as the step's account and return the answer; raise ``RepairFailed`` or ``RepairUncertain``."""

    async def ask_all(self, subject: str, body: bytes, expect: int) -> tuple[bytes, ...]:
        """Ask every server; return the answers as soon as ``expect`` are there, or after a time."""

    async def change(self, subject: str, body: object) -> dict[str, Any]:
        """Send a request that changes something, after ``began``."""

    async def change_all(self, subject: str, body: bytes, expect: int) -> tuple[bytes, ...]:
        """Send a change to every server, after ``began``."""

    async def until(self, condition: Callable[[], Awaitable[bool]], seconds: float) -> bool:
        """Ask again and again until the condition holds or time is over; tell which."""

    async def read(self, path: str) -> bytes | None:
        """Read a file of a node's directory; ``None`` where there is none.

        That of another host is ``ssh://HOST/PATH``, here and below.
        """

    def keep(self, content: bytes) -> str:
        """Put a copy beside the journal and return its path."""

    def began(self, before: Mapping[str, object]) -> None:
        """Write to the journal what is going to be replaced; a change that is not in it is not made."""

    def kept_name(self, path: str) -> str:
        """Return the name that ``replace`` gives to the old file."""

    async def replace(self, path: str, expected: bytes | None, content: bytes | None, *, keep: bool = True) -> None:
        """Replace a file in one step, if it still is ``expected``; ``None`` stands for no file."""

    async def discard(self, path: str, kept: str, expected: str) -> bool:
        """Remove the old file that stays beside ``path`` if its SHA-256 is ``expected``; tell whether it was there."""


PlanFunction: TypeAlias = Callable[[Mapping[str, str], Cluster], tuple[Step, ...] | Refusal]
ApplyFunction: TypeAlias = Callable[[Step, ActionIO], Awaitable[str]]
UndoFunction: TypeAlias = Callable[[Step, Mapping[str, Any], ActionIO], Awaitable[str]]


class Action(Struct, frozen=True, metaclass=Version1Arguments):
    """A kind of repair, apart from the rules that propose it.

    ``plan`` is pure: parameters and snapshot to steps, or why not. ``apply`` makes one step and says in
    a sentence what it did; ``undo`` is given what the journal has of it, and is ``None`` where
    ``why_no_undo`` says why. ``needs_quorum``: it changes replicas or peers, and is refused while the
    quorum is lost or at risk.
    """

    name: str
    title: str
    plan: PlanFunction
    apply: ApplyFunction
    undo: UndoFunction | None = None
    why_no_undo: str = ""
    needs_quorum: bool = True
    repairs_identity: bool = False
    """it is done while the identities of the nodes differ, when nothing else is"""
    origin: str = ""
    scales: bool = False
    """its steps give ``stream`` of ``account`` the number ``replicas``: the preflight and the ledger apply to them"""
