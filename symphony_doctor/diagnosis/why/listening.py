"""`--listen`: watches the requests of an account while its user tries again."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable
from contextlib import suppress
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from symphony_doctor.diagnosis.probe.client import Client, Message, StepError
from symphony_doctor.diagnosis.why.complaint import Complaint
from symphony_doctor.diagnosis.why.inquiry import NO_USER, RequestInquiry
from symphony_doctor.diagnosis.why.operations import ClientOperation, possible_operations
from symphony_doctor.diagnosis.why.pull_counts import Counters, count_unreceived, counted_pulls, read_counters
from symphony_doctor.diagnosis.why.pull_watch import PULLS, PullWatch, requests_about
from symphony_doctor.diagnosis.why.responses import Event, Listened, LiveEvidence, Response, answered, decode_or_none
from symphony_doctor.diagnosis.why.settings.table import kinds_that_cause
from symphony_doctor.diagnosis.why.stream_reader import headers_in
from symphony_doctor.diagnosis.why.write_watch import INBOXES, WriteWatch, needed_subjects
from symphony_doctor.formats.nats.known_errors import KnownError, known_error
from symphony_doctor.model.cluster import Cluster, Node
from symphony_doctor.model.evidence import Missing, Reason, Seen
from symphony_doctor.model.lookup import reported_consumers
from symphony_doctor.model.subjects import overlap, own_subjects
from symphony_doctor.sources.nats.connection import OWN_NAME
from symphony_doctor.sources.nats.credentials import Credentials
from symphony_doctor.sources.nats.own_users import USER_INFO

_ADVISORIES: Final = "$JS.EVENT.ADVISORY.>"
"""Advisories have no reply subject, so a further subscriber changes nothing for others."""
_LOSSES: Final = ("max_deliver", "terminated", "quorum_lost")
_CHANGES: Final = ("consumer_action", "stream_action", "leader_elected")
_MAX_ADVISORIES: Final = 10_000
_MAX_DECLARATIONS: Final = 200
_DENIED: Final = Missing.of(Reason.NOT_ALLOWED, "subscription to advisories")
_NO_ROOM: Final = Missing.of(Reason.NOT_READ, "listening", "would take the last connection that the account may have")


class _Sender(Struct, frozen=True):
    """The connection that has sent a request to the JetStream API, as the server describes it."""

    acc: str = ""


class _Advisories:
    """Keeps the advisories about refused requests, lost messages and deletions."""

    def __init__(self) -> None:
        """Start without any advisories."""
        self.events: list[Event] = []
        """the advisories about refused requests, losses and deletions"""
        self.lacking: Missing | None = None
        """the reason why some may have been missed"""
        self.has_changes = False
        """a stream or a consumer was created or deleted, or has elected a leader"""
        self.watches: list[PullWatch | WriteWatch] = []
        """the watchers of a stream's pulls and writes, which learn of new and deleted consumers from the advisories"""

    async def subscribe(self, client: Client) -> None:
        """Subscribe to the advisories if the user may. Set ``lacking`` if its permissions can hide some of them."""
        rules = client.permissions.subscribe
        if not rules.permits(_ADVISORIES):
            self.lacking = _DENIED
            return

        # a rule is a subject, which a space and a queue group can follow
        denied_subjects = [rule.partition(" ")[0] for rule in rules.deny or ()]
        if any(overlap(subject, _ADVISORIES) for subject in denied_subjects):
            # a server accepts the subscription, and leaves out the denied subjects without an error
            self.lacking = _DENIED
        elif not client.can_publish(USER_INFO):
            # only a USER_INFO request shows the permissions that the server really applies
            self.lacking = Missing.of(
                Reason.NOT_READ, "the permissions in effect", "are unknown, and can hide advisories"
            )
        await client.listen(_ADVISORIES, self._receive)

    def _receive(self, message: Message) -> None:
        """Pass an advisory to the watches, and keep it if it is relevant. Ignore those on the doctor's own requests."""
        event = decode_or_none(message.data, Event) or Event()
        if event.client.name.startswith(OWN_NAME):
            return
        if event.type.endswith(_CHANGES):
            self.has_changes = True
        for watch in self.watches:
            watch.notice(event)
        self._keep_if_relevant(event)

    def _keep_if_relevant(self, event: Event) -> None:
        """Keep an advisory that reports an error, a loss or a deletion. Beyond a limit, note that some are missing.

        Of an API response in the advisory, only the error text is kept.
        """
        response = decode_or_none(event.response, Response) or Response()
        error = response.error
        is_worth_keeping = error or event.type.endswith(_LOSSES) or event.action == "delete"
        if not is_worth_keeping:
            return
        if len(self.events) == _MAX_ADVISORIES:
            self.lacking = Missing.of(
                Reason.NOT_READ, f"advisories after the first {_MAX_ADVISORIES:,}", "were not kept"
            )
            return
        error_text = error.text if error else ""
        self.events.append(replace(event, error=error_text, response=""))


