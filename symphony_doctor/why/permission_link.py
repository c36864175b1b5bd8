"""The link of a user's permissions: the subjects that the request needs, and the violations that were reported."""

from __future__ import annotations

import re
from collections.abc import Collection, Iterator
from typing import Final, Literal

from msgspec import Struct

from symphony_doctor.formats.nats.jwt import Jwt
from symphony_doctor.formats.nats.permissions import Permissions, Subjects
from symphony_doctor.model.jetstream import own_name
from symphony_doctor.model.log import LogEvent, LogKind
from symphony_doctor.model.lookup import items_of
from symphony_doctor.model.subjects import overlap
from symphony_doctor.model.timing import NANOSECONDS
from symphony_doctor.model.words import cut_middle, first_few, join_names
from symphony_doctor.sources.nats.connection import OWN_NAME
from symphony_doctor.why.clients import KnownUser, account_of, known_users
from symphony_doctor.why.consumers import consumers_of
from symphony_doctor.why.context import (
    MISSPELT,
    RECENT_SECONDS,
    Note,
    RequestContext,
    failed,
    gaps,
    nearest,
    unchecked_gaps,
    unseen,
)
from symphony_doctor.why.existence import gaps_in_streams, listed_streams
from symphony_doctor.why.inquiry import NO_USER
from symphony_doctor.why.operations import api_subjects, written_subjects
from symphony_doctor.why.responses import answered, subscriptions_in
from symphony_doctor.why.settings.model import Unit, value_words
from symphony_doctor.why.users import permissions_in, prefix_of_permissions, rights_of

_PERMISSION_FIX: Final = (
    "Add the subject to the permissions of the user or its role, and give the client new credentials"
)
_REPLY_PREFIXES: Final = ("_INBOX", "_R_")
_DEFAULT_RESPONSE_TTL: Final = 120 * NANOSECONDS

_Verb = Literal["publish", "subscribe"]


class _NeededPermission(Struct, frozen=True):
    """A permission that a request may need. With ``is_sure``, the request fails without it."""

    verb: _Verb
    subject: str
    is_sure: bool


def permission_link(context: RequestContext) -> Iterator[Note]:
    """Judge the violations that the servers have logged, and the permissions of the user."""
    permissions = context.live.permissions
    user = context.live.user
    yield from _reported_violation(context)
    yield from _logged_violations(context)
    if user is None:
        yield unseen(NO_USER)
        return
    if permissions is None:
        yield unseen("server reports the permissions of this user")
        return
    allowed_subjects = []
    for needed in _needed_permissions(context, permissions):
        rules = permissions.publish if needed.verb == "publish" else permissions.subscribe
        if rules.permits(needed.subject):
            allowed_subjects.append(needed.subject.removesuffix(".x.*"))  # the sample inbox is shown as _INBOX
        elif needed.is_sure or not _would_be_logged(context):
            yield _missing_permission(context, user, needed)
        else:
            yield Note(f"{user.name} may not {needed.verb} to {needed.subject}")
    if allowed_subjects:
        yield Note(f"{user.name} may use {first_few(allowed_subjects, 3)}")
    else:
        yield unseen("subject was named")
    is_restricted = permissions != Permissions()
    if is_restricted:
        # the client may use further subjects, whose violations only the logs show
        yield from unchecked_gaps((node.name, node.log) for node in context.cluster.nodes)


def _would_be_logged(context: RequestContext) -> bool:
    """Tell whether the logs would show a recent attempt of the client. With an error, it may have been earlier."""
    return not context.complaint.error and not gaps((node.name, node.log) for node in context.cluster.nodes)


def _missing_permission(context: RequestContext, user: Jwt, needed: _NeededPermission) -> Note:
    """Return the fault that a user lacks a permission, with the setting that denies it."""
    is_inbox = needed.verb == "subscribe" and needed.subject.upper().startswith("_INBOX")
    target = "_INBOX.>, which replies need" if is_inbox else needed.subject
    title = f"User {user.name} may not {needed.verb} to {target}"
    sentences = (denying_setting(context, user, needed.verb, needed.subject), _origin_of_subject(context, user, needed))
    detail = " ".join(filter(None, sentences))
    return failed(title, _permission_fix(needed.verb, needed.subject), detail, is_sure=needed.is_sure)


def _origin_of_subject(context: RequestContext, user: Jwt, needed: _NeededPermission) -> str:
    """Explain why a client may use a denied subject by mistake. Return an empty text if nothing suggests it."""
    complaint = context.complaint
    # a library subscribes to PREFIX.ID or PREFIX.ID.* for its replies
    is_inbox = needed.verb == "subscribe" and re.search(r"\.[A-Za-z0-9]{22}(\.\*)?$", needed.subject)
    if is_inbox and not needed.subject.upper().startswith("_INBOX."):
        return "It has the form of an inbox, as of a client with another inbox_prefix."
    if domain := re.match(r"(?i)\$JS\.([^.]+)\.API\.", needed.subject):
        return f"A client uses this subject if its JetStream domain is {domain[1]}."
    from_leader = f"$JS.API.STREAM.MSG.GET.{complaint.stream}"
    direct = ".".join((f"$JS.API.DIRECT.GET.{complaint.stream}", *written_subjects(complaint)[:1]))
    for denied, other, value in ((from_leader, direct, "false"), (direct, from_leader, "true")):
        if needed.subject.lower() == denied.lower() and not denying_setting(context, user, "publish", other):
            return f"Libraries use this kind of get because the stream has allow_direct = {value}."
    if complaint.stream and context.stream is None and not gaps_in_streams(context):
        similar = nearest(complaint.stream, listed_streams(context), lead=MISSPELT)
        return f"The account has no {complaint.stream_words}. {similar}" if similar else ""
    return ""


