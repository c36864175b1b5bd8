"""Asks each server for the state that concerns one request. Nothing is changed, and no message is delivered."""

from __future__ import annotations

import asyncio
import re
import time
from collections.abc import Awaitable, Iterable, Mapping
from contextlib import AsyncExitStack, suppress
from itertools import islice
from typing import Final, TypeVar

import msgspec
from msgspec.structs import replace

from symphony_doctor.changes.nodes.shell import NodeFailed
from symphony_doctor.changes.session.repair_access import repair_access_of
from symphony_doctor.changes.session.repair_options import RepairOptions
from symphony_doctor.diagnosis.probe.client import Client, StepError
from symphony_doctor.diagnosis.probe.login import Logins
from symphony_doctor.diagnosis.why.complaint import Complaint
from symphony_doctor.diagnosis.why.library_read import send_reads
from symphony_doctor.diagnosis.why.operations import ACCOUNT_INFO, NOT_ENABLED_FOR_ACCOUNT
from symphony_doctor.diagnosis.why.paths import import_targets, mapped_subjects, origins_of
from symphony_doctor.diagnosis.why.responses import (
    CLIENT,
    ROUTE,
    AccountState,
    ByNode,
    ConsumerState,
    Event,
    Hop,
    ImportOrExport,
    LiveEvidence,
    Response,
    answered,
    decode_or_none,
    subscriptions_in,
)
from symphony_doctor.diagnosis.why.stored_inquiry import StoredInquiry
from symphony_doctor.diagnosis.why.stream_reader import READ_REQUESTS
from symphony_doctor.diagnosis.why.users import permissions_in, rights_of, user_in
from symphony_doctor.formats.nats.api_responses import AccountUsage
from symphony_doctor.formats.nats.jwt_change import claims_of, issued_at, trusted_jwts
from symphony_doctor.formats.nats.permissions import Permissions
from symphony_doctor.formats.nats.seeds import make_user, new_inbox
from symphony_doctor.model.action import RepairRefused
from symphony_doctor.model.cluster import Cluster, Node
from symphony_doctor.model.evidence import Evidence, Missing, Reason, Seen
from symphony_doctor.model.keys import operator_keys, system_account
from symphony_doctor.model.lookup import items_of, meta_view, node_of, reported_consumers
from symphony_doctor.model.names import is_account_key
from symphony_doctor.model.probe import NOT_TRIED, ProbeStep
from symphony_doctor.model.subjects import any_overlap
from symphony_doctor.sources.nats.closed import FIRST_PAGE
from symphony_doctor.sources.nats.credentials import Credentials, sign_in
from symphony_doctor.sources.nats.own_users import LIFETIME, READ_SUBJECTS, USER_INFO
from symphony_doctor.sources.request import Request

T = TypeVar("T")

NO_USER: Final = Missing.of(Reason.NOT_GIVEN, detail="credentials of the user; use --as CREDS")
_LOADING: Final = 1.0
"""Seconds in which a server loads an account."""
_MAX_HOPS = 8
_MAX_CLIENTS = 200


