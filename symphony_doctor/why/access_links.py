"""The links of a request's sender: account, login, permission and client."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Iterator
from typing import Final, Literal

from msgspec import Struct

from symphony_doctor.formats.nats.jwt import Jwt
from symphony_doctor.formats.nats.known_errors import known_error
from symphony_doctor.formats.nats.permissions import Permissions, Subjects
from symphony_doctor.model.evidence import Missing, Reason
from symphony_doctor.model.jetstream import own_name
from symphony_doctor.model.keys import system_account
from symphony_doctor.model.log import LogEvent, LogKind
from symphony_doctor.model.lookup import items_of
from symphony_doctor.model.names import is_account_key
from symphony_doctor.model.probe import NOT_TRIED, ProbeStep
from symphony_doctor.model.subjects import overlap
from symphony_doctor.model.words import cut_middle, first_few, plural
from symphony_doctor.probe.client import is_limit_of_user
from symphony_doctor.sources.nats.connection import OWN_NAME
from symphony_doctor.why import account_storage
from symphony_doctor.why.context import (
    Note,
    RequestContext,
    failed,
    gaps,
    nearest,
    possible,
    unchecked,
    unchecked_gaps,
    unseen,
)
from symphony_doctor.why.inquiry import NO_USER
from symphony_doctor.why.responses import Peer, answered, clients_in, subscriptions_in
from symphony_doctor.why.settings import consumers_of
from symphony_doctor.why.users import RESTRICTIONS, refusal_reasons, rights_of, user_in

_RECENT_SECONDS: Final = 300.0
"""Seconds for which a refusal counts, as in SV010 and SV013."""
_PERMISSION_FIX: Final = (
    "Add the subject to the permissions of the user or its role, and give the client new credentials"
)
_REPLY_PREFIXES: Final = ("_INBOX", "_R_")
_NORMAL_CLOSE_REASONS: Final = {"Client Closed", "Read Error", "Write Error", "Server Shutdown"}


class _NeededPermission(Struct, frozen=True):
    """A permission that a request may need. With ``is_sure``, the request fails without it."""

    verb: Literal["publish", "subscribe"]
    subject: str
    is_sure: bool


def account_link(context: RequestContext) -> Iterator[Note]:
    """Judge whether each node has a valid JWT of the account, and whether the account can use JetStream."""
    account_key = context.complaint.account
    cluster = context.cluster
    if not account_key:
        owners = [context.account_name(stream.account) for stream in context.complaint.streams(cluster)]
        choices = f" with one of {first_few(owners, 3)}" if owners else ""
        yield unseen(f"account was named; use --account{choices}")
        return
    yield from context.link_notes("account")
    # a retired signing key fails the link only once the servers refuse it
    yield from context.finding_notes("AC009", only_errors=True)
    stored_account = cluster.account(account_key)
    is_unknown = stored_account is None and not context.live.in_effect(account_key)
    # absence counts only if other accounts were read. For a user of --as, the login link reports it
    if is_unknown and cluster.accounts and context.live.user is None:
        yield _unknown_account(context)
    expires_at = stored_account.token.expires_at if stored_account else None
    if expires_at and expires_at <= cluster.observed_at:
        # the check for expired JWTs
        yield from context.finding_notes("ID006", only_errors=True)
    yield from _account_on_nodes(context)
    yield from _jetstream(context)


def _unknown_account(context: RequestContext) -> Note:
    """Return the fault that no node has the account, with the most similar keys or names."""
    key_or_name = context.complaint.account
    cluster = context.cluster
    unread_nodes = gaps((node.name, node.accounts) for node in cluster.nodes if not node.is_down)
    no_node = "No node that was read" if unread_nodes else "No node"
    candidates = [other.key if is_account_key(key_or_name) else other.name for other in cluster.accounts]
    fix = "Check the name. If the account is new, push its JWT (`nsc push`)"
    return failed(f"{no_node} has an account {key_or_name}", fix, nearest(key_or_name, candidates))


def _account_on_nodes(context: RequestContext) -> Iterator[Note]:
    """Yield for each running node whether the account is expired, known or not seen there."""
    account_key = context.complaint.account
    name = context.account_name()
    loaded_state_by_node = context.live.in_effect(account_key)
    for node in context.cluster.nodes:
        if node.is_down:
            continue
        state = loaded_state_by_node.get(node.name)
        has_logged_in = context.live.logins.get(node.name, NOT_TRIED).is_passed
        if state and state.expired:
            yield failed(f"Account {name} has expired or was deleted", "Reissue and push its JWT", node=node.name)
        elif state and state.jetstream_enabled:
            yield Note(f"{name} is known, with JetStream", node.name)
        elif state or account_key in items_of(node.accounts) or has_logged_in:
            yield Note(f"{name} is known", node.name)
        elif isinstance(node.accounts, Missing):
            yield unseen(node.accounts, node.name)
        else:
            yield unseen(f"JWT of {name}", node.name)


def _jetstream(context: RequestContext) -> Iterator[Note]:
    """Judge whether the account may use JetStream and has room, if the request needs that."""
    key = context.complaint.account
    cluster = context.cluster
    stored_account = cluster.account(key)
    # AC004 reports an account without JetStream; errors such as "JetStream not enabled" list that check
    uses_jetstream = (
        context.complaint.stream or context.complaint.subject.startswith("$JS.") or "AC004" in context.error.checks
    )
    if uses_jetstream and key == system_account(cluster):
        yield failed(
            f"{context.account_name()} is the system account, which has no JetStream", "Use a user of another account"
        )
    elif uses_jetstream and stored_account and stored_account.token.grants_jetstream is False:
        yield from context.finding_notes("AC004")
        fix = "Set storage limits in its JWT (`nsc edit account --js-disk-storage`), and push it"
        yield failed(f"The JWT of account {context.account_name()} does not allow JetStream", fix)
    elif uses_jetstream and account_storage.lacks_jetstream(context):
        fix = "Set storage limits in its JWT (`nsc edit account --js-disk-storage`), and push it to all servers"
        detail = "The JWT that the server has grants no storage. Retries help only if a newer JWT is on its way."
        yield failed(f"JetStream is not enabled for account {context.account_name()}", fix, detail)
    elif uses_jetstream or context.error.first_link == "stream":
        yield from account_storage.storage(context)


def login_link(context: RequestContext) -> Iterator[Note]:
    """Judge the doctor's own logins, and the recent ones of the account's clients."""
    live = context.live
    yield from _connection_limit(context)
    for node, attempt in live.logins.items():
        yield from _judge_own_login(context, node, attempt)
    for node, peer, user in _recently_disconnected(context):
        if peer.reason == "Authentication Failure" and user:
            # with a user of --as, the doctor's own login decides, so a past refusal is only a possible cause
            is_sure = context.error.first_link == "login" and not live.user
            yield _refused(context, user, node, f"The server refused {peer.label}.", is_sure=is_sure)
    if live.logins:
        yield from _untried_logins(context)
    else:
        yield unseen(NO_USER)


def _connection_limit(context: RequestContext) -> Iterator[Note]:
    """Yield a fault if the account has reached its connection limit, and name the clients with the most connections.

    The fault is certain for a login error, and without a known error. A negative limit means no limit.
    """
    stored_account = context.cluster.account(context.complaint.account)
    if stored_account is None:
        return
    limit = stored_account.token.max_connections
    connections = context.live.connection_count(context.complaint.account)
    if limit < 0 or connections < limit:
        return
    connections_by_client = Counter(peer.label for _, peer in clients_in(context.live.clients))
    title = f"Account {context.account_name()} has {plural(connections, 'connection')}; its limit is {limit}"
    detail = " ".join(f"{count} of {label}." for label, count in connections_by_client.most_common(3))
    fix = "Close connections, or raise the limit in its JWT (`nsc edit account --conns`)"
    yield failed(title, fix, detail, is_sure=context.error.first_link == "login" or not context.error.text)


def _judge_own_login(context: RequestContext, node: str, attempt: ProbeStep) -> Iterator[Note]:
    """Yield the result of the doctor's attempt to log in to one node, with the cause if it failed.

    The cases: the login worked, hit a limit of the user or account, was refused, failed through a fault of the server,
    or proved nothing, as a timeout does.
    """
    user = context.live.user
    failure = attempt.failure
    limit_error = None
    if failure and is_limit_of_user(failure.detail):
        limit_error = known_error(failure.detail)
    is_permission_error = limit_error is not None and limit_error.links == ("permission",)
    # a missing permission shows only after a successful login
    if failure is None or failure.reason is Reason.NOT_ALLOWED or is_permission_error:
        name = user.name if user else "a user of the account"
        yield Note(f"{name} can log in", node)
    elif limit_error:
        yield failed(limit_error.cause, limit_error.advice, f"Reported by the server: {failure.detail}", node)
    elif failure.reason is Reason.CREDENTIALS_REFUSED and user:
        # the checks for nodes with different identities, and for a wrong resolver
        yield from context.finding_notes("ID001", "ID004", "ID007", "CF004")
        rights = rights_of(user, context.live.claims.get(context.complaint.account, {}))
        # a restriction, such as one to some addresses, can exclude the doctor and admit the client
        is_restricted = any(rights.get(claim) for claim in RESTRICTIONS)
        is_sure = context.error.first_link == "login" or not is_restricted
        yield _refused(context, user, node, "The doctor tried to log in over TCP, from this machine.", is_sure=is_sure)
    elif attempt.is_fault and failure.reason is not Reason.TIMED_OUT:
        # the checks for a server at its limit, different identities, an expired certificate, and a stalled server
        yield from context.finding_notes("SV006", only_errors=True)
        yield from context.finding_notes("ID001", "ID004", "ID007")
        yield from context.finding_notes("SV003", only_errors=True)
        yield from context.finding_notes("SV009")
        yield failed(f"A login fails: {failure.why}", "Check the log of this node", node=node)
    else:
        yield unseen(failure, node)


def _untried_logins(context: RequestContext) -> Iterator[Note]:
    """Yield a note for each node whose list of closed connections is unknown, or on which no login was tried.

    That list would show the refused logins of other clients.
    """
    yield from unchecked_gaps(context.live.closed.items())
    for node in context.cluster.nodes:
        if not node.is_down and node.name not in context.live.logins:
            yield unchecked("no login was tried, because the account may be near its connection limit", node.name)


def _refused(context: RequestContext, user: Jwt, node: str, detail: str, *, is_sure: bool) -> Note:
    """Return the most certain reason why a node has refused a user.

    With ``is_sure`` the note fails the login link; otherwise it is only a possible cause.
    """
    claims = context.live.claims.get(context.complaint.account, {})
    title, fix = next(refusal_reasons(context.cluster, user, claims, context.cluster.observed_at))
    return failed(title, fix, detail, node, is_sure=is_sure)


def _recently_disconnected(context: RequestContext) -> Iterator[tuple[str, Peer, Jwt | None]]:
    """Yield node, client and user of each connection that a server has recently ended for a fault.

    If the complaint names an account or a user, only their connections count.
    """
    for node, peer in clients_in(context.live.closed):
        is_health_check = not peer.name and not peer.jwt
        if is_health_check or peer.reason in _NORMAL_CLOSE_REASONS:
            continue
        if peer.stop is None or context.cluster.observed_at - peer.stop.timestamp() >= _RECENT_SECONDS:
            continue
        user = user_in(peer.jwt)
        user_account = (user.issuer_account or user.issuer) if user else None
        is_of_account = context.complaint.account in {"", user_account}
        is_of_user = context.live.user is None or context.live.user == user
        if is_of_account and is_of_user:
            yield node, peer, user


def permission_link(context: RequestContext) -> Iterator[Note]:
    """Judge the violations that the servers have logged, and the permissions of the user."""
    permissions = context.live.permissions
    user = context.live.user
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
        else:
            yield _missing_permission(user, needed, rules)
    if allowed_subjects:
        yield Note(f"{user.name} may use {first_few(allowed_subjects, 3)}")
    else:
        yield unseen("subject was named")
    is_restricted = permissions != Permissions()
    if is_restricted:
        # the client may use further subjects, whose violations only the logs show
        yield from unchecked_gaps((node.name, node.log) for node in context.cluster.nodes)


def _missing_permission(user: Jwt, needed: _NeededPermission, rules: Subjects) -> Note:
    """Return the fault that a user lacks a permission, with its allowed and denied subjects."""
    sentences = []
    if rules.allow:
        sentences.append(f"Allowed: {first_few(rules.allow, 6)}.")
    if rules.deny:
        sentences.append(f"Denied: {first_few(rules.deny, 6)}.")
    target = "_INBOX.>, which replies need" if needed.subject.startswith("_INBOX") else needed.subject
    title = f"User {user.name} may not {needed.verb} to {target}"
    return failed(title, _permission_fix(needed.verb, needed.subject), " ".join(sentences), is_sure=needed.is_sure)


def _permission_fix(verb: str, subject: str) -> str:
    """Return the remedy for a user that may not publish or subscribe to a subject."""
    if not subject.startswith(_REPLY_PREFIXES):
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
            yield failed(title, fix, "The server has logged it.", node, is_sure=is_involved or is_permission_error)


def _recent_denials(context: RequestContext) -> list[tuple[str, LogEvent]]:
    """Return the recent permission violations in all logs, each with its node."""
    since = context.cluster.observed_at - _RECENT_SECONDS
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
    subject = complaint.traced_subject(context.cluster)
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
        yield from _jetstream_permissions(context, subject)


def _jetstream_permissions(context: RequestContext, subject: str) -> Iterator[_NeededPermission]:
    """Yield the permissions that a client may need to use the consumer, get a key, or look up the stream.

    ``subject`` is that of the request, or else a sample subject of the stream.
    """
    stream = context.complaint.stream
    for consumer in items_of(consumers_of(context)):
        if consumer.name != context.complaint.consumer:
            continue
        if deliver_subject := consumer.config.get("deliver_subject"):
            yield _NeededPermission("subscribe", str(deliver_subject), is_sure=False)
        else:
            yield _NeededPermission("publish", f"$JS.API.CONSUMER.MSG.NEXT.{stream}.{consumer.name}", is_sure=False)
        # the numbers are placeholders for the counters and the time in a real acknowledgement
        yield _NeededPermission("publish", f"$JS.ACK.{stream}.{consumer.name}.1.1.1.1.1", is_sure=False)
    if stream.startswith("KV_") and subject.startswith("$KV."):
        yield _NeededPermission("publish", f"$JS.API.DIRECT.GET.{stream}.{subject}", is_sure=False)
    if not context.complaint.subject:
        yield _NeededPermission("publish", f"$JS.API.STREAM.INFO.{stream}", is_sure=False)


def client_link(context: RequestContext) -> Iterator[Note]:
    """Name the account's clients, those that the servers have disconnected, and the requests that they refused."""
    live = context.live
    yield from context.link_notes("client")
    for node, peer, _ in _recently_disconnected(context):
        title = f"{node} has disconnected {peer.label}: {peer.reason}"
        error = known_error(peer.reason)
        if error and error.advice:
            yield possible(title, error.advice, f"{error.cause}.")
        else:
            yield Note(title)
    # ``live.clients`` has the response of each node; it is empty if the servers were not asked
    if live.clients:
        yield from gaps(live.clients.items())
    elif context.complaint.account:
        yield unseen(live.lacking)
    yield from unchecked_gaps(live.closed.items())
    if client_labels := dict.fromkeys(peer.label for _, peer in clients_in(live.clients)):
        yield Note(f"connected: {first_few(client_labels, 3)}")
    elif live.clients and not gaps(live.clients.items()):
        yield Note("no client of the account is connected")
