"""Asks each server what is in effect for one request. No request here changes or delivers anything."""

from __future__ import annotations

import asyncio
import re
import time
from collections.abc import Awaitable, Iterable, Iterator, Mapping
from contextlib import AsyncExitStack, suppress
from itertools import islice
from typing import Final, TypeVar

import msgspec
from msgspec.structs import replace

from symphony_doctor.changes.node_shell import NodeFailed
from symphony_doctor.changes.repair_access import repair_access_of
from symphony_doctor.changes.repair_options import RepairOptions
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
from symphony_doctor.model.subjects import covers, overlap
from symphony_doctor.probe.client import Client, StepError
from symphony_doctor.probe.login import Logins
from symphony_doctor.sources.nats.closed import FIRST_PAGE
from symphony_doctor.sources.nats.credentials import Credentials, sign_in
from symphony_doctor.sources.nats.own_users import LIFETIME, READ_SUBJECTS, USER_INFO
from symphony_doctor.sources.request import Request
from symphony_doctor.why.complaint import Complaint
from symphony_doctor.why.responses import (
    ROUTE,
    AccountState,
    AccountUsage,
    ByNode,
    ConsumerState,
    Event,
    Hop,
    LiveEvidence,
    Response,
    answered,
    parsed,
    subscriptions_in,
)
from symphony_doctor.why.stored_inquiry import StoredInquiry
from symphony_doctor.why.stream_reader import READ_REQUESTS
from symphony_doctor.why.users import permissions_in, rights_of, user_in

T = TypeVar("T")

NO_USER: Final = Missing.of(Reason.NOT_GIVEN, detail="credentials of the user; use --as CREDS")
_ACCOUNT_INFO: Final = "$JS.API.INFO"
_NOT_ENABLED_FOR_ACCOUNT: Final = 10039
_LOADING: Final = 1.0
_MAX_HOPS = 8
_MAX_CLIENTS = 200


