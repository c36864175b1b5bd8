"""The links of a request's subject: imports and subscribers."""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator
from typing import NamedTuple

from symphony_doctor.diagnosis.why.complaint import Complaint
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
from symphony_doctor.diagnosis.why.existence import gaps_in_streams, is_proven_unsubscribed, unanswered_streams
from symphony_doctor.diagnosis.why.library_read import DOMAIN_FIX
from symphony_doctor.diagnosis.why.permission_link import denying_setting
from symphony_doctor.diagnosis.why.responses import (
    CLIENT,
    ROUTE,
    AccountState,
    ConnectedClient,
    Event,
    Hop,
    ImportOrExport,
    LiveEvidence,
    Subscription,
    clients_in,
    subscriptions_in,
)
from symphony_doctor.diagnosis.why.sharing import imports_for, judge_imports, nearest_import, similarity
from symphony_doctor.diagnosis.why.users import permissions_in, rights_of, user_in
from symphony_doctor.formats.nats.jwt import Jwt
from symphony_doctor.model.accounts import Account
from symphony_doctor.model.evidence import Seen
from symphony_doctor.model.jetstream import Stream
from symphony_doctor.model.subjects import overlap, own_subjects
from symphony_doctor.model.words import first_few, plural


def import_link(context: RequestContext) -> Iterator[Note]:
    """Yield notes on whether the imports of the request's subject are in effect on each node.

    The request is followed through each account that it reaches. Without a subject, all imports of the complaint's
    account are judged.
    """
    complaint = context.complaint
    hops = context.live.hops
    if complaint.stream and not complaint.subject:
        return  # a request to a stream of the own account needs no import
    # unless a server shows the account's imports in effect, repeat the broken imports that the diagnosis has found
    yield from _stored_import_findings(context)
    # a hop is a subject in one account that the request reaches; the first one is the subject after any mapping
    if hops and hops[0].subject != complaint.subject:
        yield Note(f"the account maps {complaint.subject} to {hops[0].subject}")
    for account, subject in _accounts_on_path(context):
        if import_notes := list(judge_imports(context, account, subject)):
            yield from import_notes
        elif account == complaint.account:
            yield from _judge_missing_import(context, complaint.subject)


def _stored_import_findings(context: RequestContext) -> Iterator[Note]:
    """Yield the broken imports that check AC011 has found, unless a server shows the account's imports in effect.

    Such a finding may be about another subject. So it is only a possible cause if the complaint has a subject or error.
    """
    complaint = context.complaint
    is_account_loaded = complaint.account and context.live.in_effect(complaint.account)
    if not is_account_loaded:
        yield from context.finding_notes("AC011", is_sure=not (complaint.subject or complaint.error))


def _accounts_on_path(context: RequestContext) -> list[tuple[str, str]]:
    """Return each known account that the request reaches, with the subject that the request has there.

    If the request was not followed, that is just the complaint's account, with its subject or else all subjects.
    """
    complaint = context.complaint
    path = [(hop.account, hop.subject) for hop in context.live.hops]
    if not path:
        path = [(complaint.account, complaint.subject or ">")]
    return [(account, subject) for account, subject in path if account]


def _judge_missing_import(context: RequestContext, subject: str) -> Iterator[Note]:
    """Yield a note that the complaint's account has no import of a subject, preceded by the mistakes that explain it.

    The account may import the subject under another local name; that fault is certain if the subject has no
    subscriber. Or another account may export the subject, and the import was forgotten.
    """
    account_name = context.account_name()
    declared = context.live.declared(context.complaint.account) or AccountState()
    has_no_subscriber = all(is_proven_unsubscribed(hop) for hop in context.live.hops)
    for declared_import in declared.imports:
        if overlap(declared_import.subject, subject) and not subject.startswith("$JS."):
            title = (
                f"{account_name} imports {declared_import.subject} "
                f"from {context.account_name(declared_import.account)} as {declared_import.local}"
            )
            detail = nearest_import(context, context.complaint.account, subject, declared_import.type)
            yield fault_note(title, f"Use {declared_import.local}", detail, is_sure=has_no_subscriber)
    yield from _unused_exports(context, subject)
    yield Note(f"{account_name} has no import of {subject}" if subject else f"{account_name} has no import")


