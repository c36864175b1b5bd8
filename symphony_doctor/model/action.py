"""The types of repairs: an ``Action``, the ``Step`` that it plans, and the ``ActionIO`` that applies it."""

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

REBUILDS: Final = "rebuilds"
"""The parameter of a procedure that derives a node from its peers. Its value is the node."""
PROVISIONAL: Final = ("provisional", "true")
"""The parameter of a step that was planned without the state of its stream. Such a step is never applied."""


class RepairRefused(Exception):  # noqa: N818 - named by what it is
    """A precondition of the step does not hold. Nothing was changed."""


class RepairFailed(Exception):  # noqa: N818 - named by what it is
    """A server or the file system rejected the change. The message contains its error."""


class RepairUncertain(Exception):  # noqa: N818 - named by what it is
    """The change was sent, but no response arrived. Only a new diagnosis shows whether it took effect."""


class Access(Struct, frozen=True):
    """The login that a step needs: the account's public key, and all subjects that the step publishes to."""

    account: str
    publish: tuple[str, ...]


class Step(Struct, frozen=True):
    """One planned change, with everything that the user sees before confirming it.

    ``where`` is a file or an account. ``changes`` describe the result, with fingerprints in place of secrets.
    ``confirm`` is the text that the user must type for a destructive step. ``afterwards`` are commands that the user
    must run; with ``waits`` the change takes effect only after them. ``operation`` is the effect on the data of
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

    @property
    def stops(self) -> tuple[str, ...]:
        """Return the nodes that the step takes out of service, which needs ``--restart``: its parameter ``nodes``."""
        return tuple(filter(None, dict(self.parameters).get("nodes", "").split(",")))

    @property
    def rebuilds(self) -> str:
        """Return the node that the step derives from its peers; empty for other steps."""
        return dict(self.parameters).get(REBUILDS, "")

    @property
    def is_provisional(self) -> bool:
        """Tell whether the step was planned without the state of its stream, and must be planned again with it."""
        return PROVISIONAL in self.parameters

    def __getitem__(self, name: str) -> str:
        """Return a parameter by its name. Raises ``KeyError`` if it is missing."""
        return dict(self.parameters)[name]


class Refusal(Struct, frozen=True):
    """The reason why an action plans no step, as a sentence that also names the next thing to do."""

    reason: str


class NodeControl(Protocol):
    """The files and the service of one node, local or remote."""

    @property
    def host(self) -> str:
        """Return the node's host, as a key for grouping nodes; empty for this machine."""

    def path(self, relative: str) -> str:
        """Resolve a path relative to the node's directory."""

    def data_path(self, relative: str) -> str:
        """Resolve a path from nats.config, which is relative to the server's working directory."""

    async def control(self, action: str) -> None:
        """Start or stop the node by its service manager."""

    async def read(self, path: str) -> bytes | None:
        """Return the content of a file; ``None`` if it does not exist."""

    async def exists(self, path: str) -> bool:
        """Tell whether there is anything at a path."""

    async def write(self, path: str, content: bytes, kept: str) -> None:
        """Replace a file atomically. The old one is kept as ``kept``."""

    async def execute(self, arguments: Sequence[str]) -> None:
        """Run a program in the node's directory."""

    async def run(self, script: str, *arguments: str, what: str, data: bytes = b"", seconds: float = ...) -> bytes:
        """Run a shell script with the input ``data``, and return its output. ``what`` names it in an error."""

    async def copy(self, path: str, kept: str) -> None:
        """Copy a directory to ``kept``, unless that exists. Only a complete copy gets this name."""

    async def put_back(self, path: str, kept: str, *, is_new: bool) -> None:
        """Restore the backup ``kept`` to ``path``. With ``is_new``, ``path`` did not exist before the change."""


