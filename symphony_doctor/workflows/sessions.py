"""Opens the session of a change on a live cluster."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from pathlib import Path

from msgspec import Struct, field
from msgspec.structs import replace

from symphony_doctor.changes.session.dialogue import Dialogue
from symphony_doctor.changes.session.journal import default_directory
from symphony_doctor.changes.session.repair_options import RepairOptions
from symphony_doctor.changes.session.session import ChangeSession, Diagnosis
from symphony_doctor.changes.session.unfinished_work import REMOVE_NODE, abandoned_work
from symphony_doctor.common.memory import free_earlier_samples, share_heap_between_threads
from symphony_doctor.diagnosis.engine.start_faults import with_start_faults
from symphony_doctor.formats.secrets.redaction import Secrets
from symphony_doctor.model.check import Check
from symphony_doctor.model.cluster import Cluster
from symphony_doctor.sources.kubernetes.discovery import with_containers
from symphony_doctor.sources.node.decoders import Decoders
from symphony_doctor.sources.remote.container_host import ContainerHost
from symphony_doctor.sources.request import Request
from symphony_doctor.sources.slow_reads import SlowReads
from symphony_doctor.workflows.diagnose import diagnose_with_snapshot, new_secrets
from symphony_doctor.workflows.gather import observe
from symphony_doctor.workflows.unfinished import without_removed_nodes


def open_session(
    request: Request,
    options: RepairOptions,
    checks: Sequence[Check] = (),
    problems: Sequence[str] = (),
    *,
    secrets: Secrets | None = None,
    is_json: bool = False,
    needs_terminal: bool = False,
) -> ChangeSession:
    """Return the session in which a command observes, diagnoses with ``checks``, and changes a live cluster.

    ``problems`` name the plugins that were not loaded. With ``is_json``, text goes to standard error. With
    ``needs_terminal``, a question without a terminal is a usage error instead of a no.
    """
    share_heap_between_threads()
    if secrets is None:
        secrets = new_secrets()
    dialogue = Dialogue(secrets, yes=options.yes, is_json=is_json, needs_terminal=needs_terminal)
    slow_reads = request.slow_reads or SlowReads(dialogue.warn)
    request = replace(with_absolute_paths(request), slow_reads=slow_reads)
    # these two commands work on a node that is not a peer
    reads_removed_nodes = not {REMOVE_NODE, "join"}.isdisjoint(options.typed)
    journal = None if reads_removed_nodes else options.journal or default_directory(request.environment)
    return ChangeSession(request, options, dialogue, _LiveObserver(dialogue.secrets, problems, journal), checks)


def with_absolute_paths(request: Request) -> Request:
    """Return the request with absolute paths: the journal must mean the same files from any working directory."""
    directories = tuple(replace(node, directory=node.directory.absolute()) for node in request.directories)
    return replace(request, directories=directories)


class _LiveObserver(Struct, frozen=True):
    """The means of a session to read and diagnose a live cluster."""

    secrets: Secrets
    problems: Sequence[str]
    journal: Path | None
    """the journal whose unfinished removals name the nodes that are not read"""
    decoders: Decoders = field(default_factory=Decoders)

    async def observe(self, request: Request) -> Cluster:
        """Read the cluster, and run only the checks that the gate needs."""
        request = await self._prepared(request)
        return with_start_faults(await observe(request, self.secrets))

    async def diagnose(self, request: Request, checks: Sequence[Check], wait: float | None) -> Diagnosis:
        """Read the cluster and run checks.

        With ``wait`` above 0, repeat until healthy, for at most so many seconds. With 0, confirm the findings on a
        second sample. With ``None``, do neither.
        """
        request = await self._prepared(request)
        return await diagnose_with_snapshot(
            request, checks, self.secrets, problems=self.problems, wait=wait or 0.0, confirms=wait is not None
        )

    async def _prepared(self, request: Request) -> Request:
        """Free the memory of earlier samples, and return the request for the next one."""
        free_earlier_samples()
        request = await _with_current_addresses(replace(request, decoders=self.decoders))
        if self.journal and any(work.command == REMOVE_NODE for _, work in abandoned_work(self.journal)):
            return without_removed_nodes(request, await observe(request, self.secrets), self.journal)
        return request


async def _with_current_addresses(request: Request) -> Request:
    """Return the request with the current addresses of containers, which a restart can change."""
    has_containers = any(
        node.container is not None or isinstance(node.host, ContainerHost) for node in request.directories
    )
    if not has_containers:
        return request
    adds_pods = any(option.startswith("--kubernetes") for option in request.options)
    directories = await asyncio.to_thread(
        with_containers, request.directories, request.environment, adds_pods=adds_pods
    )
    return replace(request, directories=directories)
