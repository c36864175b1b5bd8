"""Makes each remedy that stops or restarts a node say what that loses."""

from __future__ import annotations

from functools import cache
from typing import Final

from msgspec.structs import replace

from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.command import Command, Operation
from symphony_doctor.model.evidence import Seen
from symphony_doctor.model.finding import Remedy, Risk, join_names
from symphony_doctor.model.report import Report
from symphony_doctor.safety.only_copies import Holdings, OnlyCopy
from symphony_doctor.safety.prediction import PossibleLoss
from symphony_doctor.safety.refusal import danger_words

_MOST: Final = 3


def with_stop_warnings(report: Report, cluster: Cluster) -> Report:
    """Return the report with the data that only the memory of a node holds, in each remedy that ends its server."""
    holdings = Holdings(cluster)
    answering = {node.name for node in cluster.nodes if isinstance(node.jetstream, Seen)}

    @cache
    def warning(steps: tuple[tuple[Operation, str], ...]) -> tuple[str, bool]:
        risks = holdings.lost_in_turn(steps)
        lost = [each.words for each in risks if isinstance(each, OnlyCopy)]
        if len(lost) > _MOST:
            lost[_MOST:] = [f"{len(lost) - _MOST} more (see `symphony-doctor ok-to-stop`)"]
        # without access to a server every remedy would have the same doubt: the report lists that only once
        doubts = (danger_words(each) for each in risks if isinstance(each, PossibleLoss) and each.node in answering)
        doubt = next(doubts, "")
        return f"This loses {join_names(lost)}" if lost else doubt[:1].upper() + doubt[1:], bool(lost)

    def warned(remedy: Remedy) -> Remedy:
        commands = (each for each in remedy.commands if isinstance(each, Command))
        steps = tuple((each.operation, each.node) for each in commands if each.operation and each.node)
        words, is_certain = warning(steps)
        if not words:
            return remedy
        title = f"{remedy.title.rstrip('.')}. {words}"
        return replace(remedy, title=title, risk=Risk.DESTRUCTIVE if is_certain else remedy.risk)

    return replace(
        report, findings=tuple(each.with_remedies(map(warned, each.finding.remedies)) for each in report.findings)
    )
