"""The links of a request's sender: account, login and client."""

from __future__ import annotations

from collections.abc import Iterator
from itertools import islice

from symphony_doctor.diagnosis.probe.client import is_limit_of_user
from symphony_doctor.diagnosis.why import account_storage
from symphony_doctor.diagnosis.why.clients import (
    recently_disconnected,
    refused_invalid_jwts,
    refused_users_without_account,
)
from symphony_doctor.diagnosis.why.context import (
    Note,
    RequestContext,
    fault_note,
    gap_notes,
    note_that_no,
    possible_cause,
    suggest_names,
    unchecked_gaps,
    unchecked_note,
    unseen_note,
)
from symphony_doctor.diagnosis.why.inquiry import NO_USER
from symphony_doctor.diagnosis.why.responses import AccountState, clients_in
from symphony_doctor.diagnosis.why.users import refusal_reasons, rights_of
from symphony_doctor.formats.nats.jwt import Jwt
from symphony_doctor.formats.nats.known_errors import KnownError, known_error
from symphony_doctor.model.cluster import Node
from symphony_doctor.model.evidence import Missing, Reason, Seen
from symphony_doctor.model.keys import system_account
from symphony_doctor.model.lookup import items_of
from symphony_doctor.model.names import is_account_key
from symphony_doctor.model.probe import NOT_TRIED, ProbeStep
from symphony_doctor.model.words import capitalised, first_few


def account_link(context: RequestContext) -> Iterator[Note]:
    """Yield notes on whether each node has a valid JWT of the account, and whether the account can use JetStream.

    If the complaint names no account, yield only a hint to name one.
    """
    if not context.complaint.account:
        yield _no_account_note(context)
        return

    yield from context.link_notes("account")
    # AC009 reports a retired signing key, which fails the link only once the servers refuse it
    yield from context.finding_notes("AC009", only_errors=True)
    # for a user of --as, the login link reports an absent account
    if _is_account_proven_absent(context) and context.live.user is None:
        yield _unknown_account(context)
    if _has_account_expired(context):
        # ID006 reports expired JWTs
        yield from context.finding_notes("ID006", only_errors=True)
    yield from _account_on_nodes(context)
    yield from _judge_jetstream_access(context)


def _no_account_note(context: RequestContext) -> Note:
    """Return a hint to use --account, with the accounts that have the stream which the complaint names."""
    stream_accounts = [context.account_name(stream.account) for stream in context.complaint.streams(context.cluster)]
    choices = f" with one of {first_few(stream_accounts, 3)}" if stream_accounts else ""
    return note_that_no(f"account was named; use --account{choices}")


def _is_account_proven_absent(context: RequestContext) -> bool:
    """Tell whether the request's account is neither stored nor loaded, although other accounts could be read."""
    account_key = context.complaint.account
    is_unknown = context.cluster.account(account_key) is None and not context.live.in_effect(account_key)
    return is_unknown and bool(context.cluster.accounts)


def _has_account_expired(context: RequestContext) -> bool:
    """Tell whether the stored JWT of the request's account has expired."""
    account = context.cluster.account(context.complaint.account)
    if account is None or not account.token.expires_at:
        return False
    return account.token.expires_at <= context.cluster.observed_at


def _unknown_account(context: RequestContext) -> Note:
    """Return the fault that no node has the account, with the most similar keys or names."""
    key_or_name = context.complaint.account
    cluster = context.cluster
    unread_nodes = gap_notes((node.name, node.accounts) for node in cluster.nodes if not node.is_down)
    no_node = "No node that was read" if unread_nodes else "No node"
    candidates = [other.key if is_account_key(key_or_name) else other.name for other in cluster.accounts]
    fix = "Check the name. If the account is new, push its JWT (`nsc push`)"
    return fault_note(f"{no_node} has an account {key_or_name}", fix, suggest_names(key_or_name, candidates))


def _account_on_nodes(context: RequestContext) -> Iterator[Note]:
    """Yield a note for each running node: the account has expired there, is known there, or was not seen there."""
    name = context.account_name()
    loaded_state_by_node = context.live.in_effect(context.complaint.account)
    for node in context.cluster.nodes:
        if node.is_down:
            continue
        state = loaded_state_by_node.get(node.name)
        yield _loaded_account_note(name, state, node.name) if state else _unloaded_account_note(context, node)


def _loaded_account_note(name: str, state: AccountState, node: str) -> Note:
    """Return a note on an account that the server of a node has loaded, from the ``state`` that it reports."""
    if state.expired:
        return fault_note(f"Account {name} has expired or was deleted", "Reissue and push its JWT", node=node)
    if state.jetstream_enabled:
        return Note(f"{name} is known, with JetStream", node)
    return Note(f"{name} is known", node)