async def listen_to(
    inquiry: RequestInquiry,
    complaint: Complaint,
    given: Credentials | None,
    seconds: float,
    announce: Callable[[str], None],
) -> None:
    """Watch an account for some seconds while its user tries again, and record the results in ``inquiry.live``.

    With a login to the account, its advisories, pulls and writes are seen. Without one, only the system account's view
    remains: the declarations of streams and consumers, and the servers' message counters. ``given`` is the user of
    ``--as``, and ``announce`` prints the invitation to try again.

    The counters are read before and after the wait, to count the pulls. At the end, the clients whose pulls were
    refused are looked up.
    """
    listened = Listened(seconds, before=inquiry.cluster)
    inquiry.live.listened = listened
    await inquiry.log_in_to_system(seconds, subscribe=_declaration_subjects(complaint.stream))
    await _watch_declarations(inquiry, complaint, listened)
    client = await _log_in(inquiry, complaint, given, seconds)
    start_counters = await _read_counters_twice(inquiry, complaint.account)

    if isinstance(client, Missing):
        inquiry.live.advisories = client
        are_consumers_unchanged = False
        hint = " Use --as CREDS." if client == NO_USER else ""
        announce(f"{_invitation(seconds)}\nWithout a login, its writes, pulls and errors are not seen.{hint}")
        # the logs and the closed connections record an attempt too
        await asyncio.sleep(seconds)
    else:
        advisories = await _listen_as(client, complaint, listened, announce)
        inquiry.live.advisories = Seen(advisories.events, "advisories", advisories.lacking)
        are_consumers_unchanged = not (advisories.lacking or advisories.has_changes)

    if start_counters:
        await _count_pulls(inquiry, complaint, listened, start_counters, is_steady=are_consumers_unchanged)
    await _find_receivers(inquiry, complaint.account, listened)


async def _count_pulls(
    inquiry: RequestInquiry,
    complaint: Complaint,
    listened: Listened,
    start_counters: tuple[Counters, Counters],
    *,
    is_steady: bool,
) -> None:
    """Record in ``listened`` how many pulls each consumer has received, and how many have reached none.

    The servers' message counters were read twice before the wait (``start_counters``), and are read twice here. That
    gives an inner period within an outer one, although the servers are not read at the same moment. ``is_steady``
    means that no consumer was created or deleted meanwhile. Nothing is recorded if a reading is incomplete.
    """
    end_counters = await _read_counters_twice(inquiry, complaint.account)
    if end_counters is None:
        return
    outer_start, inner_start = start_counters
    inner_end, outer_end = end_counters
    listened.counted_pulls = counted_pulls(outer_start, outer_end, complaint.stream)
    listened.unreceived = count_unreceived((outer_start, outer_end), (inner_start, inner_end), is_steady=is_steady)


def _declaration_subjects(stream: str) -> tuple[str, ...]:
    """Return the subjects of the requests that create or update a stream or its consumers."""
    if not stream:
        return ()
    requests = (f"STREAM.CREATE.{stream}", f"STREAM.UPDATE.{stream}", f"CONSUMER.DURABLE.CREATE.{stream}.*")
    return tuple(
        f"$JS.API.{request}" for request in (*requests, f"CONSUMER.CREATE.{stream}", f"CONSUMER.CREATE.{stream}.>")
    )


async def _watch_declarations(inquiry: RequestInquiry, complaint: Complaint, listened: Listened) -> None:
    """Record in ``listened``, from now on, the account's requests that create or update the stream or its consumers.

    They are watched in the system account, through which all API requests pass. The servers subscribe to these subjects
    too, so a further subscriber changes nothing for clients.
    """

    def keep_if_of_account(message: Message) -> None:
        request_info = headers_in(message.headers).get("Nats-Request-Info", "")
        sender = decode_or_none(request_info, _Sender) or _Sender()
        if sender.acc == complaint.account:
            listened.declarations.append(Event(subject=message.subject, request=message.data.decode(errors="replace")))

    client = inquiry.system_client
    if client is None:
        return
    for subject in _declaration_subjects(complaint.stream):
        if client.permissions.subscribe.permits(subject):
            with suppress(StepError):
                await client.listen(subject, keep_if_of_account, _MAX_DECLARATIONS)


async def _read_counters_twice(inquiry: RequestInquiry, account: str) -> tuple[Counters, Counters] | None:
    """Read the servers' message counters twice in a row; ``None`` if either reading is incomplete.

    The servers are not read at the same moment, but each first value is older than all second ones.
    """
    first = await read_counters(inquiry, account)
    if first is None:
        return None
    second = await read_counters(inquiry, account)
    if second is None:
        return None
    return first, second


