"""Names the streams that use or reserve the storage of an account."""

from __future__ import annotations

from typing import Final

from symphony_doctor.diagnosis.why.context import RequestContext
from symphony_doctor.diagnosis.why.existence import gaps_in_streams, unanswered_streams
from symphony_doctor.diagnosis.why.full_stream import Filling, filling_of
from symphony_doctor.model import retention
from symphony_doctor.model.command import shell_line
from symphony_doctor.model.jetstream import Stream, StreamState
from symphony_doctor.model.sizes import format_size

_MAX_NAMED: Final = 3


def filling_of_account(context: RequestContext, *, is_file: bool, replicas: int) -> Filling:
    """Describe the account's largest streams on disk (``is_file``) or in memory, with a remedy that frees room.

    Only streams with this number of ``replicas`` count, or all streams if it is 0. If the largest stream is the one
    of the request, describe its contents too.
    """
    states = []
    are_all_seen = not gaps_in_streams(context) and not unanswered_streams(context)
    for stream in streams_in_tier(context, is_file=is_file, replicas=replicas):
        state = retention.led_state(stream)
        if state is None:
            are_all_seen = False  # its leader has not reported its size
        elif state.stored_bytes:
            states.append(state)
    if not states:
        return Filling("", "Remove data that is not needed")

    states.sort(key=_replicated_bytes, reverse=True)
    labels = [f"{state.config.name} ({format_size(_replicated_bytes(state))})" for state in states[:_MAX_NAMED]]
    qualifier = "" if are_all_seen else " that were seen"
    detail = f"The largest streams{qualifier}: {', '.join(labels)}."

    largest = states[0]
    if largest.config.name != context.complaint.stream:
        option = shell_line("--stream", largest.config.name)
        return Filling(detail, f"Ask again with {option} to see what fills it, and remove what is not needed")
    filling = filling_of(context, largest, "max_bytes")
    return Filling(f"{detail} In {largest.config.name}: {filling.detail}", filling.fix)


def streams_in_tier(context: RequestContext, *, is_file: bool, replicas: int) -> list[Stream]:
    """Return the account's streams on disk, or in memory, with this number of replicas; with any number for 0."""
    streams = []
    for stream in context.cluster.streams:
        is_in_tier = stream.config.is_file is is_file and replicas in {0, stream.config.num_replicas}
        if stream.account == context.complaint.account and is_in_tier:
            streams.append(stream)
    return streams


def _replicated_bytes(state: StreamState) -> int:
    return state.stored_bytes * state.config.num_replicas
