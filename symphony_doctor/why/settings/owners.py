"""Collects the owners of settings on the path of a request, from the client to the consumer."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any, Final

from msgspec.structs import asdict, replace

from symphony_doctor.formats.nats.api_responses import AccountLimits, AccountUsage
from symphony_doctor.formats.nats.jwt_change import claims_of
from symphony_doctor.model.cluster import Node
from symphony_doctor.model.evidence import Evidence, Seen
from symphony_doctor.model.keys import system_account
from symphony_doctor.model.lookup import items_of
from symphony_doctor.model.subjects import any_overlap, covers, overlap, own_subjects
from symphony_doctor.model.words import cut_middle
from symphony_doctor.why.clients import Involvement, known_users
from symphony_doctor.why.consumers import consumers_of, requested_consumers
from symphony_doctor.why.context import RequestContext
from symphony_doctor.why.listened import declaration_in
from symphony_doctor.why.operations import Operation, api_subjects, written_subjects
from symphony_doctor.why.paths import document_of, exported_subject, origins_of
from symphony_doctor.why.responses import AccountState, Hop
from symphony_doctor.why.settings.model import Kind, MappedSubject, Owner
from symphony_doctor.why.sharing import imports_for, origin_stream
from symphony_doctor.why.users import NO_LIMITS, TEMPLATE, rights_of, template_of

_MAX_CONSUMERS: Final = 20
_LONGEST_NAME: Final = 40


def owners_of(context: RequestContext) -> list[Owner]:
    """Return the owners whose settings were seen."""
    accounts = dict.fromkeys((context.complaint.account, *(hop.account for hop in context.live.hops)))
    owners = [*_requests(context), *_users(context)]
    for account in filter(None, accounts):
        owners += _account(context, account)
    owners += [*_exports(context), *_streams(context), *_consumers(context)]
    owners += [_server(node) for node in context.cluster.nodes]
    return owners


def _requests(context: RequestContext) -> Iterator[Owner]:
    """Yield the declaration and the headers that the client was seen to send."""
    if declaration := declaration_in(context):
        yield Owner(
            kind=Kind.STREAM if declaration.is_of_stream else Kind.CONSUMER,
            label="the client's declaration" if declaration.is_of_stream else "the client's request for a consumer",
            link="client",
            values=declaration.config,
            is_request=True,
            involvement=Involvement.CERTAIN if declaration.is_refused else Involvement.LIKELY,
            stream=None if declaration.is_of_stream else context.stream,
        )
    headers: dict[str, str] = {}
    writes = context.live.listened.writes if context.live.listened else []
    for write in writes:
        headers |= write.headers
    if headers:
        yield Owner(kind=Kind.HEADERS, label="the client's request", link="client", values=headers, is_request=True)


def _users(context: RequestContext) -> Iterator[Owner]:
    """Yield each user. If its signing key is scoped, yield the template of that key too, which has its limits."""
    for user in known_users(context):
        account_claims = context.live.claims.get(user.account, {})
        claims = claims_of(user.jwt)
        validity = {"exp": claims.get("exp"), "nbf": claims.get("nbf")}
        rights = rights_of(user.jwt, account_claims)
        if not user.is_subscriber:
            rights.pop("resp", None)  # it concerns only a client that replies
        owner = Owner(
            kind=Kind.USER,
            label=f"user {cut_middle(user.name, _LONGEST_NAME)}",
            link="client",
            values=rights | validity,
            is_jwt=True,
            involvement=user.involvement,
            account=user.account,
            peer=user.peer,
        )
        if template_of(user.jwt, account_claims) is None:
            yield owner
            continue
        yield replace(owner, values=NO_LIMITS | validity)
        yield replace(owner, label=f"account {context.account_name(user.account)}", values=rights, prefix=TEMPLATE)


def _account(context: RequestContext, account: str) -> Iterator[Owner]:
    """Yield an account, its JetStream limits, and its mappings of the request's subjects."""
    label = f"account {context.account_name(account)}"
    is_own = account == context.complaint.account
    claims = context.live.claims.get(account)
    limits = (claims or {}).get("limits") or {}
    if claims is not None:
        # the table shows the tiers by their names
        tiers = {"tiered_limits": sorted(limits.get("tiered_limits") or ()) or None}
        yield Owner(
            kind=Kind.ACCOUNT,
            label=label,
            link="account",
            values=claims | {"limits": limits | tiers},
            is_jwt=True,
            involvement=Involvement.CERTAIN if is_own else Involvement.LIKELY,
            account=account,
        )
        yield from _mappings(context, account, label)
    storage_limits = limits if claims is not None else _reported_limits(context.live.usage)
    # the system account cannot have JetStream, whatever its limits
    may_use_jetstream = context.operations != {Operation.CALL} and account != system_account(context.cluster)
    if is_own and storage_limits is not None and may_use_jetstream:
        for prefix, values in _tiers(context, storage_limits):
            yield Owner(
                kind=Kind.STORAGE,
                label=label,
                link="account",
                values=values,
                prefix=prefix,
                is_jwt=True,
                account=account,
            )


