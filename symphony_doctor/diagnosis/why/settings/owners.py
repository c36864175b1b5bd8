"""Collects the owners of settings on the path of a request, from the client to the consumer."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any, Final

from msgspec.structs import asdict, replace

from symphony_doctor.diagnosis.why.clients import Involvement, known_users
from symphony_doctor.diagnosis.why.consumers import consumers_of, requested_consumers
from symphony_doctor.diagnosis.why.context import RequestContext
from symphony_doctor.diagnosis.why.listened import declaration_in
from symphony_doctor.diagnosis.why.operations import ClientOperation, api_subjects, written_subjects
from symphony_doctor.diagnosis.why.paths import document_of, exported_subject, origins_of
from symphony_doctor.diagnosis.why.responses import AccountState, ConsumerState, Hop
from symphony_doctor.diagnosis.why.settings.model import MappedSubject, OwnerKind, SettingOwner
from symphony_doctor.diagnosis.why.sharing import imports_for, origin_stream
from symphony_doctor.diagnosis.why.users import NO_LIMITS, TEMPLATE, rights_of, template_of
from symphony_doctor.formats.nats.api_responses import AccountLimits, AccountUsage
from symphony_doctor.formats.nats.jwt_change import claims_of
from symphony_doctor.model.cluster import Node
from symphony_doctor.model.evidence import Evidence, Seen
from symphony_doctor.model.keys import system_account
from symphony_doctor.model.lookup import items_of
from symphony_doctor.model.subjects import any_overlap, covers, overlap, own_subjects
from symphony_doctor.model.words import cut_middle

_MAX_CONSUMERS: Final = 20
_MAX_NAME_CHARACTERS: Final = 40


def owners_of(context: RequestContext) -> list[SettingOwner]:
    """Return everything on the request's path whose settings were seen, from the client to the servers."""
    accounts = dict.fromkeys((context.complaint.account, *(hop.account for hop in context.live.hops)))
    owners = [*_request_owners(context), *_user_owners(context)]
    for account in filter(None, accounts):
        owners += _account_owners(context, account)
    owners += [*_export_owners(context), *_stream_owners(context), *_consumer_owners(context)]
    owners += [_server_owner(node) for node in context.cluster.nodes]
    return owners