def _unused_exports(context: RequestContext, subject: str) -> Iterator[Note]:
    """Yield a possible cause if the account's subscribers have received nothing, and another exports their subject."""
    if context.stream or not _has_only_idle_subscribers(context):
        return
    for account in context.cluster.accounts:
        exported_subject = _stream_export_of(account, subject)
        if exported_subject is not None and account.key != context.complaint.account:
            title = (
                f"Account {account.name} exports {exported_subject}, and {context.account_name()} has no import of it"
            )
            fix = "If the messages come from there, import it"
            yield possible_cause(title, fix, "Its subscribers have received none.")
            return


def _has_only_idle_subscribers(context: RequestContext) -> bool:
    """Tell whether the request's subject has subscribers in its own account, and none has received a message."""
    hops = context.live.hops
    if not hops:
        return False
    subscriptions = [subscription for _, subscription in subscriptions_in(hops[0].subscriptions)]
    return bool(subscriptions) and not any(subscription.msgs for subscription in subscriptions)


def _stream_export_of(account: Account, subject: str) -> str | None:
    """Return the subject of an account's first stream export that overlaps ``subject``; ``None`` if it has none."""
    for share in account.token.shares or ():
        is_export = not share.account  # an import names the account that it comes from
        if is_export and share.type == "stream" and overlap(share.subject, subject):
            return share.subject
    return None


def subscriber_link(context: RequestContext) -> Iterator[Note]:
    """Yield notes on whether a client or a stream receives the request's subject."""
    complaint = context.complaint
    if not complaint.subject:
        if not complaint.stream:
            yield note_that_no("subject was named; use --subject")
        return

    if complaint.stream:
        yield from _judge_receivers_with_stream(context)
    else:
        yield from _judge_receivers(context)


def _judge_receivers_with_stream(context: RequestContext) -> Iterator[Note]:
    """Yield notes on whether anything receives the subject of a complaint that also names a stream.

    A mirror or a stream with sources stores subjects without subscribing to them, so it needs no receiver. If the
    stream may exist unseen, it could be of that kind, so only the gaps in the evidence are yielded.
    """
    stream = context.stream
    is_api_request = context.complaint.subject.startswith("$JS.")
    if not is_api_request:
        if stream is not None and (stream.config.mirror or stream.config.sources):
            return
        if stream is None and (stream_gaps := gaps_in_streams(context)):
            yield from stream_gaps
            return
    # JS027 reports a stream that acknowledges the requests of a service
    yield from context.finding_notes("JS027")
    yield from _judge_receivers(context)


def _judge_receivers(context: RequestContext) -> Iterator[Note]:
    """Yield the clients and streams that receive the request's subject, or the lack of any.

    There are two kinds of evidence: the servers' lists of subscriptions, and a message that was traced from each node.
    A trace is conclusive only if the message has a single hop: it stays in one account, under one subject.
    """
    subscription_gaps = _subscription_gaps(context)
    listed_receivers = list(_all_receivers(context))
    is_single_hop = len(context.live.hops) == 1
    traces = _summarize_traces(context.live)
    conclusive_nodes = traces.delivering_nodes if is_single_hop else set()

    yield from _judge_undelivered_traces(context, traces.events_by_node, conclusive_nodes)
    yield from listed_receivers
    if listed_receivers and not subscription_gaps and not is_single_hop:
        # one destination of a mapping or an import can lack a subscriber although another has one
        yield from _unserved_hops(context)
    # if no receiver is listed, ``_no_receiver`` below decides whether the gaps in the lists matter
    yield from _incomplete_evidence(context.live, traces, subscription_gaps if listed_receivers else ())
    for node in sorted(conclusive_nodes):
        yield Note("a traced message reaches a receiver", node)
    if not conclusive_nodes and not listed_receivers:
        yield from _no_receiver(context, subscription_gaps, is_traced=traces.are_complete and is_single_hop)


class _TraceSummary(NamedTuple):
    """The results of tracing a message from each node."""

    events_by_node: dict[str, list[Event]]
    """the events of each trace that succeeded"""
    are_complete: bool
    """there were traces, and all succeeded"""
    delivering_nodes: set[str]
    """the nodes from which the message reached a receiver"""


def _summarize_traces(live: LiveEvidence) -> _TraceSummary:
    events_by_node = {node: trace.value for node, trace in live.traces.items() if isinstance(trace, Seen)}
    are_complete = bool(events_by_node) and len(events_by_node) == len(live.traces)
    delivering_nodes = {node for node, events in events_by_node.items() if _reaches_receiver(events)}
    return _TraceSummary(events_by_node, are_complete, delivering_nodes)


