"""Sends the reads with which a client library begins a request, and shows the responses. None changes anything."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, Final

import msgspec
from msgspec import Struct

from symphony_doctor.diagnosis.probe.client import NO_RESPONDERS, Client, Message, StepError
from symphony_doctor.diagnosis.why.complaint import Complaint
from symphony_doctor.diagnosis.why.context import Note, RequestContext, fault_note, possible_cause, unchecked_note
from symphony_doctor.diagnosis.why.history import recent_changes
from symphony_doctor.diagnosis.why.operations import NO_CONSUMER, NO_MESSAGE, NO_STREAM, is_read_api, library_reads
from symphony_doctor.diagnosis.why.responses import LiveEvidence, Read, decode_or_none
from symphony_doctor.formats.nats.api_responses import ApiError
from symphony_doctor.model import retention
from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.evidence import Missing
from symphony_doctor.model.subjects import covers
from symphony_doctor.model.words import plural

DOMAIN_FIX: Final = "Check that a server has this jetstream.domain, or remove the domain from the client"

_CONSUMER_OFFLINE: Final = 10119
_NOT_FOUND_CODES: Final = frozenset({NO_CONSUMER, NO_MESSAGE, NO_STREAM})
_NOT_FOUND_STATUS: Final = 404


class _StoredMessage(Struct, frozen=True):
    seq: int = 0


class _Response(Struct, frozen=True):
    """The fields that are read of a response of the JetStream API. A payload is not among them."""

    error: ApiError | None = None
    message: _StoredMessage | None = None
    state: dict[str, Any] = {}
    config: dict[str, Any] = {}
    num_pending: int | None = None


async def send_reads(client: Client, complaint: Complaint, cluster: Cluster, live: LiveEvidence) -> None:
    """Send the reads with which a client library begins the complaint's request, and record them in ``live.reads``.

    Stop at the first read that fails or finds nothing. If one returns the stream's configuration, record that too.
    """
    for subject, body in _safe_reads(complaint, cluster, live):
        payload = msgspec.json.encode(body) if body else b""
        try:
            reply = await client.request(subject, payload)
        except StepError as error:
            live.reads.append(Read(subject, error.failure))
            return
        read = _describe_reply(subject, reply)
        live.reads.append(read)
        if not read.has_succeeded:
            return
        if subject == f"$JS.API.STREAM.INFO.{complaint.stream}":
            stream_info = decode_or_none(reply.data, _Response) or _Response()
            live.stream_config = stream_info.config


def _safe_reads(
    complaint: Complaint, cluster: Cluster, live: LiveEvidence
) -> Iterator[tuple[str, dict[str, str] | None]]:
    """Yield the subject and the JSON body of each read that the doctor can send without changing anything.

    If the subject in the complaint is itself a read of the JetStream API, the doctor repeats just that request,
    provided that it reaches nothing else. Otherwise it sends the reads with which a client library begins. It stops
    before the first one that the account maps to another subject.
    """
    arrives_at_read_api = complaint.subject and live.hops and is_read_api(live.hops[-1].subject)
    if arrives_at_read_api:
        if _reaches_only_read_api(complaint, cluster, live):
            yield complaint.subject, None
        return

    stream = cluster.stream(complaint.account, complaint.stream)
    if stream is not None and retention.led_state(stream) is None:
        return  # without a leader, a read would only time out
    mapped_patterns = _mapped_patterns(live, complaint.account)
    for subject, body in library_reads(complaint, stream):
        if any(covers(pattern, subject) for pattern in mapped_patterns):
            return  # a mapping could turn the read into any other request
        yield subject, body


def _mapped_patterns(live: LiveEvidence, account: str) -> set[str]:
    """Return the subject patterns that an account maps to other subjects, on any of the servers."""
    patterns: set[str] = set()
    for state in live.account_states(account):
        patterns.update(state.mappings)
    return patterns


def _reaches_only_read_api(complaint: Complaint, cluster: Cluster, live: LiveEvidence) -> bool:
    """Tell whether the doctor can repeat the complaint's request without any effect, given that its last hop is a read.

    A hop is an account that the request reaches, with the subject that it has there. In the client's own account, that
    subject can have the prefix of an import, but no stream may store it. In each further account, it must be a read of
    the JetStream API. No account may be reached under two subjects.
    """
    *earlier_hops, _ = live.hops
    if not all(is_read_api(hop.subject) or hop.account == complaint.account for hop in earlier_hops):
        return False
    has_one_subject_per_account = len({hop.account for hop in live.hops}) == len(live.hops)
    if not has_one_subject_per_account:
        return False
    storing_streams = Complaint(account=complaint.account, subject=complaint.subject).streams(cluster)
    return not storing_streams


def _describe_reply(subject: str, reply: Message) -> Read:
    """Return the record of a read on ``subject``, with a short description of the reply that omits its payload.

    An error counts as a refusal, unless it only says that the stream, the consumer or the message was not found.
    """
    if reply.status == NO_RESPONDERS:
        return Read(subject, "no responders (503)", is_refused=True)
    if reply.status:
        # a direct get reports its error in the status line, such as "NATS/1.0 404 Message Not Found"
        status_line, _, _ = reply.headers.partition(b"\r\n")
        status = status_line.removeprefix(b"NATS/1.0 ").decode(errors="replace")[:100]
        is_not_found = reply.status == _NOT_FOUND_STATUS
        return Read(subject, status, is_refused=not is_not_found, is_not_found=is_not_found)
    if ".DIRECT.GET." in subject:
        return Read(subject, f"a message of {plural(len(reply.data), 'byte')}")
    return _describe_json_response(subject, decode_or_none(reply.data, _Response) or _Response())


def _describe_json_response(subject: str, response: _Response) -> Read:
    """Return the record of a read that got JSON, whose fields show what was returned. "Not found" is not a refusal."""
    if error := response.error:
        is_not_found = error.err_code in _NOT_FOUND_CODES
        is_offline = error.err_code == _CONSUMER_OFFLINE
        return Read(
            subject, error.text, is_refused=not is_not_found, is_not_found=is_not_found, is_consumer_offline=is_offline
        )
    if response.message is not None:
        return Read(subject, f"the message with sequence {response.message.seq}")
    if isinstance(response.state.get("messages"), int):
        return Read(subject, f"a stream with {plural(response.state['messages'], 'message')}")
    if response.num_pending is not None:
        return Read(subject, f"a consumer with {plural(response.num_pending, 'waiting message')}")
    return Read(subject, "a response without an error")


def read_link(context: RequestContext) -> Iterator[Note]:
    """Yield the responses to the reads of a client library, the last first. A refusal fails the link."""
    for read in reversed(context.live.reads):
        request = read.subject.removeprefix("$JS.API.")
        if isinstance(read.response, Missing):
            yield unchecked_note(f"{request}: {read.response.why}")
        elif read.is_refused:
            title = f"A read on {read.subject} gets {read.response}"
            fix = "Check the links above that were not seen, and the domain and the API prefix in the client"
            yield fault_note(title, fix, "The doctor sent it as a client library does.")
        else:
            yield Note(f"{request} returns {read.response}")
    yield from _suspect_other_api_prefix(context)


def _suspect_other_api_prefix(context: RequestContext) -> Iterator[Note]:
    """Yield a possible cause if the client had no responders, although its stream responds and nothing restarted."""
    reads = context.live.reads
    has_leader = retention.led_state(context.stream) is not None
    client_had_no_responders = context.error.is_transient and context.error.example.startswith("no responders")
    have_reads_succeeded = bool(reads) and all(read.has_succeeded for read in reads)
    if has_leader and client_had_no_responders and have_reads_succeeded and not recent_changes(context):
        title = "The client got no responders, but the same read of the doctor gets a response"
        detail = "A client with a JetStream domain or an API prefix sends its requests to other subjects."
        yield possible_cause(title, DOMAIN_FIX, detail)
