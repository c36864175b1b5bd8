"""The temporary bucket of a probe, and the removal of those that killed probes have left.

Each probe has a bucket of its own, and replies on a subject of the same name while it runs. Another probe removes a
bucket only if its name is reserved, its description is that of a probe, and nobody replies.
"""

from __future__ import annotations

import asyncio
import secrets
from collections.abc import Callable, Iterable
from contextlib import suppress
from typing import Final

import msgspec
from msgspec import Struct, field
from msgspec.structs import replace

from symphony_doctor.changes.jetstream.errors import Code
from symphony_doctor.common.polling import poll
from symphony_doctor.diagnosis.probe.client import NO_RESPONDERS, Client, Message, StepError, timed
from symphony_doctor.formats.nats.api_responses import AccountLimits, AccountUsage, ApiError, Time
from symphony_doctor.formats.position import NOT_JSON
from symphony_doctor.model.evidence import Missing, Reason
from symphony_doctor.model.probe import BUCKET_PREFIX, NOT_TRIED, ProbeBucket, ProbeStep, is_probe_stream
from symphony_doctor.sources.deadline import Deadline

DESCRIPTION: Final = "Temporary bucket of symphony-doctor probe"
MAX_BYTES: Final = 8192

_API: Final = "$JS.API."
_REPLIES: Final = "symphony-doctor.replies"
"""The key in a bucket's metadata that is set if its probe replies while it runs."""
_ABANDONED_AFTER: Final = 600.0
"""Seconds after which a bucket is a leftover, if its probe cannot be asked."""

_ACCOUNT_LIMITS: Final = frozenset(
    {Code.ACCOUNT_RESOURCES, Code.TOO_MANY_STREAMS, Code.MAX_BYTES_EXCEEDED}
    | {Code.DISABLED_FOR_ACCOUNT, Code.NO_TIER, Code.SUBJECTS_OVERLAP}
)
"""Errors that the account causes."""
_NO_SPACE: Final = frozenset({Code.NO_MEMORY, Code.NO_STORAGE})
"""Errors for memory and storage. They are the same for the limit of a server and that of an account."""
_RETRY_PAUSE: Final = 0.2


class _Config(Struct):
    description: str = ""
    metadata: dict[str, str] = {}


class _Response(Struct):
    """The fields that the probe reads, of all JetStream responses."""

    error: ApiError | None = None
    limits: AccountLimits = AccountLimits()
    tiers: dict[str, AccountUsage] = {}
    streams: list[str] | int | None = None
    total: int = 0
    config: _Config = field(default_factory=_Config)
    created: Time | None = None
    ts: Time | None = None
    seq: int = 0


class _RefusedError(StepError):
    """JetStream has responded with the error ``code``; 0 if nobody listens."""

    def __init__(self, code: int, text: str, *, is_limit: bool) -> None:
        why = f"{text[:200]} ({code})" if code else text
        if is_limit:
            super().__init__(Missing.of(Reason.ACCOUNT_LIMIT, detail=why), is_fault=False)
        else:
            super().__init__(_unexpected_response(f"an error: {why}"), is_fault=True)
        self.code = code


def new_name() -> str:
    """Return a name for the bucket of one probe."""
    return f"{BUCKET_PREFIX}{secrets.token_hex(8)}"


def presence_subject(bucket: str) -> str:
    """Return the subject on which the probe of a bucket replies. Every API key may use ``_INBOX.>``."""
    return f"_INBOX.{bucket}"


def subjects(bucket: str) -> tuple[str, ...]:
    """Return all subjects that a probe publishes to for its bucket."""
    requests = ("INFO", "STREAM.NAMES", "STREAM.INFO.*", "STREAM.DELETE.*", f"STREAM.CREATE.KV_{bucket}")
    return (*(_API + request for request in requests), f"{_API}DIRECT.GET.KV_{bucket}.>", f"$KV.{bucket}.>")


