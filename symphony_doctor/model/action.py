"""The types of repairs: an ``Action``, the ``ActionStep`` that it plans, and the ``ActionIO`` that applies it."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence
from typing import Any, Final, Protocol, TypeAlias

from msgspec import Struct

from symphony_doctor.legacy.arguments import Version1Arguments
from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.command import Command, Operation
from symphony_doctor.model.finding import Causes, Risk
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
    """The login that a step needs.

    The doctor uses the credentials that the user has supplied for the account, or else creates a temporary user.
    If it can do neither, it refuses the repair.
    """

    account: str
    """the public key of the account"""
    publish: tuple[str, ...]
    """all subjects that the step and its undo publish to; a temporary user gets the permission for these"""


class ActionStep(Struct, frozen=True):
    """One planned change, with everything that the user sees before confirming it.

    Right before it applies a step, the doctor plans the finding again from fresh evidence. It refuses the step unless
    the new plan has an equal one. So a step must not contain a time or a counter that keeps changing.
    It is shown and written to the journal, so it must not contain a secret.

    ``step["name"]`` returns a parameter. The doctor itself reads these parameters: ``node`` is the node whose files
    the step changes, and ``path`` is the file. ``nodes`` are the nodes that it stops, separated by commas.
    ``account`` is the public key of the account that it changes. Some properties of ``Action`` require further ones.
    """

    action: str
    """the name of the action that applies the step"""
    parameters: tuple[tuple[str, str], ...]
    """pairs of a name and a value, with all that ``apply`` and ``undo`` need from the plan"""
    title: str
    """one line that begins with an imperative verb"""
    where: str
    """the place of the change, such as a file or an account"""
    changes: tuple[str, ...]
    """the lines that describe the result, with fingerprints in place of secrets"""
    risk: Risk
    """safer repairs come first, and each destructive step needs a separate confirmation"""
    access: Access | None = None
    """the login for its requests; ``None`` if it sends no request"""
    confirm: str = ""
    """the text that the user must type for a destructive step"""
    afterwards: tuple[AnyStep | Command | str, ...] = ()
    """the commands that must follow, such as a restart"""
    waits: bool = False
    """the change takes effect only with ``afterwards``; ``fix --restart`` restarts the nodes that these name"""
    operation: Operation | None = None
    """its effect on the data of ``targets``; the doctor refuses the step if that would lose data"""
    targets: tuple[str, ...] = ()
    """the names of the nodes, or the ids of the peers, that ``operation`` concerns"""
    parts: tuple[tuple[str, str], ...] = ()
    """the conditions and costs of the remedy whose title it has, each with its label"""

    @property
    def lines(self) -> tuple[str, ...]:
        """Return the title, and each part after its label."""
        return (self.title, *(f"{label}: {text}" for label, text in self.parts))

    @property
    def stops(self) -> tuple[str, ...]:
        """Return the nodes that the step takes out of service, which needs ``--restart``: its parameter ``nodes``."""
        names = dict(self.parameters).get("nodes", "").split(",")
        return tuple(name for name in names if name)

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
    """The result of ``Action.plan`` if the repair is not possible or not safe. Return it; it is not an exception.

    The doctor then tries the further safe actions among the remedies of the finding.
    """

    reason: str
    """a sentence for the user on why the repair is refused, followed by the next thing to do"""
    causes: Causes = frozenset()
    """the findings that can report this reason; a report that has one of them names it instead"""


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
        """Replace a file atomically. The old file stays as a backup at the path ``kept``."""

    async def execute(self, arguments: Sequence[str]) -> None:
        """Run a program in the node's directory."""

    async def run(self, script: str, *arguments: str, what: str, data: bytes = b"", seconds: float = ...) -> bytes:
        """Run a shell script with the input ``data``, and return its output. ``what`` names it in an error."""

    async def copy(self, path: str, kept: str) -> None:
        """Copy a directory to the backup path ``kept``, unless that exists. Only a complete copy gets this name."""

    async def put_back(self, path: str, kept: str, *, is_new: bool) -> None:
        """Restore the backup ``kept`` to ``path``. With ``is_new``, ``path`` did not exist before the change."""


