"""The links of a request's subject: imports and subscribers."""

from __future__ import annotations

import re
from collections.abc import Iterator

from symphony_doctor.model.evidence import Seen
from symphony_doctor.model.subjects import overlap, own_subjects
from symphony_doctor.model.words import first_few, plural
from symphony_doctor.why.complaint import Complaint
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
from symphony_doctor.why.existence import gaps_in_streams, unanswered_streams
from symphony_doctor.why.responses import (
    ROUTE,
    AccountState,
    Event,
    Hop,
    Peer,
    Share,
    Subscription,
    clients_in,
    subscriptions_in,
)
from symphony_doctor.why.users import permissions_in, rights_of, user_in

DOMAIN = "Check that a server has this jetstream.domain, or remove the domain from the client"


def imports(context: RequestContext) -> Iterator[Note]:
    """Judge whether the imports of the subject are in effect on each node; without a subject, all imports."""
    about = context.complaint
    hops = context.live.hops
    if about.stream and not about.subject:
        return
    if not about.account or not context.live.in_effect(about.account):
        yield from context.finding_notes("AC011", is_sure=not (about.subject or about.error))
    if hops[:1] and hops[0].subject != about.subject:
        yield Note(f"the account maps {about.subject} to {hops[0].subject}")
    for account, subject in [(it.account, it.subject) for it in hops] or [(about.account, about.subject or ">")]:
        if account:
            notes = [*imports_of(context, account, subject)]
            yield from notes if notes or account != about.account else _not_imported(context, about.subject)


def _not_imported(context: RequestContext, subject: str) -> Iterator[Note]:
    """Yield the signs that a subject without an import belongs to another account."""
    is_unused = all(
        not subscriptions_in(each.subscriptions) and not gaps(each.subscriptions.items()) for each in context.live.hops
    )
    for each in (it for state in [context.live.declared(context.complaint.account)] if state for it in state.imports):
        if overlap(each.subject, subject) and not subject.startswith("$JS."):
            title = f"{context.name()} imports {each.subject} from {context.name(each.account)} as {each.local}"
            yield failed(title, f"Use {each.local}", is_sure=is_unused)
    yield Note(f"{context.name()} has no import" + f" of {subject}" * bool(subject))


def imports_of(context: RequestContext, account: str, subject: str, kind: str = "") -> Iterator[Note]:
    """Compare the declared imports of a subject with those in effect. Yield nothing if none is declared."""
    declared = context.live.declared(account)
    states = context.live.in_effect(account)
    if declared is None:
        yield unseen(f"JWT of {context.name(account)} was read" if context.live.accounts else context.live.lacking)
        return
    for each in (it for it in declared.imports if overlap(it.local, subject) and kind in {"", it.type}):
        words = f"{each.type} import of {each.local} from {context.name(each.account)}"
        yield from gaps(context.live.accounts[account].items()) or [unseen("server has the account in use")] * (
            not states
        )
        for node, state in states.items():
            if any(_is_same(it, each) for it in state.imports):
                yield Note(f"the {words} is in effect", node)
                continue
            # a finding describes one import of an account
            if sum(not any(_is_same(it, other) for it in state.imports) for other in declared.imports) == 1:
                yield from context.finding_notes("AC011", about=Complaint(account=account))
            yield from context.finding_notes("AC011", about=Complaint(account=each.account), is_sure=False)
            fix = (
                f"Export this {each.type} from {context.name(each.account)}. A private export needs an activation token"
            )
            yield failed(f"The {words} is not in effect for {context.name(account)}", fix, node=node)


def _is_same(active: Share, declared: Share) -> bool:
    is_alike = (active.account, active.type) == (declared.account, declared.type)
    return (
        is_alike
        and not active.invalid
        and (overlap(active.local, declared.local) or active.subject == declared.subject)
    )


