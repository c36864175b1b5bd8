"""The JetStream request that `fix` sends in place of the `nats` commands of a remedy."""

from __future__ import annotations

import json

from msgspec.structs import replace
from symphony_doctor.api import Consumer, Remedy, Stream


def with_request(remedy: Remedy, request: str, target: Stream | Consumer, **values: object) -> Remedy:
    """Return ``remedy`` with the action by which `fix` applies it: a JetStream request about ``target``.

    ``request`` is a name from ``changes.jetstream.requests``, such as "purge", and ``values`` are its arguments. The
    operator must choose the remedy, unless it only changes a leader.
    """
    if isinstance(target, Consumer):
        stream = target.stream
        consumer = target.name
    else:
        stream = target.name
        consumer = ""
    parameters = (
        ("account", target.account),
        ("consumer", consumer),
        ("request", request),
        ("risk", remedy.risk.value),
        ("stream", stream),
        ("values", json.dumps(values)),
    )
    only_changes_leader = request in {"step-down", "step-down-consumer"}
    return replace(remedy, action="stream.request", parameters=parameters, is_choice=not only_changes_leader)