def _invitation(seconds: float) -> str:
    return f"Listening for {seconds:g} s. Let the user try again now."


class _StreamWatches:
    """The watches of the pulls from a stream and of the writes to it. A watch that does not apply is ``None``."""

    def __init__(self, pull_watch: PullWatch | None, write_watch: WriteWatch | None) -> None:
        self._pull_watch = pull_watch
        self._write_watch = write_watch
        self._write_task: asyncio.Task[None] | None = None

    async def start(self) -> None:
        """Start the watches, and return once they have subscribed."""
        if self._pull_watch is not None:
            await self._pull_watch.start()
        if self._write_watch is not None:
            started = asyncio.Event()
            self._write_task = asyncio.create_task(self._write_watch.run(started))
            await started.wait()

    async def stop(self) -> None:
        """Stop the watches, and wait until they have finished."""
        if self._pull_watch is not None:
            await self._pull_watch.stop()
        if self._write_watch is not None and self._write_task is not None:
            self._write_watch.stop()
            await self._write_task

    def cancel(self) -> None:
        """Cancel the watches that still run, without waiting for them."""
        if self._write_task is not None:
            self._write_task.cancel()
        if self._pull_watch is not None:
            self._pull_watch.cancel()


async def _listen_as(
    client: Client, complaint: Complaint, listened: Listened, announce: Callable[[str], None]
) -> _Advisories:
    """Listen through a client of the account for ``listened.seconds``, and return the advisories that arrived.

    Meanwhile the pulls and the writes of the complaint's stream are watched, and recorded in ``listened``. ``announce``
    prints the invitation to try again, once all subscriptions exist. The client is closed at the end.
    """
    advisories = _Advisories()
    pull_watch = PullWatch(client, complaint.stream, complaint.consumer, listened) if complaint.stream else None
    write_watch = _write_watch(client, complaint, listened)
    advisories.watches = [watch for watch in (pull_watch, write_watch) if watch is not None]
    watches = _StreamWatches(pull_watch, write_watch)
    try:
        with suppress(StepError):
            await advisories.subscribe(client)
        await watches.start()
        announce(_invitation(listened.seconds))
        await _stay_connected(client, listened.seconds, advisories)
        await watches.stop()
    finally:
        # after an interrupt or an error, the watches still run
        watches.cancel()
        await client.close()
    return advisories


async def _stay_connected(client: Client, seconds: float, advisories: _Advisories) -> None:
    """Let a client receive for some seconds. If it fails, set ``advisories.lacking``, and still wait the full time."""
    end = time.monotonic() + seconds
    try:
        await client.stay(seconds)
        if client.can_publish(USER_INFO):
            # a server that hangs keeps the connection open, so only a response proves that it still works
            await client.request(USER_INFO)
    except StepError as error:
        advisories.lacking = error.failure
        # after an error such as a denied subscription, the server would keep the other subscriptions
        await client.close()
        await asyncio.sleep(end - time.monotonic())


def _write_watch(client: Client, complaint: Complaint, listened: Listened) -> WriteWatch | None:
    """Return a watch of the writes, if the complaint can be about a write to a stream that exists."""
    cluster = listened.before
    may_write = ClientOperation.WRITE in possible_operations(complaint, known_error(complaint.error) or KnownError())
    if not may_write or cluster.stream(complaint.account, complaint.stream) is None:
        return None
    account = cluster.account(complaint.account)
    shares = account.token.shares if account else None
    imports_pulls = shares is None or any(share.account and overlap(share.subject, f"{PULLS}.>") for share in shares)
    return WriteWatch(client, complaint, listened, imports_pulls=imports_pulls)


async def _log_in(
    inquiry: RequestInquiry, complaint: Complaint, given: Credentials | None, seconds: float
) -> Client | Missing:
    """Log in to the complaint's account on one node, in order to listen for ``seconds``. Return the client, or why not.

    The doctor's own access is preferred to ``given``, the user of ``--as``. The last free connection of the account is
    never taken, because the user's next attempt needs it.
    """
    # the permissions for watching advisories, pulls and writes, in case the doctor makes its own user
    publish = [USER_INFO]
    subscribe = [_ADVISORIES, f"{PULLS}.>"]
    if complaint.stream:
        publish += (*requests_about(complaint.stream), *needed_subjects(complaint.stream))
    if stream := inquiry.cluster.stream(complaint.account, complaint.stream):
        subscribe += (INBOXES, *own_subjects(stream.config))

    user = await inquiry.user_of(complaint.account, publish, subscribe, extra_seconds=seconds)
    if user is None and given is not None:
        user = await inquiry.with_permissions(complaint.account, given)
    if user is None:
        return NO_USER
    if await _has_one_connection_left(inquiry, complaint.account):
        return _NO_ROOM
    return await inquiry.log_in_to_first(user, _leader_first(inquiry.cluster, complaint))