def _incomplete_evidence(
    live: LiveEvidence, traces: _TraceSummary, subscription_gaps: Iterable[Note]
) -> Iterator[Note]:
    """Yield as unchecked the traces that failed while others worked, and the lists of subscriptions that are missing.

    A missing list does not matter if a traced message has reached a receiver.
    """
    if traces.events_by_node and not traces.are_complete:
        yield from unchecked_gaps(live.traces.items())
    if not traces.delivering_nodes:
        for gap in subscription_gaps:
            yield unchecked_note(gap.text, gap.node)


def _subscription_gaps(context: RequestContext) -> list[Note]:
    """Return the reasons why a subscriber may have been missed: unread subscriptions, clients or account JWTs."""
    live = context.live
    if not live.hops:
        return [unseen_note(live.lacking)]
    notes = []
    for hop in live.hops:
        notes += gap_notes(hop.subscriptions.items())
    for hop in live.hops:
        notes += gap_notes(hop.clients.items())
    unread_accounts = [hop.account for hop in live.hops if hop.account and live.declared(hop.account) is None]
    notes += [
        unseen_note(f"JWT of {context.account_name(account)}, which has its imports") for account in unread_accounts
    ]
    return notes


def _all_receivers(context: RequestContext) -> Iterator[Note]:
    """Yield the streams, clients and stream exports that get the subject, in each account that it reaches (a hop).

    Without hops, the servers were not asked for subscriptions, so no client is known.
    """
    complaint = context.complaint
    for hop in context.live.hops:
        yield from _receiving_streams(context, hop)
        yield from _receiving_clients(context, hop)
    if not context.live.hops:
        for stream in Complaint(account=complaint.account, subject=complaint.subject).streams(context.cluster):
            yield Note(f"stream {stream.name} has this subject")
    yield from _stream_export_notes(context)


def _reaches_receiver(trace: list[Event]) -> bool:
    """Tell whether a trace has a step other than ingress, a subject mapping, a stream export or a route."""
    return any(event.type not in {"in", "sm", "se"} and event.kind != ROUTE for event in trace)


def _unserved_hops(context: RequestContext) -> Iterator[Note]:
    """Yield a possible cause for each hop (an account and a subject that the request reaches) without a subscription.

    Skip an account that no server has loaded, and a subject with ``*``, which can stand for an unknown mapped token.
    """
    for hop in context.live.hops:
        may_be_served = subscriptions_in(hop.subscriptions) or "*" in hop.subject
        if context.live.in_effect(hop.account) and not may_be_served:
            yield _no_subscriber_note(context, hop, is_sure=False)


def _no_receiver(context: RequestContext, subscription_gaps: list[Note], *, is_traced: bool) -> Iterator[Note]:
    """Yield the fault that the subject has no receiver, or the reason why one may have been missed.

    ``subscription_gaps`` are the reasons why the lists of subscriptions are incomplete. ``is_traced`` means that
    conclusive traces have found no receiver either, so that only a stream without a leader leaves a doubt.
    """
    if not is_traced and subscription_gaps:
        yield from subscription_gaps
    elif not is_traced and any(can_leave_cluster(context, hop.account) for hop in context.live.hops):
        yield unseen_note("subscriber in this cluster; leaf nodes and gateways are not examined")
    elif unanswered := unanswered_streams(context):
        yield unseen_note(f"response from {first_few(unanswered, 3)}, which may take the subject")
    else:
        yield _no_subscriber_note(context, context.live.hops[-1], is_sure=True)


def can_leave_cluster(context: RequestContext, account: str) -> bool:
    """Tell whether a message of an account can leave this cluster, through a leaf node or a gateway."""
    if any(state.leafnode_connections for state in context.live.in_effect(account).values()):
        return True
    return any(isinstance(node.server, Seen) and node.server.value.gateways for node in context.cluster.nodes)