class RequestInquiry:
    """The requests about one complaint. Responses are added to ``live``; ``stack`` closes the connections."""

    def __init__(self, request: Request, cluster: Cluster, live: LiveEvidence, stack: AsyncExitStack) -> None:
        """Prepare to ask the servers of an observed cluster.

        ``request`` has the doctor's options for access and timeouts. Responses are added to ``live``, and ``stack``
        closes the connections.
        """
        self._request = request
        self._cluster = cluster
        self._live = live
        self._stack = stack
        self._access = repair_access_of(request, RepairOptions(), cluster)
        """the credentials, signing seeds and TLS settings for logins; nothing is repaired"""
        self._nodes = [node for node in cluster.nodes if not node.is_down]
        """the nodes to ask"""
        self._system_clients: dict[str, Client] = {}
        """the connection of the system account, by node name"""
        self._timed_out: dict[str, Missing] = {}
        """the first timeout by node name; such a node is not asked again"""

    @property
    def live(self) -> LiveEvidence:
        """Return the responses so far."""
        return self._live

    @property
    def cluster(self) -> Cluster:
        """Return the cluster as it was observed before the requests."""
        return self._cluster

    @property
    def system_client(self) -> Client | None:
        """Return a connection of the system account, if ``log_in_to_system`` has made one."""
        return _first_client(self._system_clients)

    async def follow(self, complaint: Complaint, given: Credentials | None) -> None:
        """Collect in ``live`` the evidence about a complaint that the diagnosis lacks.

        First the system account reads the connections, the accounts and the subscriptions on the request's path. Then
        the doctor logs in to the complaint's account, as the ``given`` user of ``--as`` or else with its own access.
        There it sends harmless reads and traces a message. Last it reads the stored data and the consumers.
        """
        live = self._live
        account = complaint.account
        await self.log_in_to_system()
        await self._read_connections(account)

        subject = self._subject_to_follow(complaint, given)
        is_traceable = False
        if subject:
            is_traceable = await self._follow_subject(account, subject)
        await self._read_exporters(complaint)

        consumer_list_subject = f"$JS.API.CONSUMER.LIST.{complaint.stream}"
        publish_permissions = [ACCOUNT_INFO]
        if complaint.stream:
            publish_permissions += (consumer_list_subject, f"$JS.API.CONSUMER.INFO.{complaint.stream}.*")
        if is_traceable:
            publish_permissions.append(subject)
        clients_by_node = await self._log_in_as_user(account, given, publish_permissions)
        user_client = _first_client(clients_by_node)
        # without a meta leader, requests to the JetStream API would only time out
        if user_client and self._may_have_meta_leader():
            live.usage = await _read_usage(user_client)
            await send_reads(user_client, complaint, self._cluster, live)
        if is_traceable:
            traces_by_node = {node: _trace(client, subject) for node, client in clients_by_node.items()}
            live.traces = await _gather_by_node(traces_by_node)

        # the named key or object, and the contents of a full stream
        await StoredInquiry(complaint, self._cluster, self._reading_client).read(live, user_client)
        await self._read_consumers(complaint, user_client, consumer_list_subject)

    def _subject_to_follow(self, complaint: Complaint, given: Credentials | None) -> str:
        """Return the complaint's subject. If it has none, a sample subject of its stream can stand in for a trace.

        A trace needs a login to the account, so without ``given`` credentials or a key there is no such substitute.
        """
        can_log_in = given or self._access.has_key(complaint.account, self._cluster)
        return complaint.traced_subject(self._cluster) if can_log_in else complaint.subject

    async def _read_consumers(
        self, complaint: Complaint, user_client: Client | None, consumer_list_subject: str
    ) -> None:
        """Read the consumers of the complaint's stream through the system account, or else as the account's user."""
        if self._cluster.stream(complaint.account, complaint.stream) is None:
            return  # only a known stream can be asked for its consumers
        if self._system_clients:
            await self._read_consumers_as_system(complaint)
        elif user_client:
            await self._read_consumers_as_user(user_client, consumer_list_subject)

    async def _read_connections(self, account: str) -> None:
        """Record the last closed connections of all accounts, and the state and the open connections of ``account``."""
        live = self._live
        # state=1 selects the closed connections
        read_closed = self.ask_each_server("CONNZ", state=1, sort="stop", limit=FIRST_PAGE, auth=True)
        live.closed, _ = await asyncio.gather(read_closed, self._read_account(account))
        if account:
            live.clients = await self.ask_each_server("CONNZ", acc=account, sort="subs", limit=_MAX_CLIENTS, auth=True)

    def _may_have_meta_leader(self) -> bool:
        """Tell whether the meta group may have a leader. Without one, a request to the JetStream API times out."""
        views = [view for view in map(meta_view, self._nodes) if view]
        if views:
            return any(view.leader for view in views)
        # no server has reported on the meta group, but a list of streams succeeds only with a leader
        return all(isinstance(listing.streams, Seen) for listing in self._cluster.listings)

    async def _read_consumers_as_system(self, complaint: Complaint) -> None:
        """Record in ``live`` the consumers of the complaint's stream, through the system account.

        If the complaint names a push consumer, also record the clients that subscribe to its deliver subject.
        Nothing is requested if the account has no consumer and none is named, except after ``--listen``.
        """
        live = self._live
        account = complaint.account
        has_consumers = any(consumer.account == account for consumer in reported_consumers(*self._nodes))
        # after --listen, a declaration is compared with the stream's configuration, which this request returns too
        if not (has_consumers or complaint.consumer or live.listened):
            return
        live.consumers = await self._consumers_from_jsz(account, complaint.stream)
        for consumer in items_of(live.consumers):
            deliver_subject = consumer.config.get("deliver_subject")
            if consumer.name == complaint.consumer and deliver_subject:
                live.readers = await self.ask_each_server(
                    "CONNZ", acc=account, filter_subject=deliver_subject, limit=_MAX_CLIENTS
                )

    async def _read_consumers_as_user(self, client: Client, subject: str) -> None:
        """Record in ``live`` the first page of a stream's consumers. ``subject`` is that of the CONSUMER.LIST request.

        If the request fails, nothing is recorded, so the consumers stay unknown.
        """
        response = await _call(client, subject)
        if isinstance(response, Missing):
            return
        page = response.value
        # the type also allows a number, which ``consumers`` is in a JSZ response
        if page.error or not isinstance(page.consumers, tuple):
            return
        # ``missing`` names the consumers whose leader did not respond, so their counts are unknown
        leaderless = [ConsumerState(name, is_of_follower=True) for name in page.missing or ()]
        consumers = [*page.consumers, *leaderless]
        lacking = None
        if len(consumers) < page.total:
            lacking = Missing.of(Reason.NOT_READ, "the list of consumers", "has further pages")
        self._live.consumers = Seen(consumers, "CONSUMER.LIST", lacking)

    async def log_in_to_system(self, extra_seconds: float = 0.0, subscribe: Iterable[str] = ()) -> None:
        """Log in to the system account on each responding node, if that is possible, and keep the connections.

        If the doctor makes a user for this, that stays valid for ``extra_seconds`` longer than usual, and may
        ``subscribe`` to some subjects.
        """
        account = system_account(self._cluster) or ""
        user = await self.user_of(account, READ_SUBJECTS, subscribe, extra_seconds)
        if user:
            nodes = [node for node in self._nodes if isinstance(node.server, Seen)]
            _, self._system_clients = await self.log_in(user, nodes)

    async def user_of(
        self, account: str, publish: Iterable[str], subscribe: Iterable[str] = (), extra_seconds: float = 0.0
    ) -> Credentials | None:
        """Return credentials with which the doctor can log in to an account; ``None`` if it has no access.

        Credentials that were given for the account are preferred, unless they have failed in the diagnosis.
        Otherwise a seed of the account signs a short-lived user, which may use only its inbox and the subjects in
        ``publish`` and ``subscribe``. ``extra_seconds`` extend the lifetime of that user.
        """
        failed_sources = {access.source for access in self._cluster.access if access.failure}
        given = self._access.given.get(account)
        if given and given.label not in failed_sources:
            return given
        with suppress(RepairRefused):
            seed = await self._access.signer(account, self._cluster)
            inbox = new_inbox()
            user = make_user(
                account,
                seed,
                publish=(*publish, f"{inbox}.>"),
                subscribe=(f"{inbox}.>", *subscribe),
                now=time.time(),
                lifetime=LIFETIME + extra_seconds,
            )
            return Credentials(made=user, label="symphony.config", inbox_prefix=inbox)
        return None

    async def log_in(self, user: Credentials, nodes: Iterable[Node]) -> tuple[dict[str, ProbeStep], dict[str, Client]]:
        """Log in to the nodes concurrently. Return the results and the logged-in clients, both by node name."""
        logins = Logins(self._cluster, user, self._access.tls, self._access.pods, self._request.seconds, self._stack)
        attempts = await asyncio.gather(*map(logins.to_node, nodes))
        results = {attempt.name: attempt.login for attempt, _ in attempts}
        clients = {attempt.name: client for attempt, client in attempts if client}
        return results, clients

    async def log_in_to_first(self, user: Credentials, nodes: Iterable[Node]) -> Client | Missing:
        """Try the nodes in turn. Return a client of the first that accepts the user, or else the last failure."""
        failure = NO_USER
        for node in nodes:
            logins, clients = await self.log_in(user, (node,))
            if node.name in clients:
                return clients[node.name]
            failure = logins[node.name].failure or failure
        return failure

    async def _reading_client(self, account: str) -> Client | Missing:
        """Log in to one node with the doctor's own access to an account, in order to read its streams."""
        user = await self.user_of(account, (USER_INFO, *READ_REQUESTS))
        if user is None:
            return NO_USER
        return await self.log_in_to_first(user, self._nodes)

    async def _log_in_as_user(self, account: str, given: Credentials | None, publish: list[str]) -> dict[str, Client]:
        """Log in as the ``given`` user of ``--as``, else with the doctor's own access. Return the clients by node.

        ``publish`` has further subjects to allow if the doctor makes a user. The permissions of a given user are
        recorded in ``live``: first those in its JWT, which the server's report replaces after a successful login.
        """
        live = self._live
        credentials: Credentials | None
        if given is not None:
            credentials = self._record_user(account, given)
        else:
            credentials = await self.user_of(account, (USER_INFO, *READ_REQUESTS, *publish))
        if credentials is None:
            return {}

        clients = await self._try_logins(account, credentials)
        client = _first_client(clients)
        is_account_jwt_known = account in live.claims
        if given is not None and client:
            live.permissions = client.permissions
        elif not is_account_jwt_known:
            # the account's JWT can override the permissions in the user's JWT, so these are unknown
            live.permissions = None
        return clients

    async def with_permissions(self, account: str, credentials: Credentials) -> Credentials:
        """Return the credentials of a user with the permissions that it has by its JWT and that of its account."""
        await self._read_account(account)
        credentials = self._record_user(account, credentials)
        self._live.accounts.pop(account, None)  # so that ``follow`` reads its later state
        return credentials

    def _record_user(self, account: str, credentials: Credentials) -> Credentials:
        """Record the JWT and the permissions of a user in ``live``. Return its credentials with these permissions."""
        live = self._live
        read_jwt = sign_in(credentials)["user_jwt_cb"]
        user = user_in(read_jwt().decode())
        if user is None:
            return credentials
        live.permissions = permissions_in(rights_of(user, live.claims.get(account, {})))
        live.user = user
        return replace(credentials, permissions=live.permissions or Permissions())

    async def _try_logins(self, account: str, user: Credentials) -> dict[str, Client]:
        """Log in to all nodes, or to one if connections may be scarce. Record the results, and return the clients.

        If only some nodes refuse the login, these are tried once more.
        """
        live = self._live
        # near the limit, simultaneous logins would make the servers disconnect clients
        nodes = self._nodes if self._has_room_for_logins(account) else self._nodes[:1]
        live.logins, clients = await self.log_in(user, nodes)
        refusing_nodes = [node for node in self._nodes if live.logins.get(node.name, NOT_TRIED).is_fault]
        if clients and refusing_nodes:
            # a server can refuse a valid user while it first loads the account
            await asyncio.sleep(_LOADING)
            retried_logins, further_clients = await self.log_in(user, refusing_nodes)
            live.logins.update(retried_logins)
            clients.update(further_clients)
        return clients

    def _has_room_for_logins(self, account_key: str) -> bool:
        """Tell whether an account is known to stay below its connection limit with one more login on each node."""
        account = self._cluster.account(account_key)
        if account is None:
            return False
        limit = account.token.max_connections
        if limit < 0:
            return True
        if not self._system_clients:
            return False  # only the system account can count the connections
        return self._live.connection_count(account_key) + len(self._nodes) < limit

    async def ask_each_server(self, endpoint: str, **options: object) -> ByNode:
        """Return the response of each server to a request of the system account, such as SUBSZ."""
        return await _gather_by_node({node.name: self._ask_server(node, endpoint, options) for node in self._nodes})

    async def _ask_server(self, node: Node, endpoint: str, options: Mapping[str, object]) -> Evidence[Response]:
        """Send a monitoring request, such as CONNZ, to one server through the system account.

        Return the response, or the reason why there is none. Any connection of the system account can carry the
        request, but the one to that server is preferred. A server that has timed out is not asked again.
        """
        if isinstance(node.server, Missing):
            return node.server
        if node.name in self._timed_out:
            return self._timed_out[node.name]
        client = self._system_clients.get(node.name) or _first_client(self._system_clients)
        if client is None:
            # the reason why the doctor has no login
            return self._live.lacking
        account = str(options.get("acc", ""))
        if account and node.name not in self._live.in_effect(account):
            # This server has not loaded the account, and a request with the option ``acc`` would make it do so.
            # Such an account has no clients anyway. So return the server's earlier response about the account,
            # which lists no clients either, or has the reason why that request failed.
            return self._live.accounts[account][node.name]
        subject = f"$SYS.REQ.SERVER.{node.server.value.server_id}.{endpoint}"
        return self._evaluate_response(node, endpoint, await _call(client, subject, **options))

    def _evaluate_response(self, node: Node, endpoint: str, response: Evidence[Response]) -> Evidence[Response]:
        """Return a server's response to a monitoring request, or a failure if it has an error. Remember a timeout."""
        if isinstance(response, Missing) and response.reason is Reason.TIMED_OUT:
            self._timed_out[node.name] = response
        # ACCOUNTZ returns an error for an account that is merely not loaded
        if isinstance(response, Seen) and response.value.error and endpoint != "ACCOUNTZ":
            return Missing.of(Reason.UNEXPECTED_RESPONSE, endpoint, response.value.error.description)
        return response

    async def _read_account(self, account_key: str) -> None:
        """Record the state of an account on each server, and the claims of its newest trusted JWT. Do so only once."""
        live = self._live
        if not account_key or account_key in live.accounts:
            return
        live.accounts[account_key] = await self.ask_each_server("ACCOUNTZ", account=account_key)
        jwts = await self._account_jwts(account_key)
        newest = max(trusted_jwts(jwts, account_key, operator_keys(self._cluster)), key=issued_at, default=None)
        if newest:
            validity = {"exp": newest.expires_at, "nbf": newest.not_before}
            live.claims[account_key] = (claims_of(newest).get("nats") or {}) | validity

    async def _read_exporters(self, complaint: Complaint) -> None:
        """Read the accounts from which the complaint's account imports something that the request needs.

        Following the subject reaches only the accounts whose import is in effect. This also reads the exporter of a
        broken import.
        """
        exporters = list(dict.fromkeys(share.account for share in self._relevant_imports(complaint)))
        for exporter in exporters[:_MAX_HOPS]:
            await self._read_account(exporter)

    def _relevant_imports(self, complaint: Complaint) -> list[ImportOrExport]:
        """Return the imports in the JWT of the complaint's account that overlap the request's subject.

        If the complaint's stream copies from another account, return all imports. Those of the consumer API come
        first, because a mirror or a source needs that API.
        """
        declared = self._live.declared(complaint.account) or AccountState()
        origins = origins_of(self._cluster.stream(complaint.account, complaint.stream))
        if any(origin.api_prefix for origin in origins):
            return sorted(declared.imports, key=lambda share: "CONSUMER" not in share.subject)
        subjects = [hop.subject for hop in self._live.hops if hop.account == complaint.account]
        return [share for share in declared.imports if any_overlap((share.local,), subjects)]

    async def _account_jwts(self, account_key: str) -> list[bytes]:
        """Return the JWTs of an account from the first source that has one; empty if none has.

        The sources: the servers that have loaded the account, the account's files on the nodes, and a lookup request
        through the system account.
        """
        jwts = [state.jwt.encode() for state in self._live.in_effect(account_key).values()]
        if not jwts:
            # an account that was not found still has its name in place of a key, and so has no file
            nodes = self._cluster.nodes if is_account_key(account_key) else ()
            with suppress(NodeFailed):
                jwts = await self._access.account_files(account_key, nodes)
        if any(jwts):
            return jwts
        client = _first_client(self._system_clients)
        if client and self._cluster.account(account_key):
            with suppress(StepError):
                reply = await client.request(f"$SYS.REQ.ACCOUNT.{account_key}.CLAIMS.LOOKUP")
                return [reply.data]
        return jwts

    async def _follow_subject(self, account: str, subject: str) -> bool:
        """Follow a subject through mappings and service imports, and return whether it is safe to trace.

        Each hop, which is an account and the subject that the message has there, is recorded in ``live.hops`` with its
        subscribers. If the last hop has none, the subscriptions that the client may have meant are read too.

        A trace is safe if all hops are known, and none has a wildcard or leads to an API of the servers.
        """
        live = self._live
        await self._read_account(account)
        path = [(account, mapped) for mapped in mapped_subjects(live.account_states(account), subject)]
        are_accounts_known = await self._walk_imports(path)
        if not subscriptions_in(live.hops[-1].subscriptions):
            last_account, _ = path[-1]
            await self._look_for_intended_subscribers(account, last_account, subject)

        are_subjects_plain = _is_plain(subject) and all(_is_plain(hop_subject) for _, hop_subject in path)
        is_path_complete = are_accounts_known and len(path) <= _MAX_HOPS
        return is_path_complete and are_subjects_plain

    async def _walk_imports(self, path: list[tuple[str, str]]) -> bool:
        """Read each hop of ``path``, an account and a subject, and append the hops to which its service imports lead.

        The appended hops are visited too, up to a limit. Return whether a server has reported each visited account.
        """
        live = self._live
        are_accounts_known = True
        for hop_account, hop_subject in islice(path, _MAX_HOPS):
            await self._read_account(hop_account)
            states = live.account_states(hop_account)
            if not states:
                are_accounts_known = False
            hop = await self._read_hop(hop_account, hop_subject)
            live.hops.append(hop)
            for target in import_targets(states, hop_subject):
                if target not in path:
                    path.append(target)
        return are_accounts_known

    async def _look_for_intended_subscribers(self, sending_account: str, last_account: str, subject: str) -> None:
        """Read the subscriptions that a client may have meant, in the account where its message found no subscriber.

        If the message got there through an import, read the connections of that account too.
        """
        await self._read_other_subscriptions(last_account, subject)
        if last_account != sending_account:
            self._live.exporter_clients = await self.ask_each_server(
                "CONNZ", acc=last_account, limit=_MAX_CLIENTS, auth=True
            )

    async def _read_hop(self, account: str, subject: str) -> Hop:
        """Read the subscriptions to a subject and their clients. Without an account, the clients are not filtered."""
        subscriptions = await self.ask_each_server(
            "SUBSZ", subscriptions=True, account=account, test=_without_wildcards(subject)
        )
        filters = {"acc": account, "filter_subject": subject} if account else {}
        clients = await self.ask_each_server("CONNZ", auth=True, limit=_MAX_CLIENTS, **filters)
        return Hop(account, subject, subscriptions, clients)

    async def _read_other_subscriptions(self, account: str, subject: str) -> None:
        """Read the subscriptions that a client may have meant: this subject in any account, and any in this account."""
        live = self._live
        live.elsewhere = await self.ask_each_server("SUBSZ", subscriptions=True, test=_without_wildcards(subject))
        live.nearby = await self.ask_each_server("SUBSZ", subscriptions=True, account=account, limit=10_000)
        subscribing_accounts = {subscription.account for _, subscription in subscriptions_in(live.elsewhere)}
        for key in sorted(subscribing_accounts)[:_MAX_HOPS]:
            await self._read_account(key)

    async def _consumers_from_jsz(self, account: str, stream: str) -> Evidence[list[ConsumerState]]:
        """Ask each server for the consumers of a stream, and return one report for each consumer.

        The report of a consumer's leader is preferred, because only that has true counts. If a server fails to
        respond, the result is marked as incomplete. The responses include the stream's configuration, which is
        recorded in ``live``.
        """
        responses = await self.ask_each_server(
            "JSZ", account=account, accounts=True, streams=True, consumer=True, config=True
        )
        consumers_by_name: dict[str, ConsumerState] = {}
        for node, response in answered(responses):
            details = _stream_details(response, stream)
            self._live.stream_config = details.config or self._live.stream_config
            for consumer in details.consumer_detail:
                is_leader = consumer.leader == node_of(self._cluster, node).peer_name
                if is_leader or consumer.name not in consumers_by_name:
                    # a consumer without ``cluster`` is not replicated, so its only report has true counts
                    is_follower = consumer.cluster is not None and not is_leader
                    consumers_by_name[consumer.name] = replace(consumer, is_of_follower=is_follower)
        failures = [response for response in responses.values() if isinstance(response, Missing)]
        return Seen(list(consumers_by_name.values()), "JSZ", lacking=failures[0] if failures else None)