def _unloaded_account_note(context: RequestContext, node: Node) -> Note:
    """Return a note on the request's account for a node whose server does not report it as loaded.

    The node still knows the account if it stores the account's JWT, or has accepted the doctor's login to it.
    """
    name = context.account_name()
    has_logged_in = context.live.logins.get(node.name, NOT_TRIED).is_passed
    if context.complaint.account in items_of(node.accounts) or has_logged_in:
        return Note(f"{name} is known", node.name)
    if isinstance(node.accounts, Missing):
        return unseen_note(node.accounts, node.name)
    return unseen_note(f"JWT of {name}", node.name)


def _judge_jetstream_access(context: RequestContext) -> Iterator[Note]:
    """Yield why the account may not use JetStream, or else notes on whether it has room for another message.

    Yield nothing if the request does not use JetStream and its error does not come from a stream.
    """
    complaint = context.complaint
    cluster = context.cluster
    stored_account = cluster.account(complaint.account)
    if not _uses_jetstream(context):
        if context.error.first_link == "stream":
            yield from account_storage.judge_storage(context)
        return

    if complaint.account == system_account(cluster):
        title = f"{context.account_name()} is the system account, which has no JetStream"
        yield fault_note(title, "Use a user of another account")
    elif stored_account and stored_account.token.grants_jetstream is False:
        yield from context.finding_notes("AC004")  # the check for an account without JetStream
        fix = "Set storage limits in its JWT (`nsc edit account --js-disk-storage`), and push it"
        detail = "It has neither limits.disk_storage nor limits.mem_storage."
        yield fault_note(f"The JWT of account {context.account_name()} does not allow JetStream", fix, detail)
    elif account_storage.lacks_jetstream(context):
        # a server has just refused JetStream, although no stored JWT is known to forbid it
        fix = "Set storage limits in its JWT (`nsc edit account --js-disk-storage`), and push it to all servers"
        detail = "The server's JWT of it has no disk_storage or mem_storage. Retries help only if a newer one comes."
        yield fault_note(f"JetStream is not enabled for account {context.account_name()}", fix, detail)
    else:
        yield from account_storage.judge_storage(context)


def _uses_jetstream(context: RequestContext) -> bool:
    """Tell whether the request names a stream or a JetStream subject, or has an error like "JetStream not enabled".

    Such an error lists check AC004, which reports an account without JetStream.
    """
    complaint = context.complaint
    return bool(complaint.stream) or complaint.subject.startswith("$JS.") or "AC004" in context.error.checks


def login_link(context: RequestContext) -> Iterator[Note]:
    """Yield notes on the doctor's own logins to the account, and on the recently refused logins of its clients."""
    live = context.live
    addresses = [node.client_url for node in context.cluster.nodes if isinstance(node.greeting, Seen)]
    has_reached_no_server = context.error.links == ("servers", "login")
    if addresses and has_reached_no_server:
        # the address in the client may be wrong
        yield Note(f"the client ports respond at {first_few(filter(None, addresses), 3)}")

    for node, attempt in live.logins.items():
        yield from _judge_own_login(context, node, attempt)
    yield from _refused_client_logins(context)
    if live.logins:
        yield from _untried_logins(context)
    else:
        yield unseen_note(NO_USER)


def _refused_client_logins(context: RequestContext) -> Iterator[Note]:
    """Yield a cause for each login of a client that a server has recently refused.

    Such a cause is certain only if the user's error is about a login, and no user was given with ``--as``. With such a
    user, the doctor's own login decides, so a past refusal is only a possible cause.
    """
    is_sure = context.error.first_link == "login" and not context.live.user
    for node, peer, user in recently_disconnected(context):
        if peer.is_refused and user:
            yield _refused_user_note(context, user, node, f"The server refused {peer.label}.", is_sure=is_sure)
    for node, peer, fault in refused_invalid_jwts(context):
        title = f"The user JWT of {peer.label} is not valid"
        yield fault_note(title, "Reissue the user", f"{capitalised(fault)}.", node, is_sure=is_sure)

    # The user's error is about a login, so a refused user that belongs to no known account may have been meant for the
    # named account. That is a guess, so the latest such refusal is only a possible cause.
    if context.complaint.account and is_sure:
        # the last refused user that belongs to no known account may have been meant for this one
        for node, peer, user in islice(refused_users_without_account(context), 1):
            yield _refused_user_note(context, user, node, f"The server refused {peer.label}.", is_sure=False)