def subscriber(context: RequestContext) -> Iterator[Note]:
    """Judge whether a client or a stream receives the subject."""
    about = context.complaint
    live = context.live
    if not about.subject:
        yield from [unseen("subject was named; use --subject")] * (not about.stream)
        return
    if about.stream and not about.subject.startswith("$JS.") and (notes := _of_copy(context)) is not None:
        yield from notes
        return
    lacking = gaps(it for hop in live.hops for it in hop.subscriptions.items()) if live.hops else [unseen(live.lacking)]
    lacking += gaps(clients for hop in live.hops for clients in hop.clients.items())
    unread = (it.account for it in live.hops if it.account and live.declared(it.account) is None)
    lacking += (unseen(f"JWT of {context.name(each)}, which has its imports") for each in unread)
    found = [note for hop in live.hops for note in _receivers(context, hop)]
    takers = Complaint(account=about.account, subject=about.subject).streams(context.cluster)
    found += [Note(f"stream {each.name} has this subject") for each in takers if not live.hops]
    found += _importers(context)
    yield from context.finding_notes("JS027") if about.stream else ()
    traces = {node: each.value for node, each in live.traces.items() if isinstance(each, Seen)}
    steps = ((node, it) for node, events in traces.items() for it in events)
    reached = {node for node, it in steps if it.type not in {"in", "sm", "se"} and it.kind != ROUTE}
    is_local = len(live.hops) == 1
    yield from _undelivered(context, traces, reached if is_local else set())
    is_bridged = any(it.leafnode_connections for hop in live.hops for it in live.in_effect(hop.account).values())
    is_bridged |= any(
        isinstance(node.server, Seen) and bool(node.server.value.gateways) for node in context.cluster.nodes
    )
    yield from found
    loaded = (it for it in live.hops if live.in_effect(it.account))
    unserved = (it for it in loaded if not (subscriptions_in(it.subscriptions) or "*" in it.subject))
    yield from (_unserved(context, each, is_sure=False) for each in unserved if found and not (lacking or is_local))
    is_traced = bool(traces) and len(traces) == len(live.traces)
    if traces and not is_traced:
        yield from unchecked_gaps(live.traces.items())
    if found and not reached:
        yield from (unchecked(note.text, note.node) for note in lacking)
    if reached and is_local:
        yield from (Note("a traced message reaches a receiver", node) for node in sorted(reached))
    elif not found and (lacking or is_bridged) and not (is_traced and is_local):
        yield from lacking or [unseen("subscriber in this cluster; leaf nodes and gateways are not examined")]
    elif not found and (unanswered := unanswered_streams(context)):
        yield unseen(f"response from {first_few(unanswered, 3)}, which may take the subject")
    elif not found:
        yield _unserved(context, live.hops[-1], is_sure=True)


def _of_copy(context: RequestContext) -> list[Note] | None:
    """Return notes if the stream is or may be a mirror or has sources. Its subjects then need no subscriber."""
    if context.stream is None:
        return gaps_in_streams(context) or None
    return [] if context.stream.config.mirror or context.stream.config.sources else None


def _undelivered(context: RequestContext, traces: dict[str, list[Event]], reached: set[str]) -> Iterator[Note]:
    """Yield the traced messages that did not arrive. ``reached`` are the nodes through which one did."""
    for node, events in traces.items():
        for event in (it for it in events if it.type == "eg" and it.error and it.kind == 0):
            yield possible(f"The server does not deliver to {event.name}: {event.error}", "Check its permissions")
        if node not in reached and reached:
            yield from context.finding_notes("RT006", "RT010", "RT011")
            title = f"A message on {context.complaint.subject} does not reach its subscriber through {node}"
            fix = f"Check the routes of {node}, and their `permissions` in nats.config"
            yield failed(title, fix, f"It does through {first_few(sorted(reached), 3)}.")


def _receivers(context: RequestContext, hop: Hop) -> Iterator[Note]:
    place = f" in account {context.name(hop.account)}" * (hop.account != context.complaint.account)
    for stream in Complaint(account=hop.account, subject=hop.subject).streams(context.cluster):
        yield from (
            context.finding_notes("JS004", "JS036", about=Complaint(account=stream.account, stream=stream.name))
            if place
            else ()
        )
        yield Note(f"stream {stream.name}{place} has this subject")
        if not subscriptions_in(hop.subscriptions) and not gaps(hop.subscriptions.items()):
            yield unchecked(f"no server reports a subscription of {stream.name}")
    peers = {(node, each.cid): each for node, each in clients_in(hop.clients)}
    subscriptions = {(node, each.cid): each for node, each in subscriptions_in(hop.subscriptions)}
    for key, peer in peers.items():
        if subscription := subscriptions.get(key, Subscription(hop.subject) if hop.account else None):
            queue = subscription.qgroup and f" in queue group {subscription.qgroup}"
            yield Note(f"{peer.label}{place} subscribes to {subscription.subject}{queue}", key[0])
            yield from _replies(context, hop, peer, subscription)
    # an import is a subscription of the server, too
    imported = {it.local for each in context.live.in_effect(hop.account).values() for it in each.imports}
    if not peers and hop.subject.startswith("$") and {it.subject for it in subscriptions.values()} - imported:
        yield Note("the servers respond to it")
    elif not hop.account and subscriptions:
        names = first_few(sorted({context.name(it.account) for it in subscriptions.values()}), 3)
        yield unseen(f"account was named; it has subscriptions only in {names}")