class Inquiry:
    """The requests about one complaint. Responses are added to ``live``; ``stack`` closes the connections."""

    def __init__(self, request: Request, cluster: Cluster, live: LiveEvidence, stack: AsyncExitStack) -> None:
        self._request = request
        self._cluster = cluster
        self._live = live
        self._stack = stack
        self._access = repair_access_of(request, RepairOptions(), cluster)
        self._nodes = [node for node in cluster.nodes if not node.is_down]
        self._system: dict[str, Client] = {}
        self._timed_out: dict[str, Missing] = {}

    @property
    def live(self) -> LiveEvidence:
        """Return the responses so far."""
        return self._live

    @property
    def cluster(self) -> Cluster:
        """Return the cluster as it was observed before the requests."""
        return self._cluster

    async def follow(self, complaint: Complaint, given: Credentials | None) -> None:
        """Read the state of the account and the way of the subject. Then act as the ``given`` user, or an own one."""
        live = self._live
        account = complaint.account
        await self.log_in_to_system()
        closed = self.ask_each_server("CONNZ", state=1, sort="stop", limit=FIRST_PAGE, auth=True)
        live.closed, _ = await asyncio.gather(closed, self._account(account))
        if account:
            live.clients = await self.ask_each_server("CONNZ", acc=account, sort="subs", limit=_MAX_CLIENTS, auth=True)
        can_trace = given or self._access.has_key(account, self._cluster)
        subject = complaint.traced_subject(self._cluster) if can_trace else complaint.subject
        is_traceable = bool(subject) and await self._follow_subject(account, subject)
        listing = f"$JS.API.CONSUMER.LIST.{complaint.stream}"
        clients = await self._as_user(
            account, given, [_ACCOUNT_INFO, *[listing] * bool(complaint.stream), *[subject] * is_traceable]
        )
        if clients and self._may_have_meta_leader():
            live.usage = await _usage(next(iter(clients.values())))
        if is_traceable:
            live.traces = await _each({node: _trace(client, subject) for node, client in clients.items()})
        await StoredInquiry(complaint, self._cluster, self._reading_client).read(
            live, next(iter(clients.values()), None)
        )
        if self._cluster.stream(account, complaint.stream) is not None:
            await self._read_consumers(complaint, listing, clients)

    def _may_have_meta_leader(self) -> bool:
        """Tell whether a request to the JetStream API is worth its wait: without a leader, it times out."""
        if views := [view for node in self._nodes if (view := meta_view(node))]:
            return any(view.leader for view in views)
        return all(isinstance(listing.streams, Seen) for listing in self._cluster.listings)

    async def _read_consumers(self, complaint: Complaint, listing: str, clients: dict[str, Client]) -> None:
        live = self._live
        account = complaint.account
        if self._system:
            if not any(each.account == account for each in reported_consumers(*self._nodes)) and not complaint.consumer:
                return
            live.consumers = await self._consumers(account, complaint.stream)
            for each in items_of(live.consumers):
                if each.name == complaint.consumer and (target := each.config.get("deliver_subject")):
                    live.readers = await self.ask_each_server(
                        "CONNZ", acc=account, filter_subject=target, limit=_MAX_CLIENTS
                    )
        elif clients and isinstance(found := await _call(next(iter(clients.values())), listing), Seen):
            every = found.value.consumers
            if isinstance(every, tuple) and not found.value.error:
                leaderless = [ConsumerState(name, is_of_follower=True) for name in found.value.missing or ()]
                listed = [*every, *leaderless]
                rest = Missing.of(Reason.NOT_READ, "the list of consumers", "has further pages")
                live.consumers = Seen(listed, "CONSUMER.LIST", rest if len(listed) < found.value.total else None)

    async def log_in_to_system(self, seconds: float = 0.0) -> None:
        """Log in to the system account on each node, if that is possible. ``seconds`` extend the login."""
        if system := await self.user_of(system_account(self._cluster) or "", READ_SUBJECTS, (), seconds):
            _, self._system = await self.log_in(system, (it for it in self._nodes if isinstance(it.server, Seen)))

    async def user_of(
        self, account: str, publish: Iterable[str], subscribe: Iterable[str] = (), seconds: float = 0.0
    ) -> Credentials | None:
        """Return the credentials that were given for an account, else a user that is made from a seed."""
        refused = {each.source for each in self._cluster.access if each.failure}
        if (given := self._access.given.get(account)) and given.label not in refused:
            return given
        with suppress(RepairRefused):
            seed = await self._access.signer(account, self._cluster)
            inbox = new_inbox()
            rights = (*publish, f"{inbox}.>"), (f"{inbox}.>", *subscribe)
            made = make_user(account, seed, *rights, time.time(), LIFETIME + seconds)
            return Credentials(made=made, label="symphony.config", inbox_prefix=inbox)
        return None

    async def log_in(self, user: Credentials, nodes: Iterable[Node]) -> tuple[dict[str, ProbeStep], dict[str, Client]]:
        """Return the result of a login to each node, and the clients that are logged in."""
        logins = Logins(self._cluster, user, self._access.tls, self._access.pods, self._request.seconds, self._stack)
        found = await asyncio.gather(*map(logins.to_node, nodes))
        return {it.name: it.login for it, _ in found}, {it.name: client for it, client in found if client}

    async def _reading_client(self, account: str) -> Client | Missing:
        """Log in to one node with the doctor's own access to an account."""
        user = await self.user_of(account, (USER_INFO, *READ_REQUESTS))
        failure = NO_USER
        if user is None:
            return failure
        for node in self._nodes:
            logins, clients = await self.log_in(user, (node,))
            if node.name in clients:
                return clients[node.name]
            failure = logins[node.name].failure or failure
        return failure

    async def _as_user(self, account: str, given: Credentials | None, subjects: list[str]) -> dict[str, Client]:
        live = self._live
        owner = self._cluster.account(account)
        if given is not None and (user := user_in(sign_in(given)["user_jwt_cb"]().decode())):
            live.user, live.permissions = user, permissions_in(rights_of(user, live.claims.get(account, {})))
            given = replace(given, permissions=live.permissions or Permissions())
        if (acting := given or await self.user_of(account, (USER_INFO, *READ_REQUESTS, *subjects))) is None:
            return {}
        # near the limit, simultaneous logins would make the servers disconnect clients
        used = sum(each.client_connections for each in live.in_effect(account).values())
        limit = owner.token.max_connections if owner else 0
        has_room = limit < 0 or (bool(self._system) and used + len(self._nodes) < limit)
        live.logins, clients = await self.log_in(acting, self._nodes if has_room else self._nodes[:1])
        if clients and (refusing := [it for it in self._nodes if live.logins.get(it.name, NOT_TRIED).is_fault]):
            # a server can refuse a valid user while it first loads the account
            await asyncio.sleep(_LOADING)
            logins, more = await self.log_in(acting, refusing)
            live.logins = live.logins | logins
            clients = clients | more
        if given is not None and clients:
            live.permissions = next(iter(clients.values())).permissions
        elif account not in live.claims:
            live.permissions = None  # the account can dictate others
        return clients

    async def ask_each_server(self, endpoint: str, **options: object) -> ByNode:
        """Return the response of each server to a request of the system account, such as SUBSZ."""

        async def ask(node: Node) -> Evidence[Response]:
            context = self._system.get(node.name) or next(iter(self._system.values()), None)
            if isinstance(node.server, Missing):
                return node.server
            if context is None or node.name in self._timed_out:
                return self._timed_out.get(node.name, self._live.lacking)
            if (key := str(options.get("acc", ""))) and node.name not in self._live.in_effect(key):
                # it has no clients there, and CONNZ would make the server fetch and load it
                return self._live.accounts[key][node.name]
            found = await _call(context, f"$SYS.REQ.SERVER.{node.server.value.server_id}.{endpoint}", **options)
            if isinstance(found, Missing) and found.reason is Reason.TIMED_OUT:
                self._timed_out[node.name] = found
            if isinstance(found, Seen) and found.value.error and endpoint != "ACCOUNTZ":
                return Missing.of(Reason.UNEXPECTED_RESPONSE, endpoint, str(found.value.error.get("description")))
            return found

        return await _each({node.name: ask(node) for node in self._nodes})

    async def _account(self, key: str) -> list[AccountState]:
        """Read an account once. Return it as the servers have it in effect, else as its JWT declares it."""
        live = self._live
        if key and key not in live.accounts:
            live.accounts[key] = await self.ask_each_server("ACCOUNTZ", account=key)
            texts = [each.jwt.encode() for each in live.in_effect(key).values()]
            with suppress(NodeFailed):
                texts = texts or await self._access.account_files(
                    key, self._cluster.nodes if is_account_key(key) else ()
                )
            if not any(texts) and self._system and self._cluster.account(key):
                with suppress(StepError):
                    lookup = f"$SYS.REQ.ACCOUNT.{key}.CLAIMS.LOOKUP"
                    texts = [(await next(iter(self._system.values())).request(lookup)).data]
            if found := max(trusted_jwts(texts, key, operator_keys(self._cluster)), key=issued_at, default=None):
                live.claims[key] = claims_of(found).get("nats") or {}
        return [*live.in_effect(key).values()] or [*filter(None, [live.declared(key)])]

    async def _follow_subject(self, account: str, subject: str) -> bool:
        """Follow mappings and imports. Tell whether the whole way is known and leads to no API of the servers."""
        live = self._live
        states = await self._account(account)
        mapped = ((source, it.subject) for each in states for source, some in each.mappings.items() for it in some)
        first = dict.fromkeys(_renamed(subject, *each) for each in mapped if covers(each[0], subject)) or [subject]
        context = [(account, each) for each in first]
        is_known = True
        for key, name in islice(context, _MAX_HOPS):
            states = await self._account(key)
            is_known &= bool(states)
            subscriptions = await self.ask_each_server("SUBSZ", subscriptions=True, account=key, test=_literal(name))
            options = {"acc": key, "filter_subject": name} if key else {}
            clients = await self.ask_each_server("CONNZ", auth=True, limit=_MAX_CLIENTS, **options)
            live.hops.append(Hop(key, name, subscriptions, clients))
            context.extend(each for each in dict.fromkeys(_imported(states, name)) if each not in context)
        if not subscriptions_in(live.hops[-1].subscriptions):
            live.elsewhere = await self.ask_each_server("SUBSZ", subscriptions=True, test=_literal(subject))
            live.nearby = await self.ask_each_server("SUBSZ", subscriptions=True, account=context[-1][0], limit=10_000)
            for key in sorted({each.account for _, each in subscriptions_in(live.elsewhere)})[:_MAX_HOPS]:
                await self._account(key)
        names = (subject, *(name for _, name in context))
        is_plain = all(each == _literal(each) and not re.match(r"\$(?!KV\.|O\.)|_R_\.", each) for each in names)
        return is_known and is_plain and len(context) <= _MAX_HOPS

    async def _consumers(self, account: str, stream: str) -> Evidence[list[ConsumerState]]:
        responses = await self.ask_each_server(
            "JSZ", account=account, accounts=True, streams=True, consumer=True, config=True
        )
        found: dict[str, ConsumerState] = {}
        for node, response in answered(responses):
            streams = (it for each in response.account_details for it in each.stream_detail if it.name == stream)
            for consumer in (it for each in streams for it in each.consumer_detail):
                # only the leader has true counts
                is_led = consumer.cluster.get("leader") == node_of(self._cluster, node).peer_name
                if is_led or consumer.name not in found:
                    found[consumer.name] = replace(consumer, is_of_follower=not is_led and bool(consumer.cluster))
        return Seen([*found.values()], "JSZ", next((it for it in responses.values() if isinstance(it, Missing)), None))