class TemporaryBucket:
    """One temporary bucket. ``result`` is always current, also after an interrupt."""

    def __init__(self, name: str, replicas: int) -> None:
        self.result = ProbeBucket(name, replicas)
        self._name = name
        self._stream = f"KV_{name}"
        self._can_reply = False
        self._creation: asyncio.Task[None] | None = None
        self._may_exist = False
        self._may_have_quota = True
        self._is_ending = False

    async def announce(self, clients: Iterable[Client]) -> None:
        """Show other probes through each client that this one runs."""
        for client in clients:
            # a client that has lost its connection is skipped
            with suppress(StepError):
                self._can_reply |= await client.serve(presence_subject(self._name))

    async def create(self, client: Client) -> None:
        """Remove the leftovers of earlier probes, which count against the account's limits, and create the bucket.

        The outcome is stored in ``result``; nothing is raised. If a limit of the account is reached while other
        probes run, the creation is retried, because they will soon remove their buckets.
        """
        try:
            # a user who cannot remove the bucket must not create it
            client.require(f"{_API}STREAM.CREATE.{self._stream}", f"{_API}STREAM.DELETE.{self._stream}")
            config = await self._choose_config(client)
            has_other_buckets = await self._remove_leftovers(client)
            async for attempt in poll(client.seconds, _RETRY_PAUSE):
                # shield the request and keep its task, so that an interrupt does not hide whether it has created the
                # bucket
                self._creation = asyncio.create_task(self._create(client, config))
                await asyncio.shield(self._creation)
                # ``_create`` has stored its outcome in ``result``
                failure = self.result.create.failure
                has_reached_limit = failure is not None and failure.reason is Reason.ACCOUNT_LIMIT
                if not has_reached_limit or not attempt.reserve_retry():
                    return  # created, failed for another reason, or out of time
                # another probe may have the last stream that the account allows, or have released it just now
                had_other_buckets = has_other_buckets
                has_other_buckets = await self._remove_leftovers(client)
                if not (had_other_buckets or has_other_buckets):
                    return  # no other probe uses up the limit, so waiting would not help
        except StepError as error:
            self.result = replace(self.result, create=error.step)

    async def write(self, client: Client, key: int) -> ProbeStep:
        """Write a key, and wait for the acknowledgement."""

        async def put() -> None:
            if not (await self._call(client, f"$KV.{self._name}.{key}", self._value(key))).seq:
                raise StepError(_unexpected_response("no acknowledgement"), is_fault=True)

        return await timed(put())

    async def read(self, client: Client, key: int) -> ProbeStep:
        """Read a key as client libraries do: from any replica, which can be a moment behind."""

        async def get() -> None:
            subject = f"{_API}DIRECT.GET.{self._stream}.$KV.{self._name}.{key}"
            value = self._value(key)
            reply = await client.request(subject, is_final=lambda message: message.data == value)
            if reply.data != value:
                why = "an error: no responders" if reply.status == NO_RESPONDERS else "another value, or none"
                raise StepError(_unexpected_response(why), is_fault=True)

        return await timed(get())

    async def remove(self, choose_client: Callable[[], Client]) -> None:
        """Remove the bucket if it may exist. A request to create it is awaited first."""
        self._is_ending = True
        if self._creation is not None:
            await self._creation
        if self._may_exist:
            self.result = replace(self.result, remove=await timed(self._delete(choose_client(), self._stream)))

    def _value(self, key: int) -> bytes:
        return f"{self._name} {key}".encode()

    async def _choose_config(self, client: Client) -> bytes:
        """Return the configuration of the bucket's stream as JSON, and record its kind of storage.

        It fits the limits of the account, if the user may ask for them. An account without disk gets a bucket in
        memory.
        """
        can_ask = client.can_publish(f"{_API}INFO")
        account = await self._call(client, f"{_API}INFO") if can_ask else _Response()
        # an account can have separate limits for each number of replicas
        tier = account.tiers.get(f"R{self.result.replicas}")
        limits = tier.limits if tier is not None else account.limits
        is_in_memory = limits.max_storage == 0 and limits.max_memory != 0
        quota = limits.max_memory if is_in_memory else limits.max_storage
        # if the account has no quota (-1), a later lack of space must be the server's
        self._may_have_quota = not can_ask or quota >= 0
        max_stream_bytes = limits.memory_max_stream_bytes if is_in_memory else limits.storage_max_stream_bytes
        self.result = replace(self.result, storage="memory" if is_in_memory else "file")
        return self._encode_config(max_stream_bytes)

    def _encode_config(self, max_stream_bytes: int) -> bytes:
        """Return the stream configuration of a key-value bucket with one value per key, as JSON.

        ``max_stream_bytes`` is the account's limit for the size of one stream. It applies only if it is positive.
        """
        config = {
            "name": self._stream,
            "description": DESCRIPTION,
            # this promises other probes that this one replies while it runs, so they can detect an abandoned bucket
            "metadata": {_REPLIES: "true"} if self._can_reply else {},
            "subjects": [f"$KV.{self._name}.>"],
            "storage": self.result.storage,
            "num_replicas": self.result.replicas,
            "max_bytes": min(MAX_BYTES, max_stream_bytes) if max_stream_bytes > 0 else MAX_BYTES,
            "max_msgs_per_subject": 1,
            "discard": "new",
            "allow_direct": True,
            "allow_rollup_hdrs": True,
            "deny_delete": True,
        }
        return msgspec.json.encode(config)

    async def _create(self, client: Client, config: bytes) -> None:
        """Send the request that creates the bucket, and record its outcome. Only a refusal proves that none exists."""

        async def request() -> None:
            self._may_exist = True
            try:
                await self._call(client, f"{_API}STREAM.CREATE.{self._stream}", config)
            except _RefusedError:
                self._may_exist = False
                raise

        self.result = replace(self.result, create=await timed(request()))

    async def _delete(self, client: Client, stream: str) -> None:
        try:
            await self._call(client, f"{_API}STREAM.DELETE.{stream}", is_patient=True)
        except _RefusedError as error:
            if error.code != Code.NO_STREAM:
                raise

    async def _remove_leftovers(self, client: Client) -> bool:
        """Remove the buckets that killed probes have left in the account, and record each attempt in ``result``.

        Return true if the account had any bucket of another probe, whether abandoned or in use.
        """
        all_streams = await self._stream_names(client)
        other_streams = [stream for stream in all_streams if is_probe_stream(stream) and stream != self._stream]
        removals = await asyncio.gather(*(self._remove_leftover(client, stream) for stream in other_streams))
        leftovers = dict(self.result.leftovers)
        for stream, removal in zip(other_streams, removals, strict=True):
            if removal is not NOT_TRIED:
                leftovers[stream.removeprefix("KV_")] = removal
        self.result = replace(self.result, leftovers=tuple(leftovers.items()))
        return bool(other_streams)

    async def _stream_names(self, client: Client) -> list[str]:
        """Return the streams of the account, as many pages as arrive in time; none if the user may not list them."""
        names: list[str] = []
        deadline = Deadline.after(client.seconds)
        while client.can_publish(f"{_API}STREAM.NAMES") and deadline.remaining:
            page = await self._call(client, f"{_API}STREAM.NAMES", msgspec.json.encode({"offset": len(names)}))
            listed = page.streams if isinstance(page.streams, list) else []
            names += listed
            if not listed or len(names) >= page.total:
                break
        return names

    async def _remove_leftover(self, client: Client, stream: str) -> ProbeStep:
        """Remove the bucket of another probe if it is abandoned. Return ``NOT_TRIED`` if it is left alone, or is gone.

        First ask the probe that owns the bucket whether it is still running. If it replies, the bucket stays.
        """
        subject = presence_subject(stream.removeprefix("KV_"))
        # a probe replies only to the usual inboxes
        can_ask_owner = client.can_publish(subject) and client.inbox_prefix.startswith("_INBOX.")
        if can_ask_owner and await _is_answered(client, subject):
            return NOT_TRIED
        try:
            info = await self._call(client, f"{_API}STREAM.INFO.{stream}")
        except StepError as error:
            is_gone = isinstance(error, _RefusedError) and error.code == Code.NO_STREAM
            return NOT_TRIED if is_gone else error.step
        if not _is_abandoned(info, was_owner_asked=can_ask_owner):
            return NOT_TRIED
        return await timed(self._delete(client, stream))

    async def _call(self, client: Client, subject: str, body: bytes = b"", *, is_patient: bool = False) -> _Response:
        """Send a JetStream request, and return its response. Raises ``_RefusedError`` if that is an error.

        The request is repeated while JetStream is unavailable, as during an election. Once the probe is ending, only
        a request that ``is_patient`` is repeated.
        """

        def is_final(reply: Message) -> bool:
            # returning false makes the client repeat the request
            error = _decode(reply).error
            # the code 0 stands for "no responders"
            is_temporary = error is not None and error.err_code in {0, Code.UNAVAILABLE}
            may_repeat = is_patient or not self._is_ending
            return not (is_temporary and may_repeat)

        response = _decode(await client.request(subject, body, is_final))
        if response.error is not None:
            code = response.error.err_code
            # tell a limit of the account from a fault of the cluster. "No space" is one only if the account may have a
            # quota
            is_limit = code in _ACCOUNT_LIMITS or (code in _NO_SPACE and self._may_have_quota)
            raise _RefusedError(code, response.error.description, is_limit=is_limit)
        return response


