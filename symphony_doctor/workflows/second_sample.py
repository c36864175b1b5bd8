"""A second look at a cluster, which tells replicas that are catching up from those of a busy stream."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Final

from msgspec.structs import replace

from symphony_doctor.model.cluster import ONE_SAMPLE, Cluster
from symphony_doctor.model.evidence import Seen

_KEEPS_UP: Final = 2.0
"""Seconds within which a replica that is in sync stores what its leader has."""


async def sampled_again(first: Cluster, observe: Callable[[], Awaitable[Cluster]]) -> Cluster:
    """Return the cluster as it is a moment later, with ``first`` as its earlier sample."""
    await asyncio.sleep(_KEEPS_UP)
    earlier = replace(first, earlier=ONE_SAMPLE)
    return replace(await observe(), earlier=Seen(earlier, "the server responses of an earlier sample"))