def _imported(states: Iterable[AccountState], subject: str) -> Iterator[tuple[str, str]]:
    for each in (it for state in states for it in state.imports):
        if each.type == "service" and not each.invalid and overlap(each.local, subject):
            remote = each.subject if each.local_subject else each.to or each.subject
            yield each.account, _renamed(subject, each.local, remote)


def _renamed(subject: str, source: str, destination: str) -> str:
    """Apply a mapping. A function other than ``wildcard`` leaves a wildcard."""
    tokens = subject.split(".")
    pattern = source.split(".")
    values = [token for token, each in zip(tokens, pattern, strict=False) if each == "*"]
    numbered = {str(at): each for at, each in enumerate(values, 1)}
    in_order = iter(values)

    def value(match: re.Match[str]) -> str:
        if match[0] == ">":
            return ".".join(tokens[len(pattern) - 1 :]) or ">"
        return next(in_order, "*") if match[0] == "*" else numbered.get(match[1] or match[2], "*")

    return re.sub(r"\$(\d+)|\{\{ *[wW]ildcard *\( *(\d+) *\) *\}\}|\{\{.*?\}\}|\*|>$", value, destination)


def _literal(subject: str) -> str:
    return re.sub(r"[*>\s]", "x", subject)


async def _each(work: Mapping[str, Awaitable[T]]) -> dict[str, T]:
    return dict(zip(work, await asyncio.gather(*work.values()), strict=True))


