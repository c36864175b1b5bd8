"""The link of a user's permissions: the subjects that the request needs, and the violations that were reported."""

from __future__ import annotations

import re
from collections.abc import Collection, Iterator, Mapping
from typing import Any, Final, Literal

from msgspec import Struct

from symphony_doctor.diagnosis.why.clients import KnownUser, account_of, known_users
from symphony_doctor.diagnosis.why.complaint import Complaint
from symphony_doctor.diagnosis.why.consumers import consumers_of
from symphony_doctor.diagnosis.why.context import (
    MISSPELT,
    RECENT_SECONDS,
    Note,
    RequestContext,
    fault_note,
    gap_notes,
    note_that_no,
    suggest_names,
    unchecked_gaps,
    unseen_note,
)
from symphony_doctor.diagnosis.why.existence import gaps_in_streams, listed_streams
from symphony_doctor.diagnosis.why.inquiry import NO_USER
from symphony_doctor.diagnosis.why.operations import api_subjects, written_subjects
from symphony_doctor.diagnosis.why.responses import answered, subscriptions_in
from symphony_doctor.diagnosis.why.settings.model import ValueUnit, format_setting_value
from symphony_doctor.diagnosis.why.users import permissions_in, prefix_of_permissions, rights_of
from symphony_doctor.formats.nats.jwt import Jwt
from symphony_doctor.formats.nats.permissions import Permissions, Subjects
from symphony_doctor.model.jetstream import own_name
from symphony_doctor.model.log import LogEvent, LogKind
from symphony_doctor.model.lookup import items_of
from symphony_doctor.model.subjects import overlap
from symphony_doctor.model.timing import NANOSECONDS
from symphony_doctor.model.words import cut_middle, first_few, join_names
from symphony_doctor.sources.nats.connection import OWN_NAME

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
    """Yield the notes on the step of a request at which a server checks the user's permissions.

    First come the violations in the client's error and in the logs. Then the permissions that the request needs are
    compared with those of the user, which is possible only if ``--as`` gives the user and a server has reported them.
    For a restricted user, the last notes name the logs that could not be read.
    """
    permissions = context.live.permissions
    user = context.live.user
    yield from _reported_violation(context)
    yield from _logged_violations(context)
    if user is None:
        yield unseen_note(NO_USER)
        return
    if permissions is None:
        yield note_that_no("server reports the permissions of this user")
        return
    yield from _judge_needed_permissions(context, user, permissions)

    is_restricted = permissions != Permissions()
    if is_restricted:
        # the client may use further subjects, whose violations only the logs show
        yield from unchecked_gaps((node.name, node.log) for node in context.cluster.nodes)


def _judge_needed_permissions(context: RequestContext, user: Jwt, permissions: Permissions) -> Iterator[Note]:
    """Yield a note for each subject that the request may need and the user is denied, then one for those it may use.

    A denied subject is a cause if the request surely needs it. If it only may need it, the logs decide: if they would
    have shown an attempt to use the subject, the denial is only mentioned.
    """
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
        yield note_that_no("subject was named")


def _would_be_logged(context: RequestContext) -> bool:
    """Tell whether the logs would show a recent attempt of the client. With an error, it may have been earlier."""
    return not context.complaint.error and not gap_notes((node.name, node.log) for node in context.cluster.nodes)


def _missing_permission(context: RequestContext, user: Jwt, needed: _NeededPermission) -> Note:
    """Return the fault that a user lacks a permission, with the setting that denies it."""
    is_inbox = needed.verb == "subscribe" and needed.subject.upper().startswith("_INBOX")
    target = "_INBOX.>, which replies need" if is_inbox else needed.subject
    title = f"User {user.name} may not {needed.verb} to {target}"
    sentences = (denying_setting(context, user, needed.verb, needed.subject), _likely_mistake(context, user, needed))
    detail = " ".join(filter(None, sentences))
    return fault_note(title, _permission_fix(needed.verb, needed.subject), detail, is_sure=needed.is_sure)


def _likely_mistake(context: RequestContext, user: Jwt, needed: _NeededPermission) -> str:
    """Return a sentence on why a client may use a denied subject by mistake; empty if nothing suggests a mistake.

    The mistakes: another inbox prefix, a JetStream domain, the other kind of get, and a misspelt stream name.
    """
    # a library subscribes to PREFIX.ID or PREFIX.ID.* for its replies
    is_inbox = needed.verb == "subscribe" and re.search(r"\.[A-Za-z0-9]{22}(\.\*)?$", needed.subject)
    if is_inbox and not needed.subject.upper().startswith("_INBOX."):
        return "It has the form of an inbox, as of a client with another inbox_prefix."
    if domain_match := re.match(r"(?i)\$JS\.([^.]+)\.API\.", needed.subject):
        return f"A client uses this subject if its JetStream domain is {domain_match[1]}."
    return _wrong_kind_of_get(context, user, needed.subject) or _misspelt_stream(context)


