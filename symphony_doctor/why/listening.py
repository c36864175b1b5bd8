"""`--listen`: watches the requests of an account while its user tries again."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable
from contextlib import suppress
from typing import Final

from msgspec.structs import replace

from symphony_doctor.formats.nats.known_errors import KnownError, known_error
from symphony_doctor.model.cluster import Cluster, Node
from symphony_doctor.model.evidence import Missing, Reason, Seen
from symphony_doctor.model.lookup import reported_consumers
from symphony_doctor.model.subjects import overlap
from symphony_doctor.probe.client import Client, StepError
from symphony_doctor.sources.nats.connection import OWN_NAME
from symphony_doctor.sources.nats.credentials import Credentials
from symphony_doctor.sources.nats.own_users import USER_INFO
from symphony_doctor.why.complaint import Complaint
from symphony_doctor.why.inquiry import NO_USER, Inquiry
from symphony_doctor.why.pull_counts import counted_pulls, read_counters, unreceived
from symphony_doctor.why.pull_watch import PULLS, StreamWatch, requests_about
from symphony_doctor.why.responses import Event, Listened, LiveEvidence, Response, answered, parsed

_ADVISORIES: Final = "$JS.EVENT.ADVISORY.>"
"""Advisories have no reply subject, so a further subscriber changes nothing for others."""
_LOSSES: Final = ("max_deliver", "terminated", "quorum_lost")
_CHANGES: Final = ("consumer_action", "stream_action", "leader_elected")
_MAX_ADVISORIES: Final = 10_000
_DENIED: Final = Missing.of(Reason.NOT_ALLOWED, "subscription to advisories")
_NO_ROOM: Final = Missing.of(Reason.NOT_READ, "listening", "would take the last connection that the account may have")


class _Advisories:
    """Keeps the advisories about refused requests, lost messages and deletions."""

    def __init__(self) -> None:
        self.events: list[Event] = []
        self.lacking: Missing | None = None
        self.has_changes = False
        """a stream or a consumer was created or deleted, or has elected a leader"""
        self.watch: StreamWatch | None = None

    async def subscribe(self, client: Client) -> None:
        allowed = client.permissions.subscribe
        if not allowed.permits(_ADVISORIES):
            self.lacking = _DENIED
            return
        # a server accepts the subscription, and leaves out the denied subjects without an error
        if any(overlap(denied.partition(" ")[0], _ADVISORIES) for denied in allowed.deny or ()):
            self.lacking = _DENIED
        elif not client.can_publish(USER_INFO):
            self.lacking = Missing.of(
                Reason.NOT_READ, "the permissions in effect", "are unknown, and can hide advisories"
            )
        await client.listen(_ADVISORIES, self._receive)

    def _receive(self, data: bytes, _reply: str) -> None:
        event = parsed(data, Event) or Event()
        if event.client.name.startswith(OWN_NAME):
            return
        self.has_changes |= event.type.endswith(_CHANGES)
        if self.watch is not None:
            self.watch.notice(event)
        error = (parsed(event.response, Response) or Response()).error
        if not (error or event.type.endswith(_LOSSES) or event.action == "delete"):
            return
        if len(self.events) == _MAX_ADVISORIES:
            self.lacking = Missing.of(
                Reason.NOT_READ, f"advisories after the first {_MAX_ADVISORIES:,}", "were not kept"
            )
            return
        words = f"{error.get('description')} ({error.get('err_code')})" if error else ""
        self.events.append(replace(event, error=words, response=""))


async def listen_to(
    inquiry: Inquiry, about: Complaint, given: Credentials | None, seconds: float, say: Callable[[str], None]
) -> None:
    """Keep the advisories, and compare the pulls with their consumers. Without a user, only read counters."""
    listened = inquiry.live.listened = Listened(seconds, inquiry.cluster)
    await inquiry.log_in_to_system(seconds)
    client = await _log_in(inquiry, about, given, seconds)
    outer_start = await read_counters(inquiry, about.account)
    inner_start = outer_start and await read_counters(inquiry, about.account)
    if isinstance(client, Missing):
        inquiry.live.advisories = client
        is_steady = False
        hint = " Use --as CREDS." if client == NO_USER else ""
        say(f"{_invitation(seconds)}\nWithout a login, the requests of the account are not seen.{hint}")
        # the logs and the closed connections record an attempt too
        await asyncio.sleep(seconds)
    else:
        advisories = await _listen_as(client, about, listened, say)
        inquiry.live.advisories = Seen(advisories.events, "advisories", advisories.lacking)
        is_steady = not (advisories.lacking or advisories.has_changes)
    inner_end = inner_start and await read_counters(inquiry, about.account)
    outer_end = inner_end and await read_counters(inquiry, about.account)
    if outer_start and inner_start and inner_end and outer_end:
        listened.counted_pulls = counted_pulls(outer_start, outer_end, about.stream)
        listened.unreceived = unreceived((outer_start, outer_end), (inner_start, inner_end), is_steady=is_steady)
    await _find_receivers(inquiry, about.account, listened)


def _invitation(seconds: float) -> str:
    return f"Listening for {seconds:g} s. Let the user try again now."


async def _listen_as(client: Client, about: Complaint, listened: Listened, say: Callable[[str], None]) -> _Advisories:
    advisories = _Advisories()
    watch = StreamWatch(client, about.stream, about.consumer, listened) if about.stream else None
    advisories.watch = watch
    try:
        with suppress(StepError):
            await advisories.subscribe(client)
        if watch is not None:
            await watch.start()
        say(_invitation(listened.seconds))
        end = time.monotonic() + listened.seconds
        try:
            await client.stay(listened.seconds)
            if client.can_publish(USER_INFO):
                # a server that hangs keeps the connection open
                await client.request(USER_INFO)
        except StepError as error:
            advisories.lacking = error.failure
            # after an error such as a denied subscription, the server would keep the other subscriptions
            await client.close()
            await asyncio.sleep(end - time.monotonic())
        if watch is not None:
            await watch.stop()
    finally:
        if watch is not None:
            watch.cancel()
        await client.close()
    return advisories


async def _log_in(inquiry: Inquiry, about: Complaint, given: Credentials | None, seconds: float) -> Client | Missing:
    """Log in to one node as a user of the account."""
    requests = (USER_INFO, *(requests_about(about.stream) if about.stream else ()))
    user = await inquiry.user_of(about.account, requests, (_ADVISORIES, f"{PULLS}.>"), seconds) or given
    if user is None:
        return NO_USER
    if await _has_one_connection_left(inquiry, about.account):
        return _NO_ROOM
    failure = NO_USER
    for node in _leader_first(inquiry.cluster, about):
        logins, clients = await inquiry.log_in(user, (node,))
        if node.name in clients:
            return clients[node.name]
        failure = logins[node.name].failure or failure
    return failure


async def _has_one_connection_left(inquiry: Inquiry, account: str) -> bool:
    """Tell whether a connection of the doctor is known to leave none for the user who tries again."""
    owner = inquiry.cluster.account(account)
    if owner is None or owner.token.max_connections < 0:
        return False
    responses = answered(await inquiry.ask_each_server("ACCOUNTZ", account=account))
    used = sum(response.account_detail.client_connections for _, response in responses)
    return used + 1 >= owner.token.max_connections


def _leader_first(cluster: Cluster, about: Complaint) -> list[Node]:
    """Return the running nodes. If the leader's node stops, a subscription there ends together with the consumer's."""
    wanted = (about.account, about.stream, about.consumer)
    leaders = [
        consumer.leader
        for consumer in reported_consumers(*cluster.nodes)
        if (consumer.account, consumer.stream, consumer.name) == wanted
    ]
    running = [node for node in cluster.nodes if not node.is_down]
    return sorted(running, key=lambda node: node.peer_name not in leaders)


async def _find_receivers(inquiry: Inquiry, account: str, listened: Listened) -> None:
    """Find the clients that refused pulls were answered to: a pull does not name its sender."""
    refusing = [watched for watched in listened.consumers.values() if watched.refusals and watched.refused_reply]
    if not refusing:
        return
    # CONNZ is only sent to the servers that have loaded the account
    inquiry.live.accounts[account] = await inquiry.ask_each_server("ACCOUNTZ", account=account)
    for watched in refusing:
        watched.receivers = await inquiry.ask_each_server("CONNZ", acc=account, filter_subject=watched.refused_reply)
    del inquiry.live.accounts[account]


def with_refusal(about: Complaint, live: LiveEvidence) -> Complaint:
    """Keep the advisories about the request, and take the error and the names from the most telling refusal."""
    if not isinstance(live.advisories, Seen):
        return about
    wanted = known_error(about.error)
    events = live.advisories.value
    errors = {each: known_error(each) or KnownError() for each in {it.error for it in events}}
    events[:] = (
        it
        for it in events
        if not about.stream or Complaint(stream=it.stream).with_names_in(it.subject).stream in {"", about.stream}
    )
    # clients ask whether a stream exists before they create it
    events.sort(key=lambda it: (not it.error, errors[it.error] != wanted, errors[it.error].is_routine))
    first = next(iter(events), None)
    is_publish = about.subject and not about.subject.startswith("$")
    if (
        not first
        or not first.error
        or (errors[first.error] != wanted and (errors[first.error].is_routine or is_publish))
    ):
        return about
    return replace(about, error=about.error if wanted and wanted.needs else first.error).with_names_in(first.subject)
