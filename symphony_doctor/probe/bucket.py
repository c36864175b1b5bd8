"""The temporary bucket of a probe, and the removal of those that killed probes have left.

Each probe has a bucket of its own, and replies on a subject of the same name while it runs. Another probe removes a
bucket only if its name is reserved, its description is that of a probe, and nobody replies.
"""

from __future__ import annotations

import asyncio
import secrets
from collections.abc import Callable, Iterable
from typing import Final

import msgspec
from msgspec import Struct, field
from msgspec.structs import replace

from symphony_doctor.formats.nats.api_responses import AccountLimits, AccountUsage, ApiError, Time
from symphony_doctor.formats.position import NOT_JSON
from symphony_doctor.jetstream.errors import Code
from symphony_doctor.model.evidence import Missing, Reason
from symphony_doctor.model.probe import BUCKET_PREFIX, NOT_TRIED, ProbeBucket, ProbeStep, is_probe_stream
from symphony_doctor.polling import poll
from symphony_doctor.probe.client import NO_RESPONDERS, Client, Message, StepError, timed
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
            super().__init__(_returned(f"an error: {why}"), is_fault=True)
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
    return (*(_API + each for each in requests), f"{_API}DIRECT.GET.KV_{bucket}.>", f"$KV.{bucket}.>")


