"""The fields that a draw can change: those of nats-server 2.15.1 and nats-io/jwt 2.8.2.

Each table lists `name:kind`. `values` has the values of each kind. The kind `fixed` has none: such a field identifies
its object, or is computed when the JWT is signed.
"""

from __future__ import annotations

import hashlib
from dataclasses import dataclass

HALVES = ("develop", "held-back")
ANY = "*"
"""In a path, any one element of a list."""


@dataclass(frozen=True)
class Field:
    owner: str
    name: str
    """the JSON, configuration or header name, with dots between nested names"""
    kind: str
    source: str
    """the Go type or the file that defines it"""
    anchor: tuple[str, ...]
    """the path of the object in a plan that must exist for the field to apply"""
    path: tuple[str, ...]
    """the path from that object to the field"""

    @property
    def full_name(self) -> str:
        return f"{self.owner}.{self.name}"

    @property
    def half(self) -> str:
        return HALVES[hashlib.sha256(self.full_name.encode()).digest()[-1] % 2]


_CLAIMS = "aud:text exp:unix_time nbf:unix_time name:text jti:fixed"
_GENERIC = "tags:words type:claim_type version:count"
_INFO = "description:text info_url:url"
_PERMISSIONS = """pub.allow:subjects pub.deny:subjects sub.allow:subjects sub.deny:subjects
    resp.max:count resp.ttl:duration"""
_NATS_LIMITS = "subs:count data:size payload:size"
_USER_LIMITS = f"""{_PERMISSIONS} {_NATS_LIMITS} src:networks times:hours times_location:time_zone bearer_token:flag
    proxy_required:flag allowed_connection_types:connection_types"""
_ACCOUNT_LIMITS = "imports:count exports:count wildcards:flag disallow_bearer:flag conn:count leaf:count"
_JETSTREAM_LIMITS = """mem_storage:size disk_storage:size streams:count consumer:count max_ack_pending:count
    mem_max_stream_bytes:size disk_max_stream_bytes:size max_bytes_required:flag"""
_ACCOUNT = f"""signing_keys:keys revocations:revocations authorization.auth_users:keys
    authorization.allowed_accounts:keys authorization.xkey:key trace.dest:subject trace.sampling:percent
    cluster_traffic:cluster_traffic {_INFO} {_GENERIC}"""
_IMPORT = """name:text subject:subject account:key token:token to:subject local_subject:subject type:export_type
    share:flag allow_trace:flag"""
_EXPORT = f"""name:text subject:subject type:export_type token_req:flag revocations:revocations
    response_type:response_type response_threshold:duration service_latency.sampling:percent
    service_latency.results:subject account_token_position:count advertise:flag allow_trace:flag {_INFO}"""
_STREAM = """name:fixed description:text subjects:subjects retention:retention max_consumers:count max_msgs:count
    max_bytes:size max_age:duration max_msgs_per_subject:count max_msg_size:size discard:discard storage:storage
    num_replicas:replicas no_ack:flag duplicate_window:duration placement.cluster:name placement.tags:words
    placement.preferred:name compression:compression first_seq:sequence subject_transform.src:subject
    subject_transform.dest:subject republish.src:subject republish.dest:subject republish.headers_only:flag
    allow_direct:flag mirror_direct:flag discard_new_per_subject:flag sealed:flag deny_delete:flag deny_purge:flag
    allow_rollup_hdrs:flag consumer_limits.inactive_threshold:duration consumer_limits.max_ack_pending:count
    allow_msg_ttl:flag subject_delete_marker_ttl:duration allow_msg_counter:flag allow_atomic:flag
    allow_msg_schedules:flag persist_mode:persist_mode allow_batched:flag metadata:metadata"""
_SOURCE = """name:name opt_start_seq:sequence opt_start_time:date filter_subject:subject subject_transforms:transforms
    external:object external.api:prefix external.deliver:prefix consumer.name:name consumer.deliver_subject:subject"""
_CONSUMER = """description:text deliver_policy:deliver_policy opt_start_seq:sequence opt_start_time:date
    ack_policy:ack_policy ack_wait:duration max_deliver:count backoff:durations filter_subject:subject
    filter_subjects:subjects replay_policy:replay_policy rate_limit_bps:size sample_freq:percent_text max_waiting:count
    max_ack_pending:count flow_control:flag headers_only:flag max_batch:count max_expires:duration max_bytes:size
    deliver_subject:subject deliver_group:name idle_heartbeat:duration inactive_threshold:duration
    num_replicas:replicas mem_storage:flag direct:flag sourcing:flag metadata:metadata pause_until:date
    priority_groups:words priority_policy:priority_policy priority_timeout:duration"""
_PULL = """expires:duration batch:count max_bytes:size no_wait:flag idle_heartbeat:duration group:name
    min_pending:count min_ack_pending:count id:name priority:count"""
