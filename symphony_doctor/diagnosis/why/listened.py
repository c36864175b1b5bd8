"""Facts that follow from the evidence of `--listen`: the client's declaration, and the messages that were stored."""

from __future__ import annotations

import re
from collections.abc import Sequence
from itertools import accumulate
from typing import Any, Final

from msgspec import Struct

from symphony_doctor.diagnosis.why.complaint import Complaint
from symphony_doctor.diagnosis.why.context import RequestContext
from symphony_doctor.diagnosis.why.responses import Event, decode_or_none
from symphony_doctor.model import retention
from symphony_doctor.model.lookup import items_of

_MAX_DEPTH: Final = 20
"""Levels of JSON. Any client can send more, and no configuration has them."""


class Declaration(Struct, frozen=True):
    """A client's request to create or update a stream or a consumer. ``config`` is the configuration in it."""

    config: dict[str, Any]
    is_of_stream: bool
    is_refused: bool
    """the response was seen, and is an error"""


def declaration_in(context: RequestContext) -> Declaration | None:
    """Return the client's request to create or update a stream or a consumer that `--listen` has seen, or ``None``.

    The first request that a server has refused is preferred. Otherwise take the one that best fits the complaint,
    although its response is unknown.
    """
    live = context.live
    if live.listened is None or live.advisories is None:
        return None
    refusals = [advisory for advisory in items_of(live.advisories) if advisory.error]
    for request in (*refusals[:1], *_likeliest_first(live.listened.declarations, context.complaint)):
        if declaration := _parse_declaration(request):
            return declaration
    return None


def _likeliest_first(declarations: Sequence[Event], complaint: Complaint) -> list[Event]:
    """Sort requests with the newest first. Those for consumers go last, unless the complaint is about a consumer."""
    newest_first = list(reversed(declarations))
    is_about_consumer = "consumer" in complaint.error.lower() or complaint.consumer
    if not is_about_consumer:
        newest_first.sort(key=lambda request: ".CONSUMER." in request.subject)
    return newest_first


def _parse_declaration(request: Event) -> Declaration | None:
    """Return the configuration of a stream or a consumer that a request to the JetStream API declares.

    Return ``None`` if the request has none, if its JSON is nested too deeply, or if a server has sent it.
    """
    # in a cluster, headers precede the body
    _, _, text = request.request.rpartition("\r\n\r\n")
    if _nesting_depth(text) > _MAX_DEPTH:
        return None
    body = decode_or_none(text, dict[str, Any]) or {}
    is_refused = bool(request.error)
    if re.match(r"\$JS\.API\.STREAM\.(CREATE|UPDATE)\.", request.subject):
        return Declaration(body, is_of_stream=True, is_refused=is_refused)

    consumer_config = body.get("config")
    if not isinstance(consumer_config, dict):
        return None
    # for a mirror or a source, a server requests a direct consumer that delivers to PREFIX.M.ID or PREFIX.S.ID
    deliver_subject = str(consumer_config.get("deliver_subject"))
    if consumer_config.get("direct") and re.search(r"\.[MS]\.[^.]+$", deliver_subject):
        return None
    return Declaration(consumer_config, is_of_stream=False, is_refused=is_refused)


def _nesting_depth(text: str) -> int:
    """Return the deepest level of brackets and braces in a text."""
    steps = (1 if bracket in "{[" else -1 for bracket in re.findall(r"[][{}]", text))
    return max(accumulate(steps), default=0)


def stored_while_listening(context: RequestContext) -> int | None:
    """Return the number of messages that the stream has stored during `--listen`; ``None`` if that is unknown."""
    listened = context.live.listened
    if listened is None:
        return None
    earlier = retention.led_state(listened.before.stream(context.complaint.account, context.complaint.stream))
    current = retention.led_state(context.stream)
    if earlier is None or current is None:
        return None
    was_reset = current.created_at != earlier.created_at or current.last_sequence < earlier.last_sequence
    return None if was_reset else current.last_sequence - earlier.last_sequence
