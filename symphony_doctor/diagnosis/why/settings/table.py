"""The fields of the server's types: what the absence of each means, and which operations it restricts.

The facts are from nats-server (stream.go, consumer.go, accounts.go, client.go) and its JWT library. A row without
``operations`` and ``errors`` restricts nothing. It is listed because a declaration must repeat its value.

Permissions and imports are lists of subjects, and are judged by ``permission_link`` and ``sharing``.
"""

from __future__ import annotations

from typing import Final

from msgspec.structs import replace

from symphony_doctor.diagnosis.why.operations import ClientOperation
from symphony_doctor.diagnosis.why.settings.conditions import delivery, limits, logins, routing, streams, writes
from symphony_doctor.diagnosis.why.settings.conditions.values import (
    always,
    below,
    both,
    either,
    has_error,
    has_error_about,
    has_no_error,
    has_timed_out,
    is_about_client,
    is_future,
    is_limited,
    is_off,
    is_past,
    is_positive,
)
from symphony_doctor.diagnosis.why.settings.model import Field, OwnerKind, ValueUnit, is_changed
from symphony_doctor.model.timing import NANOSECONDS
from symphony_doctor.model.words import uncapitalised

_ALL: Final = frozenset(ClientOperation)
_CALL: Final = frozenset({ClientOperation.CALL})
_DECLARE: Final = frozenset({ClientOperation.DECLARE})
_WRITE: Final = frozenset({ClientOperation.WRITE})
_GET: Final = frozenset({ClientOperation.GET})
_WATCH: Final = frozenset({ClientOperation.WATCH})
_DELIVERY: Final = frozenset({ClientOperation.WATCH, ClientOperation.CONSUME})
_JETSTREAM: Final = _ALL - _CALL
_STORED: Final = _JETSTREAM - _DECLARE

_REFUSED_LOGIN: Final = r"authori[sz]ation (violation|error|failed)|authentication (error|fail|expired)"
_PAYLOAD: Final = r"max(imum)? (message )?payload|payload size"
_SUBSCRIPTIONS: Final = r"max(imum)? subscriptions"
_CONSUMERS: Final = r"maximum consumers|\b10026\b"
_NO_PEERS: Final = r"no suitable peers|\b10005\b"
_NO_JETSTREAM: Final = r"jet ?stream (is )?not enabled for (this )?account|\b10039\b"
_NO_DISK: Final = r"insufficient (storage )?resources|\b(10023|10047)\b"
_NO_MEMORY: Final = r"insufficient memory|\b10028\b"
_OVER_LIMIT: Final = r"resource limits exceeded|\b10002\b"
_ACK_PENDING: Final = r"max ack pending exceeds|\b10121\b"
_UNIQUE_FILTER: Final = r"(not allowed|not unique) on work ?queue|\b(10099|10100)\b"

_SMALL_PAYLOAD: Final = 256
"""Bytes that hardly suffice for a request to the JetStream API."""
_FEW_SUBSCRIPTIONS: Final = 2
"""A client needs one subscription for replies, and a further one for a service, a watch or a fetch."""

REISSUE_USER: Final = "Reissue the user with a corrected {name}, and give its client the new credentials"
EDIT_ACCOUNT: Final = "Change {name} in the account's JWT (`nsc edit account`), and push it"
_EDIT_STREAM: Final = "If this is not intended, change {name} of the stream (`nats stream edit`)"
_NEW_STREAM: Final = "If this is not intended, copy the data to a stream with another {name}. This one cannot change it"
_EDIT_CONSUMER: Final = "If this is not intended, change {name} of the consumer, and in the client that creates it"
_NEW_CONSUMER: Final = "If this is not intended, let the client use a new consumer with another {name}"
_ENABLE: Final = "Remove the header from the request, or set {name} on the stream"


def _payload_limit_row(name: str, absent: int, fix: str, usual: int | None = None) -> Field:
    """Return the row that tells `why` how to judge the largest payload that a user, an account or a server allows.

    The limit applies to every operation, and is a suspected cause of a client's problem if it is very small.
    ``absent`` is the value that applies if the field is omitted, and ``fix`` tells how to raise the limit. ``usual``
    is the servers' default, which is shown only after an error about the payload.
    """
    return Field(
        name,
        absent=absent,
        operations=_ALL,
        effect="The server disconnects a client that sends a larger payload. The smallest limit of the user, "
        "the account and the server applies.",
        fix=f"Send smaller messages, or use an object store. Otherwise {uncapitalised(fix)}. "
        "A client learns the limit when it connects",
        unit=ValueUnit.BYTES,
        restricts=is_limited,
        is_suspect=below(_SMALL_PAYLOAD),
        errors=_PAYLOAD,
        is_limit=True,
        usual=usual,
    )


def _subscription_limit_row(name: str, fix: str, *, zero_is_none: bool = False) -> Field:
    """Return the row that tells `why` how to judge the limit of subscriptions of a connection.

    With ``zero_is_none``, 0 means no limit. Otherwise only -1 does, and 0 fails every request. A limit of only a few
    subscriptions is a suspected cause if the client has got any error. ``fix`` tells how to raise the limit.
    """
    unlimited = "0" if zero_is_none else "Only -1"
    return Field(
        name,
        absent=0,
        operations=_ALL,
        effect=f"A connection may have that many subscriptions. Replies need one. {unlimited} means no limit.",
        fix=f"{fix}. A client that leaks subscriptions reaches any limit",
        restricts=is_positive if zero_is_none else is_limited,
        fails=below(1),
        is_suspect=both(below(_FEW_SUBSCRIPTIONS + 1), has_error),
        errors=_SUBSCRIPTIONS,
        is_limit=True,
        evidence=logins.most_subscriptions,
    )


