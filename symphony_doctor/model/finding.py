"""Results of checks: findings, evidence gaps and remedies."""

from __future__ import annotations

from enum import IntEnum, StrEnum
from typing import TypeAlias

from msgspec import Struct
from msgspec.structs import replace

from symphony_doctor.model.blocks import CommandBlock, blocks_of
from symphony_doctor.model.claims import Claim
from symphony_doctor.model.command import Command, lines_by_node, paste_lines, shell_line
from symphony_doctor.model.evidence import Missing
from symphony_doctor.model.start_faults import StartFault
from symphony_doctor.model.steps import AnyStep
from symphony_doctor.model.words import statements


class Severity(IntEnum):
    """How bad a finding is; greater is worse.

    critical: data loss or split brain is possible now. error: redundancy or service is lost. warning: it will become an
    error. info: worth knowing.
    """

    INFO = 1
    WARNING = 2
    ERROR = 3
    CRITICAL = 4

    @property
    def word(self) -> str:
        """Return the name as reports write it."""
        return self.name.lower()


class Risk(StrEnum):
    """What a remedy may cost: nothing, an interruption, or data."""

    SAFE = "safe"
    DISRUPTIVE = "disruptive"
    DESTRUCTIVE = "destructive"


class Subject(Struct, frozen=True):
    """The object that a finding is about. Together with the check's code, it identifies the finding.

    ``kind`` is one of cluster, node, account, stream, consumer, route, setting, file, certificate.
    The name of a consumer is ``STREAM > CONSUMER``. ``account`` is the public
    key that a stream belongs to.
    """

    kind: str
    name: str
    account: str | None = None


def account_of(subject: Subject) -> str | None:
    """Return the key of the account that a subject is, or belongs to."""
    return subject.name if subject.kind == "account" else subject.account


class EvidenceEntry(Struct, frozen=True):
    """One line of evidence: its ``source``, such as a node, its location, and the expected and actual values."""

    source: str
    where: str
    expected: str
    actual: str


class CommandHost(Struct, frozen=True):
    """The machine where the commands of a report on bundles must be pasted."""

    name: str
    needs_ssh: bool = False
    """it must reach the other nodes through SSH, which the collection of its bundle did not"""
    has_pseudonyms: bool = False


Causes: TypeAlias = frozenset[tuple[str, str]]
"""The findings that can report a blocker: pairs of the code of a check and a node, which is empty for any node."""


class Blocker(Struct, frozen=True):
    """A reason why a remedy cannot be applied yet. Reports show its ``lines`` unless they have one of its causes."""

    lines: tuple[str, ...]
    causes: Causes = frozenset()


class Remedy(Struct, frozen=True):
    """A way to repair: its steps, and the action with which the doctor can do it.

    ``title`` is the action alone. What surrounds it is in ``condition``, ``preconditions``, ``after``, ``follow_ups``
    and ``costs``. Each text is one statement without a final full stop, and gets a separate line.

    A check passes its steps as ``commands``. The engine moves them to ``procedure``, and puts the ``Command`` values
    that print them in their place. ``parameters`` are the arguments of the action, by name; they contain no secret.
    ``refused_action`` is an action that would destroy data now; the title or a blocker then has the reason.
    """

    title: str
    commands: tuple[AnyStep | Command | str, ...]
    risk: Risk = Risk.SAFE
    action: str | None = None
    parameters: tuple[tuple[str, str], ...] = ()
    refused_action: str | None = None
    without_restart: str = ""
    """the title without the restart that follows an edit: several findings can share one restart"""
    procedure: tuple[AnyStep, ...] = ()
    fix_arguments: tuple[str, ...] = ()
    """the command with which the doctor applies this remedy, if it can"""
    needs_system_account: bool = False
    """the right repair depends on the state of the servers; `fix` gets the system account and diagnoses again"""
    is_choice: bool = False
    """the operator must decide, so `fix --yes` applies it only if ``--select`` has the ID of its finding"""
    brings: tuple[str, ...] = ()
    """the checks that find more to repair once this remedy is applied; its command of `fix` selects them too"""
    alone: Remedy | None = None
    """the remedy with only its own restarts, if several findings share theirs"""
    values_of: tuple[str, ...] = ()
    """the nodes whose value this remedy gives to the others, if the operator chooses it with ``fix --value-of``"""
    rebuilds: str = ""
    """the node that this remedy derives from its peers. `fix` prefers such a remedy, and applies it once for a node"""
    fix_host: CommandHost | None = None
    """the machine for ``fix_arguments``, if it is not that of the doctor"""
    restarts_by_hand: tuple[str, ...] = ()
    """the nodes that it stops or restarts only in its text, one at a time. The gate judges these too"""
    is_alternative: bool = False
    """it applies instead of the first remedy under a condition that only a person knows, so screens show both"""
    condition: str = ""
    """the case in which it applies, after the word "if": ``the machine of node2 is lost``"""
    preconditions: tuple[str, ...] = ()
    """what must be done, or must not be done, before the action"""
    after: tuple[str, ...] = ()
    """the codes of the findings that must be repaired first"""
    follow_ups: tuple[str, ...] = ()
    """what must be done after the action"""
    costs: tuple[str, ...] = ()
    """what the action loses or interrupts"""
    is_last_resort: bool = False
    """screens show it only with -v, unless no other remedy is left"""
    notes: tuple[str, ...] = ()
    """hints that belong to the action, such as the name of a setting in another place"""
    blockers: tuple[Blocker, ...] = ()
    """set by the engine, which also has their lines among the preconditions"""
    edit: str = ""
    """the edit that the title describes, without the file and the nodes: several nodes can share the file"""

    @property
    def parts(self) -> tuple[tuple[str, str], ...]:
        """Return the texts around the action, each with its label."""
        parts = []
        if self.condition:
            parts.append(("If", self.condition))
        if self.after:
            parts.append(("After", ", ".join(self.after)))
        parts += (("First", precondition) for precondition in self.preconditions)
        parts += (("Then", follow_up) for follow_up in self.follow_ups)
        parts += (("Cost", cost) for cost in self.costs)
        parts += (("Note", note) for note in self.notes)
        return tuple(parts)

    @property
    def text(self) -> str:
        """Return the action with its parts, for a format that has only one text for a remedy."""
        return ". ".join((self.title, *(f"{label}: {text}" for label, text in self.parts)))

    @property
    def fix_command(self) -> str:
        """Return ``fix_arguments`` as a line to paste; empty if there are none."""
        return shell_line(*self.fix_arguments) if self.fix_arguments else ""

    @property
    def lines(self) -> tuple[str, ...]:
        """Return the commands as single lines, for programs."""
        return paste_lines(self._rendered_commands, in_order=self.risk is not Risk.SAFE)

    @property
    def steps(self) -> tuple[tuple[str | None, tuple[str, ...]], ...]:
        """Return the command lines in groups, each with its node."""
        return lines_by_node(self._rendered_commands, in_order=self.risk is not Risk.SAFE)

    @property
    def blocks(self) -> tuple[CommandBlock, ...]:
        """Return the commands in blocks that a person can paste whole."""
        return blocks_of(self._rendered_commands, in_order=self.risk is not Risk.SAFE)

    @property
    def _rendered_commands(self) -> tuple[Command | str, ...]:
        """Return ``commands`` once the engine has rendered all steps. Raises ``TypeError`` before that."""
        commands = tuple(command for command in self.commands if isinstance(command, Command | str))
        if len(commands) < len(self.commands):
            raise TypeError("the steps are not rendered yet: run the check with symphony_doctor.testing.judge")
        return commands


