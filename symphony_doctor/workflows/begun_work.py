"""Describes the work that `restart` and `fix` begin, with the command that would continue it."""

from __future__ import annotations

import os
import time
from collections.abc import Collection, Iterable, Iterator
from contextlib import contextmanager
from itertools import pairwise
from pathlib import Path
from typing import Final

from msgspec.structs import replace

from symphony_doctor.changes.session import ChangeSession
from symphony_doctor.changes.unfinished_work import Work, WorkFile, identity_of
from symphony_doctor.model.plan import Permit
from symphony_doctor.safety.recovery import server_id, still_runs
from symphony_doctor.workflows.fix.planner import WholePlan
from symphony_doctor.workflows.fix.restarts import with_new_files

_FOR_ONE_CALL: Final = frozenset({"--yes", "--yes-destructive", "--no-resume", "--json"})
"""Options that the next call does not repeat."""


class FixWork:
    """The work of one call of `fix`, which grows with each plan that is confirmed."""

    def __init__(self, session: ChangeSession) -> None:
        self._session = session
        self._file = WorkFile(session.journal, session.dialogue.warn)
        self._work: Work | None = None

    @contextmanager
    def recorded(self, codes: Collection[str]) -> Iterator[None]:
        """Surround the repair of the findings of some checks. Its end also ends earlier repairs of the same."""
        with self._file:
            yield
            if not self._session.options.dry_run:
                self._file.take_over(lambda work: _left_after_fix(work, self._session, codes))

    def add(self, whole: WholePlan) -> None:
        """Store a plan before its first change."""
        self._work = _fix_work(self._session, whole, self._work)
        self._file.write(self._work)


def restart_work(
    session: ChangeSession, job: str, names: Collection[str], begun: Collection[str], command: str
) -> Work:
    """Return the restart of some nodes. Those that have ``begun`` only need a start.

    The ``command`` of ``--run`` is free text in which a secret cannot be recognised, so it is never stored.
    """
    arguments = () if command else _typed(session)
    return Work(
        command="restart",
        identity=identity_of(session.cluster),
        at=time.time(),
        job=job,
        arguments=arguments,
        directory=_base_of(arguments),
        servers={name: server_id(session.cluster, name) for name in names if name not in begun},
        nodes=tuple(names),
    )


def _fix_work(session: ChangeSession, whole: WholePlan, earlier: Work | None) -> Work:
    """Return the work of a plan, together with that of the ``earlier`` rounds of the same call."""
    cluster = session.cluster
    options = session.options
    steps = whole.plan.steps
    earlier = earlier or Work(command="fix", identity=identity_of(cluster), at=0.0)
    edited = with_new_files(steps)
    controlled = {restart.node for restart in whole.restarts if restart.command}
    controlled.update(name for planned in steps for name in planned.step.stops)
    journal = ("--journal", str(session.journal.directory)) if options.journal else ()
    access = (*options.service_options, *journal, *session.request.options)
    arguments = _typed(session)
    return replace(
        earlier,
        at=time.time(),
        arguments=arguments,
        options=access if _can_be_stored(session, access) else None,
        permits=Permit.options(whole.permits - {Permit.RESTART}),
        directory=_base_of(arguments),
        servers={**earlier.servers, **{name: server_id(cluster, name) for name in edited}},
        nodes=tuple(sorted(controlled)),
        findings=tuple(sorted({*earlier.findings, *whole.repaired})),
        steps=tuple(planned.id for planned in steps),
    )


def _left_after_fix(work: Work, session: ChangeSession, codes: Collection[str]) -> Work | None:
    """Return the part of an abandoned repair that a finished one with some checks has not dealt with."""
    cluster = session.cluster
    if work.command != "fix" or work.identity != identity_of(cluster):
        return work
    left = replace(
        work,
        servers={name: former for name, former in work.servers.items() if still_runs(cluster, name, former)},
        nodes=tuple(node.name for node in cluster.nodes if node.name in work.nodes and not node.is_up),
        findings=tuple(finding for finding in work.findings if finding.partition("-")[0] not in codes),
    )
    return left if left.servers or left.nodes or left.findings else None


def _typed(session: ChangeSession) -> tuple[str, ...]:
    """Return the arguments of this call, without those that a person decides anew; none if they contain a secret."""
    arguments = tuple(
        word
        for previous, word in pairwise(("", *session.options.typed))
        if word.partition("=")[0] not in _FOR_ONE_CALL and previous != "--yes-destructive"
    )
    return arguments if _can_be_stored(session, arguments) else ()


def _can_be_stored(session: ChangeSession, arguments: Iterable[str]) -> bool:
    line = " ".join(arguments)
    return line.isprintable() and session.dialogue.secrets.redact(line) == line


def _base_of(arguments: Iterable[str]) -> str:
    """Return the working directory if an argument is a relative path, else an empty string."""
    values = (word.rpartition("=")[2] for word in arguments)
    is_relative = any(not value.startswith("/") and os.path.lexists(value) for value in values)
    directory = str(Path.cwd()) if is_relative else ""
    return directory if directory.isprintable() else ""