def _validity_rows(owner: str, fix: str) -> tuple[Field, Field]:
    """Return the table's rows for ``exp`` and ``nbf``: the end and the start of the period in which a JWT is valid.

    ``owner`` names the credentials of the user or the account in the plural, for the text of the effect. ``fix``
    tells how to renew the JWT.
    """
    errors = rf"{_REFUSED_LOGIN}|account (has )?expired"
    expired = f"The {owner} have expired, so the servers refuse the login."
    early = f"The {owner} are not valid before that time, so the servers refuse an earlier login."
    return (
        Field(
            "exp",
            absent=0,
            operations=_ALL,
            effect=expired,
            fix=fix,
            unit=ValueUnit.UNIX_TIME,
            restricts=is_past,
            fails=always,
            errors=errors,
            link="login",
        ),
        Field(
            "nbf",
            absent=0,
            operations=_ALL,
            effect=early,
            fix=f"Check the clock of the issuer. {fix}",
            unit=ValueUnit.UNIX_TIME,
            restricts=logins.is_early,
            fails=is_future,
            errors=errors,
            link="login",
        ),
    )


_USER: Final = (
    *_validity_rows("credentials", REISSUE_USER),
    Field(
        "proxy_required",
        absent=False,
        operations=_ALL,
        effect="The servers accept this user only through a trusted proxy.",
        fix=f"Connect through the proxy. Otherwise {uncapitalised(REISSUE_USER)}",
        errors=rf"{_REFUSED_LOGIN}|proxy (is )?required",
        depends_on_connection=True,
        link="login",
    ),
    Field(
        "bearer_token",
        absent=False,
        operations=_ALL,
        effect="Its account forbids that with limits.disallow_bearer = true.",
        fix="Reissue the user without bearer_token, or allow it in the account's JWT",
        restricts=logins.is_forbidden_bearer,
        fails=always,
        errors=_REFUSED_LOGIN,
        link="login",
    ),
    Field(
        "allowed_connection_types",
        operations=_ALL,
        effect="The servers refuse other kinds of connections. A plain client is STANDARD.",
        fix=f"Connect in an allowed way. Otherwise {uncapitalised(REISSUE_USER)}",
        restricts=both(is_changed, logins.excludes_plain_clients),
        errors=_REFUSED_LOGIN,
        depends_on_connection=True,
        link="login",
    ),
    Field(
        "src",
        operations=_ALL,
        effect="The servers refuse logins from other addresses. Behind a load balancer, they see its address.",
        fix=REISSUE_USER,
        restricts=both(is_changed, logins.excludes_address),
        errors=_REFUSED_LOGIN,
        evidence=logins.address_of_client,
        depends_on_connection=True,
        link="login",
    ),
    Field(
        "times_location",
        absent="",
        operations=_ALL,
        effect="That is not a known time zone, which makes the JWT invalid.",
        fix=REISSUE_USER,
        restricts=logins.is_unknown_zone,
        errors=_REFUSED_LOGIN,
        link="login",
    ),
    Field(
        "times",
        operations=_ALL,
        effect="The servers refuse logins at other times of day.",
        fix=REISSUE_USER,
        restricts=both(is_changed, logins.excludes_now),
        errors=_REFUSED_LOGIN,
        evidence=logins.zone_of_times,
        depends_on_connection=True,
        link="login",
    ),
    _subscription_limit_row("subs", REISSUE_USER),
    _payload_limit_row("payload", 0, REISSUE_USER),
    Field(
        "resp.ttl",
        absent=0,
        operations=_CALL,
        effect="The user may reply only for that long after a request.",
        fix=REISSUE_USER,
        unit=ValueUnit.NANOSECONDS,
        restricts=is_positive,
        is_suspect=below(NANOSECONDS // 10),
        link="permission",
    ),
    Field(
        "resp.max",
        absent=1,
        operations=_CALL,
        effect="The user may send that many replies to a request.",
        fix=REISSUE_USER,
        restricts=both(logins.has_responses, is_limited),
        link="permission",
    ),
)

_ACCOUNT: Final = (
    *_validity_rows("claims of the account", "Reissue the account's JWT with a corrected {name}, and push it"),
    Field(
        "authorization.auth_users",
        operations=_ALL,
        effect="The account has an auth callout. The servers refuse all other users, "
        "unless its service admits them in time.",
        fix="Check that the callout service runs, and read its log. If none is intended, "
        "remove authorization from the JWT",
        restricts=both(is_changed, logins.has_not_logged_in),
        errors=rf"{_REFUSED_LOGIN}|authentication time ?out",
        link="login",
    ),
    Field(
        "limits.conn",
        absent=0,
        operations=_ALL,
        effect="The account may have that many connections on all servers together. Only -1 means no limit.",
        fix="Close connections, or raise the limit in its JWT (`nsc edit account --conns`)",
        restricts=is_limited,
        fails=either(below(1), both(logins.has_no_connection_left, has_no_error)),
        is_suspect=logins.has_no_connection_left,
        errors=r"max(imum)? account (active )?connections",
        is_limit=True,
        usage=logins.connection_count,
        evidence=logins.busiest_clients,
        link="login",
    ),
    _subscription_limit_row("limits.subs", EDIT_ACCOUNT),
    _payload_limit_row("limits.payload", 0, EDIT_ACCOUNT),
    Field(
        "limits.tiered_limits",
        operations=_JETSTREAM,
        effect="A stream needs the tier for its number of replicas, such as R3.",
        fix="Request the replicas of an existing tier, or add the tier with `nsc edit account --js-tier`",
        is_suspect=limits.lacks_tier,
        errors=r"tiered limit|\b10120\b",
    ),
)


def _storage_rows(name: str, errors: str) -> tuple[Field, Field]:
    """Return the two rows that tell `why` how to judge ``name``, an account's limit of disk or memory storage.

    The first row applies if the limit is 0, so that the account lacks this storage. It is ruled out if the error
    says that JetStream is off, although the account has the other kind of storage. The second row applies to a
    positive limit. Both count only if the request uses this kind of storage.

    ``errors`` is a regular expression for the errors that a lack of this storage causes.
    """
    lacking = Field(
        name,
        absent=0,
        operations=_DECLARE | _WRITE,
        effect="With 0, the account has no such JetStream storage. -1 means no limit.",
        fix=EDIT_ACCOUNT,
        restricts=both(below(1), both(limits.is_storage_in_question, limits.disables_jetstream)),
        fails=limits.lacks_storage_of_stream,
        errors=f"{errors}|{_NO_JETSTREAM}",
    )
    limited = Field(
        name,
        absent=0,
        operations=_DECLARE | _WRITE,
        effect="Each stream takes its max_bytes in full, or else its size.",
        fix="Lower max_bytes in the client's request or of other streams, or delete data. "
        f"Otherwise {uncapitalised(EDIT_ACCOUNT)}",
        unit=ValueUnit.BYTES,
        restricts=both(is_positive, limits.is_storage_in_question),
        errors=errors,
        usage=limits.account_bytes,
        evidence=limits.largest_streams,
    )
    return lacking, limited


def _stream_bytes_row(name: str) -> Field:
    """Return the table's row for the largest max_bytes that an account allows a stream on disk or in memory."""
    return Field(
        name,
        absent=0,
        operations=_DECLARE,
        effect="The servers refuse a declaration with a larger max_bytes.",
        fix=f"Lower max_bytes in the client. Otherwise {uncapitalised(EDIT_ACCOUNT)}",
        unit=ValueUnit.BYTES,
        restricts=both(is_positive, limits.is_storage_in_question),
        errors=r"exceeds account limit max stream bytes|\b10122\b",
        evidence=limits.requested_size,
    )


def _consumer_limit_row(name: str, absent: int, fix: str) -> Field:
    """Return the row that tells `why` how to judge a limit of consumers as the cause of a client's problem.

    ``name`` is the setting, and ``absent`` its value if it is omitted. Only a positive value is a limit, which is
    compared with the present number of consumers. If several limits cause the same error, the smallest applies
    (``is_limit``). ``fix`` tells how to raise the limit.
    """
    return Field(
        name,
        absent=absent,
        operations=_WATCH,
        effect="A stream may have that many consumers. Each watcher of a bucket is one.",
        fix=f"Stop watchers, and delete consumers that are not needed. Otherwise {uncapitalised(fix)}",
        restricts=is_positive,
        errors=_CONSUMERS,
        is_limit=True,
        usage=limits.consumer_count,
        evidence=limits.names_of_consumers,
    )


def _ack_pending_row(name: str, fix: str) -> Field:
    """Return the table's row for the highest max_ack_pending of a consumer. ``fix`` tells how to raise the limit."""
    return Field(
        name,
        absent=0,
        operations=_WATCH,
        effect="The servers refuse a request for a consumer with a higher max_ack_pending.",
        fix=f"Lower max_ack_pending in the client. Otherwise {uncapitalised(fix)}",
        restricts=is_positive,
        errors=_ACK_PENDING,
        is_limit=True,
    )


_STORAGE: Final = (
    *_storage_rows("disk_storage", f"{_NO_DISK}|{_OVER_LIMIT}"),
    *_storage_rows("mem_storage", f"{_NO_MEMORY}|{_OVER_LIMIT}"),
    Field(
        "streams",
        absent=0,
        operations=_DECLARE,
        effect="The account may have that many streams and buckets.",
        fix="Delete streams that are not needed, or raise the limit with `nsc edit account --js-streams`",
        restricts=is_positive,
        errors=r"maximum number of streams|\b10027\b",
        is_limit=True,
        usage=limits.stream_count,
    ),
    _consumer_limit_row("consumer", 0, EDIT_ACCOUNT),
    _ack_pending_row("max_ack_pending", EDIT_ACCOUNT),
    _stream_bytes_row("disk_max_stream_bytes"),
    _stream_bytes_row("mem_max_stream_bytes"),
    Field(
        "max_bytes_required",
        absent=False,
        operations=_DECLARE,
        effect="The servers refuse a declaration of a stream or a bucket without max_bytes.",
        fix=f"Set max_bytes in the client. Otherwise {uncapitalised(EDIT_ACCOUNT)}",
        errors=r"have max bytes set|\b10113\b",
    ),
)

_EDIT_EXPORT: Final = "Change {name} of the export, and push its account. Then push the importing account again"

_EXPORT: Final = (
    Field(
        "response_threshold",
        absent=0,
        operations=_ALL,
        effect="The server drops replies that take longer.",
        fix=_EDIT_EXPORT,
        unit=ValueUnit.NANOSECONDS,
        restricts=is_positive,
        is_suspect=either(below(NANOSECONDS // 10), has_timed_out),
    ),
    Field(
        "response_type",
        absent="Singleton",
        operations=_ALL,
        effect="Only the first reply to a request reaches the importing account.",
        fix="If the client expects several replies, set response_type = Stream in the export, and push its account. "
        "Then push the importing account again",
        restricts=routing.passes_one_reply,
        is_suspect=routing.has_several_replies,
        evidence=routing.replies_of_service,
    ),
)

_EDIT_MAPPING: Final = "Correct or remove this entry of mappings in the account's JWT, and push it"

_MAPPING: Final = (
    Field(
        "cluster",
        absent="",
        operations=_ALL,
        effect="No server is in a cluster of that name, so the mapping does not lead to this destination.",
        fix=_EDIT_MAPPING,
        restricts=routing.is_other_cluster,
        is_suspect=either(routing.misses_mapping, has_error),
    ),
    Field(
        "weight",
        absent=100,
        operations=_ALL,
        effect="That percentage of the messages goes to its destination.",
        fix=_EDIT_MAPPING,
        restricts=both(is_positive, below(100)),
        is_suspect=routing.loses_rest,
        evidence=routing.rest_of_mapping,
    ),
    Field(
        "subject",
        operations=_ALL,
        effect="The account's mappings send the client's messages to that subject instead of their own.",
        fix=_EDIT_MAPPING,
        restricts=routing.applies_here,
        is_suspect=routing.leads_nowhere,
        evidence=routing.rest_of_mapping,
    ),
)


def _capacity_row(name: str, unit: ValueUnit, errors: str) -> Field:
    """Return the row that tells `why` how to judge a stream's max_msgs or max_bytes as the cause of a client's problem.

    Only a positive value is a limit, and an absent one counts as -1. The limit is suspect if the stream has reached
    it, and has removed messages that a client expects. ``errors`` is a regular expression for the errors of a full
    stream.
    """
    return Field(
        name,
        absent=-1,
        operations=_STORED,
        effect="At this limit, the stream removes old messages. With discard new, it refuses further ones.",
        fix=_EDIT_STREAM,
        unit=unit,
        restricts=is_positive,
        is_suspect=streams.pushes_out,
        errors=errors,
        evidence=streams.removed_messages,
    )


def _feature_row(name: str, header: str, errors: str) -> Field:
    """Return the table's row for a stream's switch that allows a ``header``. It restricts a request while it is off."""
    effect = f"The stream refuses a request with a header such as {header}."
    return Field(
        name, absent=False, effect=effect, fix=_ENABLE, restricts=is_off, errors=errors, evidence=writes.seen_headers
    )


_STREAM: Final = (
    Field("name", words=r"stream name (is|can|in subject)"),
    Field("description", absent="", unit=ValueUnit.HIDDEN, words="stream description is too long"),
    Field("metadata", unit=ValueUnit.HIDDEN, words="stream metadata exceeds"),
    Field(
        "subjects",
        operations=_WRITE,
        fix="Correct the subject in the client, or add it to the stream",
        restricts=streams.lacks_subject,
        fails=always,
        evidence=streams.untaken_subject,
        words=r"invalid subject|subjects? .*overlap|contain subjects|duplicate subjects|capturing all subjects",
    ),
    Field(
        "sealed",
        absent=False,
        operations=_WRITE,
        effect="The stream refuses messages and changes.",
        fix="Write to another stream. A seal cannot be removed",
        fails=always,
        errors=r"sealed stream|\b10109\b",
        words=r"\bsealed\b",
    ),
    Field(
        "no_ack",
        absent=False,
        operations=_WRITE,
        effect="The stream stores a message without a response, so publishers time out.",
        fix=_EDIT_STREAM,
        fails=has_timed_out,
        is_suspect=always,
    ),
    Field(
        "allow_msg_counter",
        absent=False,
        operations=_WRITE,
        effect="A stream with counters takes only requests with the header Nats-Incr, "
        "and other streams take none of these.",
        fix="Write to a stream of the other kind. This setting cannot change",
        restricts=either(is_changed, has_error_about("counters is disabled")),
        errors=r"counter increment is missing|counters is disabled|\b(10168|10169)\b",
        words="counter stream|message counter setting|calculate counters",
    ),
    Field(
        "retention",
        absent="limits",
        operations=_STORED,
        effect="The stream removes a message once its consumers have acknowledged it. "
        "A consumer of a work queue must deliver all messages, and acknowledge each.",
        fix="Create the consumers before clients publish, with explicit acknowledgements. "
        "Otherwise use limits retention",
        is_suspect=streams.drops_unread,
        errors=r"work ?queue stream requires|(deliver all|ack policy) on work ?queue|\b(10084|10098|10101)\b",
        evidence=streams.consumers_of_queue,
        words=r"\bretention\b",
    ),
    Field(
        "max_msg_size",
        absent=-1,
        operations=_WRITE,
        effect="The stream refuses a request with a larger payload, headers included.",
        fix="Send smaller messages, or raise max_msg_size. For a bucket it is the maximum value size",
        unit=ValueUnit.BYTES,
        restricts=is_positive,
        is_suspect=streams.is_smaller_than_origin,
        errors=r"message size exceeds maximum|\b10054\b",
        words="max message size",
    ),
    _capacity_row("max_msgs", ValueUnit.PLAIN, "maximum messages exceeded"),
    _capacity_row("max_bytes", ValueUnit.BYTES, "maximum bytes exceeded|message (is )?too? large"),
    Field(
        "max_age",
        absent=0,
        operations=_STORED,
        effect="The stream removes older messages.",
        fix=_EDIT_STREAM,
        unit=ValueUnit.NANOSECONDS,
        restricts=is_positive,
        is_suspect=streams.expires_too_soon,
        evidence=streams.removed_messages,
    ),
    Field(
        "max_msgs_per_subject",
        absent=-1,
        operations=_STORED,
        effect="A subject keeps that many messages. A key-value bucket needs at least 1, and an object store no limit.",
        fix=f"{_EDIT_STREAM}. A lower limit deletes older messages",
        restricts=streams.limits_subjects,
        is_suspect=either(streams.unfits_bucket, streams.cuts_subjects),
        errors=r"bad ?bucket|not a valid key.value",
        evidence=streams.removed_messages,
    ),
    Field(
        "subject_transform.dest",
        absent="",
        operations=_STORED,
        effect="The stream stores messages under that subject, and not under the one that the client has written.",
        fix=_EDIT_STREAM,
        is_suspect=streams.hides_messages,
        words="stream transform",
    ),
    Field("subject_transform.src", absent="", words="stream transform source"),
    Field(
        "allow_direct",
        absent=False,
        operations=_GET,
        effect="A direct get has no responders. "
        "A library uses it if the stream allowed it when the client opened the bucket.",
        fix="Set allow_direct on the stream, or let the client open the bucket again",
        restricts=both(is_off, either(streams.gets_directly, streams.may_get_directly)),
        fails=streams.gets_directly,
        is_suspect=always,
    ),
    Field(
        "discard_new_per_subject",
        absent=False,
        operations=_WRITE,
        effect="The stream refuses a message on a subject that has reached max_msgs_per_subject.",
        fix=_EDIT_STREAM,
        errors="maximum messages per subject exceeded",
    ),
    _consumer_limit_row("max_consumers", -1, "Raise {name} of the stream"),
    _ack_pending_row("consumer_limits.max_ack_pending", "Raise {name} of the stream"),
    Field(
        "consumer_limits.max_ack_pending",
        absent=0,
        effect="A new consumer gets this value if its client sets none. The servers then refuse one without "
        "acknowledgements, as for a watch or an object.",
        fix="Remove {name} from the stream, and set max_ack_pending on the consumers that need it",
        errors=r"requires ack policy for max ack pending|\b10082\b",
    ),
    Field(
        "consumer_limits.inactive_threshold",
        absent=0,
        operations=_DELIVERY,
        effect="The servers delete a consumer that has no client for that long, "
        "and refuse a request for a longer time.",
        fix=_EDIT_STREAM,
        unit=ValueUnit.NANOSECONDS,
        restricts=is_positive,
        is_suspect=either(delivery.is_consumer_missing, below(NANOSECONDS)),
        errors=r"inactive threshold exceeds|\b10153\b",
    ),
    Field(
        "num_replicas",
        absent=1,
        operations=_DECLARE,
        effect="Each replica needs another node.",
        fix="Request at most as many replicas as there are nodes",
        restricts=streams.exceeds_nodes,
        errors=_NO_PEERS,
        evidence=streams.size_of_cluster,
        words=r"maximum replicas|replicas (count cannot|> 1|configuration)",
    ),
    Field(
        "placement.cluster",
        absent="",
        operations=_DECLARE,
        effect="No server is in a cluster of that name.",
        fix="Remove the placement from the client, or name this cluster",
        restricts=routing.is_other_cluster,
        errors=_NO_PEERS,
    ),
    Field(
        "placement.tags",
        operations=_DECLARE,
        effect="Fewer servers have these tags than the stream needs replicas.",
        fix="Request tags that the nodes have in server_tags",
        restricts=streams.lacks_tagged_nodes,
        errors=_NO_PEERS,
        words="tags not matched",
    ),
    Field("placement.preferred", absent="", words="preferred server"),
    _feature_row("allow_rollup_hdrs", "Nats-Rollup", r"rollup not permitted"),
    _feature_row("allow_msg_ttl", "Nats-TTL", r"per-message TTL is disabled|\b10166\b"),
    _feature_row("allow_atomic", "Nats-Batch-Id", r"atomic publish is disabled|\b10174\b"),
    _feature_row("allow_msg_schedules", "Nats-Schedule", r"message schedules is disabled|\b10188\b"),
    Field(
        "allow_batched",
        absent=False,
        fix=_EDIT_STREAM,
        restricts=is_off,
        errors=r"batch publish is disabled|\b10205\b",
    ),
    Field(
        "deny_purge",
        absent=False,
        effect="The stream refuses a purge, which the replacement of an object needs too.",
        fix=_NEW_STREAM,
        errors="purge not permitted",
        words="require the purge permission",
    ),
    Field(
        "deny_delete",
        absent=False,
        effect="The stream refuses to delete single messages.",
        fix=_NEW_STREAM,
        errors="delete not permitted",
        words="deny message deletes",
    ),
    Field("duplicate_window", absent=0, unit=ValueUnit.NANOSECONDS, words="duplicates? window"),
    Field("discard", absent="old", words="discard (new|policy)"),
    Field("storage", absent="file", words="storage type|file storage"),
    Field("compression", absent="none", words=r"\bcompression\b"),
    Field("first_seq", absent=0, words="first sequence"),
    Field("subject_delete_marker_ttl", absent=0, unit=ValueUnit.NANOSECONDS, words="subject delete marker"),
    Field("persist_mode", absent="default"),
    Field("mirror_direct", absent=False),
    Field("republish", words=r"\brepublish\b"),
    Field("mirror", words=r"stream mirror|mirror(ed)? (with|transform|subject|stream)"),
    Field("sources", words=r"stream source|sourced stream|source (with|transform|filters|configuration)"),
)

_OTHER_STREAM: Final = (
    Field(
        "subjects",
        effect="Two streams of an account cannot take the same subject.",
        fix="Use that stream, choose other subjects in the client's declaration, or copy from it with a source",
        errors=r"subjects overlap|\b10065\b",
    ),
)


def _filter_row(name: str, fix: str) -> Field:
    """Return the table's row for a subject filter of a consumer, a mirror or a source."""
    return Field(
        name,
        operations=_STORED,
        effect="It takes only the messages whose subjects match.",
        fix=fix,
        is_suspect=either(delivery.selects_no_subject, both(delivery.is_in_question, delivery.skips_all_messages)),
        evidence=delivery.subjects_of_stream,
    )


def _start_rows(fix: str) -> tuple[Field, Field]:
    """Return the rows that tell `why` how to judge the start sequence and time of a consumer, mirror or source.

    Such a start is a suspected cause if it lies beyond the stream's end or in the future. It is also suspect if the
    consumer or mirror is seen to skip messages, and the complaint names it or has an error: healthy watchers skip
    messages too. ``words`` is a regular expression for the errors with which a server refuses the setting itself.
    """
    effect = "It skips all earlier messages."
    is_skipping = both(delivery.is_in_question, delivery.skips_messages)
    return (
        Field(
            "opt_start_seq",
            absent=0,
            operations=_STORED,
            effect=effect,
            fix=fix,
            is_suspect=either(delivery.is_beyond_stream, is_skipping),
            evidence=delivery.skipped_messages,
            words="optional start sequence|start seq",
        ),
        Field(
            "opt_start_time",
            operations=_STORED,
            effect=effect,
            fix=fix,
            is_suspect=either(is_future, is_skipping),
            evidence=delivery.skipped_messages,
            words="start time",
        ),
    )


_NEW_COPY: Final = (
    "If this is not intended, declare a new copy with another {name}. The old one may have other messages"
)

_ORIGIN: Final = (
    *_start_rows(_NEW_COPY),
    _filter_row("filter_subject", _NEW_COPY),
    _filter_row("subject_transforms", _NEW_COPY),
)


def _pull_limit_row(name: str, unit: ValueUnit, errors: str) -> Field:
    """Return the table's row for a limit that a consumer sets on each pull. ``errors`` matches its refusal."""
    return Field(
        name,
        absent=0,
        operations=frozenset({ClientOperation.CONSUME}),
        effect="The consumer refuses a pull that asks for more.",
        fix="Let the client's fetch keep to this limit, or raise {name} of the consumer",
        unit=unit,
        restricts=is_positive,
        errors=errors,
    )


_CONSUMER: Final = (
    Field(
        "durable_name",
        absent="",
        operations=_WATCH,
        effect="A durable consumer continues where it ended, so a client's next watch lacks the current values.",
        fix="Let the client watch without a durable name",
        restricts=delivery.is_durable_watcher,
        is_suspect=delivery.is_in_question,
        words=r"durable name|Durable and Name",
    ),
    Field("name", absent="", words=r"consumer name (is too long|can not|in subject)"),
    Field("description", absent="", unit=ValueUnit.HIDDEN, words="consumer description is too long"),
    Field("metadata", unit=ValueUnit.HIDDEN, words="consumer metadata exceeds"),
    Field(
        "pause_until",
        operations=_DELIVERY,
        effect="It is paused, and delivers nothing until then.",
        fix="Resume it (`nats consumer resume`)",
        restricts=is_future,
        fails=always,
    ),
    Field(
        "max_waiting",
        absent=512,
        operations=frozenset({ClientOperation.CONSUME}),
        effect="The consumer refuses a pull while that many are waiting. Some libraries report a timeout.",
        fix="Use fewer simultaneous fetches, or create the consumer again with a higher max_waiting",
        restricts=is_positive,
        is_suspect=delivery.has_too_many_pulls,
        errors="exceeded max ?waiting|max ?waiting exceeded",
        usual=512,
    ),
    *_start_rows(_NEW_CONSUMER),
    _filter_row("filter_subject", _EDIT_CONSUMER),
    _filter_row("filter_subjects", _EDIT_CONSUMER),
    Field(
        "filter_subject",
        effect="A work queue allows one consumer for each subject. One without a filter has all subjects.",
        fix="Let the workers share that consumer, use filters that do not overlap, or use interest retention",
        restricts=delivery.is_existing,
        errors=_UNIQUE_FILTER,
        evidence=delivery.filters_of_consumer,
        words="filtered subject|filter subject",
    ),
    Field(
        "deliver_policy",
        absent="all",
        operations=_DELIVERY,
        effect="It skips messages that the stream had when a client created the consumer.",
        fix=_NEW_CONSUMER,
        is_suspect=both(delivery.is_in_question, delivery.skips_messages),
        evidence=delivery.skipped_messages,
        words="deliver(y)? policy",
    ),
    Field(
        "deliver_group",
        absent="",
        operations=_DELIVERY,
        effect="It delivers only to subscribers in that queue group.",
        fix="Let the client subscribe with this queue",
        is_suspect=both(delivery.is_in_question, delivery.is_unbound),
        errors="deliver group|queue subscription",
    ),
    Field(
        "deliver_subject",
        operations=frozenset({ClientOperation.CONSUME}),
        effect="With a deliver_subject it is a push consumer, which refuses pulls. "
        "Without a deliver_group it has one client.",
        fix="Subscribe in the way that the consumer was created for, or use a consumer of another name",
        restricts=delivery.is_push_in_conflict,
        is_suspect=both(delivery.is_named, both(delivery.is_unbound, delivery.has_backlog)),
        errors=r"(push|pull) based$|is (push|pull) based|(must use|cannot) pull subscribe|not a (pull|push) consumer"
        r"|already bound|duplicate subscription",
        evidence=delivery.readers,
    ),
    Field(
        "headers_only",
        absent=False,
        operations=_DELIVERY,
        effect="It delivers messages without their payload.",
        fix=_EDIT_CONSUMER,
        is_suspect=delivery.is_in_question,
    ),
    Field(
        "max_ack_pending",
        absent=1000,
        operations=_DELIVERY,
        effect="With that many unacknowledged messages, "
        "it delivers no more until the server records an acknowledgement.",
        fix="Check whether the client acknowledges each message. If it only needs more time, raise max_ack_pending",
        restricts=is_positive,
        is_suspect=both(delivery.is_named, either(delivery.waits_for_acknowledgements, delivery.cuts_batches)),
        evidence=delivery.redeliveries,
        usual=1000,
    ),
    Field(
        "max_deliver",
        absent=-1,
        operations=_DELIVERY,
        effect="After that many deliveries without an acknowledgement, it gives up a message.",
        fix="Check that the client acknowledges in time. Otherwise raise max_deliver",
        restricts=both(is_positive, delivery.needs_acknowledgements),
        is_suspect=both(delivery.is_named, delivery.has_given_up),
        evidence=delivery.redeliveries,
    ),
    Field(
        "backoff",
        operations=_DELIVERY,
        effect="These times replace ack_wait: it delivers a message again that is not acknowledged within them.",
        fix=_EDIT_CONSUMER,
        unit=ValueUnit.NANOSECONDS,
        is_suspect=both(delivery.is_named, either(delivery.starts_early, delivery.has_redelivered)),
        evidence=delivery.redeliveries,
        words=r"\bback ?off\b",
    ),
    Field(
        "ack_wait",
        absent=30 * NANOSECONDS,
        operations=_DELIVERY,
        effect="It delivers a message again that is not acknowledged in that time.",
        fix="Acknowledge in time, fetch fewer messages at once, or raise ack_wait",
        unit=ValueUnit.NANOSECONDS,
        restricts=both(is_positive, delivery.needs_acknowledgements),
        is_suspect=both(delivery.is_named, either(below(NANOSECONDS), delivery.has_redelivered)),
        evidence=delivery.redeliveries,
        usual=30 * NANOSECONDS,
    ),
    Field(
        "ack_policy",
        absent="none",
        operations=frozenset({ClientOperation.CONSUME}),
        effect="It takes no acknowledgements, and never delivers a message again.",
        fix=_NEW_CONSUMER,
        restricts=delivery.ignores_acknowledgements,
        is_suspect=both(delivery.is_named, has_error),
    ),
    Field(
        "replay_policy",
        absent="instant",
        operations=_DELIVERY,
        effect="It delivers messages with the pauses that were between them.",
        fix=_NEW_CONSUMER,
        is_suspect=delivery.has_backlog,
    ),
    Field(
        "rate_limit_bps",
        absent=0,
        operations=_DELIVERY,
        effect="It delivers at most that many bits in a second.",
        fix=_EDIT_CONSUMER,
        is_suspect=delivery.has_backlog,
        words="rate limit",
    ),
    Field(
        "inactive_threshold",
        absent=0,
        operations=_DELIVERY,
        effect="The servers delete it after that time without a client.",
        fix=_EDIT_CONSUMER,
        unit=ValueUnit.NANOSECONDS,
        restricts=is_positive,
        is_suspect=below(NANOSECONDS),
    ),
    _pull_limit_row("max_batch", ValueUnit.PLAIN, "exceeded max ?(request)? ?batch|max ?batch exceeded"),
    _pull_limit_row("max_expires", ValueUnit.NANOSECONDS, "exceeded max ?(request)? ?expires"),
    _pull_limit_row("max_bytes", ValueUnit.BYTES, "exceeded max ?(request)? ?max ?bytes"),
    Field(
        "priority_groups",
        operations=frozenset({ClientOperation.CONSUME}),
        effect="With its priority_policy, the consumer refuses a pull that names none of these groups.",
        fix="Let the client name one of these groups in its fetch",
        errors="priority group missing|invalid priority group",
        words="priority ?groups?",
    ),
    Field("priority_policy", absent="none"),
    Field("priority_timeout", absent=0, unit=ValueUnit.NANOSECONDS, words="PinnedTTL"),
    Field("idle_heartbeat", absent=0, unit=ValueUnit.NANOSECONDS, words="heart ?beats?"),
    Field("flow_control", absent=False),
    Field("sample_freq", absent="", words="sampling configuration"),
    Field("num_replicas", absent=0, words="replica count exceeds|config replicas must|replicas count cannot"),
    Field("mem_storage", absent=False, words="storage type"),
    Field("direct", absent=False, words="consumer direct"),
    Field("sourcing", absent=False),
)

_EDIT_SERVERS: Final = "Raise {name} in nats.config on all nodes"


def _server_storage_row(name: str, errors: str) -> Field:
    """Return the table's row for a server's limit of disk or memory storage. ``errors`` matches its refusal."""
    return Field(
        name,
        effect="Each replica on the server takes its max_bytes in full, or else its size.",
        fix="Lower max_bytes in the client's request or of other streams, or delete data. "
        f"Otherwise {uncapitalised(_EDIT_SERVERS)}",
        unit=ValueUnit.BYTES,
        restricts=is_positive,
        errors=errors,
        usage=limits.server_bytes,
        evidence=limits.requested_size,
    )


_SERVER: Final = (
    _subscription_limit_row("max_subscriptions", _EDIT_SERVERS, zero_is_none=True),
    _payload_limit_row("max_payload", 1024**2, _EDIT_SERVERS, usual=1024**2),
    Field(
        "max_control_line",
        absent=4096,
        operations=_ALL,
        effect="A message on a route lists all queue groups of its subject. "
        "The server closes the route if that control line "
        "is 16 times as long.",
        fix="End the subscriptions that are not needed, and let the client use one name for its queue group",
        unit=ValueUnit.BYTES,
        restricts=routing.overflows_route_line,
        fails=always,
        evidence=routing.queue_groups,
        link="subscriber",
    ),
    Field(
        "max_control_line",
        absent=4096,
        operations=_ALL,
        effect="The server disconnects a client that sends a longer line: a login with a large JWT, or a long subject.",
        fix=f"Shorten the subject, or the permission lists of the user. Otherwise {uncapitalised(_EDIT_SERVERS)}",
        unit=ValueUnit.BYTES,
        restricts=both(is_positive, is_about_client),
        errors=r"max(imum)? control line",
        usual=4096,
    ),
    Field(
        "max_subscription_tokens",
        absent=0,
        operations=_ALL,
        effect="The server refuses a subscription to a subject with more tokens. The inbox of a client has three.",
        fix=_EDIT_SERVERS,
        restricts=is_positive,
        errors="too many tokens",
    ),
    Field(
        "max_connections",
        absent=65536,
        operations=_ALL,
        effect="The server refuses further clients.",
        fix=f"Close connections that are not needed. Otherwise {uncapitalised(_EDIT_SERVERS)}",
        restricts=is_positive,
        errors=r"max(imum)? connections exceeded",
        usage=logins.server_connections,
        usual=65536,
    ),
    Field(
        "max_pending",
        absent=64 * 1024**2,
        operations=_ALL,
        effect="The server disconnects a client for which more data waits.",
        fix=f"Let the client read faster. Otherwise {uncapitalised(_EDIT_SERVERS)}",
        unit=ValueUnit.BYTES,
        restricts=below(64 * 1024**2),
        errors="slow consumer(?!.{0,20}dropped)",
    ),
    _server_storage_row("jetstream.max_file", rf"insufficient storage|\b10047\b|{_OVER_LIMIT} for server"),
    _server_storage_row("jetstream.max_mem", _NO_MEMORY),
    replace(_consumer_limit_row("jetstream.limits.default_max_consumers", 0, _EDIT_SERVERS), usual=1000),
    _ack_pending_row("jetstream.limits.max_ack_pending", _EDIT_SERVERS),
    Field(
        "jetstream.limits.max_request_batch",
        absent=0,
        operations=_DELIVERY,
        effect="New pull consumers get this max_batch, and the servers refuse a request for a higher one.",
        fix=f"Lower the batch in the client. Otherwise {uncapitalised(_EDIT_SERVERS)}",
        is_suspect=delivery.limits_waiting_consumer,
        errors=r"max request batch exceeds|\b10125\b",
    ),
    Field(
        "jetstream.limits.max_ha_assets",
        absent=0,
        operations=_DECLARE | _WATCH,
        effect="A server may have that many streams and consumers with several replicas.",
        fix=f"Delete streams and consumers that are not needed. Otherwise {uncapitalised(_EDIT_SERVERS)}",
        errors=rf"ha asset|{_NO_PEERS}|insufficient resources",
        usage=limits.replicated_assets,
    ),
    Field(
        "tls",
        absent=False,
        effect="The client port requires TLS, and the client does not use it.",
        fix="Give the client a tls:// address and the CA certificate",
        errors="secure connection (- tls )?required|tls (is )?required",
        evidence=logins.client_address,
    ),
    Field(
        "tls",
        absent=False,
        effect="The client requires TLS, and the client port does not.",
        fix="Add a tls block to nats.config on all nodes, or remove the TLS options from the client",
        restricts=is_off,
        errors="secure connection not available|server does not support tls|tls .{0,20}not (available|supported)",
        evidence=logins.client_address,
    ),
)


_EDIT_HEADER: Final = "Correct or remove this header in the client"


def _header_row(name: str, words: str, effect: str, unit: ValueUnit = ValueUnit.PLAIN) -> Field:
    return Field(name, effect=effect, fix=_EDIT_HEADER, unit=unit, words=words)


_HEADERS: Final = (
    _header_row(
        "Nats-Expected-Stream", r"expected stream does not|\b10060\b", "It must name the stream of the subject."
    ),
    _header_row(
        "Nats-Expected-Last-Subject-Sequence",
        r"wrong last sequence|\b(10071|10164)\b",
        "It must match the subject's last sequence number. Use 0 for a subject without messages.",
    ),
    _header_row(
        "Nats-Expected-Last-Sequence",
        r"wrong last sequence|\b(10071|10164)\b",
        "It must be the last sequence of the stream.",
    ),
    _header_row(
        "Nats-Expected-Last-Subject-Sequence-Subject",
        r"missing sequence for expected last sequence|\b10193\b",
        "It needs Nats-Expected-Last-Subject-Sequence too.",
    ),
    _header_row(
        "Nats-Expected-Last-Msg-Id",
        r"wrong last msg ID|\b10070\b",
        "It must be the Nats-Msg-Id of the last message of the stream.",
        ValueUnit.HIDDEN,
    ),
    Field(
        "Nats-Msg-Id",
        operations=_WRITE,
        effect="The stream acknowledges a message whose ID it has seen within that window as a duplicate, "
        "and drops it.",
        fix="Let the client give each different message another ID in this header",
        unit=ValueUnit.HIDDEN,
        fails=writes.has_only_duplicates,
        is_suspect=writes.has_duplicates,
        evidence=writes.duplicates,
        words=r"duplicate message id|\b(10158|10201)\b",
    ),
    Field(
        "Nats-Rollup",
        operations=_WRITE,
        effect="With sub, the message replaces all others on its subject. With all, it replaces the whole stream.",
        fix=_EDIT_HEADER,
        is_suspect=writes.rolls_up_stream,
        words="rollup (value invalid|not permitted)",
    ),
    Field(
        "Nats-TTL",
        operations=_WRITE,
        effect="The stream removes the message after that time. It must be never, or at least a second.",
        fix=_EDIT_HEADER,
        is_suspect=writes.is_short_ttl,
        words=r"per-message TTL|\b10165\b",
    ),
    _header_row("Nats-Incr", r"counter (increment is invalid|has payload)", "It must be a number, without a payload."),
    _header_row("Nats-Batch-Id", r"atomic publish (batch ID|is disabled)", "It names a batch of messages."),
    _header_row(
        "Nats-Batch-Sequence", r"atomic publish (sequence|batch is incomplete)", "It counts from 1 in a batch."
    ),
    _header_row("Nats-Batch-Commit", "atomic publish batch commit", "It must be 1 or eob."),
    _header_row("Nats-Schedule", r"schedules pattern", "It must be a time, an interval or a cron pattern."),
    _header_row("Nats-Schedule-Target", "schedules target", "It must be another subject of the stream."),
    _header_row(
        "Nats-Schedule-TTL", "schedules invalid per-message TTL", "It must be a duration of at least a second."
    ),
    _header_row("Nats-Schedule-Rollup", "schedules invalid rollup", "It must be sub."),
    _header_row("Nats-Schedule-Source", "schedules source", "It must be a subject of the stream."),
    _header_row("Nats-Schedule-Time-Zone", "schedules time zone", "It must name a time zone."),
    _header_row("Nats-Scheduler", "schedules invalid scheduler", "It must be the subject of a schedule."),
    _header_row(
        "Nats-Schedule-Next", "schedules invalid scheduler", "It is for servers, or ends a schedule with purge."
    ),
    _header_row("Nats-Stream-Source", "stream source header is not allowed", "Only servers may set it."),
    _header_row("Nats-Required-Api-Level", r"minimum api level|\b10185\b", "These servers have a lower level."),
    Field(
        "Nats-Trace-Only",
        operations=_WRITE,
        effect="The servers only trace such a message, and do not store it.",
        fix="Remove this header from the client",
        is_suspect=always,
    ),
    Field(
        "KV-Operation",
        operations=_WRITE,
        effect="Such a message is a marker that the key is deleted.",
        fix="If the client means to put a value, remove this header",
        is_suspect=has_error,
    ),
)

FIELDS: Final[dict[OwnerKind, tuple[Field, ...]]] = {
    OwnerKind.USER: _USER,
    OwnerKind.ACCOUNT: _ACCOUNT,
    OwnerKind.STORAGE: _STORAGE,
    OwnerKind.EXPORT: _EXPORT,
    OwnerKind.MAPPING: _MAPPING,
    OwnerKind.STREAM: _STREAM,
    OwnerKind.OTHER_STREAM: _OTHER_STREAM,
    OwnerKind.ORIGIN: _ORIGIN,
    OwnerKind.CONSUMER: _CONSUMER,
    OwnerKind.SERVER: _SERVER,
    OwnerKind.HEADERS: _HEADERS,
}
"""The rows for each kind of owner. Among equally certain causes, an earlier row comes first."""


def kinds_that_cause(error: str) -> set[OwnerKind]:
    """Return the kinds of owners that have a setting which can cause an error."""
    kinds = set()
    for kind, fields in FIELDS.items():
        if any(field.causes(error) for field in fields):
            kinds.add(kind)
    return kinds