class ActionIO(Protocol):
    """The requests, files and services that an action can use. Call ``began`` before any change."""

    @property
    def now(self) -> float:
        """Return the time in Unix seconds."""

    @property
    def mark(self) -> str:
        """Return the id of the step, which is the suffix of its backup names."""

    def node(self, name: str) -> NodeControl:
        """Return the files and the service of a node. Raises ``RepairRefused`` if they cannot be controlled."""

    async def send(self, node: str, arguments: Sequence[str], other: str, reading: Sequence[str]) -> None:
        """Run ``arguments`` on ``node``, and pipe the output to the command ``reading`` on ``other``."""

    async def configuration(self, node: str, source: str, replaced: Collection[str]) -> Mapping[str, bytes]:
        """Return the configuration files, by path, that give ``node`` the identity of ``source``.

        ``replaced`` are all nodes that get this identity. The other nodes already have it.
        """

    async def join(self, nodes: Sequence[str]) -> str:
        """Join nodes into a cluster that keeps the data of the first one. Raises ``RepairFailed``."""

    async def until_healthy(self, codes: Sequence[str], seconds: float, node: str = "") -> None:
        """Wait until the checks with these codes find nothing, or nothing on one ``node``. Raises ``RepairFailed``."""

    async def ask(self, subject: str, body: object = None) -> dict[str, Any]:
        """Send a request as the step's account and return the response.

        Raises ``RepairFailed`` or ``RepairUncertain``.
        """

    async def ask_all(self, subject: str, body: bytes, expect: int) -> tuple[bytes, ...]:
        """Send a request to all servers, and return up to ``expect`` responses that arrive in time."""

    async def change(self, subject: str, body: object) -> dict[str, Any]:
        """Send a request that changes something, after ``began``."""

    async def change_all(self, subject: str, body: bytes, expect: int) -> tuple[bytes, ...]:
        """Send a change to every server, after ``began``."""

    async def until(self, condition: Callable[[], Awaitable[bool]], seconds: float) -> bool:
        """Poll until the condition holds or ``seconds`` have passed. Return true if it holds."""

    async def read(self, path: str) -> bytes | None:
        """Read a file in a node's directory; ``None`` if it does not exist.

        In this and the following methods, a path on another host has the form ``ssh://HOST/PATH``.
        """

    def keep(self, content: bytes) -> str:
        """Store a backup of ``content`` next to the journal, and return its path."""

    def began(self, before: Mapping[str, object]) -> None:
        """Write the state that the step will replace to the journal. Changes are refused until this is done."""

    def kept_name(self, path: str) -> str:
        """Return the name that ``replace`` gives to the old file."""

    async def replace(self, path: str, expected: bytes | None, content: bytes | None, *, keep: bool = True) -> None:
        """Replace a file atomically if it still has the ``expected`` content. ``None`` stands for no file."""

    async def discard(self, path: str, kept: str, expected: str) -> bool:
        """Remove the backup ``kept`` of ``path`` if its SHA-256 is ``expected``. Return true if it existed."""


PlanFunction: TypeAlias = Callable[[Mapping[str, str], Cluster], tuple[Step, ...] | Refusal]
ApplyFunction: TypeAlias = Callable[[Step, ActionIO], Awaitable[str]]
UndoFunction: TypeAlias = Callable[[Step, Mapping[str, Any], ActionIO], Awaitable[str]]


class Action(Struct, frozen=True, metaclass=Version1Arguments):
    """A kind of repair. Remedies of any check can refer to it by ``name``.

    ``plan`` is a pure function from the parameters and the snapshot to steps, or to a refusal. ``apply`` makes one step
    and returns a sentence on the result. ``undo`` receives the state that ``apply`` wrote to the journal. If it is
    ``None``, ``why_no_undo`` is the reason. With ``needs_quorum``, the action changes replicas or peers, and is refused
    while the quorum is lost or at risk.
    """

    name: str
    title: str
    plan: PlanFunction
    apply: ApplyFunction
    undo: UndoFunction | None = None
    why_no_undo: str = ""
    needs_quorum: bool = True
    repairs_identity: bool = False
    """it may run while the identities of the nodes differ, which blocks all other actions"""
    origin: str = ""
    scales: bool = False
    """its steps scale ``stream`` of ``account`` to ``replicas``, so the preflight and the ledger apply to them"""