def denying_setting(context: RequestContext, user: Jwt, verb: str, subject: str) -> str:
    """Name the list that denies a user to ``publish`` or ``subscribe`` to a subject, and the JWT that has it.

    Return an empty text if the permissions allow it.
    """
    account = account_of(user)
    claims = context.live.claims.get(account, {})
    rights = rights_of(user, claims)
    permissions = permissions_in(rights)
    if permissions is None:
        return ""
    prefix = prefix_of_permissions(user, claims)
    owner = f"account {context.account_name(account)}" if prefix else f"user {user.name}"
    rules = permissions.publish if verb == "publish" else permissions.subscribe
    field = f"{prefix}{verb[:3]}"
    responses = rights.get("resp") if isinstance(rights.get("resp"), dict) else None
    if verb == "publish" and responses is not None and subject.startswith(_REPLY_PREFIXES):
        count = responses.get("max") or 1
        seconds = value_words(responses.get("ttl") or _DEFAULT_RESPONSE_TTL, Unit.NANOSECONDS)
        return f"The JWT of {owner} has {prefix}resp.max = {count} and {prefix}resp.ttl = {seconds}."
    if verb == "publish" and responses is not None and not (rights.get("pub") or {}).get("allow"):
        parts = [f"{prefix}resp.{key}" for key in ("max", "ttl") if key in responses] or [f"{prefix}resp"]
        return f"The JWT of {owner} has {join_names(parts)}. Without {field}.allow, that allows only replies."
    if denying := [pattern for pattern in rules.deny or () if _matches(pattern, subject)]:
        return f"The JWT of {owner} has {field}.deny = {denying[0]}."
    # a pattern with a queue group allows only subscriptions in that group
    if rules.allow and not any(_matches(pattern, subject) and " " not in pattern for pattern in rules.allow):
        return f"The JWT of {owner} has {field}.allow = {first_few(rules.allow, 4)}."
    return ""


def _matches(pattern: str, subject: str) -> bool:
    """Tell whether a permission matches a subject, which nats-py reports in lower case."""
    is_lowered = subject.islower() and subject.startswith(("$", "_"))
    return Subjects(allow=(pattern.lower() if is_lowered else pattern,)).permits(subject)


def _reported_violation(context: RequestContext) -> Iterator[Note]:
    """Yield the user whose permissions deny the subject in the client's own error."""
    match = re.search(r"""(?i)violation for (publish|subscription) to \\?["']?([^\s"'\\]+)""", context.complaint.error)
    if match is None:
        return
    verb: _Verb = "publish" if match[1].lower() == "publish" else "subscribe"
    # the log has the subject in its true case
    logged = [event.about.partition(" to ")[2] for _, event in _recent_denials(context)]
    subject = next((text for text in logged if text.lower() == match[2].lower()), match[2])
    users = [user for user in known_users(context) if user.account == context.complaint.account]
    denied = [user for user in users if denying_setting(context, user.jwt, verb, subject)]
    logged_peers = {event.peer for _, event in _recent_denials(context) if event.about.endswith(f" {subject}")}
    logged_users = [user for user in denied if _is_client(user, logged_peers)]
    for user in (logged_users or denied)[:1]:
        is_sure = bool(logged_users) or len(denied) == 1
        yield _missing_permission(context, user.jwt, _NeededPermission(verb, subject, is_sure))


def _is_client(user: KnownUser, logged_names: Collection[str]) -> bool:
    """Tell whether a log names a user, which it does by the name of its connection or by its key."""
    return user.jwt.subject in logged_names or (user.peer is not None and user.peer.name in logged_names)


def _permission_fix(verb: str, subject: str) -> str:
    """Return the remedy for a user that may not publish or subscribe to a subject."""
    if not subject.upper().startswith(_REPLY_PREFIXES):
        return _PERMISSION_FIX
    if verb == "publish":
        return "Allow responses for this user, with a number and a time that suffice (`resp` in its JWT)"
    return "Let the user subscribe to _INBOX.>, or set a permitted inbox prefix in the client"


