"""The action that sends one of ``changes.jetstream.requests`` for a stream or a consumer."""

from __future__ import annotations

import json
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from msgspec.structs import replace

from symphony_doctor.changes.jetstream.requests import REQUESTS, RequestTarget
from symphony_doctor.changes.repairs.actions._shared import client_of
from symphony_doctor.changes.repairs.actions._streams import find_stream, stream_info, stream_step
from symphony_doctor.model.action import Access, Action, ActionIO, ActionStep, Refusal, RepairRefused
from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.finding import Risk


def _plan(parameters: Mapping[str, str], cluster: Cluster) -> tuple[ActionStep, ...] | Refusal:
    """Plan one JetStream request that a remedy names in its parameter ``request``, for a stream or its ``consumer``.

    The parameter ``values`` has the new settings as JSON. The user must confirm a destructive request with the name
    of the consumer or the stream.
    """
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
    changes = _describe_values(stream.config.shown, values)
    name_to_confirm = ""
    if risk is Risk.DESTRUCTIVE:
        name_to_confirm = consumer or stream.name
        # a destructive request that is not a deletion lowers a limit
        if not kind.deletes:
            changes.append("messages beyond the new limit are lost")

    subjects = tuple(f"$JS.{template.format(stream.name)}" for template in kind.subjects)
    step = stream_step(request.name, stream, cluster, kind.title.format(_describe_target(stream.name, consumer)))
    step = replace(
        step,
        parameters=(
            *step.parameters,
            ("consumer", consumer),
            ("request", parameters["request"]),
            ("values", parameters["values"]),
        ),
        changes=(*changes, kind.effect),
        risk=risk,
        access=Access(stream.account, subjects),
        confirm=name_to_confirm,
    )
    return (step,)


def _describe_target(stream: str, consumer: str) -> str:
    """Name what a request changes: a consumer of the stream, or the stream itself if ``consumer`` is empty."""
    return f"consumer {consumer} of stream {stream}" if consumer else f"stream {stream}"


def _describe_values(old_values: Mapping[str, object], new_values: Mapping[str, object]) -> list[str]:
    """Return a line of the plan for each new value, with the old value if there is one."""
    lines = []
    for key, value in new_values.items():
        if key in old_values:
            lines.append(f"{key}: {old_values[key]} -> {json.dumps(value)}")
        else:
            lines.append(f"{key}: {json.dumps(value)}")
    return lines


def _target(step: ActionStep, action_io: ActionIO) -> RequestTarget:
    """Return the stream or consumer of a step, with the client, values and journal that its request needs."""

    def backup_path() -> Path:
        """Return a path for a backup of the stream, in the journal's folder and unique to this step."""
        # ``keep`` stores the id of the step (``mark``) in that folder, in a file that is named by its SHA-256
        marker_file = action_io.keep(f"{action_io.mark}\n".encode())
        return Path(marker_file).with_suffix(".backup")

    values = json.loads(step["values"])
    return RequestTarget(
        client=client_of(action_io),
        stream=step["stream"],
        consumer=step["consumer"],
        values=values,
        began=action_io.began,
        backup=backup_path,
    )


async def _apply(step: ActionStep, action_io: ActionIO) -> str:
    """Read the stream from its leader, and send the request of the step."""
    kind = REQUESTS[step["request"]]
    target = _target(step, action_io)
    info = await stream_info(step, action_io)
    return await kind.apply(target, info)


async def _undo(step: ActionStep, before: Mapping[str, Any], action_io: ActionIO) -> str:
    """Reverse the request of a step. Raises ``RepairRefused`` for a deletion that has no undo."""
    kind = REQUESTS[step["request"]]
    if kind.undo is not None:
        return await kind.undo(_target(step, action_io), before)
    if kind.deletes:
        raise RepairRefused(f"the servers cannot reverse a {step['request']} request")
    return "nothing to undo"


request: Action = Action(
    name="stream.request", title="Change a stream or a consumer", plan=_plan, apply=_apply, undo=_undo
)