def _wrong_kind_of_get(context: RequestContext, user: Jwt, denied_subject: str) -> str:
    """Return a sentence if the denied subject is one kind of get, and the user may send the other kind; else empty.

    A library sends a direct get if the stream has allow_direct, and otherwise asks the stream's leader.
    """
    complaint = context.complaint
    leader_get = f"$JS.API.STREAM.MSG.GET.{complaint.stream}"
    direct_get = f"$JS.API.DIRECT.GET.{complaint.stream}"
    if entry_subjects := written_subjects(complaint):
        direct_get += f".{entry_subjects[0]}"
    for used_get, other_get, allow_direct in ((leader_get, direct_get, "false"), (direct_get, leader_get, "true")):
        if denied_subject.lower() == used_get.lower() and not denying_setting(context, user, "publish", other_get):
            return f"Libraries use this kind of get because the stream has allow_direct = {allow_direct}."
    return ""


def _misspelt_stream(context: RequestContext) -> str:
    """Return a sentence with similar names if the complaint's stream is known not to exist; else an empty string."""
    complaint = context.complaint
    is_stream_absent = complaint.stream and context.stream is None and not gaps_in_streams(context)
    if not is_stream_absent:
        return ""
    similar_names = suggest_names(complaint.stream, listed_streams(context), lead=MISSPELT)
    return f"The account has no {complaint.stream_label}. {similar_names}" if similar_names else ""


def denying_setting(context: RequestContext, user: Jwt, verb: str, subject: str) -> str:
    """Return a sentence that names the JWT and the field which forbid a user to use a subject.

    ``verb`` is ``publish`` or ``subscribe``. The JWT is the user's own, or that of its account if the permissions come
    from a scoped signing key or from the defaults. The result is empty if the permissions allow the subject, or are
    unknown.
    """
    account = account_of(user)
    claims = context.live.claims.get(account, {})
    rights = rights_of(user, claims)
    permissions = permissions_in(rights)
    if permissions is None:
        return ""
    # the place of the permissions in the account's JWT; empty if they are in the user's own
    prefix = prefix_of_permissions(user, claims)
    owner = f"account {context.account_name(account)}" if prefix else f"user {user.name}"
    if verb == "publish" and (sentence := _denial_by_response_claim(rights, subject, owner, prefix)):
        return sentence

    rules = permissions.publish if verb == "publish" else permissions.subscribe
    field = f"{prefix}{verb[:3]}"  # a JWT calls them pub and sub
    return _denial_by_lists(rules, subject, owner, field)


def _denial_by_lists(rules: Subjects, subject: str, owner: str, field: str) -> str:
    """Return a sentence on the deny list or the allow list that forbids a subject; empty if neither does.

    The lists are in the ``field`` of the JWT of ``owner``. An empty allow list allows every subject.
    """
    for pattern in rules.deny or ():
        if _permission_matches(pattern, subject):
            return f"The JWT of {owner} has {field}.deny = {pattern}."
    if rules.allow and not _is_allowed_by(rules.allow, subject):
        return f"The JWT of {owner} has {field}.allow = {first_few(rules.allow, 4)}."
    return ""


def _is_allowed_by(patterns: Collection[str], subject: str) -> bool:
    """Tell whether one of the patterns of an allow list permits a subject.

    A pattern with a space names a queue group. It allows only subscriptions in that group, so it does not count.
    """
    return any(_permission_matches(pattern, subject) and " " not in pattern for pattern in patterns)


def _denial_by_response_claim(rights: Mapping[str, Any], subject: str, owner: str, prefix: str) -> str:
    """Return a sentence on how the claim ``resp`` can forbid a user to publish to a subject; empty if it cannot.

    The claim allows replies, but only so many and for so long. Without a list pub.allow, it forbids all other subjects.
    ``owner`` is the user or account whose JWT has the claim, and ``prefix`` the claim's place in that JWT.
    """
    response_claim = rights.get("resp")
    if not isinstance(response_claim, dict):
        return ""
    if subject.startswith(_REPLY_PREFIXES):
        max_replies = response_claim.get("max") or 1
        ttl = format_setting_value(response_claim.get("ttl") or _DEFAULT_RESPONSE_TTL, ValueUnit.NANOSECONDS)
        return f"The JWT of {owner} has {prefix}resp.max = {max_replies} and {prefix}resp.ttl = {ttl}."
    publish_claim = rights.get("pub") or {}
    if publish_claim.get("allow"):
        return ""
    fields = [f"{prefix}resp.{key}" for key in ("max", "ttl") if key in response_claim] or [f"{prefix}resp"]
    return f"The JWT of {owner} has {join_names(fields)}. Without {prefix}pub.allow, that allows only replies."


