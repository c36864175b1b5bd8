"""Watches the writes to one stream and the responses to them, without a change in what their clients receive.

A further subscriber changes two things. It would turn "no responders" into a timeout, so the doctor subscribes only
to subjects of the stream, and only while its leader responds. And a pull consumer serves a pull as long as its inbox
has any subscriber, so the doctor subscribes to the inboxes only while the account has no consumer.
"""

from __future__ import annotations

import asyncio
import re
from contextlib import suppress
from functools import partial
from typing import Final, TypeVar

from msgspec import Struct

from symphony_doctor.diagnosis.probe.client import Client, Message, StepError
from symphony_doctor.diagnosis.why.complaint import Complaint
from symphony_doctor.diagnosis.why.operations import ACCOUNT_INFO, written_subjects
from symphony_doctor.diagnosis.why.responses import DUPLICATE, STORED, Event, Listened, Write, decode_or_none
from symphony_doctor.diagnosis.why.stream_reader import headers_in
from symphony_doctor.formats.nats.api_responses import AccountUsage, ApiError, Replicated
from symphony_doctor.model.evidence import Missing, Reason
from symphony_doctor.model.subjects import selects_all

_T = TypeVar("_T")

INBOXES: Final = "_INBOX.*.*"
"""The subjects on which the libraries expect the responses to their requests."""

_CHECK_INTERVAL_SECONDS: Final = 0.5
_LEADER_TIMEOUT_SECONDS: Final = 1.0
_MESSAGES_PER_CHECK: Final = 16
"""A server delays the publishers of a subscriber that is far behind. So many messages fit into its buffer."""
_MAX_SUBJECTS: Final = 2
_MAX_WRITES: Final = 1000
_OBEYED_HEADER: Final = r"(Nats-[\w-]{1,60}|KV-Operation)"
_HAS_CONSUMERS: Final = Missing.of(Reason.NOT_READ, "responses", "are not watched while the account has consumers")


class _Acknowledgement(Struct, frozen=True):
    """The response of a stream to a write."""

    stream: str
    duplicate: bool = False
    error: ApiError | None = None


def needed_subjects(stream: str) -> tuple[str, ...]:
    """Return the subjects of the requests that watching the writes needs. None of them changes anything."""
    return f"$JS.API.STREAM.INFO.{stream}", ACCOUNT_INFO


