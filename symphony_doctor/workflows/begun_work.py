"""Describes the work that `restart`, `fix`, `join` and `remove-node` begin, with the command that would continue it."""

from __future__ import annotations

import os
import time
from collections.abc import Collection, Iterable, Iterator
from contextlib import contextmanager
from itertools import pairwise
from pathlib import Path
from typing import Final

from msgspec.structs import replace

from symphony_doctor.changes.session.session import ChangeSession
from symphony_doctor.changes.session.unfinished_work import REMOVE_NODE, PlannedWork, WorkFile, identity_of
from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.plan import Permit
from symphony_doctor.safety.recovery import server_id, still_runs
from symphony_doctor.workflows.fix.planner import WholePlan
from symphony_doctor.workflows.fix.restarts import nodes_with_new_files

_FOR_ONE_CALL: Final = frozenset({"--yes", "--yes-destructive", "--no-resume", "--json"})
"""Options that the next call does not repeat."""


class FixWork:
    """The work of one call of `fix`, to which each confirmed plan is added."""

    def __init__(self, session: ChangeSession) -> None:
        self._session = session
        self._file = WorkFile(session.journal, session.dialogue.warn)
        """lets a later diagnosis report this call if it is interrupted"""
        self._work: PlannedWork | None = None
        """the work of all confirmed plans so far; ``None`` before the first"""

    @contextmanager
    def recorded(self, codes: Collection[str]) -> Iterator[None]:
        """Hold the file that records this call's work, while the block repairs the findings with these ``codes``.

        If the block completes, remove from the records of earlier, interrupted calls the work that is done by then.
        """
        with self._file:
            yield
            if not self._session.options.dry_run:
                self._file.take_over(lambda work: _remaining_after_fix(work, self._session, codes))

    def add(self, whole_plan: WholePlan) -> None:
        """Store a plan before its first change."""
        self._work = _fix_work(self._session, whole_plan, self._work)
        self._file.write(self._work)


def join_work(session: ChangeSession, primary: str, identity: str) -> PlannedWork | None:
    """Return the record of the join of a ``primary``; ``None`` within `fix`, which records it among its own work."""
    if "join" not in session.options.typed:
        return None
    arguments = _repeatable_arguments(session)
    directory = _needed_working_directory(arguments)
    return PlannedWork(
        command="join", identity=identity, at=time.time(), job=primary, arguments=arguments, directory=directory
    )


def removal_work(session: ChangeSession, name: str, nodes: Iterable[str]) -> PlannedWork:
    """Return the record of the removal of the node ``name``, which stops or restarts the ``nodes``."""
    arguments = _repeatable_arguments(session)
    return PlannedWork(
        command=REMOVE_NODE,
        identity=identity_of(session.cluster),
        at=time.time(),
        job=name,
        arguments=arguments,
        directory=_needed_working_directory(arguments),
        nodes=tuple(nodes),
    )


def restart_work(
    session: ChangeSession, job: str, names: Collection[str], begun: Collection[str], command: str
) -> PlannedWork:
    """Return the record from which a later diagnosis reports an interrupted restart of the nodes in ``names``.

    ``job`` is the same for calls that continue each other. ``begun`` are the nodes that an earlier call has stopped;
    they only need a start. The ``command`` of ``--run`` is free text in which a secret cannot be recognised, so no
    arguments are stored with it.
    """
    arguments = () if command else _repeatable_arguments(session)
    return PlannedWork(
        command="restart",
        identity=identity_of(session.cluster),
        at=time.time(),
        job=job,
        arguments=arguments,
        directory=_needed_working_directory(arguments),
        servers={name: server_id(session.cluster, name) for name in names if name not in begun},
        nodes=tuple(names),
    )