def _judge_undelivered_traces(
    context: RequestContext, traces: dict[str, list[Event]], delivering_nodes: set[str]
) -> Iterator[Note]:
    """Yield a cause for each traced message that a server withheld from a client, or that reached no receiver.

    ``traces`` has the steps of a message by the node through which it was sent. ``delivering_nodes`` are the nodes
    through which one arrived. A node fails only if another delivers, because that proves that a subscriber exists.
    """
    for node, events in traces.items():
        for event in events:
            is_egress_to_client = event.type == "eg" and event.kind == CLIENT
            if is_egress_to_client and event.error:
                yield possible_cause(
                    f"The server does not deliver to {event.name}: {event.error}", "Check its permissions"
                )
        if delivering_nodes and node not in delivering_nodes:
            # the checks for missing, unstable and incomplete routes
            yield from context.finding_notes("RT006", "RT010", "RT011")
            title = f"A message on {context.complaint.subject} does not reach its subscriber through {node}"
            fix = f"Check the routes of {node}, and their `permissions` in nats.config"
            yield fault_note(title, fix, f"It does through {first_few(sorted(delivering_nodes), 3)}.")


def _account_suffix(context: RequestContext, hop: Hop) -> str:
    """Return `` in account NAME`` if a hop is outside the account of the complaint; otherwise an empty text."""
    if hop.account == context.complaint.account:
        return ""
    return f" in account {context.account_name(hop.account)}"


def _receiving_streams(context: RequestContext, hop: Hop) -> Iterator[Note]:
    """Yield the streams that take the subject of a hop. For those of another account, yield their findings too."""
    for stream in Complaint(account=hop.account, subject=hop.subject).streams(context.cluster):
        if hop.account != context.complaint.account:
            # the checks for a stream that has no leader, or does not receive one of its subjects
            yield from context.finding_notes(
                "JS004", "JS036", about=Complaint(account=stream.account, stream=stream.name)
            )
        yield Note(f"stream {stream.name}{_account_suffix(context, hop)} has this subject")
        if is_proven_unsubscribed(hop):
            yield unchecked_note(f"no server reports a subscription of {stream.name}")


def _receiving_clients(context: RequestContext, hop: Hop) -> Iterator[Note]:
    """Yield a note for each client that subscribes to the subject of a hop, with any sign that it does not reply.

    A hop is a subject in one account that the request reaches. If the account is known, the servers list only the
    clients that subscribe. Otherwise they list the clients of all accounts, so a client counts only if its
    subscription is listed too.
    """
    account_suffix = _account_suffix(context, hop)
    # a node and a client ID identify a connection
    peer_by_connection = {(node, peer.cid): peer for node, peer in clients_in(hop.clients)}
    subscription_by_connection = {
        (node, subscription.cid): subscription for node, subscription in subscriptions_in(hop.subscriptions)
    }
    for (node, client_id), peer in peer_by_connection.items():
        if (node, client_id) in subscription_by_connection:
            subscription = subscription_by_connection[node, client_id]
        elif hop.account:
            subscription = Subscription(hop.subject)  # it subscribes, although its subscription was not listed
        else:
            continue
        queue = f" in queue group {subscription.qgroup}" if subscription.qgroup else ""
        yield Note(f"{peer.label}{account_suffix} subscribes to {subscription.subject}{queue}", node)
        yield from _reply_faults(context, hop, peer, subscription)

    subscriptions = list(subscription_by_connection.values())
    yield from _summarize_subscriptions(context, hop, subscriptions, has_clients=bool(peer_by_connection))


def _summarize_subscriptions(
    context: RequestContext, hop: Hop, subscriptions: list[Subscription], *, has_clients: bool
) -> Iterator[Note]:
    """Yield that the servers themselves respond to a hop's subject, or, if no account was named, which subscribe."""
    if not has_clients and _is_served_by_servers(context, hop, subscriptions):
        yield Note("the servers respond to it")
    elif not hop.account and subscriptions:
        accounts = {context.account_name(subscription.account) for subscription in subscriptions}
        yield note_that_no(f"account was named; it has subscriptions only in {first_few(sorted(accounts), 3)}")


def _is_served_by_servers(context: RequestContext, hop: Hop, subscriptions: list[Subscription]) -> bool:
    """Tell whether a hop without clients has a ``$`` subject, and one of its subscriptions is not just an import."""
    served_subjects = {subscription.subject for subscription in subscriptions}
    # an import is a subscription of the server too, but it only forwards
    for state in context.live.in_effect(hop.account).values():
        served_subjects -= {share.local for share in state.imports}
    return hop.subject.startswith("$") and bool(served_subjects)


