"""The parts of the JSON report with which a program can try the statements of the screen on the cluster."""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from msgspec import Struct

from symphony_doctor.model.claims import Claim
from symphony_doctor.model.command import Operation
from symphony_doctor.model.finding import Remedy
from symphony_doctor.model.report import Report
from symphony_doctor.model.steps import (
    AnyStep,
    ChangeOwner,
    CopyConfiguration,
    DeriveConfiguration,
    Edit,
    Move,
    MoveTorn,
    OkToStop,
)
from symphony_doctor.output.reports._area_facts import Count
from symphony_doctor.output.reports._writes import writes_of
from symphony_doctor.output.reports.areas import areas_of
from symphony_doctor.output.reports.json_texts import writable, writable_all, writable_or_none


class StreamV1(Struct, frozen=True):
    """A stream, with the public key of its account."""

    account: str
    name: str


class ClaimV1(Struct, frozen=True):
    """A statement of a finding about clients or data. An empty list stands for all."""

    kind: str
    nodes: list[str]
    accounts: list[str]
    streams: list[StreamV1]


class PartsV1(Struct, frozen=True):
    """The statements that the title of a remedy consists of."""

    action: str
    condition: str | None
    after: list[str]
    preconditions: list[str]
    follow_ups: list[str]
    costs: list[str]
    notes: list[str]
    is_last_resort: bool


class ChangeV1(Struct, frozen=True):
    """A change of a node by a remedy. An edit has its ``file`` and its ``setting`` if it concerns only these."""

    operation: str
    node: str
    file: str | None = None
    setting: str | None = None


class NodeStateV1(Struct, frozen=True):
    """Whether the server of a node runs."""

    name: str
    state: str


class RowV1(Struct, frozen=True):
    """The row of an area on the screen."""

    area: str
    state: str
    text: str
    count: Count | None


class WritesV1(Struct, frozen=True):
    """What the verdict states about the writes of clients. No stream stands for all."""

    outcome: str
    text: str
    streams: list[StreamV1]


class StatementsV1(Struct, frozen=True):
    """What the screen states besides its findings."""

    nodes: list[NodeStateV1]
    rows: list[RowV1]
    writes: WritesV1


def statements_v1(report: Report) -> StatementsV1:
    """Return the states of the nodes, the rows of the areas, and the verdict on writes."""
    writes = writes_of(report)
    streams = _streams((stream.account, stream.stream) for stream in writes.streams)
    return StatementsV1(
        nodes=[NodeStateV1(writable(node.name), node.state.value) for node in report.overview.nodes],
        rows=[RowV1(area.name, area.state.value, writable(area.text), area.count) for area in areas_of(report)],
        writes=WritesV1(writes.outcome.value, writes.text, streams),
    )


def claim_v1(claim: Claim) -> ClaimV1:
    """Convert a claim."""
    return ClaimV1(claim.kind.value, writable_all(claim.nodes), writable_all(claim.accounts), _streams(claim.streams))


def _streams(streams: Iterable[tuple[str, str]]) -> list[StreamV1]:
    return [StreamV1(writable(account), writable(name)) for account, name in streams]


def parts_v1(remedy: Remedy) -> PartsV1:
    """Convert the texts of a remedy to the class of the JSON schema."""
    return PartsV1(
        action=writable(remedy.title),
        condition=writable_or_none(remedy.condition or None),
        after=writable_all(remedy.after),
        preconditions=writable_all(remedy.preconditions),
        follow_ups=writable_all(remedy.follow_ups),
        costs=writable_all(remedy.costs),
        notes=writable_all(remedy.notes),
        is_last_resort=remedy.is_last_resort,
    )


def changes_v1(remedy: Remedy) -> list[ChangeV1]:
    """Return the changes of nodes that a remedy asks for, in their order. They end at a stop that is refused now."""
    changes: list[ChangeV1] = []
    for step in remedy.procedure:
        if isinstance(step, OkToStop) and step.refusal:
            return changes
        changes += _changes_of(step)
    return changes + [ChangeV1(Operation.RESTART.value, writable(node)) for node in remedy.restarts_by_hand]


def _changes_of(step: AnyStep) -> Iterator[ChangeV1]:
    """Yield the changes that one step of a remedy makes on its node; nothing if it changes no node."""
    if step.subject is None:
        return
    node = writable(step.subject)
    if step.operation is not None:
        yield ChangeV1(step.operation.value, node)
    elif isinstance(step, Edit):
        setting = writable(step.change.key) if step.change and step.change.key else None
        yield from (ChangeV1("edit", node, writable(file), setting) for file in step.files)
    elif isinstance(step, CopyConfiguration | DeriveConfiguration | ChangeOwner | Move | MoveTorn):
        yield ChangeV1("edit", node)
