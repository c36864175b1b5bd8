"""The notes of the link "consumer" about pulls: those that `--listen` has seen, else the limits that they may break."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from symphony_doctor.model.lookup import reported_consumers
from symphony_doctor.model.words import first_few, join_names, plural
from symphony_doctor.why.context import Note, RequestContext, failed, possible
from symphony_doctor.why.pull_rules import limits_in
from symphony_doctor.why.responses import ConsumerState, WatchedConsumer, clients_in

_HIDDEN: Final = "Some client libraries report that as a timeout."
_KEEP_LIMIT: Final = "Let the client's fetch keep to these settings, or raise the limit"


def refused_pulls(context: RequestContext, *, is_sure: bool) -> Iterator[Note]:
    """Yield the rules that the pulls of clients have broken during `--listen`."""
    consumers = context.live.listened.consumers if context.live.listened else {}
    for name, watched in consumers.items():
        for rule, refusal in watched.refusals.items():
            title = f"Consumer {name} refuses pulls: {refusal.reason}"
            detail = (
                f"It refused {watched.refused[rule]} of {plural(watched.pulls, 'pull')}. {_HIDDEN}{_receivers(watched)}"
            )
            yield failed(title, refusal.fix, detail, is_sure=is_sure)
    for name, watched in consumers.items():
        if watched.was_full and watched.pulls and watched.state is not None:
            yield _full(name, watched.state)


def unreceived_pulls(context: RequestContext) -> Iterator[Note]:
    """Yield the pulls that had no responders during `--listen`, unless the request is known to be another one."""
    about = context.complaint
    listened = context.live.listened
    is_publish = about.subject and not about.subject.startswith("$")
    if listened is None or not listened.unreceived or is_publish:
        return
    if about.consumer and count_of_pulls(context, about.consumer):
        return
    title = f"Pulls or direct gets in account {context.name()} reach no consumer or stream"
    detail = (
        f"That happened to at least {listened.unreceived:,} in this cluster. Their consumer or stream is misspelt, "
        "deleted or without a leader, or the stream lacks allow_direct."
    )
    fix = "Check the names of the stream and the consumer in the client. If the consumer was deleted, create it again"
    yield possible(title, fix, detail)


def without_delivery(context: RequestContext, consumer: ConsumerState) -> Iterator[Note]:
    """Yield what can explain why a pull consumer delivers nothing, if no pull was seen to break a rule."""
    about = context.complaint
    listened = context.live.listened
    is_publish = about.subject and not about.subject.startswith("$JS.") and not about.consumer
    watched = listened.consumers.get(consumer.name) if listened else None
    if is_publish or consumer.paused or consumer.config.get("deliver_subject") or (watched and watched.refusals):
        return
    # a single client fills a queue of one
    if 1 < consumer.config.get("max_waiting", 0) <= consumer.num_waiting:
        yield _full(consumer.name, consumer)
    pulls = count_of_pulls(context, consumer.name)
    if pulls == 0 or not consumer.num_pending or consumer.num_waiting:
        return
    is_compared = watched is not None and watched.pulls > 0
    limits = [] if is_compared else limits_in(consumer.config)
    if pulls is None and limits:
        title = f"Consumer {consumer.name} has messages and no waiting pull, and limits pulls: {join_names(limits)}"
        detail = f"It refuses a pull that breaks such a limit. {_HIDDEN} Its client may also be stopped or busy."
        yield possible(title, f"{_KEEP_LIMIT}. {_how_to_compare(context)}", detail)
    elif pulls and _has_delivered_nothing(context, consumer.name):
        title = f"Consumer {consumer.name} has messages, and delivered none for {plural(pulls, 'pull')}"
        if limits:
            detail = f"It refuses a pull that breaks its limits: {join_names(limits)}. {_HIDDEN}"
            yield possible(title, f"{_KEEP_LIMIT}. {_how_to_compare(context)}", detail)
        else:
            fix = "Check the options of the client's fetch, and that the client may subscribe to its inbox"
            yield possible(title, fix if is_compared else f"{fix}. {_how_to_compare(context)}")


def _how_to_compare(context: RequestContext) -> str:
    if context.live.listened is not None:
        return "To see its pulls, add --as with a user that may subscribe to $JS.API.>"
    return "To see its pulls, add --listen 30s" + ("" if context.live.logins else " and --as CREDS")


def _has_delivered_nothing(context: RequestContext, name: str) -> bool:
    """Tell whether the leader has reported the same time of the last delivery before and after `--listen`."""
    wanted = (context.complaint.account, context.complaint.stream, name)
    clusters = (context.live.listened.before, context.cluster) if context.live.listened else ()
    times = []
    for cluster in clusters:
        consumers = reported_consumers(*cluster.nodes)
        times += [found.active_at for found in consumers if (found.account, found.stream, found.name) == wanted]
    return len(times) == len(clusters) and len(set(times)) == 1


def count_of_pulls(context: RequestContext, consumer: str) -> int | None:
    """Return the number of pulls for a consumer during `--listen`; ``None`` if none was seen and some may be missed."""
    if (listened := context.live.listened) is None:
        return None
    watched = listened.consumers.get(consumer)
    if watched is not None and (watched.pulls or not watched.lacking):
        return watched.pulls
    return listened.counted_pulls.get(consumer)


def _full(name: str, consumer: ConsumerState) -> Note:
    title = f"Consumer {name} had as many waiting pulls as it allows: max_waiting = {consumer.config['max_waiting']}"
    fix = "Use fewer simultaneous fetches, or create the consumer again with a higher max_waiting"
    return possible(title, fix, f"It refuses further pulls. {_HIDDEN}")


def _receivers(watched: WatchedConsumer) -> str:
    labels = dict.fromkeys(client.label for _, client in clients_in(watched.receivers))
    return f" The last refusal went to {first_few(labels, 2)}." if labels else ""
