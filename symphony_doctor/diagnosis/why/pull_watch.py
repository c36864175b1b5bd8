"""Watches the pulls for the consumers of one stream, without a change in what their clients receive.

A server returns "no responders" only if a request has no subscriber at all. A subscription to the pulls of a missing
consumer would turn that error into a timeout. So each subscription here is to the exact subject of one consumer, is in
no queue group, and lasts only while the leader of that consumer responds.
"""

from __future__ import annotations

import asyncio
import re
from contextlib import suppress
from typing import Final

import msgspec
from msgspec import Struct

from symphony_doctor.diagnosis.probe.client import NO_RESPONDERS, Client, Message, StepError
from symphony_doctor.diagnosis.why.operations import NO_CONSUMER, NO_STREAM
from symphony_doctor.diagnosis.why.pull_rules import pull_in, refusal_of
from symphony_doctor.diagnosis.why.responses import (
    ConsumerState,
    Event,
    Listened,
    PullRefusal,
    WatchedConsumer,
    decode_or_none,
)
from symphony_doctor.formats.nats import api_responses
from symphony_doctor.formats.nats.api_responses import ApiError
from symphony_doctor.model.evidence import Missing, Reason

PULLS: Final = "$JS.API.CONSUMER.MSG.NEXT"

_MAX_CONSUMERS: Final = 10
_MAX_PULLS: Final = 1000
"""A server delays the publishers of a subscriber that is far behind. So many pulls fit into every buffer."""
_CHECK_INTERVAL_SECONDS = 0.5
_LEADER_TIMEOUT_SECONDS = 1.0
_NOT_FOUND: Final = frozenset({NO_CONSUMER, NO_STREAM})
_SHORTEST_ACK_BYTES: Final = len("$JS.ACK...1.1.1.1700000000000000000.0")
"""The reply subject of a message without the two names. It counts for max_bytes."""
_NO_REPLY: Final = PullRefusal("reply", "they have no reply subject", "Let the client send each pull as a request")


class _Reply(Struct, frozen=True):
    """The fields that are read of CONSUMER.NAMES and STREAM.MSG.GET, and the error of any request."""

    error: ApiError | None = None
    consumers: tuple[str, ...] | None = None
    message: api_responses.StoredStreamMessage | None = None


def requests_about(stream: str) -> tuple[str, ...]:
    """Return the subjects of the requests that watching a stream needs. None of them changes anything."""
    return (
        f"$JS.API.CONSUMER.NAMES.{stream}",
        f"$JS.API.CONSUMER.INFO.{stream}.*",
        f"$JS.API.STREAM.MSG.GET.{stream}",
    )