def _request_owners(context: RequestContext) -> Iterator[SettingOwner]:
    """Yield the client's own requests that `--listen` has seen, so that their fields are judged like other settings.

    These are its declaration of a stream or a consumer, and the headers of all its writes, merged into one owner.
    """
    if declaration := declaration_in(context):
        yield SettingOwner(
            kind=OwnerKind.STREAM if declaration.is_of_stream else OwnerKind.CONSUMER,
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
        yield SettingOwner(
            kind=OwnerKind.HEADERS, label="the client's request", link="client", values=headers, is_request=True
        )


def _user_owners(context: RequestContext) -> Iterator[SettingOwner]:
    """Yield the permissions, limits and validity of each user that may be involved in the request.

    A user with a scoped signing key gets its permissions and limits from that key's template in the account's JWT. It
    is yielded as two owners, so that each setting is reported in the JWT where the operator can change it.
    """
    for user in known_users(context):
        account_claims = context.live.claims.get(user.account, {})
        user_claims = claims_of(user.jwt)
        validity = {"exp": user_claims.get("exp"), "nbf": user_claims.get("nbf")}
        rights = rights_of(user.jwt, account_claims)
        if not user.is_subscriber:
            rights.pop("resp", None)  # this claim concerns only a client that replies
        owner = SettingOwner(
            kind=OwnerKind.USER,
            label=f"user {cut_middle(user.name, _MAX_NAME_CHARACTERS)}",
            link="client",
            values=rights | validity,
            is_jwt=True,
            involvement=user.involvement,
            account=user.account,
            peer=user.peer,
        )
        is_scoped = template_of(user.jwt, account_claims) is not None
        if is_scoped:
            # the user's own JWT decides only its validity; all its rights are those of the template
            yield replace(owner, values=NO_LIMITS | validity)
            yield replace(owner, label=f"account {context.account_name(user.account)}", values=rights, prefix=TEMPLATE)
        else:
            yield owner


def _account_owners(context: RequestContext, account: str) -> Iterator[SettingOwner]:
    """Yield the settings of an account on the request's path: its JWT, and its mappings of the request's subjects.

    Both need the account's JWT. For the complaint's own account, the JetStream limits follow.
    """
    label = f"account {context.account_name(account)}"
    is_account_of_client = account == context.complaint.account
    claims = context.live.claims.get(account)
    if claims is not None:
        limits = claims.get("limits") or {}
        # only the names of the tiers are judged here; each tier's limits get their own owner
        tier_names = sorted(limits.get("tiered_limits") or ()) or None
        limits_with_tier_names = limits | {"tiered_limits": tier_names}
        yield SettingOwner(
            kind=OwnerKind.ACCOUNT,
            label=label,
            link="account",
            values=claims | {"limits": limits_with_tier_names},
            is_jwt=True,
            involvement=Involvement.CERTAIN if is_account_of_client else Involvement.LIKELY,
            account=account,
        )
        yield from _mapping_owners(context, account, label)
    if is_account_of_client:
        yield from _storage_owners(context, account, label)


def _storage_owners(context: RequestContext, account: str, account_label: str) -> Iterator[SettingOwner]:
    """Yield the JetStream limits of the complaint's account: from its JWT, or else as the servers have reported them.

    An owner is a set of settings that is judged against the request. Each tier (the limits for one replica count) that
    can apply is one owner. Yield nothing if the limits are unknown, or the request is a plain call that needs no
    JetStream.
    """
    claims = context.live.claims.get(account)
    limits = _reported_limits(context.live.usage) if claims is None else claims.get("limits") or {}
    # the system account cannot have JetStream, whatever its limits
    may_use_jetstream = context.operations != {ClientOperation.CALL} and account != system_account(context.cluster)
    if limits is None or not may_use_jetstream:
        return
    for prefix, values in _applicable_tiers(context, limits):
        yield SettingOwner(
            kind=OwnerKind.STORAGE,
            label=account_label,
            link="account",
            values=values,
            prefix=prefix,
            is_jwt=True,
            account=account,
        )


def _applicable_tiers(context: RequestContext, limits: Mapping[str, Any]) -> list[tuple[str, Mapping[str, Any]]]:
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
    """Return the JetStream limits that a server has reported, under their names in an account JWT."""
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


def _mapping_owners(context: RequestContext, account: str, account_label: str) -> Iterator[SettingOwner]:
    """Yield an owner for each destination of the account's subject mappings that match a subject of the request."""
    subjects = _subjects_in_account(context, account)
    declared = context.live.declared(account) or AccountState()
    for source, destinations in declared.mappings.items():
        matching_subjects = [subject for subject in subjects if overlap(source, subject)]
        if not matching_subjects:
            continue
        first_match = matching_subjects[0]
        # a subject of the request can be a pattern that is wider than the mapping's source
        mapped_subject = first_match if covers(source, first_match) else source
        for destination in destinations:
            yield SettingOwner(
                kind=OwnerKind.MAPPING,
                label=f"the mapping of {source} in {account_label}",
                link="import",
                values=asdict(destination),
                account=account,
                mapped=MappedSubject(mapped_subject, source, destinations),
            )


def _subjects_in_account(context: RequestContext, account: str) -> list[str]:
    """Return the subjects that the request can have in an account.

    In the client's own account, these are all that its library may use. In another account, they are those under which
    the request arrives there.
    """
    if account == context.complaint.account:
        return _subjects_of_client(context)
    return [hop.subject for hop in context.live.hops if hop.account == account]


def _export_owners(context: RequestContext) -> Iterator[SettingOwner]:
    """Yield the service exports through which the request, or that of a mirror or a source, enters other accounts."""
    own_account = context.complaint.account
    hops = [hop for hop in context.live.hops if hop.account != own_account]
    # a mirror or a source sends a request of its own to its origin, which an import can lead into another account
    for origin in origins_of(context.stream):
        request = origin.request_subject(origin.api_prefix)
        imports = imports_for(context, own_account, request, "service")
        hops += [Hop(share.account, exported_subject(share, request), {}, {}) for share in imports]
    for hop in hops:
        for export in context.live.claims.get(hop.account, {}).get("exports") or ():
            if export.get("type") == "service" and overlap(export.get("subject", ""), hop.subject):
                label = f"the export of {export['subject']} in account {context.account_name(hop.account)}"
                yield SettingOwner(
                    kind=OwnerKind.EXPORT, label=label, link="import", values=export, account=hop.account, hop=hop
                )


def _stream_owners(context: RequestContext) -> Iterator[SettingOwner]:
    """Yield the settings of the request's stream, of what it copies, and of other streams that take its subjects.

    A mirror or a source is yielded twice: as the part of the stream's configuration that selects the messages, and as
    the origin stream itself, if that was seen.
    """
    stream = context.stream
    if stream is not None:
        label = f"stream {stream.name}"
        yield SettingOwner(
            kind=OwnerKind.STREAM, label=label, link="stream", values=document_of(stream.config), stream=stream
        )
        for origin in origins_of(stream):
            copied_stream = origin_stream(context, stream, origin)
            prefix = f"{origin.field}."
            yield SettingOwner(
                kind=OwnerKind.ORIGIN,
                label=label,
                link="mirror",
                values=origin.config,
                prefix=prefix,
                stream=copied_stream,
            )
            if copied_stream is not None:
                yield SettingOwner(
                    kind=OwnerKind.STREAM,
                    label=f"the origin, stream {copied_stream.name},",
                    link="mirror",
                    values=document_of(copied_stream.config),
                    involvement=Involvement.LIKELY,
                    stream=copied_stream,
                )
    yield from _overlapping_streams(context)


def _overlapping_streams(context: RequestContext) -> Iterator[SettingOwner]:
    """Yield the account's other streams that listen on a subject which the client declares or writes.

    A server refuses a new stream whose subjects overlap with those of another. If the client's subjects are unknown,
    every stream with subjects is yielded, and its involvement is unknown unless it is the account's only stream.
    """
    complaint = context.complaint
    client_subjects = _declared_or_written_subjects(context)

    streams = [stream for stream in context.cluster.streams if stream.account == complaint.account]
    # buckets come last
    streams.sort(key=lambda stream: stream.name.startswith(("KV_", "OBJ_")))
    involvement = Involvement.LIKELY if client_subjects or len(streams) == 1 else Involvement.UNKNOWN
    for stream in streams:
        stream_subjects = own_subjects(stream.config)
        has_overlap = any_overlap(stream_subjects, client_subjects or (">",))
        if has_overlap and stream is not context.stream:
            yield SettingOwner(
                kind=OwnerKind.OTHER_STREAM,
                label=f"stream {stream.name}",
                link="stream",
                values={"subjects": list(stream_subjects)},
                involvement=involvement,
            )


def _declared_or_written_subjects(context: RequestContext) -> list[str]:
    """Return the subjects of the stream that the client was seen to declare, or else those on which it writes."""
    declaration = declaration_in(context)
    declared_subjects = declaration.config.get("subjects") if declaration else None
    if isinstance(declared_subjects, list):
        return [str(subject) for subject in declared_subjects]
    return list(written_subjects(context.complaint))


def _consumer_owners(context: RequestContext) -> Iterator[SettingOwner]:
    """Yield the settings of the named consumer. If the stream has none of that name, yield those of its newest ones."""
    if requested_consumers(context) is None:
        return  # the consumers were not requested, and a diagnosis has only a part of their configuration
    consumers = list(items_of(consumers_of(context)))
    named_consumers = [consumer for consumer in consumers if consumer.name == context.complaint.consumer]
    newest_consumers = sorted(consumers, key=_creation_time, reverse=True)[:_MAX_CONSUMERS]

    for consumer in named_consumers or newest_consumers:
        if not consumer.config:
            continue  # only its name is known
        # a library generates the name of a consumer that is not durable, so the user may not recognise it
        has_familiar_name = named_consumers or consumer.config.get("durable_name")
        yield SettingOwner(
            kind=OwnerKind.CONSUMER,
            label=f"consumer {consumer.name}" if has_familiar_name else f"a client's consumer {consumer.name}",
            link="consumer",
            values=consumer.config,
            involvement=Involvement.CERTAIN if named_consumers else Involvement.LIKELY,
            stream=context.stream,
            consumer=consumer,
        )


def _creation_time(consumer: ConsumerState) -> float:
    """Return when a consumer was created, in Unix seconds; 0 if that is unknown."""
    return consumer.created.timestamp() if consumer.created else 0.0


def _server_owner(node: Node) -> SettingOwner:
    """Return the limits that the server of a node has in effect, under their names in nats.config.

    They are collected from the server's greeting, its configuration file, and its reports. Unknown limits are omitted.
    """
    values: dict[str, Any] = {}
    jetstream_values: dict[str, Any] = {}
    if isinstance(node.greeting, Seen):
        values["tls"] = node.greeting.value.tls_required
    values |= _limits_only_in_file(node)
    if isinstance(node.server, Seen):
        server = node.server.value
        values |= {key: int(text) for key, text in server.settings if text.isdecimal()}
        jetstream_values["limits"] = dict(server.jetstream_limits)
    if isinstance(node.jetstream, Seen):
        jetstream_values |= {"max_file": node.jetstream.value.max_storage, "max_mem": node.jetstream.value.max_memory}
    values["jetstream"] = jetstream_values
    return SettingOwner(
        kind=OwnerKind.SERVER, label=f"server {node.name}", link="servers", values=values, node=node.name
    )


def _limits_only_in_file(node: Node) -> dict[str, int]:
    """Return max_subscription_tokens if a node's nats.config sets it. No server reports this limit."""
    limits = {}
    file_settings = node.nats_config.value.settings if isinstance(node.nats_config, Seen) else ()
    for setting in file_settings:
        if setting.key in {"max_subscription_tokens", "max_sub_tokens"} and setting.shown.isdecimal():
            limits["max_subscription_tokens"] = int(setting.shown)
    return limits