def _reply_faults(
    context: RequestContext, hop: Hop, peer: ConnectedClient, subscription: Subscription
) -> Iterator[Note]:
    """Yield a possible cause if ``peer``, a subscriber in the account of ``hop``, seems not to reply.

    It may lack the permission to reply, or have received messages and sent none. That matters only for a request to a
    service, which is assumed if the complaint has an error and no stream.
    """
    if context.complaint.stream or not context.complaint.error:
        return
    is_imported = hop.account != context.complaint.account
    # when a request crosses an import, the server replaces its reply subject by one that begins with _R_
    reply_prefix = "_R_" if is_imported else "_INBOX"
    sample_reply_subject = f"{reply_prefix}.x.x"
    user = user_in(peer.jwt)
    received_count = subscription.msgs
    sent_count = peer.in_msgs  # the server counts from its own side

    if user and _is_reply_denied(context, hop.account, user, sample_reply_subject):
        title = f"The subscriber {peer.label} may not publish replies to {reply_prefix}.>"
        fix = "Allow responses in the permissions of its user (`nsc edit user --allow-pub-response`)"
        yield possible_cause(title, fix, denying_setting(context, user, "publish", sample_reply_subject))
    elif received_count and not sent_count:
        yield _only_listens_note(context, peer, subscription, is_imported=is_imported)


def _only_listens_note(
    context: RequestContext, peer: ConnectedClient, subscription: Subscription, *, is_imported: bool
) -> Note:
    """Return the possible cause that a subscriber has received requests, and has never sent a message."""
    detail = f"It has received {plural(subscription.msgs, 'message')} on {subscription.subject}, and sent none."
    if not is_imported and not gaps_in_streams(context):
        detail += " No stream takes this subject, so a JetStream publish gets no response either."
    fix = "Check that the service runs and replies. A client that only listens turns 'no responders' into a timeout"
    return possible_cause(f"The subscriber {peer.label} does not reply", fix, detail)


def _is_reply_denied(context: RequestContext, account: str, user: Jwt, reply_subject: str) -> bool:
    """Tell whether a user of an account is known to lack the permission to publish to a reply subject."""
    rights = rights_of(user, context.live.claims.get(account, {}))
    permissions = permissions_in(rights)
    # the claim "resp" allows replies regardless of the publish permissions
    may_always_reply = rights.get("resp") is not None
    return permissions is not None and not may_always_reply and not permissions.publish.permits(reply_subject)


def _stream_export_notes(context: RequestContext) -> list[Note]:
    """Return one note if the account exports the request's subject as a stream; otherwise an empty list.

    The subscribers of such an export are in other accounts, and were not seen. If the client seems to wait for a
    reply, the export is a possible cause, because it carries no replies.
    """
    declared = context.live.declared(context.complaint.account) or AccountState()
    subject = context.complaint.subject
    if not any(export.type == "stream" and overlap(export.subject, subject) for export in declared.exports):
        return []
    # a transient error such as a timeout, without a stream, suggests a request that waits for a reply
    if context.error.is_transient and not context.stream:
        title = f"{subject} leaves {context.account_name()} through a stream export, which carries no replies"
        fix = "For requests, export it as a service from the account that responds, and import it here"
        return [possible_cause(title, fix)]
    return [note_that_no("importing account was named for this stream export; ask again with its --account")]


def _no_subscriber_note(context: RequestContext, hop: Hop, *, is_sure: bool) -> Note:
    """Return the fault that nothing subscribes to a subject that the request reaches (``hop``), and the likely mistake.

    Three mistakes always fail the link: an import of the wrong type, an unknown JetStream domain, and a subscriber
    in another account. Otherwise similar subjects are suggested, and ``is_sure`` decides.
    """
    complaint = context.complaint
    place = f" in account {context.account_name(hop.account)}" if hop.account else ""
    title = f"No client or stream subscribes to {hop.subject}{place}"

    stream_imports = _matching_imports(context.live, complaint.account, complaint.subject, "stream")
    # a service import would have added a second hop
    has_only_stream_import = stream_imports and len(context.live.hops) == 1
    if has_only_stream_import:
        exporter = context.account_name(stream_imports[0].account)
        detail = f"Its import has type = stream, which only carries messages from {exporter} to here."
        return fault_note(title, "Start the subscriber. For requests, export and import a service instead", detail)

    is_api_of_domain = re.match(r"\$JS\.[^.]+\.API\.", hop.subject)
    if is_api_of_domain:
        return fault_note(title, DOMAIN_FIX)

    sentences = [_describe_way_to(context, hop)]
    if other_accounts := first_few(_other_subscribing_accounts(context), 3):
        sentences.append(f"It has a subscriber in account {other_accounts}, and no import leads there.")
        sentences.append(nearest_import(context, complaint.account, hop.subject, "service"))
        fix = "Connect with a user of that account, or export the subject there and import it here"
        return fault_note(title, fix, " ".join(filter(None, sentences)))

    sentences.append(suggest_names(hop.subject, _served_subjects(context, hop), min_similarity=0.4))
    if hop.account == complaint.account and not complaint.stream:
        sentences += _nearest_settings(context, hop.subject)
    fix = "Correct the subject, start the service that responds, or add the subject to a stream"
    return fault_note(title, fix, " ".join(filter(None, sentences)), is_sure=is_sure)