def with_precondition(remedy: Remedy, *preconditions: str) -> Remedy:
    """Return a remedy with further preconditions, before those that it has."""
    return replace(remedy, preconditions=(*preconditions, *remedy.preconditions))


def remedy_from_advice(advice: str) -> Remedy:
    """Return a remedy without steps for advice in prose.

    The first sentence is the action. Sentences that begin with "Do not" are preconditions, and the others are notes.
    """
    title, *rest = statements(advice)
    warnings = tuple(line for line in rest if line.startswith("Do not "))
    return Remedy(title, (), preconditions=warnings, notes=tuple(line for line in rest if line not in warnings))


def with_blocker(remedy: Remedy, blocker: Blocker) -> Remedy:
    """Return a remedy that must wait, with the reason as its first preconditions."""
    return replace(with_precondition(remedy, *blocker.lines), blockers=(blocker, *remedy.blockers))


def without_steps(remedy: Remedy, blocker: Blocker, refused_action: str | None = None) -> Remedy:
    """Return a remedy without its steps, which neither `fix` nor a person may take yet."""
    remedy_without_steps = Remedy(remedy.title, (), condition=remedy.condition, refused_action=refused_action)
    return with_blocker(remedy_without_steps, blocker)


class Finding(Struct, frozen=True):
    """A problem that a check found. If ``severity`` is ``None``, the check's severity applies."""

    title: str
    detail: str
    subject: Subject
    nodes: tuple[str, ...]
    evidence: tuple[EvidenceEntry, ...]
    remedies: tuple[Remedy, ...]
    severity: Severity | None = None
    is_independent: bool = False
    """the evidence excludes every other cause: no other finding explains it"""
    decision: str = ""
    """the decision that a person must make before the repair, as an imperative sentence without a full stop"""
    former_subjects: tuple[Subject, ...] = ()
    """the subjects under which earlier releases reported this finding; their mutes and baselines still apply"""
    explains: tuple[str, ...] = ()
    """the findings on the same node that follow from this one, unless their own check names a cause: by their codes,
    or by a key in their ``from_settings``"""
    is_precaution: bool = False
    """it warns of a setup that works: it explains no other finding"""
    from_settings: tuple[str, ...] = ()
    """the keys of nats.config whose running values lead to this finding, such as a limit that is reached"""
    claims: tuple[Claim, ...] = ()
    """what its title and detail state about the logins and writes of clients, and about lost or endangered data"""
    needs_cause_on_each_node: bool = False
    """its nodes can have different causes, so it stays a root cause unless other findings explain all of them"""
    start_faults: tuple[StartFault, ...] = ()
    """only for built-in checks that judge starts: why nodes would not start, rejoin or hold their data"""


class Gap(Struct, frozen=True):
    """Evidence that a check needs but lacks. A check with a gap and no finding is ``skipped``."""

    node: str | None
    missing: Missing
