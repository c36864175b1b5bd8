"""The users and streams of a described Symphony, apart from the buckets that its program creates."""

from __future__ import annotations

import asyncio

from symphony_doctor.lab import buckets, control, sample_data
from symphony_doctor.lab.cluster import Lab
from symphony_doctor.lab.identity import user_name

from .description import DOCUMENTED_BUCKETS, Symphony

_SECOND = 10**9
_STATUS = buckets.bucket_config("KV_status", 3) | {"max_age": 60 * _SECOND, "duplicate_window": 60 * _SECOND}
OTHER_STREAMS = {
    "status": _STATUS,
    "status in memory": _STATUS | {"storage": "memory"},
    "bundles": {
        "name": "OBJ_bundles",
        "subjects": ["$O.bundles.C.>", "$O.bundles.M.>"],
        "num_replicas": 3,
        "discard": "new",
        "allow_rollup_hdrs": True,
        "allow_direct": True,
    },
    "manifest": buckets.bucket_config("KV_bundle_manifest", 3) | {"max_msgs_per_subject": 10},
    "operations": {"name": "operations", "subjects": ["operations.>"], "num_replicas": 3, "max_age": 86400 * _SECOND},
}
"""Streams that the documentation mentions without their names."""


async def fill(lab: Lab, symphony: Symphony) -> None:
    """Register the users, create the streams, and put keys into the buckets."""
    names = [user_name(index) for index in range(symphony.users)]
    async with lab.system_client() as system:
        for name in names:
            lab.add_account(name)
            await control.push_account(system, lab.keys.users[-1].jwt, expect=len(lab.nodes))
            await sample_data.load_account(lab, name)
    async with lab.client("symphony") as client:
        await buckets.create_streams(client, (OTHER_STREAMS[name] for name in symphony.other_streams))
        filled = [bucket for bucket in symphony.buckets if bucket not in symphony.empty_buckets]
        await asyncio.gather(*(buckets.put_records(client, f"KV_{bucket}") for bucket in filled))
    mirrored = [f"KV_{bucket}" for bucket in symphony.buckets if bucket in DOCUMENTED_BUCKETS]
    for index, user in enumerate(lab.keys.users):
        async with lab.client(user.name) as client:
            await buckets.create_buckets(client, (f"KV_{bucket}" for bucket in symphony.user_buckets), 3)
            if index < symphony.users_with_mirrors:
                await buckets.create_streams(client, (buckets.mirror_config(name, user.key, 3) for name in mirrored))


async def idle_mirrors(lab: Lab) -> str | None:
    """Name the mirrors that have no contact with their origin, or lag. Unlike in the lab, an origin can be empty."""
    async with lab.system_client() as system:
        streams = await control.streams(system, expect=len(lab.nodes))
    idle = []
    for server, _, stream, detail in control.replicas_in(streams):
        if "mirror" in detail["config"] and detail["cluster"].get("leader") in {None, server}:
            state = detail.get("mirror") or {}
            if state.get("active", -1) < 0 or state.get("error") or state.get("lag"):
                idle.append(stream)
    return f"idle mirrors: {idle}" if idle else None