def _fix_work(session: ChangeSession, whole_plan: WholePlan, earlier: PlannedWork | None) -> PlannedWork:
    """Return the record of a plan's work, merged with that of the ``earlier`` rounds of the same call.

    If `fix` is interrupted, a later diagnosis uses it to name the remaining work and the command that continues it.
    """
    cluster = session.cluster
    steps = whole_plan.plan.steps
    if earlier is None:
        earlier = PlannedWork(command="fix", identity=identity_of(cluster), at=0.0)

    servers_to_restart = {name: server_id(cluster, name) for name in nodes_with_new_files(steps)}
    controlled_nodes = _controlled_nodes(whole_plan)

    journal_option = ("--journal", str(session.journal.directory)) if session.options.journal else ()
    access_options = (*session.options.service_options, *journal_option, *session.request.options)
    arguments = _repeatable_arguments(session)
    return replace(
        earlier,
        at=time.time(),
        arguments=arguments,
        options=access_options if _can_be_stored(session, access_options) else None,
        # these options are for the command `restart`, which has no --restart
        permits=Permit.options(whole_plan.permits - {Permit.RESTART}),
        directory=_needed_working_directory(arguments),
        servers={**earlier.servers, **servers_to_restart},
        nodes=tuple(sorted(controlled_nodes)),
        findings=tuple(sorted({*earlier.findings, *whole_plan.repaired})),
        steps=tuple(planned.id for planned in steps),
    )


def _controlled_nodes(whole_plan: WholePlan) -> set[str]:
    """Return the nodes that the doctor starts or stops in a plan: for a restart, a step, or a new signing key."""
    nodes = {restart.node for restart in whole_plan.restarts if restart.command}
    for planned in whole_plan.plan.steps:
        nodes.update(planned.step.stops)
    if whole_plan.key is not None and whole_plan.key.node:
        nodes.add(whole_plan.key.node)
    return nodes


def _remaining_after_fix(work: PlannedWork, session: ChangeSession, codes: Collection[str]) -> PlannedWork | None:
    """Return the part of abandoned ``work`` that remains after `fix` has finished for the checks with ``codes``.

    What remains are the servers that have not restarted, the nodes that are not up, and the findings of other checks.
    Return ``None`` if nothing remains. The work of another command or cluster stays as it is.
    """
    cluster = session.cluster
    if work.command != "fix" or work.identity != identity_of(cluster):
        return work
    not_restarted = _servers_not_restarted(work, cluster)
    not_up = _nodes_not_up(work, cluster)
    other_findings = _findings_of_other_checks(work, codes)
    if not (not_restarted or not_up or other_findings):
        return None
    return replace(work, servers=not_restarted, nodes=not_up, findings=other_findings)


def _servers_not_restarted(work: PlannedWork, cluster: Cluster) -> dict[str, str]:
    """Return, by node, the ID of each server that the ``work`` had to restart and that still runs."""
    return {name: old_id for name, old_id in work.servers.items() if still_runs(cluster, name, old_id)}


def _nodes_not_up(work: PlannedWork, cluster: Cluster) -> tuple[str, ...]:
    """Return the nodes of the ``work`` that are not known to be up."""
    return tuple(node.name for node in cluster.nodes if node.name in work.nodes and not node.is_up)


def _findings_of_other_checks(work: PlannedWork, codes: Collection[str]) -> tuple[str, ...]:
    """Return the finding IDs of the ``work`` that do not begin with one of the check ``codes``."""
    return tuple(finding_id for finding_id in work.findings if finding_id.partition("-")[0] not in codes)


def _repeatable_arguments(session: ChangeSession) -> tuple[str, ...]:
    """Return the typed arguments without those that apply to one call only; none if they contain a secret."""
    arguments = []
    for previous, argument in pairwise(("", *session.options.typed)):
        option = argument.partition("=")[0]
        is_confirmed_name = previous == "--yes-destructive"
        if option not in _FOR_ONE_CALL and not is_confirmed_name:
            arguments.append(argument)
    return tuple(arguments) if _can_be_stored(session, arguments) else ()


def _can_be_stored(session: ChangeSession, arguments: Iterable[str]) -> bool:
    """Tell whether the arguments are printable and contain no secret."""
    line = " ".join(arguments)
    return line.isprintable() and session.dialogue.secrets.redact(line) == line


def _needed_working_directory(arguments: Iterable[str]) -> str:
    """Return the working directory if an argument is a relative path, else an empty string."""
    values = (argument.rpartition("=")[2] for argument in arguments)
    has_relative_path = any(not value.startswith("/") and os.path.lexists(value) for value in values)
    if not has_relative_path:
        return ""
    directory = str(Path.cwd())
    return directory if directory.isprintable() else ""