class ActionIO(Protocol):
    """The requests, files and services that an action can use. The doctor passes one to ``apply`` and ``undo``.

    First read the present state, and raise ``RepairRefused`` if it differs from the plan. Then call ``began``, and
    only then make the change. Requests need a step with ``access``. Files must be in the directory of a node, of its
    resolver or of the journal. A path on another host has the form ``ssh://HOST/PATH``.
    """

    @property
    def now(self) -> float:
        """Return the time in Unix seconds."""

    @property
    def mark(self) -> str:
        """Return the id of the step, which is the suffix of the names of its backups."""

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
        """Send a request that changes nothing, and return the JSON response, also if that reports an error.

        A ``body`` of bytes is sent unchanged, ``None`` as an empty message, and any other value as JSON.
        The request is sent once, as the step's account. Raises ``RepairFailed`` or ``RepairUncertain``.
        """

    async def ask_all(self, subject: str, body: bytes, expect: int) -> tuple[bytes, ...]:
        """Send a request to all servers, and return up to ``expect`` responses. Wait at most 3 seconds for them."""

    async def change(self, subject: str, body: object) -> dict[str, Any]:
        """Send a request that changes something, as ``ask`` does. Raises ``RepairRefused`` before ``began``."""

    async def change_all(self, subject: str, body: bytes, expect: int) -> tuple[bytes, ...]:
        """Send a change to every server, as ``ask_all`` does. Raises ``RepairRefused`` before ``began``."""

    async def until(self, condition: Callable[[], Awaitable[bool]], seconds: float) -> bool:
        """Poll until the condition holds or ``seconds`` have passed. Return true if it holds."""

    async def read(self, path: str) -> bytes | None:
        """Read a file; ``None`` if it does not exist. Raises ``RepairRefused`` outside the permitted directories."""

    def keep(self, content: bytes) -> str:
        """Store a backup of ``content`` next to the journal, and return its path."""

    def began(self, before: Mapping[str, object]) -> None:
        """Write the state that the step will replace to the journal, as JSON without secrets. ``undo`` receives it.

        Store content with secrets by ``keep``, and write only its path. The keys ``sudo`` and ``jump`` are reserved.
        """

    def kept_name(self, path: str) -> str:
        """Return the name that ``replace`` gives to the old file."""

    async def replace(self, path: str, expected: bytes | None, content: bytes | None, *, keep: bool = True) -> None:
        """Replace a file atomically if it still has the ``expected`` content. ``None`` stands for no file.

        With ``keep``, the old file stays under ``kept_name``. Raises ``RepairRefused`` for another content, and before
        ``began``.
        """

    async def discard(self, path: str, kept: str, expected: str) -> bool:
        """Remove the backup ``kept`` of ``path`` if its SHA-256 is ``expected``. Return true if it existed."""


PlanFunction: TypeAlias = Callable[[Mapping[str, str], Cluster], tuple[ActionStep, ...] | Refusal]
ApplyFunction: TypeAlias = Callable[[ActionStep, ActionIO], Awaitable[str]]
UndoFunction: TypeAlias = Callable[[ActionStep, Mapping[str, Any], ActionIO], Awaitable[str]]


class Action(Struct, frozen=True, metaclass=Version1Arguments):
    """A kind of repair. Remedies of any check can refer to it by ``name``.

    Assign it to a public name in a module of checks, and the doctor loads it. The doctor shows the planned steps, asks
    for the confirmation, logs in, and calls ``apply``. The repair counts once a new diagnosis lacks the finding.

    ``apply`` and ``undo`` raise ``RepairRefused`` if they have changed nothing, ``RepairFailed`` if the change was
    rejected, and ``RepairUncertain`` if its result is unknown. Safe steps with the same action, account and cause form
    a batch, which one diagnosis verifies. The steps of a batch can run concurrently if they have ``access``.
    """

    name: str
    """a unique name such as ``stream.set-replicas``; the journal stores it, so it must not change"""
    title: str
    """one line that describes the kind of repair"""
    plan: PlanFunction
    """``plan(parameters, cluster)`` returns a tuple of steps or a ``Refusal`` for a remedy; it must be pure"""
    apply: ApplyFunction
    """``await apply(step, action_io)`` makes the change of one step, and returns a sentence on the result"""
    undo: UndoFunction | None = None
    """``await undo(step, before, action_io)`` restores the state ``before``, which ``apply`` has passed to ``began``,
    and returns a sentence; its step has only ``action``, ``parameters``, ``title``, ``where`` and ``access``"""
    why_no_undo: str = ""
    """the reason that the user sees if ``undo`` is ``None``"""
    needs_quorum: bool = True
    """it changes replicas or peers, so it is refused while the quorum is lost or at risk"""
    repairs_identity: bool = False
    """it may run while the identities of the nodes differ, which blocks all other actions"""
    origin: str = ""
    """the package or directory that provides it; the doctor sets this when it loads the action"""
    scales: bool = False
    """its steps scale ``stream`` of ``account`` from ``had`` to ``replicas``, which are parameters; the doctor checks
    the free space before, and compares the messages and consumers of the replicas afterwards"""
    replaces_replicas: bool = False
    """with ``scales``: its steps replace all replicas by copies from the server in the parameter ``leader``; the
    doctor may copy from that server again if the replicas differ afterwards"""
    is_batchable: bool = False
    """its safe steps form a batch even if they have neither ``access`` nor ``waits``"""
    pushes_jwt: bool = False
    """its steps push the JWT of their parameter ``account``, so the plan warns if services can lose open replies"""
    edits_configuration: bool = False
    """its steps with ``waits`` edit the configuration of their parameter ``node``; the edits of a node are applied
    together or not at all, so the action needs an ``undo``"""
    uses_all_accounts: bool = False
    """it logs in to all accounts, so its plan uses ``--system-key`` and ``--temporary-keys``"""
    reveals_faults: bool = False
    """it brings nodes or stores back, so a step is not blamed for new errors of streams that no server had, of checks
    that were skipped, or of faulty nodes that it did not stop"""
    stops_are_gated: bool = False
    """the effect of its stops on the quorum was judged with the plan, so a loss of the quorum that is foreseeable when
    the step begins does not prevent a stop"""
    undo_stops_all_nodes: bool = False
    """its undo needs all nodes in the list ``before["nodes"]`` down at once, so they are judged and stopped together"""