def _tiers(context: RequestContext, limits: Mapping[str, Any]) -> list[tuple[str, Mapping[str, Any]]]:
    """Return the JetStream limits that can apply to the request, each with its place in the account's JWT."""
    tiers = limits.get("tiered_limits")
    if not tiers:
        return [("limits.", limits)]
    declaration = declaration_in(context)
    replicas = context.stream.config.num_replicas if context.stream else None
    if declaration is not None and declaration.is_of_stream:
        replicas = declaration.config.get("num_replicas") or 1
    names = [name for name in sorted(tiers) if replicas is None or name == f"R{replicas}"]
    return [(f"limits.tiered_limits.{name}.", tiers[name]) for name in names]


def _reported_limits(usage: Evidence[AccountUsage] | None) -> dict[str, Any] | None:
    """Return the JetStream limits that the servers report to a user, by their names in an account JWT."""
    if not isinstance(usage, Seen):
        return None
    if tiers := usage.value.tiers:
        return {"tiered_limits": {name: _as_claims(tier.limits) for name, tier in tiers.items()}}
    return _as_claims(usage.value.limits)


def _as_claims(limits: AccountLimits) -> dict[str, Any]:
    return {
        "disk_storage": limits.max_storage,
        "mem_storage": limits.max_memory,
        "streams": limits.max_streams,
        "consumer": limits.max_consumers,
        "max_ack_pending": limits.max_ack_pending,
        "disk_max_stream_bytes": limits.storage_max_stream_bytes,
        "mem_max_stream_bytes": limits.memory_max_stream_bytes,
        "max_bytes_required": limits.max_bytes_required,
    }


def _subjects_of_client(context: RequestContext) -> list[str]:
    """Return the subjects on which the client, or the writer of its messages, may publish. Some are patterns."""
    complaint = context.complaint
    subjects = [*written_subjects(complaint), *api_subjects(complaint, context.stream), "_INBOX.x.x"]
    if complaint.subject:
        return [complaint.subject, *subjects]
    if complaint.stream and not complaint.consumer:
        subjects += [f"$JS.API.{kind}.CREATE.{complaint.stream}" for kind in ("STREAM", "CONSUMER")]
        subjects.append(f"$JS.API.CONSUMER.CREATE.{complaint.stream}.>")
    if context.stream is not None and not complaint.key:
        subjects += own_subjects(context.stream.config)
    return subjects


def _mappings(context: RequestContext, account: str, account_label: str) -> Iterator[Owner]:
    """Yield each destination of the mappings that match a subject of the request in an account."""
    if account == context.complaint.account:
        subjects = _subjects_of_client(context)
    else:
        subjects = [hop.subject for hop in context.live.hops if hop.account == account]
    declared = context.live.declared(account) or AccountState()
    for source, destinations in declared.mappings.items():
        matches = [subject for subject in subjects if overlap(source, subject)]
        if not matches:
            continue
        for destination in destinations:
            yield Owner(
                kind=Kind.MAPPING,
                label=f"the mapping of {source} in {account_label}",
                link="import",
                values=asdict(destination),
                account=account,
                mapped=MappedSubject(matches[0] if covers(source, matches[0]) else source, source, destinations),
            )


def _exports(context: RequestContext) -> Iterator[Owner]:
    """Yield the service exports through which the request, or that of a mirror or a source, enters other accounts."""
    own_account = context.complaint.account
    hops = [hop for hop in context.live.hops if hop.account != own_account]
    for origin in origins_of(context.stream):
        request = origin.request_subject(origin.api_prefix)
        imports = imports_for(context, own_account, request, "service")
        hops += [Hop(share.account, exported_subject(share, request), {}, {}) for share in imports]
    for hop in hops:
        for export in context.live.claims.get(hop.account, {}).get("exports") or ():
            if export.get("type") == "service" and overlap(export.get("subject", ""), hop.subject):
                label = f"the export of {export['subject']} in account {context.account_name(hop.account)}"
                yield Owner(kind=Kind.EXPORT, label=label, link="import", values=export, account=hop.account, hop=hop)