def _logged_violations(context: RequestContext) -> Iterator[Note]:
    """Yield the recent permission violations in the logs that fit the request and its clients.

    A violation counts if its client is involved in the request, or if no server has listed the account's clients. In
    the latter case, it is certain only if the user's error is about permissions too.
    """
    live = context.live
    denials = _recent_denials(context)
    if not denials:
        return
    user_clients = context.client_names(of_user=True)
    account_clients = context.client_names(of_user=False)
    is_permission_error = context.error.links == ("permission",)
    has_subscriber = bool(live.hops and subscriptions_in(live.hops[-1].subscriptions))
    candidates = known_users(context)
    for node, event in denials:
        verb, _, subject = event.about.partition(" to ")
        if event.peer == OWN_NAME or not _is_denial_of_request(context, verb, subject):
            continue
        # a denied subscription of any client in the account can explain why the subject has no subscriber
        may_be_missing_subscriber = verb == "subscribe" and context.complaint.subject and not has_subscriber
        involved_clients = account_clients if may_be_missing_subscriber else user_clients
        is_involved = event.peer in involved_clients
        if is_involved or not answered(live.clients):
            title = f"{cut_middle(event.peer, 40) or 'A client'} lacks the permission to {event.about}"
            if queue := re.search(r', Queue: \\?"([^"\\]*)', event.text):
                title += f" in queue group {queue[1]}"
            fix = _permission_fix(verb, subject)
            users = (user.jwt for user in candidates if _is_client(user, {event.peer}))
            settings = filter(None, (denying_setting(context, user, verb, subject) for user in users))
            detail = f"The server has logged it. {next(settings, '')}".strip()
            yield failed(title, fix, detail, node, is_sure=is_involved or is_permission_error)


def _recent_denials(context: RequestContext) -> list[tuple[str, LogEvent]]:
    """Return the recent permission violations in all logs, each with its node."""
    since = context.cluster.observed_at - RECENT_SECONDS
    denials = []
    for node in context.cluster.nodes:
        for log in items_of(node.log):
            denials += [(node.name, event) for event in log.since(since).events if event.kind is LogKind.CLIENT_DENIED]
    return denials


def _is_denial_of_request(context: RequestContext, verb: str, denied_subject: str) -> bool:
    """Tell whether a denied publish or subscription can belong to the request, or to its reply.

    It is compared with the complaint's subject, unless a consumer is named; otherwise with the name of the stream or
    its bucket. If neither applies, any denial fits an error about permissions.
    """
    complaint = context.complaint
    if complaint.subject and not complaint.consumer:
        # nats-py reports the subject in lower case
        if overlap(denied_subject.lower(), complaint.subject.lower()):
            return True
        # if a service may not publish its reply, the caller sees a transient error: a timeout
        is_reply = verb == "publish" and denied_subject.startswith(_REPLY_PREFIXES)
        return is_reply and context.error.is_transient and not complaint.stream
    if complaint.stream:
        tokens = denied_subject.split(".")
        return complaint.stream in tokens or own_name(complaint.stream) in tokens
    return context.error.links == ("permission",)


def _needed_permissions(context: RequestContext, permissions: Permissions) -> Iterator[_NeededPermission]:
    """Yield the permissions that the request may need: for its subject, its reply, and the JetStream API.

    If the complaint has no subject, a sample subject of its stream stands in. That is never certain to be needed.
    """
    complaint = context.complaint
    subject = next(iter(written_subjects(complaint)), "") if complaint.entry else ""
    subject = complaint.subject or subject or complaint.traced_subject(context.cluster)
    subscribable = permissions.subscribe.allow or ()
    if subject:
        seems_subscriber = not complaint.error and any(overlap(pattern, subject) for pattern in subscribable)
        is_subscription_error = re.search(r"(?i)subscription (to|violation)", complaint.error)
        if seems_subscriber or is_subscription_error:
            yield _NeededPermission("subscribe", subject, is_sure=bool(complaint.subject))
        # a consumer's client publishes only to $ subjects, such as the API; any other subject is one that it reads
        elif subject.startswith("$") or not complaint.consumer:
            yield _NeededPermission("publish", subject, is_sure=bool(complaint.subject))
    may_expect_reply = complaint.stream or complaint.error or not subject
    if may_expect_reply:
        # _INBOX.x.* stands for the default inbox, which a client with another inbox prefix does not need
        has_custom_inbox = any(pattern.startswith("_") or "inbox" in pattern.lower() for pattern in subscribable)
        yield _NeededPermission("subscribe", "_INBOX.x.*", is_sure=bool(complaint.error) and not has_custom_inbox)
    if complaint.stream:
        yield from _jetstream_permissions(context)


def _jetstream_permissions(context: RequestContext) -> Iterator[_NeededPermission]:
    """Yield the permissions that a library needs to open the bucket, get the key, or use the consumer."""
    complaint = context.complaint
    deliver_subjects = [
        str(consumer.config["deliver_subject"])
        for consumer in items_of(consumers_of(context))
        if consumer.name == complaint.consumer and consumer.config.get("deliver_subject")
    ]
    for subject in deliver_subjects:
        yield _NeededPermission("subscribe", subject, is_sure=False)
    subjects = list(api_subjects(complaint, context.stream))
    if not subjects and not complaint.subject:
        subjects = [f"$JS.API.STREAM.INFO.{complaint.stream}"]
    for subject in subjects:
        is_unused_pull = deliver_subjects and ".MSG.NEXT." in subject
        if not is_unused_pull:
            yield _NeededPermission("publish", subject, is_sure=False)