class PullWatch:
    """Watches the named ``consumer``, else the first consumers of a stream. The results are added to ``listened``."""

    def __init__(self, client: Client, stream: str, consumer: str, listened: Listened) -> None:
        """Prepare to watch the pulls for one consumer of a stream, or for several if ``consumer`` is empty.

        The results are added to ``listened``.
        """
        self._client = client
        self._stream = stream
        self._named_consumer = consumer
        self._listened = listened
        self._watches: dict[str, _ConsumerWatch] = {}
        """the watch of each consumer, by its name"""
        self._tasks: list[asyncio.Task[None]] = []
        """the tasks that run these watches"""
        self._is_stopped = False

    async def start(self) -> None:
        """Subscribe to the pulls of the consumers that exist now."""
        names = [self._named_consumer] if self._named_consumer else await self._consumer_names()
        for name in names:
            self._watch_consumer(name, lacking=None)
        for watch in list(self._watches.values()):
            await watch.started.wait()

    def notice(self, advisory: Event) -> None:
        """Update the watches after an advisory that a consumer was created or deleted, or lost or elected its leader.

        A new consumer gets a watch, and an existing watch reads its consumer again at once.
        """
        if advisory.stream != self._stream or self._is_stopped:
            return
        is_created = advisory.action == "create"
        is_wanted_consumer = advisory.consumer and self._named_consumer in {"", advisory.consumer}
        if is_created and is_wanted_consumer:
            lacking = Missing.of(Reason.NOT_READ, "the first pulls of a new consumer", "can be missed")
            self._watch_consumer(advisory.consumer, lacking)

        is_gone = advisory.action == "delete" or advisory.type.endswith("consumer_quorum_lost")
        has_new_leader = advisory.type.endswith("consumer_leader_elected")
        if is_created or is_gone or has_new_leader:
            self._check_watches_now(advisory.consumer, is_gone=is_gone)

    def _check_watches_now(self, consumer: str, *, is_gone: bool) -> None:
        """Make the watch of a consumer read it again. An empty name stands for all consumers of the stream."""
        for name, watch in self._watches.items():
            if consumer in {"", name}:
                watch.check_now(is_gone=is_gone)

    async def stop(self) -> None:
        """End the subscriptions."""
        self._is_stopped = True
        for watch in self._watches.values():
            watch.stop()
        await asyncio.gather(*self._tasks)

    def cancel(self) -> None:
        """Cancel the watches after an interrupt. The caller must close the connection to end their subscriptions."""
        self._is_stopped = True
        for task in self._tasks:
            task.cancel()

    async def _consumer_names(self) -> tuple[str, ...]:
        """Request the names of the stream's consumers. A failure is recorded in ``listened``.

        ``has_own_errors`` notes there that the doctor itself may have raised the account's count of API errors.
        """
        try:
            reply = await _request(self._client, f"$JS.API.CONSUMER.NAMES.{self._stream}")
        except StepError as error:
            self._listened.pulls_lacking = error.failure
            self._listened.has_own_errors = True
            return ()
        response = decode_or_none(reply, _Reply) or _Reply(error=ApiError(description="an unexpected response"))
        if response.error:
            self._listened.pulls_lacking = _reason_of_error("CONSUMER.NAMES", response.error)
            self._listened.has_own_errors = True
        return response.consumers or ()

    def _watch_consumer(self, name: str, lacking: Missing | None) -> None:
        """Start to watch a consumer, unless too many are watched. ``lacking`` is why some pulls may be missed."""
        # any client of the account can publish an advisory, with any name in it
        is_valid_name = re.fullmatch(r"[^\s.*>]{1,255}", name) and name.isprintable()
        if name in self._watches or not is_valid_name:
            return
        if len(self._watches) == _MAX_CONSUMERS:
            limit = f"are watched for only {_MAX_CONSUMERS} consumers; use --consumer"
            self._listened.pulls_lacking = Missing.of(Reason.NOT_READ, "pulls", limit)
            return
        self._listened.consumers[name] = WatchedConsumer(lacking=lacking)
        self._watches[name] = _ConsumerWatch(self._client, self._stream, name, self._listened)
        self._tasks.append(asyncio.create_task(self._watches[name].run()))