class Bucket:
    """One temporary bucket. ``result`` is always current, also after an interrupt."""

    def __init__(self, name: str, replicas: int) -> None:
        self.result = ProbeBucket(name, replicas)
        self._name = name
        self._stream = f"KV_{name}"
        self._replies = False
        self._creation: asyncio.Task[None] | None = None
        self._may_exist = False
        self._may_have_quota = True
        self._is_ending = False

    async def announce(self, clients: Iterable[Client]) -> None:
        """Show other probes through each client that this one runs."""
        for each in clients:
            try:
                self._replies |= await each.serve(presence_subject(self._name))
            except StepError:
                continue

    async def create(self, client: Client) -> None:
        """Remove leftovers, which count against the account's limits, and create the bucket."""
        try:
            # a user who cannot remove the bucket must not create it
            client.require(f"{_API}STREAM.CREATE.{self._stream}", f"{_API}STREAM.DELETE.{self._stream}")
            config = await self._configure(client)
            is_shared = await self._sweep(client)
            async for attempt in poll(client.seconds, _RETRY_PAUSE):
                # an interrupt must not hide whether the request created the bucket
                self._creation = asyncio.create_task(self._create(client, config))
                await asyncio.shield(self._creation)
                failure = self.result.create.failure
                if failure is None or failure.reason is not Reason.ACCOUNT_LIMIT or not attempt.reserve_retry():
                    return
                # another probe may hold the last stream that the account allows, or have released it just now
                was_shared = is_shared
                is_shared = await self._sweep(client)
                if not (was_shared or is_shared):
                    return
        except StepError as error:
            self.result = replace(self.result, create=error.step)

    async def write(self, client: Client, key: int) -> ProbeStep:
        """Write a key, and wait for the acknowledgement."""

        async def put() -> None:
            if not (await self._call(client, f"$KV.{self._name}.{key}", self._value(key))).seq:
                raise StepError(_returned("no acknowledgement"), is_fault=True)

        return await timed(put())

    async def read(self, client: Client, key: int) -> ProbeStep:
        """Read a key as client libraries do: from any replica, which can be a moment behind."""

        async def get() -> None:
            subject = f"{_API}DIRECT.GET.{self._stream}.$KV.{self._name}.{key}"
            value = self._value(key)
            reply = await client.request(subject, is_final=lambda each: each.data == value)
            if reply.data != value:
                why = "an error: no responders" if reply.status == NO_RESPONDERS else "another value, or none"
                raise StepError(_returned(why), is_fault=True)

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

    async def _configure(self, client: Client) -> bytes:
        """Return the configuration of the bucket's stream, within the limits of the account."""
        can_ask = client.can_publish(f"{_API}INFO")
        account = await self._call(client, f"{_API}INFO") if can_ask else _Response()
        tier = account.tiers.get(f"R{self.result.replicas}")
        limits = tier.limits if tier is not None else account.limits
        is_in_memory = limits.max_storage == 0 and limits.max_memory != 0
        self._may_have_quota = not can_ask or (limits.max_memory if is_in_memory else limits.max_storage) >= 0
        largest = limits.memory_max_stream_bytes if is_in_memory else limits.storage_max_stream_bytes
        self.result = replace(self.result, storage="memory" if is_in_memory else "file")
        config = {
            "name": self._stream,
            "description": DESCRIPTION,
            "metadata": {_REPLIES: "true"} if self._replies else {},
            "subjects": [f"$KV.{self._name}.>"],
            "storage": self.result.storage,
            "num_replicas": self.result.replicas,
            "max_bytes": min(MAX_BYTES, largest) if largest > 0 else MAX_BYTES,
            "max_msgs_per_subject": 1,
            "discard": "new",
            "allow_direct": True,
            "allow_rollup_hdrs": True,
            "deny_delete": True,
        }
        return msgspec.json.encode(config)

    async def _create(self, client: Client, config: bytes) -> None:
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

    async def _sweep(self, client: Client) -> bool:
        """Remove the leftovers of the account. Tell whether it has other buckets of probes."""
        names = [each for each in await self._stream_names(client) if is_probe_stream(each) and each != self._stream]
        steps = await asyncio.gather(*(self._remove_leftover(client, each) for each in names))
        found = {
            name.removeprefix("KV_"): step for name, step in zip(names, steps, strict=True) if step is not NOT_TRIED
        }
        self.result = replace(self.result, leftovers=tuple((dict(self.result.leftovers) | found).items()))
        return bool(names)

    async def _stream_names(self, client: Client) -> list[str]:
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
        subject = presence_subject(stream.removeprefix("KV_"))
        can_ask = client.can_publish(subject) and client.inbox_prefix.startswith("_INBOX.")
        if can_ask and await _is_answered(client, subject):
            return NOT_TRIED
        try:
            info = await self._call(client, f"{_API}STREAM.INFO.{stream}")
        except StepError as error:
            return NOT_TRIED if isinstance(error, _RefusedError) and error.code == Code.NO_STREAM else error.step
        age = info.ts.timestamp() - info.created.timestamp() if info.ts and info.created else 0.0
        is_abandoned = (can_ask and _REPLIES in info.config.metadata) or age > _ABANDONED_AFTER
        if info.config.description != DESCRIPTION or not is_abandoned:
            return NOT_TRIED
        return await timed(self._delete(client, stream))

    async def _call(self, client: Client, subject: str, body: bytes = b"", *, is_patient: bool = False) -> _Response:
        """Send a JetStream request, again while an election lasts. After an interrupt only if it ``is_patient``."""

        def is_final(reply: Message) -> bool:
            error = _decode(reply).error
            return error is None or error.err_code not in {0, Code.UNAVAILABLE} or (self._is_ending and not is_patient)

        response = _decode(await client.request(subject, body, is_final))
        if response.error is not None:
            code = response.error.err_code
            is_limit = code in _ACCOUNT_LIMITS or (code in _NO_SPACE and self._may_have_quota)
            raise _RefusedError(code, response.error.description, is_limit=is_limit)
        return response


async def _is_answered(client: Client, subject: str) -> bool:
    try:
        return (await client.request(subject)).status != NO_RESPONDERS
    except StepError:
        # a server keeps the subscription of a host that has lost power for minutes
        return False


def _returned(what: str) -> Missing:
    return Missing.of(Reason.UNEXPECTED_RESPONSE, "JetStream", what)


def _decode(reply: Message) -> _Response:
    if reply.status == NO_RESPONDERS:
        return _Response(ApiError(description="no responders"))
    try:
        return msgspec.json.decode(reply.data, type=_Response)
    except NOT_JSON:
        raise StepError(_returned("an unexpected response"), is_fault=True) from None