def _permission_matches(pattern: str, subject: str) -> bool:
    """Tell whether a permission matches a subject, which nats-py reports in lower case."""
    is_lowered = subject.islower() and subject.startswith(("$", "_"))
    return Subjects(allow=(pattern.lower() if is_lowered else pattern,)).permits(subject)


def _reported_violation(context: RequestContext) -> Iterator[Note]:
    """If the client's error is a permission violation, yield the fault of the user that lacks this permission.

    The error names the subject, but not the user. So take the first known user of the account that is denied the
    subject, preferably one that the logs name. The cause is certain if they do, or if no other user is denied it.
    """
    match = re.search(r"""(?i)violation for (publish|subscription) to \\?["']?([^\s"'\\]+)""", context.complaint.error)
    if match is None:
        return
    action, reported_subject = match.groups()
    verb: _Verb = "publish" if action.lower() == "publish" else "subscribe"
    denials = [event for _, event in _recent_denials(context)]
    subject = _subject_as_logged(reported_subject, denials)

    denied_users = _users_denied(context, verb, subject)
    if not denied_users:
        return
    logged_users = _users_logged_as_denied(denied_users, subject, denials)
    blamed_user = logged_users[0] if logged_users else denied_users[0]
    is_sure = bool(logged_users) or len(denied_users) == 1
    yield _missing_permission(context, blamed_user.jwt, _NeededPermission(verb, subject, is_sure))


def _users_denied(context: RequestContext, verb: _Verb, subject: str) -> list[KnownUser]:
    """Return the known users of the complaint's account that may not publish or subscribe to a subject."""
    account_users = [user for user in known_users(context) if user.account == context.complaint.account]
    return [user for user in account_users if denying_setting(context, user.jwt, verb, subject)]


def _users_logged_as_denied(users: list[KnownUser], subject: str, denials: list[LogEvent]) -> list[KnownUser]:
    """Return those ``users`` that one of the logged ``denials`` names for a subject."""
    logged_clients = {event.peer for event in denials if event.about.endswith(f" {subject}")}
    return [user for user in users if _is_named_in_log(user, logged_clients)]


def _subject_as_logged(reported_subject: str, denials: list[LogEvent]) -> str:
    """Return a subject in its true case if a log has it, else unchanged. nats-py reports subjects in lower case."""
    for event in denials:
        _, _, logged_subject = event.about.partition(" to ")
        if logged_subject.lower() == reported_subject.lower():
            return logged_subject
    return reported_subject


def _is_named_in_log(user: KnownUser, logged_names: Collection[str]) -> bool:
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
    """Yield a cause for each recent permission violation in the logs that fits the request and its clients.

    A violation counts if its client is involved in the request, or if no server has listed the account's clients. In
    the latter case, it is certain only if the user's error is about permissions too.
    """
    live = context.live
    denials = _recent_denials(context)
    if not denials:
        return
    user_clients = context.client_names(of_user=True)
    account_clients = context.client_names(of_user=False)
    are_clients_unknown = not answered(live.clients)
    is_permission_error = context.error.links == ("permission",)
    lacks_subscriber = _lacks_subscriber(context)
    users = known_users(context)

    for node, event in denials:
        verb, _, subject = event.about.partition(" to ")
        is_of_doctor = event.peer == OWN_NAME
        if is_of_doctor or not _is_denial_of_request(context, verb, subject):
            continue
        # a denied subscription of any client in the account can explain why the subject has no subscriber
        may_be_missing_subscriber = verb == "subscribe" and lacks_subscriber
        involved_clients = account_clients if may_be_missing_subscriber else user_clients
        is_involved = event.peer in involved_clients
        if is_involved or are_clients_unknown:
            yield _logged_violation_note(context, node, event, users, is_sure=is_involved or is_permission_error)


def _lacks_subscriber(context: RequestContext) -> bool:
    """Tell whether the complaint names a subject, and no subscription was seen at the end of that subject's path."""
    hops = context.live.hops
    has_subscriber = bool(hops and subscriptions_in(hops[-1].subscriptions))
    return bool(context.complaint.subject) and not has_subscriber