async def _has_one_connection_left(inquiry: RequestInquiry, account: str) -> bool:
    """Tell whether a connection of the doctor is known to leave none for the user's next attempt."""
    stored_account = inquiry.cluster.account(account)
    if stored_account is None or stored_account.token.max_connections < 0:
        return False
    responses = answered(await inquiry.ask_each_server("ACCOUNTZ", account=account))
    used = sum(response.account_detail.client_connections for _, response in responses)
    return used + 1 >= stored_account.token.max_connections


def _leader_first(cluster: Cluster, complaint: Complaint) -> list[Node]:
    """Return the running nodes in the order in which to try a login: the leader of the consumer first.

    The doctor subscribes to the consumer's pull subject, and never responds. If the leader stopped while the doctor was
    subscribed on another node, clients would get a timeout instead of "no responders". On the leader's node, both
    subscriptions end together.
    """
    wanted = (complaint.account, complaint.stream, complaint.consumer)
    leaders = [
        consumer.leader
        for consumer in reported_consumers(*cluster.nodes)
        if (consumer.account, consumer.stream, consumer.name) == wanted
    ]
    running = [node for node in cluster.nodes if not node.is_down]
    return sorted(running, key=lambda node: node.peer_name not in leaders)


async def _find_receivers(inquiry: RequestInquiry, account: str, listened: Listened) -> None:
    """Record the clients that subscribe to the reply subject of a refused pull. A pull does not name its sender."""
    refusing_consumers = [
        watched for watched in listened.consumers.values() if watched.refusals and watched.refused_reply
    ]
    if not refusing_consumers:
        return
    # ``ask_each_server`` needs this entry, to send CONNZ only to the servers that have loaded the account
    inquiry.live.accounts[account] = await inquiry.ask_each_server("ACCOUNTZ", account=account)
    for watched in refusing_consumers:
        watched.receivers = await inquiry.ask_each_server("CONNZ", acc=account, filter_subject=watched.refused_reply)
    del inquiry.live.accounts[account]  # otherwise ``RequestInquiry.follow`` would skip the account as already read


def with_refusal(complaint: Complaint, live: LiveEvidence) -> Complaint:
    """Return the complaint with the error and the names of the most relevant refusal during `--listen`.

    The complaint is returned unchanged if no refusal fits it. This also changes ``live``: it drops the advisories about
    other streams, and sorts the rest by relevance.
    """
    if not isinstance(live.advisories, Seen):
        return complaint
    user_error = known_error(complaint.error)
    advisories = live.advisories.value
    if complaint.stream:
        advisories[:] = [advisory for advisory in advisories if _stream_of(advisory) in {"", complaint.stream}]
    _sort_by_relevance(advisories, user_error)
    # refusals are sorted first
    if not advisories or not _is_fitting_refusal(advisories[0], complaint, user_error):
        return complaint

    refusal = advisories[0]
    # the user's own error stays if it is a persistent one that a known setting causes
    if not _blames_setting(complaint, user_error):
        complaint = replace(complaint, error=refusal.error)
    return complaint.with_names_in(refusal.subject)


def _is_fitting_refusal(advisory: Event, complaint: Complaint, user_error: KnownError | None) -> bool:
    """Tell whether an advisory reports a refused API request that can be the one of the complaint.

    It can if it has the error that the user reported. With another error, it cannot if working clients get that
    error too, or if the user complains about a publish, which causes no advisory.
    """
    if not advisory.error:
        return False
    refusal_error = known_error(advisory.error) or KnownError()
    if refusal_error == user_error:
        return True
    is_publish = complaint.subject and not complaint.subject.startswith("$")
    return not (refusal_error.is_routine or is_publish)


def _blames_setting(complaint: Complaint, user_error: KnownError | None) -> bool:
    """Tell whether the error that the user reported is a lasting one that a known kind of setting causes."""
    return user_error is not None and not user_error.is_transient and bool(kinds_that_cause(complaint.error))


def _sort_by_relevance(advisories: list[Event], user_error: KnownError | None) -> None:
    """Sort advisories in place, with the refusals first: those with the user's error at the top, routine ones last."""
    error_texts = {advisory.error for advisory in advisories}
    known_error_by_text = {text: known_error(text) or KnownError() for text in error_texts}

    def sort_key(advisory: Event) -> tuple[bool, bool, bool]:
        error = known_error_by_text[advisory.error]
        return not advisory.error, error != user_error, error.is_routine

    advisories.sort(key=sort_key)


def _stream_of(advisory: Event) -> str:
    """Return the stream that an advisory names, directly or in the subject of its request; empty if it names none."""
    return Complaint(stream=advisory.stream).with_names_in(advisory.subject).stream
