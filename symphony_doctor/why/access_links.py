"""The links of a request's sender: account, login, permission and client."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Iterator
from typing import Final

from symphony_doctor.formats.nats.jwt import Jwt
from symphony_doctor.formats.nats.known_errors import known_error
from symphony_doctor.formats.nats.permissions import Permissions
from symphony_doctor.model.evidence import Missing, Reason
from symphony_doctor.model.jetstream import own_name
from symphony_doctor.model.keys import system_account
from symphony_doctor.model.log import LogKind
from symphony_doctor.model.lookup import items_of
from symphony_doctor.model.names import is_account_key
from symphony_doctor.model.probe import NOT_TRIED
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

_RECENT: Final = 300.0
"""Seconds for which a refusal counts, as in SV010 and SV013."""
_PERMIT: Final = "Add the subject to the permissions of the user or its role, and give the client new credentials"
_REPLIES: Final = ("_INBOX", "_R_")
_USUAL_ENDS: Final = {"Client Closed", "Read Error", "Write Error", "Server Shutdown"}


def account(context: RequestContext) -> Iterator[Note]:
    """Judge whether each node has a valid JWT of the account."""
    key = context.complaint.account
    cluster = context.cluster
    if not key:
        owners = [context.name(each.account) for each in context.complaint.streams(cluster)]
        yield unseen("account was named; use --account" + f" with one of {first_few(owners, 3)}" * bool(owners))
        return
    yield from context.finding_notes("AC001", "AC003", "AC008")
    yield from context.finding_notes("AC009", only_errors=True)
    yield from context.finding_notes("AC012")
    yield from context.finding_notes("AC002", "AC010", is_sure=False)
    lacking = gaps((node.name, node.accounts) for node in cluster.nodes if not node.is_down)
    known = cluster.account(key)
    states = context.live.in_effect(key)
    if known is None and not states and cluster.accounts and context.live.user is None:
        names = (it for each in cluster.accounts for it in [each.key if is_account_key(key) else each.name])
        title = f"{'No node that was read' if lacking else 'No node'} has an account {key}"
        yield failed(title, "Check the name. If the account is new, push its JWT (`nsc push`)", nearest(key, names))
    if known and (known.token.expires_at or float("inf")) <= cluster.observed_at:
        yield from context.finding_notes("ID006", only_errors=True)
    for node in (each for each in cluster.nodes if not each.is_down):
        state = states.get(node.name)
        if state is not None and state.expired:
            yield failed(
                f"Account {context.name()} has expired or was deleted", "Reissue and push its JWT", node=node.name
            )
        elif state or key in items_of(node.accounts) or context.live.logins.get(node.name, NOT_TRIED).is_passed:
            yield Note(
                f"{context.name()} is known" + ", with JetStream" * bool(state and state.jetstream_enabled), node.name
            )
        else:
            yield unseen(node.accounts if isinstance(node.accounts, Missing) else f"JWT of {context.name()}", node.name)
    yield from _jetstream(context)


def _jetstream(context: RequestContext) -> Iterator[Note]:
    """Judge whether the account may use JetStream and has room, if the request needs that."""
    key = context.complaint.account
    cluster = context.cluster
    known = cluster.account(key)
    uses_jetstream = (
        context.complaint.stream or context.complaint.subject.startswith("$JS.") or "AC004" in context.error.checks
    )
    if uses_jetstream and key == system_account(cluster):
        yield failed(f"{context.name()} is the system account, which has no JetStream", "Use a user of another account")
    elif uses_jetstream and known and known.token.grants_jetstream is False:
        yield from context.finding_notes("AC004")
        fix = "Set storage limits in its JWT (`nsc edit account --js-disk-storage`), and push it"
        yield failed(f"The JWT of account {context.name()} does not allow JetStream", fix)
    elif uses_jetstream and account_storage.lacks_jetstream(context):
        fix = "Set storage limits in its JWT (`nsc edit account --js-disk-storage`), and push it to all servers"
        detail = "The JWT that the server has grants no storage. Retries help only if a newer JWT is on its way."
        yield failed(f"JetStream is not enabled for account {context.name()}", fix, detail)
    elif uses_jetstream or context.error.first_link == "stream":
        yield from account_storage.storage(context)


def login(context: RequestContext) -> Iterator[Note]:
    """Judge the doctor's own logins, and the recent ones of the account's clients."""
    live = context.live
    known = context.cluster.account(context.complaint.account)
    is_of_login = context.error.first_link == "login"
    used = sum(each.client_connections for each in live.in_effect(context.complaint.account).values())
    if known and 0 <= known.token.max_connections <= used:
        names = Counter(each.label for _, each in clients_in(live.clients)).most_common(3)
        title = f"Account {context.name()} has {plural(used, 'connection')}; its limit is {known.token.max_connections}"
        detail = " ".join(f"{count} of {name}." for name, count in names)
        fix = "Close connections, or raise the limit in its JWT (`nsc edit account --conns`)"
        yield failed(title, fix, detail, is_sure=is_of_login or not context.error.text)
    for node, step in live.logins.items():
        error = known_error(step.failure.detail) if step.failure and is_limit_of_user(step.failure.detail) else None
        # a lacking permission shows only after the login
        if (
            step.failure is None
            or step.failure.reason is Reason.NOT_ALLOWED
            or (error and error.links == ("permission",))
        ):
            yield Note(f"{live.user.name if live.user else 'a user of the account'} can log in", node)
        elif error:
            yield failed(error.cause, error.advice, f"Reported by the server: {step.failure.detail}", node)
        elif step.failure.reason is Reason.CREDENTIALS_REFUSED and live.user:
            yield from context.finding_notes("ID001", "ID004", "ID007", "CF004")
            rights = rights_of(live.user, live.claims.get(context.complaint.account, {}))
            is_sure = is_of_login or not any(map(rights.get, RESTRICTIONS))
            yield _refused(
                context, live.user, node, "The doctor tried to log in over TCP, from this machine.", is_sure=is_sure
            )
        elif step.is_fault and step.failure.reason is not Reason.TIMED_OUT:
            yield from context.finding_notes("SV006", only_errors=True)
            yield from context.finding_notes("ID001", "ID004", "ID007")
            yield from context.finding_notes("SV003", only_errors=True)
            yield from context.finding_notes("SV009")
            yield failed(f"A login fails: {step.failure.why}", "Check the log of this node", node=node)
        else:
            yield unseen(step.failure, node)
    for node, peer, user in _closed(context):
        if peer.reason == "Authentication Failure" and user:
            yield _refused(
                context, user, node, f"The server refused {peer.label}.", is_sure=is_of_login and not live.user
            )
    yield from _untried_logins(context) if live.logins else [unseen(NO_USER)]


def _untried_logins(context: RequestContext) -> Iterator[Note]:
    yield from unchecked_gaps(context.live.closed.items())
    for node in context.cluster.nodes:
        if not node.is_down and node.name not in context.live.logins:
            yield unchecked("no login was tried, because the account may be near its connection limit", node.name)


def _refused(context: RequestContext, user: Jwt, node: str, detail: str, *, is_sure: bool) -> Note:
    claims = context.live.claims.get(context.complaint.account, {})
    title, fix = next(refusal_reasons(context.cluster, user, claims, context.cluster.observed_at))
    return failed(title, fix, detail, node, is_sure=is_sure)


def _closed(context: RequestContext) -> Iterator[tuple[str, Peer, Jwt | None]]:
    """Yield the connections of the account that a server has ended recently."""
    for node, peer in clients_in(context.live.closed):
        # a health check has neither a name nor a JWT
        is_lost = peer.reason not in _USUAL_ENDS and (peer.name or peer.jwt)
        if is_lost and peer.stop and context.cluster.observed_at - peer.stop.timestamp() < _RECENT:
            user = user_in(peer.jwt)
            is_of_account = context.complaint.account in {"", user and (user.issuer_account or user.issuer)}
            if is_of_account and context.live.user in (None, user):
                yield node, peer, user


def permission(context: RequestContext) -> Iterator[Note]:
    """Judge the violations that the servers have logged, and the permissions of the user."""
    rights = context.live.permissions
    user = context.live.user
    yield from _violations(context)
    if rights is None or user is None:
        yield unseen("server reports the permissions of this user" if user else NO_USER)
        return
    allowed = []
    for verb, subject, is_sure in _needed(context, rights):
        subjects = getattr(rights, verb)
        is_inbox = subject.startswith("_INBOX")
        if subjects.permits(subject):
            allowed.append(subject.removesuffix(".x.*"))
            continue
        lists = {"Allowed": subjects.allow, "Denied": subjects.deny}
        detail = " ".join(f"{kind}: {first_few(each, 6)}." for kind, each in lists.items() if each)
        title = f"User {user.name} may not {verb} to {'_INBOX.>, which replies need' if is_inbox else subject}"
        yield failed(title, _permit(verb, subject), detail, is_sure=is_sure)
    yield Note(f"{user.name} may use {first_few(allowed, 3)}") if allowed else unseen("subject was named")
    if rights != Permissions():
        # the client may use further subjects
        yield from unchecked_gaps((node.name, node.log) for node in context.cluster.nodes)


def _permit(verb: str, subject: str) -> str:
    if not subject.startswith(_REPLIES):
        return _PERMIT
    if verb == "publish":
        return "Allow responses for this user, with a number and a time that suffice (`resp` in its JWT)"
    return "Let the user subscribe to _INBOX.>, or set a permitted inbox prefix in the client"


def _violations(context: RequestContext) -> Iterator[Note]:
    about = context.complaint
    live = context.live
    since = context.cluster.observed_at - _RECENT
    logs = ((node.name, log) for node in context.cluster.nodes for log in items_of(node.log))
    denied = [(node, it) for node, log in logs for it in log.since(since).events if it.kind is LogKind.CLIENT_DENIED]
    own, everyone = (context.client_names(of_user=each) if denied else set() for each in (True, False))
    is_reported = context.error.links == ("permission",)
    is_unserved = not any(subscriptions_in(each.subscriptions) for each in live.hops[-1:])
    for node, event in denied:
        verb, _, subject = event.about.partition(" to ")
        if about.subject and not about.consumer:
            # nats-py reports the subject in lower case
            is_ours = overlap(subject.lower(), about.subject.lower())
            is_ours |= (
                context.error.is_transient and verb == "publish" and subject.startswith(_REPLIES) and not about.stream
            )
        else:
            is_ours = (
                bool({about.stream, own_name(about.stream)} & {*subject.split(".")}) if about.stream else is_reported
            )
        is_sure = event.peer in (everyone if verb == "subscribe" and about.subject and is_unserved else own)
        # without the system account, the account of a client is unknown
        if is_ours and event.peer != OWN_NAME and (is_sure or not answered(live.clients)):
            queue = re.search(r', Queue: \\?"([^"\\]*)', event.text)
            title = f"{cut_middle(event.peer, 40) or 'A client'} lacks the permission to {event.about}"
            title += f" in queue group {queue[1]}" if queue else ""
            yield failed(
                title, _permit(verb, subject), "The server has logged it.", node, is_sure=is_sure or is_reported
            )


def _needed(context: RequestContext, rights: Permissions) -> Iterator[tuple[str, str, bool]]:
    """Yield the subjects that the request can need, each with whether it surely does."""
    about = context.complaint
    stream = context.complaint.stream
    subject = context.complaint.traced_subject(context.cluster)
    allowed = rights.subscribe.allow or ()
    is_reader = not about.error and any(overlap(each, subject) for each in allowed)
    if subject and (is_reader or re.search(r"(?i)subscription (to|violation)", about.error)):
        yield "subscribe", subject, bool(about.subject)
    elif subject and (subject.startswith("$") or not about.consumer):
        yield "publish", subject, bool(about.subject)
    if stream or about.error or not subject:
        has_prefix = any(each.startswith("_") or "inbox" in each.lower() for each in allowed)
        yield "subscribe", "_INBOX.x.*", bool(about.error) and not has_prefix
    for consumer in (each for each in items_of(consumers_of(context)) if stream and each.name == about.consumer):
        target = consumer.config.get("deliver_subject")
        pull = f"$JS.API.CONSUMER.MSG.NEXT.{stream}.{consumer.name}"
        yield ("subscribe", str(target), False) if target else ("publish", pull, False)
        yield "publish", f"$JS.ACK.{stream}.{consumer.name}.1.1.1.1.1", False
    if stream.startswith("KV_") and subject.startswith("$KV."):
        yield "publish", f"$JS.API.DIRECT.GET.{stream}.{subject}", False
    if stream and not about.subject:
        yield "publish", f"$JS.API.STREAM.INFO.{stream}", False


def client(context: RequestContext) -> Iterator[Note]:
    """Name the account's clients, those that the servers have disconnected, and the requests that they refused."""
    live = context.live
    yield from context.finding_notes("SV005", "SV013", "SV010", "SV015", "SV017", "SV011", "SV018", is_sure=False)
    for node, peer, _ in _closed(context):
        title = f"{node} has disconnected {peer.label}: {peer.reason}"
        error = known_error(peer.reason)
        yield possible(title, error.advice, f"{error.cause}.") if error and error.advice else Note(title)
    yield from gaps(live.clients.items()) if live.clients else [unseen(live.lacking)] * bool(context.complaint.account)
    yield from unchecked_gaps(live.closed.items())
    if names := dict.fromkeys(peer.label for _, peer in clients_in(live.clients)):
        yield Note(f"connected: {first_few(names, 3)}")
    elif live.clients and not gaps(live.clients.items()):
        yield Note("no client of the account is connected")
