"""The users whose clients are on the path of a request, from `--as` and from the connections of the servers."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from datetime import UTC, datetime
from enum import Enum, auto
from typing import Final

from msgspec import Struct

from symphony_doctor.diagnosis.why.context import RECENT_SECONDS, RequestContext
from symphony_doctor.diagnosis.why.responses import ConnectedClient, clients_in
from symphony_doctor.diagnosis.why.users import invalid_user_in, user_in
from symphony_doctor.formats.nats.jwt import Jwt

_NEVER: Final = datetime.fromtimestamp(0, UTC)
_NORMAL_CLOSE_REASONS: Final = frozenset({"", "Client Closed", "Read Error", "Write Error", "Server Shutdown"})


class Involvement(Enum):
    """How well the evidence shows that a user, a consumer or another owner of settings is part of the request."""

    CERTAIN = auto()
    LIKELY = auto()
    UNKNOWN = auto()


class KnownUser(Struct, frozen=True):
    """A user with the JWT of its latest connection. ``peer`` is that connection, if a server remembers one."""

    jwt: Jwt
    account: str
    involvement: Involvement
    peer: ConnectedClient | None = None
    is_subscriber: bool = False

    @property
    def name(self) -> str:
        """Return its name, or else its key."""
        return self.jwt.name or self.jwt.subject


def known_users(context: RequestContext) -> list[KnownUser]:
    """Return the users that may be involved in the request, each with the certainty of that.

    The user of ``--as`` is certain, and comes first. The others have recently connected to an account on the request's
    path. Such a user is likely to be involved if it subscribes to the request's subject, if it is the only user of its
    account, or if a server has ended its latest connection for a fault.
    """
    given_user = context.live.user
    subscriber_jwts = _subscriber_jwts(context)
    connections = _latest_connections(context)
    user_count_by_account = Counter(account_of(user) for _, user in connections)

    users = []
    if given_user is not None:
        given_peer = _connection_of(given_user, connections)
        users.append(KnownUser(given_user, context.complaint.account, Involvement.CERTAIN, given_peer))
    for peer, user in connections:
        is_subscriber = peer.jwt in subscriber_jwts
        if _is_ruled_out_by_given_user(context, user, is_subscriber=is_subscriber):
            continue
        is_only_user = user_count_by_account[account_of(user)] == 1
        is_likely = is_subscriber or is_only_user or was_ended_for_fault(peer)
        involvement = Involvement.LIKELY if is_likely else Involvement.UNKNOWN
        users.append(KnownUser(user, account_of(user), involvement, peer, is_subscriber))
    return users


def _subscriber_jwts(context: RequestContext) -> set[str]:
    """Return the JWTs of the clients that subscribe to the request's subject, in any account on its path."""
    jwts: set[str] = set()
    for hop in context.live.hops:
        jwts.update(peer.jwt for _, peer in clients_in(hop.clients))
    return jwts


def _connection_of(wanted: Jwt, connections: list[tuple[ConnectedClient, Jwt]]) -> ConnectedClient | None:
    """Return the first of the ``connections`` whose user has the same public key as ``wanted``, or ``None``."""
    return next((peer for peer, user in connections if user.subject == wanted.subject), None)


def _is_ruled_out_by_given_user(context: RequestContext, user: Jwt, *, is_subscriber: bool) -> bool:
    """Tell whether a connected user needs no entry of its own, because ``--as`` has named the sender.

    If the sender is known, another user of the same account matters only as a subscriber of the request's subject.
    """
    sender = context.live.user
    if sender is None or account_of(user) != context.complaint.account:
        return False
    return not is_subscriber or user == sender


def _latest_connections(context: RequestContext) -> list[tuple[ConnectedClient, Jwt]]:
    """Return the latest open or recently closed connection of each user, with the user's decoded JWT.

    Only the users of the accounts that the request reaches count. They are told apart and sorted by account and name.
    """
    accounts_on_path = {context.complaint.account, *(hop.account for hop in context.live.hops)}
    connection_by_user = {}
    # oldest first, so that a later connection of a user replaces an earlier one
    for peer in _latest_of_each_jwt(_open_and_recent_connections(context)):
        user = user_in(peer.jwt)
        if user is not None and account_of(user) in accounts_on_path:
            user_name = user.name or user.subject
            connection_by_user[account_of(user), user_name] = peer, user
    return [connection_by_user[account_and_name] for account_and_name in sorted(connection_by_user)]