async def _call(client: Client, subject: str, /, **options: object) -> Evidence[Response]:
    try:
        response = parsed((await client.request(subject, msgspec.json.encode(options))).data, Response)
    except StepError as error:
        return error.failure
    if response is None:
        return Missing.of(Reason.UNEXPECTED_RESPONSE, subject.rpartition(".")[2], "an unexpected response")
    return Seen(response.data or response, subject)


async def _usage(client: Client) -> Evidence[AccountUsage]:
    try:
        usage = parsed((await client.request(_ACCOUNT_INFO)).data, AccountUsage)
    except StepError as error:
        return error.failure
    if usage is not None and usage.error.get("err_code") == _NOT_ENABLED_FOR_ACCOUNT:
        return Missing.of(Reason.ACCOUNT_LIMIT, _ACCOUNT_INFO, "JetStream is not enabled")
    if usage is None or usage.error:
        return Missing.of(Reason.UNEXPECTED_RESPONSE, _ACCOUNT_INFO, "no limits")
    return Seen(usage, _ACCOUNT_INFO)


async def _trace(client: Client, subject: str) -> Evidence[list[Event]]:
    reports: list[Response] = []

    def is_complete(data: bytes) -> bool:
        reports.append(parsed(data, Response) or Response())
        # the report of the first server can come last; it is the one that a client has entered
        is_entered = any(it.type == "in" and not it.kind for each in reports for it in each.events)
        return is_entered and len(reports) > sum(each.hops for each in reports)

    try:
        await client.trace(subject, is_complete)
    except StepError as error:
        return error.failure
    events = [it for each in reports for it in each.events]
    # an older server, or a limit of the user, ends a trace early
    if end := next((it.error for it in events if it.error and (it.type == "in" or it.kind == ROUTE)), ""):
        return Missing.of(Reason.NOT_READ, "the message trace", f"has ended: {end}")
    return Seen(events, "message trace")