def _judge_own_login(context: RequestContext, node: str, attempt: ProbeStep) -> Iterator[Note]:
    """Yield the result of the doctor's attempt to log in to one node, with the cause if it failed.

    The cases: the login worked, hit a limit of the user or account, was refused, failed through a fault of the server,
    or proved nothing, as a timeout does.
    """
    user = context.live.user
    failure = attempt.failure
    if failure is None or _is_missing_permission(failure):
        name = user.name if user else "a user of the account"
        yield Note(f"{name} can log in", node)
    elif limit_error := _limit_error(failure):
        title = f"A login gets the error {failure.detail}"
        yield fault_note(title, limit_error.advice, f"Usual cause: {limit_error.cause}.", node)
    elif failure.reason is Reason.CREDENTIALS_REFUSED and user:
        yield from _explain_refused_credentials(context, user, node)
    elif attempt.is_fault and failure.reason is not Reason.TIMED_OUT:
        yield from _findings_that_prevent_logins(context)
        yield fault_note(f"A login fails: {failure.why}", "Check the log of this node", node=node)
    else:
        yield unseen_note(failure, node)


def _limit_error(failure: Missing) -> KnownError | None:
    """Return the known error behind a failed login, if it is about a limit of the user or the account."""
    return known_error(failure.detail) if is_limit_of_user(failure.detail) else None


def _is_missing_permission(failure: Missing) -> bool:
    """Tell whether an attempt failed for lack of a permission, which a server checks only after a successful login."""
    limit_error = _limit_error(failure)
    return failure.reason is Reason.NOT_ALLOWED or (limit_error is not None and limit_error.links == ("permission",))


def _findings_that_prevent_logins(context: RequestContext) -> Iterator[Note]:
    """Yield the findings of a server at its limit, different identities, an expired certificate or a stalled server."""
    yield from context.finding_notes("SV006", only_errors=True)
    yield from context.finding_notes("ID001", "ID004", "ID007")
    yield from context.finding_notes("SV003", only_errors=True)
    yield from context.finding_notes("SV009")


def _explain_refused_credentials(context: RequestContext, user: Jwt, node: str) -> Iterator[Note]:
    """Yield the causes for which a node has refused the doctor's login with the credentials of ``--as``.

    A restriction, such as one to some addresses, can exclude the doctor and admit the client. For a user with such a
    restriction, the refusal is a certain cause only if the client's own error is about its login too.
    """
    # the checks for nodes with different identities, and for a wrong resolver
    yield from context.finding_notes("ID001", "ID004", "ID007", "CF004")
    account_claims = context.live.claims.get(context.complaint.account, {})
    rights = rights_of(user, account_claims)
    is_restricted = any(rights.get(claim) for claim in ("src", "times", "allowed_connection_types", "proxy_required"))
    is_sure = context.error.first_link == "login" or not is_restricted
    detail = "The doctor tried to log in over TCP, from this machine."
    yield _refused_user_note(context, user, node, detail, is_sure=is_sure)


def _untried_logins(context: RequestContext) -> Iterator[Note]:
    """Yield a note for each node whose list of closed connections is unknown, or on which no login was tried.

    That list would show the refused logins of other clients.
    """
    yield from unchecked_gaps(context.live.closed.items())
    for node in context.cluster.nodes:
        if not node.is_down and node.name not in context.live.logins:
            yield unchecked_note("no login was tried, because the account may be near its connection limit", node.name)


def _refused_user_note(context: RequestContext, user: Jwt, node: str, detail: str, *, is_sure: bool) -> Note:
    """Return the most certain reason why a node has refused a user.

    With ``is_sure`` the note fails the login link; otherwise it is only a possible cause.
    """
    claims = context.live.claims.get(context.complaint.account, {})
    reason = next(refusal_reasons(context.cluster, user, claims, context.cluster.observed_at))
    return fault_note(reason.title, reason.fix, f"{reason.setting} {detail}".strip(), node, is_sure=is_sure)


def client_link(context: RequestContext) -> Iterator[Note]:
    """Yield the findings about clients, the account's recently disconnected clients, and its connected ones."""
    yield from context.link_notes("client")
    yield from _disconnection_notes(context)
    yield from _connection_notes(context)


def _disconnection_notes(context: RequestContext) -> Iterator[Note]:
    """Yield a note for each recently disconnected client: a possible cause if the doctor has advice for the reason."""
    for node, peer, _ in recently_disconnected(context):
        title = f"{node} has disconnected {peer.label}: {peer.reason}"
        error = known_error(peer.reason)
        if error and error.advice:
            yield possible_cause(title, error.advice, f"{error.cause}.")
        else:
            yield Note(title)


def _connection_notes(context: RequestContext) -> Iterator[Note]:
    """Yield which lists of clients are missing, and then which clients of the account are connected.

    That no client is connected is stated only if every server has listed its clients.
    """
    live = context.live
    # ``live.clients`` has the response of each node; it is empty if the servers were not asked
    if live.clients:
        yield from gap_notes(live.clients.items())
    elif context.complaint.account:
        yield unseen_note(live.lacking)
    yield from unchecked_gaps(live.closed.items())
    if client_labels := dict.fromkeys(peer.label for _, peer in clients_in(live.clients)):
        yield Note(f"connected: {first_few(client_labels, 3)}")
    elif live.clients and not gap_notes(live.clients.items()):
        yield Note("no client of the account is connected")
