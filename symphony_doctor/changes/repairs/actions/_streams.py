"""The stream of a step: found in a snapshot for the plan, and read from its leader before the change."""

from __future__ import annotations

from collections.abc import Mapping

from msgspec.structs import replace

from symphony_doctor.changes.jetstream.connection import RESPONSE_TIMEOUT_SECONDS
from symphony_doctor.changes.repairs.actions._shared import (
    DIAGNOSE_AGAIN,
    account_label,
    client_of,
    missing_parameters,
    running_nodes,
)
from symphony_doctor.formats.nats.api_responses import StreamInfo
from symphony_doctor.model.action import PROVISIONAL, Access, ActionIO, ActionStep, Refusal, RepairRefused
from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.evidence import Seen
from symphony_doctor.model.finding import Risk
from symphony_doctor.model.jetstream import Stream


def find_stream(parameters: Mapping[str, str], cluster: Cluster, *required: str) -> Stream | Refusal:
    """Return the stream that the parameters of a remedy name. ``required`` are further parameters that must exist.

    Only a state reported by the stream's leader (``by_leader``) is reliable. If the leader was asked and did not
    respond, refuse. If it could not be asked, return the stream without a state.
    """
    if lacking := missing_parameters(parameters, "stream", "account", *required):
        return Refusal(lacking)
    stream = cluster.stream(parameters["account"], parameters["stream"])
    if stream is None:
        return Refusal(f"stream {parameters['stream']} was not found. {DIAGNOSE_AGAIN}")
    if stream.by_leader:
        return stream
    if _was_leader_asked(stream, cluster):
        return Refusal(f"the leader of stream {stream.name} did not respond. Start its nodes, or wait for its election")
    return replace(stream, state=None)


def _was_leader_asked(stream: Stream, cluster: Cluster) -> bool:
    """Tell whether the diagnosis had an access through which the leader of a stream would have responded.

    That is a login to the system account, a listing of the streams of its account, or the JetStream state of every
    running node.
    """
    if any(access.means.is_system and access.failure is None for access in cluster.access):
        return True
    if any(listing.account == stream.account for listing in cluster.listings):
        return True
    return all(isinstance(node.jetstream, Seen) for node in running_nodes(cluster))


def stream_step(action: str, stream: Stream, cluster: Cluster, title: str) -> ActionStep:
    """Return a safe step that may read and update a stream, for the caller to complete.

    Without a report of the stream's leader, the step is provisional: it must be planned again before it is applied.
    """
    subjects = tuple(f"$JS.API.STREAM.{verb}.{stream.name}" for verb in ("INFO", "UPDATE"))
    parameters = [("account", stream.account), ("stream", stream.name)]
    if not stream.by_leader:
        parameters.append(PROVISIONAL)
    return ActionStep(
        action=action,
        parameters=tuple(parameters),
        title=title,
        where=account_label(cluster, stream.account),
        changes=(),
        risk=Risk.SAFE,
        access=Access(stream.account, subjects),
    )


async def stream_info(step: ActionStep, action_io: ActionIO) -> StreamInfo:
    """Ask the leader for the stream of a step. Raises ``RepairRefused`` if the step was planned without its state."""
    if step.is_provisional:
        raise RepairRefused(f"the state of stream {step['stream']} was not read. Use --system-key, or --creds")
    return await client_of(action_io).stream(step["stream"], patience=RESPONSE_TIMEOUT_SECONDS)
