"""The links of a request's sender: account, login and client."""

from __future__ import annotations

from collections.abc import Iterator
from itertools import islice

from symphony_doctor.formats.nats.jwt import Jwt
from symphony_doctor.formats.nats.known_errors import known_error
from symphony_doctor.model.evidence import Missing, Reason, Seen
from symphony_doctor.model.keys import system_account
from symphony_doctor.model.lookup import items_of
from symphony_doctor.model.names import is_account_key
from symphony_doctor.model.probe import NOT_TRIED, ProbeStep
from symphony_doctor.model.words import capitalised, first_few
from symphony_doctor.probe.client import is_limit_of_user
from symphony_doctor.why import account_storage
from symphony_doctor.why.clients import recently_disconnected, refused_invalid_jwts, refused_strangers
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
from symphony_doctor.why.responses import clients_in
from symphony_doctor.why.users import refusal_reasons, rights_of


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
        detail = "It has neither limits.disk_storage nor limits.mem_storage."
        yield failed(f"The JWT of account {context.account_name()} does not allow JetStream", fix, detail)
    elif uses_jetstream and account_storage.lacks_jetstream(context):
        fix = "Set storage limits in its JWT (`nsc edit account --js-disk-storage`), and push it to all servers"
        detail = "The server's JWT of it has no disk_storage or mem_storage. Retries help only if a newer one comes."
        yield failed(f"JetStream is not enabled for account {context.account_name()}", fix, detail)
    elif uses_jetstream or context.error.first_link == "stream":
        yield from account_storage.storage(context)


def login_link(context: RequestContext) -> Iterator[Note]:
    """Judge the doctor's own logins, and the recent ones of the account's clients."""
    live = context.live
    addresses = [node.client_url for node in context.cluster.nodes if isinstance(node.greeting, Seen)]
    if addresses and context.error.links == ("servers", "login"):
        # the client has reached no server, so its address may be wrong
        yield Note(f"the client ports respond at {first_few(filter(None, addresses), 3)}")
    for node, attempt in live.logins.items():
        yield from _judge_own_login(context, node, attempt)
    # with a user of --as, the doctor's own login decides, so a past refusal is only a possible cause
    is_of_unknown_user = context.error.first_link == "login" and not live.user
    for node, peer, user in recently_disconnected(context):
        if peer.is_refused and user:
            yield _refused(context, user, node, f"The server refused {peer.label}.", is_sure=is_of_unknown_user)
    for node, peer, fault in refused_invalid_jwts(context):
        title = f"The user JWT of {peer.label} is not valid"
        yield failed(title, "Reissue the user", f"{capitalised(fault)}.", node, is_sure=is_of_unknown_user)
    if context.complaint.account and is_of_unknown_user:
        # its JWT does not show that it is meant for this account
        for node, peer, stranger in islice(refused_strangers(context), 1):
            yield _refused(context, stranger, node, f"The server refused {peer.label}.", is_sure=False)
    if live.logins:
        yield from _untried_logins(context)
    else:
        yield unseen(NO_USER)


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
        yield failed(
            f"A login gets the error {failure.detail}", limit_error.advice, f"Usual cause: {limit_error.cause}.", node
        )
    elif failure.reason is Reason.CREDENTIALS_REFUSED and user:
        # the checks for nodes with different identities, and for a wrong resolver
        yield from context.finding_notes("ID001", "ID004", "ID007", "CF004")
        rights = rights_of(user, context.live.claims.get(context.complaint.account, {}))
        # a restriction, such as one to some addresses, can exclude the doctor and admit the client
        is_restricted = any(
            rights.get(claim) for claim in ("src", "times", "allowed_connection_types", "proxy_required")
        )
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
    reason = next(refusal_reasons(context.cluster, user, claims, context.cluster.observed_at))
    return failed(reason.title, reason.fix, f"{reason.setting} {detail}".strip(), node, is_sure=is_sure)


def client_link(context: RequestContext) -> Iterator[Note]:
    """Name the account's clients, those that the servers have disconnected, and the requests that they refused."""
    live = context.live
    yield from context.link_notes("client")
    for node, peer, _ in recently_disconnected(context):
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