def _logged_violation_note(
    context: RequestContext, node: str, event: LogEvent, users: list[KnownUser], *, is_sure: bool
) -> Note:
    """Return the fault of a permission violation in a node's log.

    If the logged client is one of the ``users``, the detail names the field of its JWT that denies the subject.
    """
    verb, _, subject = event.about.partition(" to ")
    title = f"{cut_middle(event.peer, 40) or 'A client'} lacks the permission to {event.about}"
    if queue_match := re.search(r', Queue: \\?"([^"\\]*)', event.text):
        title += f" in queue group {queue_match[1]}"
    setting_sentence = ""
    for user in users:
        if not setting_sentence and _is_named_in_log(user, {event.peer}):
            setting_sentence = denying_setting(context, user.jwt, verb, subject)
    detail = f"The server has logged it. {setting_sentence}".strip()
    return fault_note(title, _permission_fix(verb, subject), detail, node, is_sure=is_sure)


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

    If the complaint has no subject, that of its key or a sample subject of its stream stands in. Such a subject is
    never certain to be needed (``is_sure``). The subjects to which the user's ``permissions`` allow subscriptions
    suggest whether the client subscribes or publishes, and whether it uses a custom inbox.
    """
    complaint = context.complaint
    subject = _requested_subject(context)
    subscribable_patterns = permissions.subscribe.allow or ()
    if subject and (verb := _likely_verb(complaint, subject, subscribable_patterns)):
        yield _NeededPermission(verb, subject, is_sure=bool(complaint.subject))

    may_expect_reply = complaint.stream or complaint.error or not subject
    if may_expect_reply:
        # _INBOX.x.* stands for the default inbox, which a client with another inbox prefix does not need
        needs_default_inbox = bool(complaint.error) and not _may_have_custom_inbox(subscribable_patterns)
        yield _NeededPermission("subscribe", "_INBOX.x.*", is_sure=needs_default_inbox)
    if complaint.stream:
        yield from _jetstream_permissions(context)


def _likely_verb(complaint: Complaint, subject: str, subscribable_patterns: Collection[str]) -> _Verb | None:
    """Guess whether the client subscribes or publishes to a subject; ``None`` if it does neither.

    It subscribes if its error says so, or if it has no error and its allow list covers the subject. A client of a
    consumer publishes only to subjects that begin with $, such as the API. It reads others through the consumer.
    """
    seems_subscriber = not complaint.error and any(overlap(pattern, subject) for pattern in subscribable_patterns)
    is_subscription_error = re.search(r"(?i)subscription (to|violation)", complaint.error)
    if seems_subscriber or is_subscription_error:
        return "subscribe"
    if subject.startswith("$") or not complaint.consumer:
        return "publish"
    return None


def _may_have_custom_inbox(subscribable_patterns: Collection[str]) -> bool:
    """Tell whether a user may subscribe to something that looks like an inbox, such as ``_REPLY.>``."""
    return any(pattern.startswith("_") or "inbox" in pattern.lower() for pattern in subscribable_patterns)


def _requested_subject(context: RequestContext) -> str:
    """Return the complaint's subject, else that of its key or object, else a sample of its stream; or an empty text."""
    complaint = context.complaint
    if complaint.subject:
        return complaint.subject
    if complaint.entry and (entry_subjects := written_subjects(complaint)):
        return entry_subjects[0]
    return complaint.traced_subject(context.cluster)


def _jetstream_permissions(context: RequestContext) -> Iterator[_NeededPermission]:
    """Yield the permissions that a library may need to open the bucket, get the key, or use the consumer.

    The client of a push consumer subscribes to the consumer's deliver subject, and sends no pulls. If the complaint
    names nothing but a stream, the client is assumed to read its info. None of the permissions is certain to be needed.
    """
    complaint = context.complaint
    is_push_consumer = False
    for consumer in items_of(consumers_of(context)):
        deliver_subject = consumer.config.get("deliver_subject")
        if consumer.name == complaint.consumer and deliver_subject:
            is_push_consumer = True
            yield _NeededPermission("subscribe", str(deliver_subject), is_sure=False)

    request_subjects = list(api_subjects(complaint, context.stream))
    if not request_subjects and not complaint.subject:
        request_subjects = [f"$JS.API.STREAM.INFO.{complaint.stream}"]
    for subject in request_subjects:
        is_unused_pull = is_push_consumer and ".MSG.NEXT." in subject
        if not is_unused_pull:
            yield _NeededPermission("publish", subject, is_sure=False)