def _describe_way_to(context: RequestContext, hop: Hop) -> str:
    """Describe the import or the mapping through which the client's subject has become that of a hop."""
    complaint = context.complaint
    if hop.account != complaint.account:
        imports = imports_for(context, complaint.account, context.live.hops[0].subject, "service")
        fields = f", by its account and its subject = {imports[0].subject}" if imports else ""
        return f"An import of {context.account_name()} leads {complaint.subject} there{fields}."
    return "" if hop.subject == complaint.subject else f"{context.account_name()} maps {complaint.subject} to it."


def _nearest_settings(context: RequestContext, subject: str) -> Iterator[str]:
    """Yield sentences on the account's import, mapping and stream that come closest to a subject without a receiver."""
    account = context.complaint.account
    declared = context.live.declared(account) or AccountState()
    # imports of APIs such as $JS are not offered as the nearest match
    imports_only_apis = declared.imports and all(share.subject.startswith("$") for share in declared.imports)
    if not imports_only_apis:
        yield nearest_import(context, account, subject, "service")
    is_unmapped = subject == context.complaint.subject
    if declared.mappings and is_unmapped:
        yield suggest_names(subject, declared.mappings, lead="None of its mappings matches. The nearest is that of")

    # A timeout or "no responders" may as well concern a service. So suggest a stream only if the error mentions one.
    if not re.search("(?i)stream", context.complaint.error):
        return
    if stream := _nearest_stream(context, subject):
        yield f"The nearest stream, {stream.name}, has subjects = {first_few(own_subjects(stream.config), 2)}."


def _nearest_stream(context: RequestContext, subject: str) -> Stream | None:
    """Return the account's stream whose name and subjects most resemble a subject. Buckets do not count."""
    candidates = []
    for stream in context.cluster.streams:
        is_bucket = stream.name.startswith(("KV_", "OBJ_"))
        if stream.account == context.complaint.account and own_subjects(stream.config) and not is_bucket:
            candidates.append(stream)

    def resemblance(stream: Stream) -> float:
        name_and_subjects = " ".join((stream.name, *own_subjects(stream.config)))
        return similarity(name_and_subjects, subject)

    return max(candidates, key=resemblance, default=None)


def _matching_imports(live: LiveEvidence, account: str, subject: str, kind: str) -> list[ImportOrExport]:
    """Return an account's ``stream`` or ``service`` imports of a subject, from the first server or else its JWT."""
    states = live.account_states(account)
    if not states:
        return []
    return [share for share in states[0].imports if share.type == kind and overlap(share.local, subject)]


def _other_subscribing_accounts(context: RequestContext) -> list[str]:
    """Return the names of the other accounts that subscribe to the subject, except through ``>`` or an import."""
    live = context.live
    account_keys = {
        subscription.account for _, subscription in subscriptions_in(live.elsewhere) if subscription.subject != ">"
    }
    account_keys.discard(context.complaint.account)
    account_names = []
    for key in account_keys:
        # a service import looks like a subscription, and can be excluded only for an account that was read
        was_read = key in live.accounts
        if was_read and not _matching_imports(live, key, context.complaint.subject, "service"):
            account_names.append(context.account_name(key))
    return sorted(account_names)


def _served_subjects(context: RequestContext, hop: Hop) -> Iterator[str]:
    """Yield the subjects of subscriptions and streams that a client may have meant instead of that of a hop.

    Internal subjects, such as APIs and inboxes, count only if they begin like the subject of the hop.
    """
    subjects = [subscription.subject for _, subscription in subscriptions_in(context.live.nearby)]
    for stream in context.cluster.streams:
        if stream.account == hop.account:
            subjects += own_subjects(stream.config)
    for subject in subjects:
        is_internal = subject.startswith(("$", "_"))
        begins_alike = subject[:2] == hop.subject[:2]
        if begins_alike or not is_internal:
            yield subject
