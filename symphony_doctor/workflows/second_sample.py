"""Takes a second sample to distinguish faults from transient states of a busy cluster."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Awaitable, Callable, Collection
from typing import Final

from msgspec.structs import replace

from symphony_doctor.console.progress import with_progress_display
from symphony_doctor.model.cluster import Cluster, Kind, with_earlier
from symphony_doctor.secrets.redaction import Secrets
from symphony_doctor.sources.node_hosts import NodeHosts
from symphony_doctor.sources.observation import (
    BackupDirectory,
    GivenLog,
    LoadBalancerFile,
    NodeFiles,
    Sample,
    ServerAnswers,
    Snapshot,
    WalkedPaths,
)
from symphony_doctor.sources.request import Request
from symphony_doctor.workflows.gather import gather

_KEEPS_UP: Final = 2.0
"""Seconds within which a replica that is in sync stores what its leader has."""

_CHANGING_FILES: Final = frozenset({Kind.ACCOUNT_FILES, Kind.STREAM_DIRECTORIES, Kind.STORE, Kind.LOG})
"""The files that a running server writes."""

_FILES: Final = (NodeFiles, GivenLog, LoadBalancerFile, WalkedPaths, BackupDirectory)


async def second_sample(
    request: Request,
    *,
    known: Secrets,
    hosts: NodeHosts | None,
    first: Snapshot,
    needs: Collection[Kind],
    taken_at: float,
) -> Snapshot:
    """Query the servers again, a moment after ``taken_at`` (monotonic seconds).

    Stores, account files and logs are read again only if they are among the ``needs``. Otherwise they are those of
    the ``first`` sample.
    """
    pause = max(0.0, taken_at + _KEEPS_UP - time.monotonic())
    async with with_progress_display(request, known.redact) as shown:
        with shown.control.telling("servers", "taking a second sample", pause):
            if await shown.control.pause(pause):
                return first
    answers = tuple(each for each in first.observations if isinstance(each, ServerAnswers))
    request = replace(request, earlier=Sample(first.observed_at, answers))
    if not request.network or not _CHANGING_FILES.isdisjoint(needs):
        return await gather(request, known, hosts)
    servers = replace(request, read_data=False, read_logs=False, logs=(), load_balancers=(), walks_paths=False)
    second = await gather(servers, known, hosts)
    kept = (each for each in first.observations if isinstance(each, _FILES))
    fresh = (each for each in second.observations if not isinstance(each, _FILES))
    return replace(second, observations=(*kept, *fresh))


async def sampled_again(first: Cluster, observe: Callable[[], Awaitable[Cluster]]) -> Cluster:
    """Return the cluster as it is a moment later, with ``first`` as its earlier sample."""
    await asyncio.sleep(_KEEPS_UP)
    return with_earlier(await observe(), first)