_HEADERS = """Nats-Msg-Id:name Nats-Expected-Stream:name Nats-Expected-Last-Sequence:sequence
    Nats-Expected-Last-Subject-Sequence:sequence Nats-Expected-Last-Subject-Sequence-Subject:subject
    Nats-Expected-Last-Msg-Id:name Nats-Rollup:rollup Nats-TTL:duration_text Nats-Incr:count
    Nats-Counter-Sources:text Nats-Batch-Id:name Nats-Batch-Sequence:sequence Nats-Batch-Commit:count
    Nats-Schedule:schedule Nats-Schedule-Time-Zone:time_zone Nats-Schedule-TTL:duration_text
    Nats-Schedule-Rollup:rollup Nats-Schedule-Target:subject Nats-Schedule-Source:subject Nats-Schedule-Next:text
    Nats-Scheduler:subject Nats-Marker-Reason:marker_reason Nats-Stream-Source:text Nats-Msg-Size:size
    Nats-Required-Api-Level:count Nats-Trace-Dest:subject Nats-Trace-Only:flag Nats-Request-Info:text
    KV-Operation:operation"""
_SERVER = """max_payload:size max_control_line:size max_connections:count max_subscriptions:count max_pending:size
    max_subscription_tokens:count ping_interval:duration_text ping_max:count write_deadline:duration_text"""
_JETSTREAM = """max_mem:size max_file:size domain:name strict:flag unique_tag:name max_outstanding_catchup:size
    max_buffered_size:size max_buffered_msgs:count request_queue_limit:count info_queue_limit:count"""
_SERVER_LIMITS = """max_ack_pending:count max_ha_assets:assets max_request_batch:count default_max_consumers:count
    duplicate_window:duration_text batch.max_inflight_per_stream:count batch.max_inflight_total:count
    batch.max_msgs:count batch.timeout:duration_text"""

_TABLES = (
    # owner, source, anchor, prefix of the path, prefix of the name, fields
    ("user", "jwt.ClaimsData", "user", "", "", f"{_CLAIMS} iss:key sub:key iat:unix_time"),
    ("user", "jwt.User", "user.nats", "", "", f"{_USER_LIMITS} issuer_account:key {_GENERIC}"),
    ("account", "jwt.ClaimsData", "account", "", "", f"{_CLAIMS} iss:key sub:fixed iat:fixed"),
    ("account", "jwt.Account", "account.nats", "", "", _ACCOUNT),
    ("account", "jwt.Permissions", "account.nats", "default_permissions.", "default_permissions.", _PERMISSIONS),
    ("account", "jwt.NatsLimits", "account.nats.limits", "", "limits.", _NATS_LIMITS),
    ("account", "jwt.AccountLimits", "account.nats.limits", "", "limits.", _ACCOUNT_LIMITS),
    ("account", "jwt.JetStreamLimits", "account.nats.limits", "", "limits.", _JETSTREAM_LIMITS),
    ("account", "jwt.OperatorLimits", "account.nats.limits", "", "limits.", "tiered_limits:tiers"),
    ("account", "jwt.JetStreamTieredLimits", "tier", "", "limits.tiered_limits.", _JETSTREAM_LIMITS),
    ("account", "jwt.UserScope", "scope", "", "signing_keys.", "kind:fixed key:key role:text description:text"),
    ("account", "jwt.UserScope", "scope.template", "", "signing_keys.template.", _USER_LIMITS),
    ("import", "jwt.Account", "account.nats", "", "", "imports:entries"),
    ("import", "jwt.Import", "account.nats.imports.*", "", "", _IMPORT),
    ("export", "jwt.Account", "provider.nats", "", "", "exports:entries"),
    ("export", "jwt.Export", "provider.nats.exports.*", "", "", _EXPORT),
    ("mapping", "jwt.Mapping", "", "mapping.", "", "mappings:subject"),
    ("mapping", "jwt.WeightedMapping", "", "mapping.", "", "subject:subject weight:percent cluster:name"),
    ("stream", "server.StreamConfig", "stream", "", "", f"{_STREAM} mirror:object sources:entries"),
    ("stream", "server.StreamSource", "stream.mirror", "", "mirror.", _SOURCE),
    ("stream", "server.StreamSource", "stream.sources.*", "", "sources.", _SOURCE),
    ("consumer", "server.ConsumerConfig", "consumer", "", "", f"durable_name:fixed name:fixed {_CONSUMER}"),
    ("server", "server.Options", "server", "", "", _SERVER),
    ("server", "server.Options", "server", "jetstream.", "jetstream.", _JETSTREAM),
    ("server", "server.JSLimitOpts", "server", "jetstream.limits.", "jetstream.limits.", _SERVER_LIMITS),
    ("request", "server.StreamConfig", "request.declaration", "", "declaration.", _STREAM),
    ("request", "server.ConsumerConfig", "request.watch", "", "watch.", f"durable_name:name name:name {_CONSUMER}"),
    ("request", "server.JSApiConsumerGetNextRequest", "request.pull", "", "pull.", _PULL),
    ("request", "headers in server/stream.go and msgtrace.go", "request.headers", "", "headers.", _HEADERS),
    ("request", "nats-py", "request.names", "", "", "subject:own bucket:own key:own stream:own consumer:own"),
    ("request", "nats-py", "request.options", "", "", "inbox_prefix:prefix domain:name"),
)


def _read_tables() -> dict[str, Field]:
    fields = {}
    for owner, source, anchor, path_prefix, name_prefix, table in _TABLES:
        for entry in table.split():
            name, kind = entry.split(":")
            steps = tuple(step for step in anchor.split(".") if step)
            field = Field(owner, name_prefix + name, kind, source, steps, tuple((path_prefix + name).split(".")))
            fields[field.full_name] = field
    return fields


FIELDS = _read_tables()
"""All fields, by `owner.name`."""
