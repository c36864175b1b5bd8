"""`--listen`: watches the requests of an account while its user tries again."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable
from typing import Final

from msgspec.structs import replace

from symphony_doctor.formats.nats.known_errors import KnownError, known_error
from symphony_doctor.model.evidence import Seen
from symphony_doctor.probe.client import StepError
from symphony_doctor.sources.nats.credentials import Credentials
from symphony_doctor.sources.nats.own_users import USER_INFO
from symphony_doctor.why.complaint import Complaint
from symphony_doctor.why.inquiry import NO_USER, Inquiry
from symphony_doctor.why.responses import Event, LiveEvidence, Response, parsed

_ADVISORIES: Final = "$JS.EVENT.ADVISORY.>"
_LOSSES: Final = ("max_deliver", "terminated", "quorum_lost")
_MOST_ADVISORIES: Final = 10_000


async def listen_to(
    inquiry: Inquiry, about: Complaint, given: Credentials | None, seconds: float, say: Callable[[str], None]
) -> None:
    """Keep the advisories about refused requests and lost messages. Without a user, only wait."""
    found: list[Event] = []

    def receive(data: bytes) -> None:
        event = parsed(data, Event) or Event()
        error = (parsed(event.response, Response) or Response()).error
        if (error or event.type.endswith(_LOSSES) or event.action == "delete") and len(found) < _MOST_ADVISORIES:
            words = f"{error.get('description')} ({error.get('err_code')})" if error else ""
            found.append(replace(event, error=words, response=""))

    user, client, why = (
        await inquiry.user_of(about.account, (USER_INFO,), (_ADVISORIES,), seconds) or given,
        None,
        NO_USER,
    )
    for node in inquiry.cluster.nodes:
        if user is not None and client is None and not node.is_down:
            logins, clients = await inquiry.log_in(user, (node,))
            client, why = clients.get(node.name), logins[node.name].failure or why
    inquiry.live.advisories = Seen(found, "advisories") if client else why
    limit = "" if client else "\nRefused JetStream requests are not seen: that needs a login with --as CREDS."
    say(f"Listening for {seconds:g} s. Let the user try again now.{limit}")
    until = time.monotonic() + seconds
    try:
        if client is not None:
            await client.listen(_ADVISORIES, seconds, receive)
    except StepError as error:
        inquiry.live.advisories = Seen(found, "advisories", error.failure)
    # the logs and the closed connections record an attempt too
    await asyncio.sleep(until - time.monotonic())


def with_refusal(about: Complaint, live: LiveEvidence) -> Complaint:
    """Keep the advisories about the request, and take the error and the names from the most telling refusal."""
    if not isinstance(live.advisories, Seen):
        return about
    wanted, events = known_error(about.error), live.advisories.value
    errors = {each: known_error(each) or KnownError() for each in {it.error for it in events}}
    events[:] = (
        it
        for it in events
        if not about.stream or Complaint(stream=it.stream).with_names_in(it.subject).stream in {"", about.stream}
    )
    # clients ask whether a stream exists before they create it
    events.sort(key=lambda it: (not it.error, errors[it.error] != wanted, errors[it.error].is_routine))
    first, is_publish = next(iter(events), None), about.subject and not about.subject.startswith("$")
    if (
        not first
        or not first.error
        or (errors[first.error] != wanted and (errors[first.error].is_routine or is_publish))
    ):
        return about
    return replace(about, error=about.error if wanted and wanted.needs else first.error).with_names_in(first.subject)
