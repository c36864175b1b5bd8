"""Clusters with any number of streams, and a count of the work that is done with them."""

from __future__ import annotations

import sys
from collections.abc import Callable
from types import FrameType
from typing import Any, TypeVar

from msgspec.structs import replace

from symphony_doctor.model.accounts import Account
from symphony_doctor.model.cluster import Cluster, HeldStream
from symphony_doctor.model.evidence import Seen
from symphony_doctor.model.jetstream import Replica, StreamState, UpstreamState
from symphony_doctor.testing import NOW, OPERATOR, healthy, rebuilt, token

T = TypeVar("T")


def lagging_cluster(streams: int, *, lag: int, leader: int) -> Cluster:
    """Return a cluster with ``streams`` accounts, each of which has a replicated bucket and a mirror of it.

    The followers of each bucket and each mirror are behind by ``lag``. ``leader`` is the index of the node that leads
    the buckets.
    """
    base = healthy()
    names = [node.name for node in base.nodes]
    bucket, mirror = _template_bucket_and_mirror(base)
    followers = [name for name in names if name != names[leader]]
    replicas = tuple(Replica(name, current=False, offline=False, active=0.3, lag=lag) for name in followers)
    states: list[StreamState] = []
    accounts: list[Account] = []
    for number in range(streams):
        # an account key has 56 characters
        account = f"A{number:055d}"
        accounts.append(Account(account, f"user{number}", token("account", account, OPERATOR), "accounts"))
        states.append(replace(bucket, account=account, leader=names[leader], replicas=replicas))
        upstream = UpstreamState("KV_jobs", lag, active=0.1, error=None)
        states.append(replace(mirror, account=account, leader=names[0], upstreams=(upstream,)))
    held_streams = tuple(HeldStream(state.account, state.config, state) for state in states)
    nodes = [
        replace(
            node,
            jetstream=Seen(replace(node.jetstream.get(), streams=tuple(states)), "JSZ"),
            streams=Seen(held_streams, "JSZ"),
            account_claims=Seen(tuple(accounts), "accounts"),
        )
        for node in base.nodes
    ]
    return rebuilt(base, nodes)


def _template_bucket_and_mirror(sample: Cluster) -> tuple[StreamState, StreamState]:
    """Return the states of the bucket KV_jobs and of the only mirror in the healthy sample cluster."""
    (mirror,) = (stream.state for stream in sample.streams if stream.config.mirror and stream.state)
    (bucket,) = (stream.state for stream in sample.streams if stream.name == "KV_jobs" and stream.state)
    return bucket, mirror


def two_samples(streams: int) -> Cluster:
    """Return a ``lagging_cluster`` whose earlier sample had other leaders and other lags."""
    current = lagging_cluster(streams, lag=5000, leader=0)
    earlier = replace(lagging_cluster(streams, lag=9000, leader=1), observed_at=NOW - 5)
    return replace(current, earlier=Seen(earlier, "earlier"))


def instructions(work: Callable[[], T]) -> tuple[int, T]:
    """Call ``work``, and return the number of Python bytecode instructions that it took, and its result.

    Unlike a time, this number does not depend on the host.
    """
    count = 0

    def trace(frame: FrameType, event: str, _argument: object) -> Any:  # noqa: ANN401 - a trace function
        nonlocal count
        # from Python 3.13 on, the first call of a function reports instructions only if f_trace is set before
        frame.f_trace = trace
        frame.f_trace_opcodes = True
        frame.f_trace_lines = False
        count += event == "opcode"
        return trace

    previous_trace = sys.gettrace()
    # Python 3.12 reports none unless a frame has asked for them before settrace
    sys._getframe().f_trace_opcodes = True  # noqa: SLF001
    sys.settrace(trace)
    try:
        result = work()
    finally:
        sys.settrace(previous_trace)
    return count, result
