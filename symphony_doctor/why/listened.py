"""Facts that follow from the evidence of `--listen`: the client's declaration, and the messages that were stored."""

from __future__ import annotations

import re
from itertools import accumulate
from typing import Any, Final

from msgspec import Struct

from symphony_doctor.model import retention
from symphony_doctor.model.lookup import items_of
from symphony_doctor.why.context import RequestContext
from symphony_doctor.why.responses import Event, parsed

_MAX_DEPTH: Final = 20
"""Levels of JSON. Any client can send more, and no configuration has them."""


class Declaration(Struct, frozen=True):
    """A client's request to create or update a stream or a consumer. ``config`` is the configuration in it."""

    config: dict[str, Any]
    is_of_stream: bool
    is_refused: bool
    """the response was seen, and is an error"""


def declaration_in(context: RequestContext) -> Declaration | None:
    """Return the declaration that the servers refused during `--listen`; else the last one, without its response."""
    live = context.live
    if live.listened is None or live.advisories is None:
        return None
    refusals = [advisory for advisory in items_of(live.advisories) if advisory.error]
    seen = reversed(live.listened.declarations)
    if "consumer" not in context.complaint.error.lower() and not context.complaint.consumer:
        seen = iter(sorted(seen, key=lambda request: ".CONSUMER." in request.subject))
    declarations = filter(None, map(_declaration, (*refusals[:1], *seen)))
    return next(declarations, None)


def _declaration(request: Event) -> Declaration | None:
    # in a cluster, headers precede the body
    _, _, text = request.request.rpartition("\r\n\r\n")
    depths = accumulate(1 if bracket in "{[" else -1 for bracket in re.findall(r"[][{}]", text))
    if max(depths, default=0) > _MAX_DEPTH:
        return None
    body = parsed(text, dict[str, Any]) or {}
    if re.match(r"\$JS\.API\.STREAM\.(CREATE|UPDATE)\.", request.subject):
        return Declaration(body, is_of_stream=True, is_refused=bool(request.error))
    config = body.get("config")
    if not isinstance(config, dict):
        return None
    # a server requests such a consumer for a mirror or a source
    is_of_server = config.get("direct") and re.search(r"\.[MS]\.[^.]+$", str(config.get("deliver_subject")))
    return None if is_of_server else Declaration(config, is_of_stream=False, is_refused=bool(request.error))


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