def _open_and_recent_connections(context: RequestContext) -> list[ConnectedClient]:
    """Return the recently closed client connections, and all open ones that were read for the request."""
    live = context.live
    peers = [peer for _, peer in clients_in(live.closed) if _is_recent(context, peer)]
    for responses in (live.clients, live.exporter_clients, *(hop.clients for hop in live.hops)):
        peers += [peer for _, peer in clients_in(responses)]
    return peers


def _latest_of_each_jwt(peers: list[ConnectedClient]) -> list[ConnectedClient]:
    """Return the latest connection that was made with each JWT, the oldest of these first.

    Decoding a JWT verifies its signature, which is slow, so each should be decoded only once.
    """
    oldest_first = sorted(peers, key=lambda peer: peer.start.timestamp() if peer.start else 0.0)
    latest_by_jwt = {peer.jwt: peer for peer in oldest_first}
    return [peer for peer in oldest_first if latest_by_jwt[peer.jwt] is peer]


def account_of(user: Jwt) -> str:
    """Return the key of the account that the JWT of a user names."""
    return user.issuer_account or user.issuer


def was_ended_for_fault(peer: ConnectedClient) -> bool:
    """Tell whether a server has closed a connection, and not the client or the network."""
    return peer.reason not in _NORMAL_CLOSE_REASONS


def _is_recent(context: RequestContext, peer: ConnectedClient) -> bool:
    return peer.stop is not None and context.cluster.observed_at - peer.stop.timestamp() < RECENT_SECONDS


def recently_disconnected(context: RequestContext) -> Iterator[tuple[str, ConnectedClient, Jwt | None]]:
    """Yield the node, the client and the user of each connection that a server has recently ended for a fault.

    If the complaint names an account, or ``--as`` a user, only their connections count. The yielded user is ``None`` if
    the client had no valid JWT.
    """
    given_user = context.live.user
    for node, peer in clients_in(context.live.closed):
        if _is_health_check(peer) or not was_ended_for_fault(peer) or not _is_recent(context, peer):
            continue
        user = user_in(peer.jwt)
        is_of_user = given_user is None or given_user == user
        if _fits_account_of_complaint(context, user) and is_of_user:
            yield node, peer, user


def _is_health_check(peer: ConnectedClient) -> bool:
    """Tell whether a connection has sent neither a name nor a JWT, like that of a check of the port."""
    return not peer.name and not peer.jwt


def _fits_account_of_complaint(context: RequestContext, user: Jwt | None) -> bool:
    """Tell whether a user belongs to the account of the complaint. Anybody does if the complaint names none.

    A faulty JWT can name a wrong account, so the account whose key has signed it counts too.
    """
    account = context.complaint.account
    if not account:
        return True
    return user is not None and (account == account_of(user) or account in _signing_accounts(context, user))


def _signing_accounts(context: RequestContext, user: Jwt) -> list[str]:
    """Return the accounts that have the key which has signed a user."""
    accounts = context.cluster.accounts
    return [account.key for account in accounts if user.issuer in {account.key, *account.token.signing_keys}]


def refused_users_without_account(context: RequestContext) -> Iterator[tuple[str, ConnectedClient, Jwt]]:
    """Yield the node, the client and the user of each recently refused login whose user belongs to no known account.

    The latest refusal comes first. Yield nothing if no account was read, because all users would then seem unknown.
    """
    refusals = [(node, peer) for node, peer in clients_in(context.live.closed) if peer.is_refused]
    refusals.sort(key=_closed_at, reverse=True)
    for node, peer in refusals:
        if not (_is_recent(context, peer) and context.cluster.accounts):
            continue
        user = user_in(peer.jwt)
        if user and not _signing_accounts(context, user) and context.cluster.account(account_of(user)) is None:
            yield node, peer, user


def _closed_at(node_and_peer: tuple[str, ConnectedClient]) -> datetime:
    _, peer = node_and_peer
    return peer.stop or _NEVER


def refused_invalid_jwts(context: RequestContext) -> Iterator[tuple[str, ConnectedClient, str]]:
    """Yield node, client and fault of each recent refused login with an invalid JWT that names the account."""
    for node, peer in clients_in(context.live.closed):
        if peer.is_refused and _is_recent(context, peer) and (invalid := invalid_user_in(peer.jwt)):
            account, fault = invalid
            if context.complaint.account in {"", account}:
                yield node, peer, fault