def _replies(context: RequestContext, hop: Hop, peer: Peer, subscription: Subscription) -> Iterator[Note]:
    """Yield the signs that a subscriber does not respond. They matter only if the message is a request."""
    user = user_in(peer.jwt)
    rights = rights_of(user, context.live.claims.get(hop.account, {})) if user else {}
    reply = "_INBOX" if hop.account == context.complaint.account else "_R_"
    allowed = permissions_in(rights)
    if context.complaint.stream or not context.complaint.error:
        return
    for export in (context.live.declared(hop.account) or AccountState()).exports if reply == "_R_" else ():
        if export.response_threshold and overlap(export.subject, hop.subject):
            title = f"The export of {export.subject} drops replies after {export.response_threshold / 1e9:g} s"
            yield possible(title, "Raise its response_threshold, if the service can take longer")
    if allowed and not rights.get("resp") and not allowed.publish.permits(f"{reply}.x.x"):
        fix = "Allow responses in the permissions of its user (`nsc edit user --allow-pub-response`)"
        yield possible(f"The subscriber {peer.label} may not publish replies to {reply}.>", fix)
    elif subscription.msgs and not peer.in_msgs:
        detail = f"It has received {plural(subscription.msgs, 'message')} on {subscription.subject}, and sent none."
        fix = "Check that the service runs and replies. A client that only listens turns 'no responders' into a timeout"
        yield possible(f"The subscriber {peer.label} does not reply", fix, detail)


def _importers(context: RequestContext) -> list[Note]:
    """Return notes on a stream export: its subscribers are in other accounts, under any subject."""
    declared = context.live.declared(context.complaint.account)
    subject = context.complaint.subject
    is_exported = declared and any(it.type == "stream" and overlap(it.subject, subject) for it in declared.exports)
    if not is_exported:
        return []
    if context.error.is_transient and not context.stream:
        fix = "For requests, export it as a service from the account that responds, and import it here"
        return [possible(f"{subject} leaves {context.name()} through a stream export, which carries no replies", fix)]
    return [unseen("importing account was named for this stream export; ask again with its --account")]


def _unserved(context: RequestContext, last: Hop, *, is_sure: bool) -> Note:
    about = context.complaint
    live = context.live
    place = last.account and f" in account {context.name(last.account)}"
    title = f"No client or stream subscribes to {last.subject}{place}"

    def imported(account: str, kind: str) -> list[Share]:
        states = [*live.in_effect(account).values()] or [live.declared(account) or AccountState()]
        return [it for it in states[0].imports if it.type == kind and overlap(it.local, about.subject)]

    if len(live.hops) == 1 and (streams := imported(about.account, "stream")):
        detail = f"It is a stream import, which only carries messages from {context.name(streams[0].account)} to here."
        return failed(title, "Start the subscriber. For requests, export and import a service instead", detail)
    if re.match(r"\$JS\.[^.]+\.API\.", last.subject):
        return failed(title, DOMAIN)
    others = {each.account for _, each in subscriptions_in(live.elsewhere) if each.subject != ">"}
    others = {key for key in others & live.accounts.keys() if key != about.account and not imported(key, "service")}
    if names := first_few(sorted(map(context.name, others)), 3):
        fix = "Connect with a user of that account, or export the subject there and import it here"
        return failed(title, fix, f"It has a subscriber in account {names}, and no import leads there.")
    subjects = [each.subject for _, each in subscriptions_in(live.nearby)]
    subjects += (
        it for each in context.cluster.streams if each.account == last.account for it in own_subjects(each.config)
    )
    usual = (it for it in subjects if not it.startswith(("$", "_")) or it[:2] == last.subject[:2])
    fix = "Correct the subject, start the service that responds, or add the subject to a stream"
    renamed = f"{context.name()} maps or imports {about.subject} to this subject. " * (last.subject != about.subject)
    return failed(title, fix, renamed + nearest(last.subject, usual, 0.4), is_sure=is_sure)