def _streams(context: RequestContext) -> Iterator[Owner]:
    """Yield the request's stream, its origins, and the streams that take one of its subjects."""
    stream = context.stream
    if stream is not None:
        label = f"stream {stream.name}"
        yield Owner(kind=Kind.STREAM, label=label, link="stream", values=document_of(stream.config), stream=stream)
        for origin in origins_of(stream):
            copied = origin_stream(context, stream, origin)
            prefix = f"{origin.field}."
            yield Owner(
                kind=Kind.ORIGIN, label=label, link="mirror", values=origin.config, prefix=prefix, stream=copied
            )
            if copied is not None:
                yield Owner(
                    kind=Kind.STREAM,
                    label=f"the origin, stream {copied.name},",
                    link="mirror",
                    values=document_of(copied.config),
                    involvement=Involvement.LIKELY,
                    stream=copied,
                )
    yield from _overlapping_streams(context)


def _overlapping_streams(context: RequestContext) -> Iterator[Owner]:
    """Yield the other streams that take a subject which the client declares. If that is unknown, any may."""
    complaint = context.complaint
    declaration = declaration_in(context)
    declared = declaration.config.get("subjects") if declaration else None
    subjects = list(map(str, declared)) if isinstance(declared, list) else list(written_subjects(complaint))
    streams = [stream for stream in context.cluster.streams if stream.account == complaint.account]
    streams.sort(key=lambda stream: stream.name.startswith(("KV_", "OBJ_")))
    for stream in streams:
        taken = own_subjects(stream.config)
        has_overlap = any_overlap(taken, subjects or (">",))
        if has_overlap and stream is not context.stream:
            yield Owner(
                kind=Kind.OTHER_STREAM,
                label=f"stream {stream.name}",
                link="stream",
                values={"subjects": list(taken)},
                involvement=Involvement.LIKELY if subjects or len(streams) == 1 else Involvement.UNKNOWN,
            )


def _consumers(context: RequestContext) -> Iterator[Owner]:
    """Yield the named consumer. If the stream has no consumer of that name, yield its newest ones."""
    if requested_consumers(context) is None:
        return  # a diagnosis has only a part of their configuration
    consumers = list(items_of(consumers_of(context)))
    named = [consumer for consumer in consumers if consumer.name == context.complaint.consumer]
    consumers.sort(key=lambda consumer: consumer.created.timestamp() if consumer.created else 0.0, reverse=True)
    for consumer in named or consumers[:_MAX_CONSUMERS]:
        if consumer.config:
            is_durable = consumer.config.get("durable_name")
            yield Owner(
                kind=Kind.CONSUMER,
                label=f"consumer {consumer.name}" if is_durable or named else f"a client's consumer {consumer.name}",
                link="consumer",
                values=consumer.config,
                involvement=Involvement.CERTAIN if named else Involvement.LIKELY,
                stream=context.stream,
                consumer=consumer,
            )


def _server(node: Node) -> Owner:
    """Return the limits that the server of a node has in effect, under their names in nats.config."""
    values: dict[str, Any] = {}
    jetstream: dict[str, Any] = {}
    if isinstance(node.greeting, Seen):
        values["tls"] = node.greeting.value.tls_required
    # no server reports this limit
    settings = node.nats_config.value.settings if isinstance(node.nats_config, Seen) else ()
    for setting in settings:
        if setting.key in {"max_subscription_tokens", "max_sub_tokens"} and setting.shown.isdecimal():
            values["max_subscription_tokens"] = int(setting.shown)
    if isinstance(node.server, Seen):
        values |= {key: int(text) for key, text in node.server.value.settings if text.isdecimal()}
        jetstream["limits"] = dict(node.server.value.jetstream_limits)
    if isinstance(node.jetstream, Seen):
        jetstream |= {"max_file": node.jetstream.value.max_storage, "max_mem": node.jetstream.value.max_memory}
    values["jetstream"] = jetstream
    return Owner(kind=Kind.SERVER, label=f"server {node.name}", link="servers", values=values, node=node.name)