def _is_abandoned(info: _Response, *, was_owner_asked: bool) -> bool:
    """Tell whether a stream, whose owner has not replied, is the bucket of a probe that no longer runs.

    A probe can promise in the bucket's metadata to reply for as long as it runs. If it has promised that and was asked,
    its silence is enough. Otherwise the bucket must be older than any running probe can be.
    """
    age = info.ts.timestamp() - info.created.timestamp() if info.ts and info.created else 0.0
    would_have_replied = was_owner_asked and _REPLIES in info.config.metadata
    is_made_by_probe = info.config.description == DESCRIPTION
    return is_made_by_probe and (would_have_replied or age > _ABANDONED_AFTER)


async def _is_answered(client: Client, subject: str) -> bool:
    try:
        return (await client.request(subject)).status != NO_RESPONDERS
    except StepError:
        # a server keeps the subscription of a host that has lost power for minutes
        return False


def _unexpected_response(what: str) -> Missing:
    return Missing.of(Reason.UNEXPECTED_RESPONSE, "JetStream", what)


def _decode(reply: Message) -> _Response:
    if reply.status == NO_RESPONDERS:
        return _Response(ApiError(description="no responders"))
    try:
        return msgspec.json.decode(reply.data, type=_Response)
    except NOT_JSON:
        raise StepError(_unexpected_response("an unexpected response"), is_fault=True) from None
