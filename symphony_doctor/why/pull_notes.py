"""The notes of the link "consumer" about pulls: those that `--listen` has seen, else the limits that they may break."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from symphony_doctor.model.lookup import reported_consumers
from symphony_doctor.model.words import first_few, join_names, plural
from symphony_doctor.why.context import Note, RequestContext, failed, possible
from symphony_doctor.why.pull_rules import limits_in
from symphony_doctor.why.responses import ConsumerState, WatchedConsumer, clients_in

_TIMEOUT_HINT: Final = "Some client libraries report that as a timeout."
_LIMIT_FIX: Final = "Let the client's fetch keep to these settings, or raise the limit"


def refused_pulls(context: RequestContext, *, is_sure: bool) -> Iterator[Note]:
    """Yield the rules that pulls have broken during `--listen`. With ``is_sure``, they fail the link."""
    consumers = context.live.listened.consumers if context.live.listened else {}
    for name, watched in consumers.items():
        for rule, refusal in watched.refusals.items():
            title = f"Consumer {name} refuses pulls: {refusal.reason}"
            pulls = plural(watched.pulls, "pull")
            detail = f"It refused {watched.refused[rule]} of {pulls}. {_TIMEOUT_HINT}{_receivers(watched)}"
            yield failed(title, refusal.fix, detail, is_sure=is_sure)


def unreceived_pulls(context: RequestContext) -> Iterator[Note]:
    """Yield a possible cause if pulls or direct gets had no responders during `--listen`.

    It does not apply if the complaint is about a publish, or if its consumer has received pulls.
    """
    complaint = context.complaint
    listened = context.live.listened
    is_publish = complaint.subject and not complaint.subject.startswith("$")
    if listened is None or not listened.unreceived or is_publish:
        return
    if complaint.consumer and count_of_pulls(context, complaint.consumer):
        return
    title = f"Pulls or direct gets in account {context.account_name()} reach no consumer or stream"
    detail = (
        f"That happened to at least {listened.unreceived:,} in this cluster. Their consumer or stream is misspelt, "
        "deleted or without a leader, or the stream lacks allow_direct."
    )
    fix = "Check the names of the stream and the consumer in the client. If the consumer was deleted, create it again"
    yield possible(title, fix, detail)


def without_delivery(context: RequestContext, consumer: ConsumerState) -> Iterator[Note]:
    """Yield what can explain why a pull consumer delivers nothing, if no pull was seen to break a rule.

    The possible causes: its pulls are unknown, and it has limits that can refuse them; or it got pulls during
    `--listen`, and delivered nothing. Both need pending messages and no waiting pull.
    """
    complaint = context.complaint
    listened = context.live.listened
    is_publish = complaint.subject and not complaint.subject.startswith("$JS.") and not complaint.consumer
    watched = listened.consumers.get(consumer.name) if listened else None
    is_push_consumer = consumer.config.get("deliver_subject")
    is_explained = consumer.paused or (watched and watched.refusals)
    if is_publish or is_push_consumer or is_explained:
        return
    # None if unknown, as without --listen
    pull_count = count_of_pulls(context, consumer.name)
    if pull_count == 0 or not consumer.num_pending or consumer.num_waiting:
        return
    # pulls that were watched have been compared with the limits, and broke none
    is_compared = watched is not None and watched.pulls > 0
    suspected_limits = [] if is_compared else limits_in(consumer.config)
    if pull_count is None and suspected_limits:
        title = (
            f"Consumer {consumer.name} has messages and no waiting pull, "
            f"and limits pulls: {join_names(suspected_limits)}"
        )
        detail = f"It refuses a pull that breaks such a limit. {_TIMEOUT_HINT} Its client may also be stopped or busy."
        yield possible(title, f"{_LIMIT_FIX}. {_how_to_see_pulls(context)}", detail)
    elif pull_count and _has_delivered_nothing(context, consumer.name):
        title = f"Consumer {consumer.name} has messages, and delivered none for {plural(pull_count, 'pull')}"
        if suspected_limits:
            detail = f"It refuses a pull that breaks its limits: {join_names(suspected_limits)}. {_TIMEOUT_HINT}"
            yield possible(title, f"{_LIMIT_FIX}. {_how_to_see_pulls(context)}", detail)
        else:
            fix = "Check the options of the client's fetch, and that the client may subscribe to its inbox"
            yield possible(title, fix if is_compared else f"{fix}. {_how_to_see_pulls(context)}")


def _how_to_see_pulls(context: RequestContext) -> str:
    """Return advice on the options that `why` still needs in order to watch the pulls of a consumer."""
    if context.live.listened is not None:
        return "To see its pulls, add --as with a user that may subscribe to $JS.API.>"
    # logins were tried only if the doctor has credentials for the account
    if context.live.logins:
        return "To see its pulls, add --listen 30s"
    return "To see its pulls, add --listen 30s and --as CREDS"


def _has_delivered_nothing(context: RequestContext, consumer_name: str) -> bool:
    """Tell whether a consumer has the same time of its last delivery before and after `--listen`."""
    if context.live.listened is None:
        return False
    wanted = (context.complaint.account, context.complaint.stream, consumer_name)
    observations = (context.live.listened.before, context.cluster)
    delivery_times = []
    for cluster in observations:
        for consumer in reported_consumers(*cluster.nodes):
            if (consumer.account, consumer.stream, consumer.name) != wanted:
                continue
            delivery_times.append(consumer.active_at)
    # only its leader reports a consumer, so each observation adds one time
    return len(delivery_times) == len(observations) and len(set(delivery_times)) == 1


def count_of_pulls(context: RequestContext, consumer: str) -> int | None:
    """Return the number of pulls for a consumer during `--listen`; ``None`` if it is unknown.

    The doctor's own count is preferred, unless it is 0 and may have missed pulls. Then the server's counter applies.
    """
    listened = context.live.listened
    if listened is None:
        return None
    watched = listened.consumers.get(consumer)
    if watched is not None and (watched.pulls or not watched.lacking):
        return watched.pulls
    return listened.counted_pulls.get(consumer)


def _receivers(watched: WatchedConsumer) -> str:
    """Return a sentence that names the clients which got the last refusal; empty if they are unknown."""
    labels = dict.fromkeys(client.label for _, client in clients_in(watched.receivers))
    return f" The last refusal went to {first_few(labels, 2)}." if labels else ""
