"""The action that sends one of ``jetstream.requests`` for a stream or a consumer."""

from __future__ import annotations

import json
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from msgspec.structs import replace

from symphony_doctor.jetstream.requests import REQUESTS, Target
from symphony_doctor.model.action import Access, Action, ActionIO, Refusal, RepairRefused, Step
from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.finding import Risk
from symphony_doctor.repairs.actions._streams import find_stream, stream_info, stream_step
from symphony_doctor.repairs.actions._words import client_of


def _plan(parameters: Mapping[str, str], cluster: Cluster) -> tuple[Step, ...] | Refusal:
    stream = find_stream(parameters, cluster, "request", "values", "risk")
    if isinstance(stream, Refusal):
        return stream
    try:
        kind = REQUESTS[parameters["request"]]
        values = dict(json.loads(parameters["values"]))
        risk = Risk.DESTRUCTIVE if kind.deletes else Risk(parameters["risk"])
    except (KeyError, TypeError, ValueError):
        return Refusal("the request of the remedy is not valid. Correct the check")
    consumer = parameters.get("consumer", "")
    old = stream.config.shown
    what = f"consumer {consumer} of stream {stream.name}" if consumer else f"stream {stream.name}"
    step = stream_step(request.name, stream, cluster, kind.title.format(what))
    changes = [f"{key}: {f'{old[key]} -> ' if key in old else ''}{json.dumps(new)}" for key, new in values.items()]
    changes += ["messages beyond the new limit are lost"] if risk is Risk.DESTRUCTIVE and not kind.deletes else []
    return (
        replace(
            step,
            parameters=(*step.parameters, *((it, parameters.get(it, "")) for it in ("consumer", "request", "values"))),
            changes=(*changes, kind.effect),
            risk=risk,
            access=Access(stream.account, tuple(f"$JS.{each.format(stream.name)}" for each in kind.subjects)),
            confirm=(consumer or stream.name) if risk is Risk.DESTRUCTIVE else "",
        ),
    )


def _target(step: Step, action_io: ActionIO) -> Target:
    def backup() -> Path:
        return Path(action_io.keep(f"{action_io.mark}\n".encode())).with_suffix(".backup")

    values = json.loads(step["values"])
    return Target(client_of(action_io), step["stream"], step["consumer"], values, action_io.began, backup)


async def _apply(step: Step, action_io: ActionIO) -> str:
    return await REQUESTS[step["request"]].apply(_target(step, action_io), await stream_info(step, action_io))


async def _undo(step: Step, before: Mapping[str, Any], action_io: ActionIO) -> str:
    kind = REQUESTS[step["request"]]
    if kind.undo is None and kind.deletes:
        raise RepairRefused(f"the servers cannot reverse a {step['request']} request")
    return await kind.undo(_target(step, action_io), before) if kind.undo else "nothing to undo"


request: Action = Action(
    name="stream.request", title="Change a stream or a consumer", plan=_plan, apply=_apply, undo=_undo
)
