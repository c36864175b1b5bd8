"""The users whose clients are on the path of a request, from `--as` and from the connections of the servers."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from datetime import UTC, datetime
from enum import Enum, auto
from typing import Final

from msgspec import Struct

from symphony_doctor.formats.nats.jwt import Jwt
from symphony_doctor.why.context import RECENT_SECONDS, RequestContext
from symphony_doctor.why.responses import Peer, clients_in
from symphony_doctor.why.users import invalid_user_in, user_in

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
    peer: Peer | None = None
    is_subscriber: bool = False

    @property
    def name(self) -> str:
        """Return its name, or else its key."""
        return self.jwt.name or self.jwt.subject


def known_users(context: RequestContext) -> list[KnownUser]:
    """Return the user of `--as`, the subscribers of the request, and the recent users of the accounts on its path.

    A user that was only seen is likely to be involved if it subscribes, if it is the only user of its account, or if a
    server has ended its latest connection for a fault.
    """
    live = context.live
    account = context.complaint.account
    subscriber_jwts: set[str] = set()
    for hop in live.hops:
        subscriber_jwts.update(peer.jwt for _, peer in clients_in(hop.clients))
    latest = _latest_connections(context)
    users_by_account = Counter(account_of(jwt) for _, jwt in latest)
    users = []
    if live.user is not None:
        peers = [peer for peer, jwt in latest if jwt.subject == live.user.subject]
        users.append(KnownUser(live.user, account, Involvement.CERTAIN, peers[0] if peers else None))
    for peer, jwt in latest:
        is_subscriber = peer.jwt in subscriber_jwts
        is_replaced_by_given = live.user is not None and account_of(jwt) == account
        if is_replaced_by_given and (not is_subscriber or jwt == live.user):
            continue
        is_alone = users_by_account[account_of(jwt)] == 1
        is_likely = is_subscriber or is_alone or was_ended_for_fault(peer)
        involvement = Involvement.LIKELY if is_likely else Involvement.UNKNOWN
        users.append(KnownUser(jwt, account_of(jwt), involvement, peer, is_subscriber))
    return users


def _latest_connections(context: RequestContext) -> list[tuple[Peer, Jwt]]:
    """Return the latest open or recently closed connection of each user of the accounts on the path, by its name."""
    live = context.live
    accounts = {context.complaint.account, *(hop.account for hop in live.hops)}
    peers = [peer for _, peer in clients_in(live.closed) if _is_recent(context, peer)]
    for responses in (live.clients, live.exporter_clients, *(hop.clients for hop in live.hops)):
        peers += [peer for _, peer in clients_in(responses)]
    peers.sort(key=lambda peer: peer.start.timestamp() if peer.start else 0.0)
    # a JWT is decoded once, because that verifies its signature
    latest_by_text = {peer.jwt: peer for peer in peers}
    latest = {}
    for peer in filter(lambda peer: latest_by_text[peer.jwt] is peer, peers):
        jwt = user_in(peer.jwt)
        if jwt is not None and account_of(jwt) in accounts:
            latest[account_of(jwt), jwt.name or jwt.subject] = peer, jwt
    return [latest[key] for key in sorted(latest)]


def account_of(user: Jwt) -> str:
    """Return the key of the account that the JWT of a user names."""
    return user.issuer_account or user.issuer


def was_ended_for_fault(peer: Peer) -> bool:
    """Tell whether a server has closed a connection, and not the client or the network."""
    return peer.reason not in _NORMAL_CLOSE_REASONS


def _is_recent(context: RequestContext, peer: Peer) -> bool:
    return peer.stop is not None and context.cluster.observed_at - peer.stop.timestamp() < RECENT_SECONDS


def recently_disconnected(context: RequestContext) -> Iterator[tuple[str, Peer, Jwt | None]]:
    """Yield node, client and user of each connection that a server has recently ended for a fault.

    If the complaint names an account or a user, only their connections count.
    """
    for node, peer in clients_in(context.live.closed):
        is_health_check = not peer.name and not peer.jwt
        if is_health_check or not was_ended_for_fault(peer) or not _is_recent(context, peer):
            continue
        user = user_in(peer.jwt)
        is_of_account = context.complaint.account in {"", account_of(user) if user else None}
        if user is not None and not is_of_account:
            is_of_account = context.complaint.account in _signing_accounts(context, user)
        is_of_user = context.live.user is None or context.live.user == user
        if is_of_account and is_of_user:
            yield node, peer, user


def _signing_accounts(context: RequestContext, user: Jwt) -> list[str]:
    """Return the accounts that have the key which has signed a user."""
    accounts = context.cluster.accounts
    return [account.key for account in accounts if user.issuer in {account.key, *account.token.signing_keys}]


def refused_strangers(context: RequestContext) -> Iterator[tuple[str, Peer, Jwt]]:
    """Yield node, client and user of each recent refused login of a user that belongs to no account, the last first."""
    refusals = [(node, peer) for node, peer in clients_in(context.live.closed) if peer.is_refused]
    refusals.sort(key=lambda node_and_peer: node_and_peer[1].stop or _NEVER, reverse=True)
    for node, peer in refusals:
        user = user_in(peer.jwt) if _is_recent(context, peer) and context.cluster.accounts else None
        if user and not _signing_accounts(context, user) and context.cluster.account(account_of(user)) is None:
            yield node, peer, user


def refused_invalid_jwts(context: RequestContext) -> Iterator[tuple[str, Peer, str]]:
    """Yield node, client and fault of each recent refused login with an invalid JWT that names the account."""
    for node, peer in clients_in(context.live.closed):
        if peer.is_refused and _is_recent(context, peer) and (invalid := invalid_user_in(peer.jwt)):
            account, fault = invalid
            if context.complaint.account in {"", account}:
                yield node, peer, fault