class WriteWatch:
    """Samples the writes of a complaint's subject, key or stream. The results are added to ``listened``."""

    def __init__(self, client: Client, complaint: Complaint, listened: Listened, *, imports_pulls: bool) -> None:
        """Prepare to watch the writes to the complaint's stream, and to record them in ``listened``.

        ``imports_pulls`` means that the account may pull from consumers of other accounts. That counts like a consumer
        of its own, and rules out watching the inboxes: a pull consumer serves a pull as long as its inbox has any
        subscriber.
        """
        self._client = client
        self._complaint = complaint
        self._listened = listened
        self._may_have_consumers = imports_pulls
        self._subscriptions: dict[str, str] = {}
        """the ID of the subscription, by its subject"""
        self._remaining: dict[str, int] = {}
        """the number of messages after which the server ends the subscription, by its subject"""
        self._writes: dict[str, Write] = {}
        """by their reply subjects"""
        self._responses: dict[str, str] = {}
        """by their subjects; one can arrive before its write"""
        self._wake = asyncio.Event()
        self._is_stopped = False

    async def run(self, started: asyncio.Event) -> None:
        """Watch the writes until ``stop`` is called or enough were seen, and renew the subscriptions at intervals.

        ``started`` is set after the first renewal or a failure. At the end, each write gets the response that was seen
        on its reply subject.
        """
        try:
            while not self._is_stopped and len(self._listened.writes) < _MAX_WRITES:
                can_watch = await self._renew_subscriptions()
                if not can_watch:
                    break
                started.set()
                with suppress(TimeoutError):
                    await asyncio.wait_for(self._wake.wait(), _CHECK_INTERVAL_SECONDS)
                self._wake.clear()
            await self._subscribe_only([])
        except StepError as error:
            self._listened.writes_lacking = error.failure
        finally:
            started.set()
            for reply_subject, write in self._writes.items():
                write.response = self._responses.get(reply_subject, "")

    def notice(self, advisory: Event) -> None:
        """Check at once after the first consumer was created, or the stream has changed."""
        if advisory.consumer and advisory.action == "create" and not self._may_have_consumers:
            self._may_have_consumers = True
            self._wake.set()
        is_of_stream = advisory.stream == self._complaint.stream and not advisory.consumer
        if is_of_stream and (advisory.action or advisory.type.endswith("quorum_lost")):
            self._wake.set()

    def stop(self) -> None:
        """Make ``run`` unsubscribe and return."""
        self._is_stopped = True
        self._wake.set()

    async def _renew_subscriptions(self) -> bool:
        """Subscribe to exactly those subjects that can be watched without an effect on clients.

        A further subscriber would turn "no responders" into a timeout, so the stream's subjects are safe only while its
        leader responds. It would also keep the pulls of clients alive, so the inboxes, which get the responses, are
        safe only while the account has no consumer. Return false if the leader does not respond, or no subject may be
        watched.
        """
        if self._may_have_consumers:
            await self._leave_inboxes()  # at once, because the next request can take a while

        info = await self._ask(f"$JS.API.STREAM.INFO.{self._complaint.stream}", Replicated)
        if info is None or not self._is_from_leader(info):
            self._listened.writes_lacking = Missing.of(Reason.REQUEST_TIMED_OUT, "the leader of the stream")
            # the doctor's own failed request may count among the account's API errors
            self._listened.has_own_errors = True
            return False
        subjects = [subject for subject in self._subjects(info) if self._client.permissions.subscribe.permits(subject)]
        if not subjects:
            return False

        if await self._may_watch_inboxes():
            subjects.append(INBOXES)
        await self._subscribe_only(subjects)
        return True

    async def _leave_inboxes(self) -> None:
        await self._subscribe_only([subject for subject in self._subscriptions if subject != INBOXES])

    def _is_from_leader(self, info: Replicated) -> bool:
        """Tell whether a STREAM.INFO response describes a stream that has a leader, or is on a single server."""
        is_clustered = self._listened.before.size > 1
        return bool(info.config) and (not is_clustered or bool(info.cluster.leader))

    async def _may_watch_inboxes(self) -> bool:
        """Tell whether the doctor may subscribe to the clients' inboxes: it is permitted to, and no consumer exists.

        Once the account may have a consumer, that holds for the rest of the watch, and is recorded as the reason why
        the responses to writes are missing.
        """
        if not self._may_have_consumers and not await self._reports_no_consumers():
            self._may_have_consumers = True
        if self._may_have_consumers:
            self._listened.writes_lacking = _HAS_CONSUMERS
            return False
        return self._client.permissions.subscribe.permits(INBOXES)

    async def _reports_no_consumers(self) -> bool:
        """Ask for the account's usage, and tell whether the response proves that the account has no consumer."""
        usage = await self._ask(ACCOUNT_INFO, AccountUsage)
        if usage is None or usage.error:
            return False
        return not usage.consumers and not any(tier.consumers for tier in usage.tiers.values())

    def _subjects(self, info: Replicated) -> list[str]:
        """Return the subjects of the client's writes that the stream takes; without a name, those of the stream."""
        stream_subjects = [str(subject) for subject in info.config.get("subjects") or ()]
        if stream_subjects and (self._complaint.subject or self._complaint.key):
            client_subjects = written_subjects(self._complaint)
            return [subject for subject in client_subjects if selects_all(stream_subjects, (subject,))]
        return stream_subjects[:_MAX_SUBJECTS]

    async def _ask(self, subject: str, kind: type[_T]) -> _T | None:
        """Return the response to a request; ``None`` if the user may not send it, or none comes in time."""
        with suppress(TimeoutError, StepError):
            reply = await asyncio.wait_for(self._client.request(subject), _LEADER_TIMEOUT_SECONDS)
            return decode_or_none(reply.data, kind)
        if self._client.lost is not None:
            raise self._client.lost
        return None

    async def _subscribe_only(self, subjects: list[str]) -> None:
        """End the subscriptions to other subjects, and renew those that the server has ended."""
        for subject in [subject for subject in self._subscriptions if subject not in subjects]:
            await self._client.unsubscribe(self._subscriptions.pop(subject))
        for subject in subjects:
            if subject not in self._subscriptions or not self._remaining[subject]:
                self._remaining[subject] = _MESSAGES_PER_CHECK
                receive = partial(self._receive, subject)
                self._subscriptions[subject] = await self._client.listen(subject, receive, _MESSAGES_PER_CHECK)

    def _receive(self, subscribed: str, message: Message) -> None:
        """Keep the headers of a write, or the outcome in a response. The payload is dropped."""
        self._remaining[subscribed] = max(0, self._remaining[subscribed] - 1)
        if subscribed != INBOXES:
            write = Write(message.subject, _obeyed_headers(message.headers))
            self._listened.writes.append(write)
            self._writes[message.reply] = write
        elif acknowledgement := decode_or_none(message.data, _Acknowledgement):
            error = acknowledgement.error
            outcome = DUPLICATE if acknowledgement.duplicate else STORED
            self._responses[message.subject] = error.text[:200] if error else outcome


def _obeyed_headers(block: bytes) -> dict[str, str]:
    """Return the headers that a server or a library obeys. Others are the client's data."""
    return {name: value for name, value in headers_in(block).items() if re.fullmatch(_OBEYED_HEADER, name)}
