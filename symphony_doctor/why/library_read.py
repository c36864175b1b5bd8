"""Sends the reads with which a client library begins a request, and shows the responses. None changes anything."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, Final

import msgspec
from msgspec import Struct

from symphony_doctor.formats.nats.api_responses import ApiError
from symphony_doctor.model import retention
from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.evidence import Missing
from symphony_doctor.model.subjects import covers
from symphony_doctor.model.words import plural
from symphony_doctor.probe.client import NO_RESPONDERS, Client, Message, StepError
from symphony_doctor.why.complaint import Complaint
from symphony_doctor.why.context import Note, RequestContext, failed, possible, unchecked
from symphony_doctor.why.history import recent_changes
from symphony_doctor.why.operations import NO_CONSUMER, NO_MESSAGE, NO_STREAM, is_read_api, library_reads
from symphony_doctor.why.responses import LiveEvidence, Read, parsed

DOMAIN_FIX: Final = "Check that a server has this jetstream.domain, or remove the domain from the client"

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
    """Send the reads in their order, until one has no result. Record them in ``live``."""
    for subject, body in _safe_reads(complaint, cluster, live):
        try:
            reply = await client.request(subject, msgspec.json.encode(body) if body else b"")
        except StepError as error:
            live.reads.append(Read(subject, error.failure))
            return
        read = _read_of(subject, reply)
        live.reads.append(read)
        if not read.has_succeeded:
            return
        if subject == f"$JS.API.STREAM.INFO.{complaint.stream}":
            live.stream_config = (parsed(reply.data, _Response) or _Response()).config


def _safe_reads(
    complaint: Complaint, cluster: Cluster, live: LiveEvidence
) -> Iterator[tuple[str, dict[str, str] | None]]:
    """Yield the reads that are known to change nothing: no mapping or import leads them to another kind of subject."""
    if complaint.subject and live.hops and is_read_api(live.hops[-1].subject):
        *earlier_hops, _ = live.hops
        # before an import, the subject can have any prefix; a subscriber or a stream there would get the request
        if all(is_read_api(hop.subject) or hop.account == complaint.account for hop in earlier_hops):
            is_unambiguous = len({hop.account for hop in live.hops}) == len(live.hops)
            if is_unambiguous and not Complaint(account=complaint.account, subject=complaint.subject).streams(cluster):
                yield complaint.subject, None
        return
    stream = cluster.stream(complaint.account, complaint.stream)
    if stream is not None and retention.led_state(stream) is None:
        return  # it would only time out
    mapped: set[str] = set()
    for state in live.account_states(complaint.account):
        mapped.update(state.mappings)
    for subject, body in library_reads(complaint, stream):
        if any(covers(source, subject) for source in mapped):
            return
        yield subject, body


def _read_of(subject: str, reply: Message) -> Read:
    """Describe the response to a read, without its payload."""
    if reply.status == NO_RESPONDERS:
        return Read(subject, "no responders (503)", is_refused=True)
    if reply.status:
        status = reply.headers.partition(b"\r\n")[0].removeprefix(b"NATS/1.0 ").decode(errors="replace")[:100]
        is_not_found = reply.status == _NOT_FOUND_STATUS
        return Read(subject, status, is_refused=not is_not_found, is_not_found=is_not_found)
    if ".DIRECT.GET." in subject:
        return Read(subject, f"a message of {plural(len(reply.data), 'byte')}")
    response = parsed(reply.data, _Response) or _Response()
    if error := response.error:
        is_not_found = error.err_code in _NOT_FOUND_CODES
        return Read(subject, error.text, is_refused=not is_not_found, is_not_found=is_not_found)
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
            yield unchecked(f"{request}: {read.response.why}")
        elif read.is_refused:
            title = f"A read on {read.subject} gets {read.response}"
            fix = "Check the links above that were not seen, and the domain and the API prefix in the client"
            yield failed(title, fix, "The doctor sent it as a client library does.")
        else:
            yield Note(f"{request} returns {read.response}")
    yield from _other_api(context)


def _other_api(context: RequestContext) -> Iterator[Note]:
    """Yield a possible cause if the client had no responders, although its stream responds and nothing restarted."""
    state = retention.led_state(context.stream)
    reads = context.live.reads
    has_no_responders = context.error.is_transient and context.error.example.startswith("no responders")
    if state is None or not has_no_responders or not reads or not all(read.has_succeeded for read in reads):
        return
    if not recent_changes(context):
        title = "The client got no responders, but the same read of the doctor gets a response"
        detail = "A client with a JetStream domain or an API prefix sends its requests to other subjects."
        yield possible(title, DOMAIN_FIX, detail)