class _ConsumerWatch:
    """Compares the pulls for one consumer with its configuration, while its leader responds."""

    def __init__(self, client: Client, stream: str, name: str, listened: Listened) -> None:
        """Prepare to watch the pulls for consumer ``name``. The results go to its existing entry in ``listened``."""
        self.started = asyncio.Event()
        """set after the first check of the consumer, or after a failure"""
        self._client = client
        self._stream = stream
        self._name = name
        self._listened = listened
        self._watched = listened.consumers[name]
        self._subject = f"{PULLS}.{stream}.{name}"
        self._subscription = ""
        """the ID of the subscription to the pulls; empty while not subscribed"""
        self._wake = asyncio.Event()
        """ends the wait between two checks early"""
        self._is_gone = False
        """since the last check, an advisory has reported that the consumer was deleted or lost its leader"""
        self._is_stopped = False
        self._byte_limits: list[int] = []
        """max_bytes of each valid pull since the last delivery"""
        self._last_reply_subject = ""
        """the reply subject of the last valid pull, which identifies its client"""

    def check_now(self, *, is_gone: bool) -> None:
        """Wake the watch to read the consumer again. ``is_gone`` means that it was deleted or lost its leader."""
        if is_gone:
            self._is_gone = True
        self._wake.set()

    def stop(self) -> None:
        """Make ``run`` unsubscribe and return."""
        self._is_stopped = True
        self._wake.set()

    async def run(self) -> None:
        """Watch the consumer's pulls until ``stop`` is called, and check at intervals that its leader still responds.

        Each check subscribes to the pulls or unsubscribes from them. ``started`` is set after the first check or a
        failure. A failure ends the watch, and is recorded as the reason why pulls were missed.
        """
        try:
            if not self._client.permissions.subscribe.permits(self._subject):
                self._watched.lacking = Missing.of(Reason.NOT_ALLOWED, "subscription to pulls")
                return
            while not self._is_stopped:
                may_exist = await self._check()
                self.started.set()
                # a missing consumer is not polled, because each request would count as an API error of the account. An
                # advisory wakes the loop when it is created
                timeout = _CHECK_INTERVAL_SECONDS if may_exist else None
                with suppress(TimeoutError):
                    await asyncio.wait_for(self._wake.wait(), timeout)
                self._wake.clear()
            await self._finish()
        except StepError as error:
            self._watched.lacking = error.failure
        finally:
            self.started.set()

    async def _check(self) -> bool:
        """Subscribe to the consumer's pulls if its leader responds, else unsubscribe. Return whether it may exist.

        A subscription without a working consumer would turn the clients' "no responders" into a timeout.
        """
        if self._is_gone:
            self._is_gone = False
            await self._unsubscribe(Missing.of(Reason.NOT_READ, "the consumer", "was deleted or lost its leader"))
        state, may_exist = await self._read_state()
        if isinstance(state, Missing):
            await self._unsubscribe(state)
            return may_exist
        self._record_state(state)
        remaining_pulls = _MAX_PULLS - self._watched.pulls
        # an advisory can have set ``_is_gone`` again during the request
        if remaining_pulls > 0 and not self._subscription and not self._is_gone:
            self._subscription = await self._client.listen(self._subject, self._receive, remaining_pulls)
        return True

    async def _read_state(self) -> tuple[ConsumerState | Missing, bool]:
        """Return the consumer's state from its leader, or why that is missing, and whether the consumer may exist.

        Only "not found" proves that it does not. A failed request sets ``has_own_errors``, because it can raise the
        account's count of API errors. Raise ``StepError`` if the request is forbidden or the connection is lost.
        """
        subject = f"$JS.API.CONSUMER.INFO.{self._stream}.{self._name}"
        self._client.require(subject)
        no_leader = Missing.of(Reason.REQUEST_TIMED_OUT, "the leader of the consumer")
        try:
            reply = await asyncio.wait_for(_request(self._client, subject), _LEADER_TIMEOUT_SECONDS)
        except (TimeoutError, StepError):
            if self._client.lost is not None:
                raise self._client.lost from None
            self._listened.has_own_errors = True
            return no_leader, True
        response = decode_or_none(reply, _Reply) or _Reply()
        if error := response.error:
            self._listened.has_own_errors = True
            return _reason_of_error("CONSUMER.INFO", error), error.err_code not in _NOT_FOUND
        state = decode_or_none(reply, ConsumerState)
        is_clustered = self._listened.before.size > 1
        # a response does not prove a leader: a follower or the meta leader responds if the consumer has none
        if state is None or (is_clustered and not state.leader):
            return no_leader, True
        return state, True

    async def _unsubscribe(self, reason: Missing | None) -> None:
        """End the subscription to the pulls, if one exists. ``reason`` is why further pulls are missed."""
        self._record_gap(reason)
        if self._subscription:
            await self._client.unsubscribe(self._subscription)
            self._subscription = ""

    def _record_gap(self, reason: Missing | None) -> None:
        """Keep the first reason why pulls may have been missed."""
        if self._watched.lacking is None:
            self._watched.lacking = reason

    def _record_state(self, state: ConsumerState) -> None:
        """Keep the newest state of the consumer, and forget the observations about its pulls that no longer apply.

        Also note if the consumer has as many waiting pulls as max_waiting allows.
        """
        watched = self._watched
        earlier = self._watched.state
        if earlier is not None and earlier.config != state.config:
            # the refusals were judged by the old configuration
            watched.refusals = {}
            watched.refused = {}
            watched.was_full = False
        has_delivered = earlier and earlier.deliveries != state.deliveries
        if has_delivered or not state.num_pending:
            # the max_bytes of the pulls so far are suspect only while messages wait and none is delivered
            self._byte_limits.clear()
        if 0 < state.config.get("max_waiting", 0) <= state.num_waiting:
            watched.was_full = True
        watched.state = state

    def _receive(self, message: Message) -> None:
        """Count a pull. Record the rule by which the server refuses it, or else its max_bytes."""
        watched = self._watched
        reply = message.reply
        pull = pull_in(message.data)
        watched.pulls += 1
        if watched.pulls == _MAX_PULLS:
            self._record_gap(Missing.of(Reason.NOT_READ, "further pulls", "were not compared"))
        config = watched.state.config if watched.state else {}
        refusal = refusal_of(pull, config) if reply else _NO_REPLY
        if refusal is not None:
            self._record_refusal(refusal, pulls=1, reply=reply)
        elif pull is not None:
            self._byte_limits.append(pull.max_bytes)
            self._last_reply_subject = reply

    def _record_refusal(self, refusal: PullRefusal, pulls: int, reply: str) -> None:
        """Add a number of refused pulls to the count of their rule, and keep the reply subject of the last."""
        self._watched.refusals.setdefault(refusal.rule, refusal)
        self._watched.refused[refusal.rule] = self._watched.refused.get(refusal.rule, 0) + pulls
        self._watched.refused_reply = reply

    async def _finish(self) -> None:
        """End the watch: unsubscribe, read the consumer a last time, and judge the max_bytes of its last pulls."""
        was_subscribed = bool(self._subscription)
        await self._unsubscribe(None)
        if not was_subscribed:
            return
        # the response also shows that the server has accepted the subscription
        state, _ = await self._read_state()
        if isinstance(state, Missing):
            self._record_gap(state)
            return
        self._record_state(state)
        await self._judge_byte_limits(state)

    async def _judge_byte_limits(self, state: ConsumerState) -> None:
        """Record a refusal if the consumer's next message is larger than the max_bytes of all recent pulls.

        ``_byte_limits`` has the max_bytes of each valid pull since the last delivery; 0 for a pull without one. A pull
        that still waits was not refused, so nothing is recorded then.
        """
        all_had_max_bytes = bool(self._byte_limits) and min(self._byte_limits) > 0
        if state.num_waiting or not all_had_max_bytes:
            return
        largest_max_bytes = max(self._byte_limits)
        next_message_bytes = await self._min_size_of_next(state)
        if next_message_bytes > largest_max_bytes:
            reason = (
                f"their max_bytes is {largest_max_bytes}, "
                f"and the next message needs at least {next_message_bytes} bytes"
            )
            fix = "Raise max_bytes in the client's fetch above the largest message"
            refusal = PullRefusal("next message", reason, fix)
            self._record_refusal(refusal, pulls=len(self._byte_limits), reply=self._last_reply_subject)

    async def _min_size_of_next(self, state: ConsumerState) -> int:
        """Return a lower bound for the bytes of the consumer's next message, as the max_bytes of a pull counts them.

        The server counts the message and the reply subject for its acknowledgement. If the doctor cannot read the
        message as it will be delivered, the bound is the size of that subject alone.
        """
        config = state.config
        ack_bytes = _SHORTEST_ACK_BYTES + len(self._stream) + len(self._name)
        get_subject = f"$JS.API.STREAM.MSG.GET.{self._stream}"
        # last_per_subject skips messages, and headers_only omits their content
        delivers_as_stored = config.get("deliver_policy") != "last_per_subject" and not config.get("headers_only")
        if not (delivers_as_stored and self._client.can_publish(get_subject)):
            return ack_bytes
        return ack_bytes + await self._read_size_of_next(state, get_subject)

    async def _read_size_of_next(self, state: ConsumerState, get_subject: str) -> int:
        """Get the next message of a consumer from its stream, and return its size in bytes; 0 if there is none.

        Each filter of the consumer needs its own get. The match with the lowest sequence is the next message.
        """
        single_filter = state.config.get("filter_subject") or ">"
        filters = state.config.get("filter_subjects") or [single_filter]
        last_delivered = state.delivered.stream_seq if state.delivered else 0
        size_by_sequence = {}
        for pattern in filters:
            body = {"seq": last_delivered + 1, "next_by_subj": pattern}
            data = await _request(self._client, get_subject, msgspec.json.encode(body))
            reply = decode_or_none(data, _Reply) or _Reply()
            message = reply.message
            if message is None:
                # the servers count this failed get among the API errors of the account
                self._listened.has_own_errors = True
            else:
                size_by_sequence[message.seq] = len(message.subject) + len(message.hdrs) + len(message.data)
        return size_by_sequence[min(size_by_sequence)] if size_by_sequence else 0


async def _request(client: Client, subject: str, body: bytes = b"") -> bytes:
    """Return the body of the response to a request. Raise ``StepError`` if it has no responders."""
    reply = await client.request(subject, body)
    if reply.status == NO_RESPONDERS:
        raise StepError(Missing.of(Reason.UNEXPECTED_RESPONSE, "the JetStream API", "no responders"), is_fault=False)
    return reply.data


def _reason_of_error(request: str, error: ApiError) -> Missing:
    """Turn an error of the JetStream API into the reason why pulls are not watched."""
    if error.err_code in _NOT_FOUND:
        # a subscription of the doctor would turn the clients' "no responders" into a timeout
        return Missing.of(Reason.NOT_READ, "listening to the pulls of a missing consumer", "would hide its error")
    return Missing.of(Reason.UNEXPECTED_RESPONSE, request, error.description)