def _first_client(clients: Mapping[str, Client]) -> Client | None:
    return next(iter(clients.values()), None)


def _stream_details(jsz: Response, stream_name: str) -> Response:
    """Return the part of a JSZ response about one stream; empty if the server does not have it."""
    for account in jsz.account_details:
        for stream in account.stream_detail:
            if stream.name == stream_name:
                return stream
    return Response()


def _is_plain(subject: str) -> bool:
    """Tell whether a subject has no wildcard, and is neither an API of the servers nor the reply to an import."""
    # any $ subject except those of buckets ($KV, $O), and the reply prefix of imports (_R_)
    is_reserved = re.match(r"\$(?!KV\.|O\.)|_R_\.", subject)
    return subject == _without_wildcards(subject) and not is_reserved


def _without_wildcards(subject: str) -> str:
    """Return a literal subject that a pattern matches: each wildcard or space becomes ``x``."""
    return re.sub(r"[*>\s]", "x", subject)


async def _gather_by_node(requests: Mapping[str, Awaitable[T]]) -> dict[str, T]:
    """Await the requests concurrently, and return their results under the same keys."""
    results = await asyncio.gather(*requests.values())
    return dict(zip(requests, results, strict=True))


async def _call(client: Client, subject: str, /, **options: object) -> Evidence[Response]:
    """Send the options as a JSON request. Return the response without its envelope, or the reason for a failure."""
    try:
        reply = await client.request(subject, msgspec.json.encode(options))
        response = decode_or_none(reply.data, Response)
    except StepError as error:
        return error.failure
    if response is None:
        return Missing.of(Reason.UNEXPECTED_RESPONSE, subject.rpartition(".")[2], "an unexpected response")
    return Seen(response.data or response, subject)


