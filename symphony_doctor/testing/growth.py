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
    """Return a cluster in which every replica and every mirror lags, each pair in an account of its own."""
    base = healthy()
    names = [node.name for node in base.nodes]
    (mirror,) = (each.state for each in base.streams if each.config.mirror and each.state)
    (jobs,) = (each.state for each in base.streams if each.name == "KV_jobs" and each.state)
    others = [name for name in names if name != names[leader]]
    replicas = tuple(Replica(name, current=False, offline=False, active=0.3, lag=lag) for name in others)
    states: list[StreamState] = []
    accounts: list[Account] = []
    for number in range(streams):
        account = f"A{number:055d}"
        accounts.append(Account(account, f"user{number}", token("account", account, OPERATOR), "accounts"))
        states.append(replace(jobs, account=account, leader=names[leader], replicas=replicas))
        upstream = UpstreamState("KV_jobs", lag, 0.1, None)
        states.append(replace(mirror, account=account, leader=names[0], upstreams=(upstream,)))
    held = tuple(HeldStream(state.account, state.config, state) for state in states)
    nodes = [
        replace(
            node,
            jetstream=Seen(replace(node.jetstream.get(), streams=tuple(states)), "JSZ"),
            streams=Seen(held, "JSZ"),
            account_claims=Seen(tuple(accounts), "accounts"),
        )
        for node in base.nodes
    ]
    return rebuilt(base, nodes)


def two_samples(streams: int) -> Cluster:
    """Return such a cluster whose earlier sample had other leaders and other lags."""
    now = lagging_cluster(streams, lag=5000, leader=0)
    return replace(
        now, earlier=Seen(replace(lagging_cluster(streams, lag=9000, leader=1), observed_at=NOW - 5), "earlier")
    )


def instructions(work: Callable[[], T]) -> tuple[int, T]:
    """Return how many instructions of Python some work takes, and its result. Time would depend on the host."""
    count = 0

    def trace(frame: FrameType, event: str, _argument: object) -> Any:  # noqa: ANN401 - a trace function
        nonlocal count
        # from Python 3.13 on, the first call of a function reports instructions only if f_trace is set before
        frame.f_trace = trace
        frame.f_trace_opcodes = True
        frame.f_trace_lines = False
        count += event == "opcode"
        return trace

    before = sys.gettrace()
    # Python 3.12 reports none unless a frame has asked for them before settrace
    sys._getframe().f_trace_opcodes = True  # noqa: SLF001
    sys.settrace(trace)
    try:
        result = work()
    finally:
        sys.settrace(before)
    return count, result