async def _read_usage(client: Client) -> Evidence[AccountUsage]:
    """Request the JetStream usage and limits of a client's account."""
    try:
        reply = await client.request(ACCOUNT_INFO)
        usage = decode_or_none(reply.data, AccountUsage)
    except StepError as error:
        return error.failure
    if usage is not None and usage.error and usage.error.err_code == NOT_ENABLED_FOR_ACCOUNT:
        return Missing.of(Reason.ACCOUNT_LIMIT, ACCOUNT_INFO, "JetStream is not enabled")
    if usage is None or usage.error:
        return Missing.of(Reason.UNEXPECTED_RESPONSE, ACCOUNT_INFO, "no limits")
    return Seen(usage, ACCOUNT_INFO)


async def _trace(client: Client, subject: str) -> Evidence[list[Event]]:
    """Trace a message on a subject without delivering it, and return its steps on all servers.

    Return the reason instead if the request fails, or if a server has ended the trace early.
    """
    reports: list[Response] = []
    events: list[Event] = []

    def add_report(data: bytes) -> bool:
        """Keep the trace report of one server, and return whether all servers have reported."""
        new_report = decode_or_none(data, Response) or Response()
        reports.append(new_report)
        events.extend(new_report.events)
        # the report of the first server, which got the message from the client, can come last
        has_first_server = any(event.type == "in" and event.kind == CLIENT for event in events)
        # ``hops`` is the number of servers to which the reporting server has forwarded the message. Each of them
        # reports too, so the total number of reports is the sum of all hops plus one for the first server.
        return has_first_server and len(reports) > sum(report.hops for report in reports)

    try:
        await client.trace(subject, add_report)
    except StepError as error:
        return error.failure
    if reason := _why_trace_ended_early(events):
        return Missing.of(Reason.NOT_READ, "the message trace", f"has ended: {reason}")
    return Seen(events, "message trace")


def _why_trace_ended_early(events: list[Event]) -> str:
    """Return the first error with which a server refused a traced message, or did not route it; else an empty string.

    That happens with an older server, or because of a limit of the user.
    """
    for event in events:
        if event.error and (event.type == "in" or event.kind == ROUTE):
            return event.error
    return ""
