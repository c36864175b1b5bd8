"""The notes of the link "consumer" about pulls: those that `--listen` has seen, else the limits that they may break."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from symphony_doctor.diagnosis.why.context import Note, RequestContext, fault_note, possible_cause
from symphony_doctor.diagnosis.why.pull_rules import limits_in
from symphony_doctor.diagnosis.why.responses import ConsumerState, WatchedConsumer, clients_in
from symphony_doctor.model.lookup import reported_consumers
from symphony_doctor.model.words import first_few, join_names, plural

_TIMEOUT_HINT: Final = "Some client libraries report that as a timeout."
_LIMIT_FIX: Final = "Let the client's fetch keep to these settings, or raise the limit"


def refused_pulls(context: RequestContext, *, is_sure: bool) -> Iterator[Note]:
    """Yield the rules that pulls have broken during `--listen`. With ``is_sure``, they fail the link."""
    consumers = context.live.listened.consumers if context.live.listened else {}
    for name, watched in consumers.items():
        for rule, refusal in watched.refusals.items():
            title = f"Consumer {name} refuses pulls: {refusal.reason}"
            pulls = plural(watched.pulls, "pull")
            detail = f"It refused {watched.refused[rule]} of {pulls}. {_TIMEOUT_HINT}{_receivers_sentence(watched)}"
            yield fault_note(title, refusal.fix, detail, is_sure=is_sure)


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
    yield possible_cause(title, fix, detail)


def without_delivery(context: RequestContext, consumer: ConsumerState) -> Iterator[Note]:
    """Yield a possible cause for a pull consumer that has pending messages, but no waiting pull.

    If its pulls are unknown, the cause is that it has limits which can refuse them. If `--listen` has counted pulls,
    the cause is that they got no message. Yield nothing if a pause or a refused pull explains the consumer already.
    """
    listened = context.live.listened
    watched = listened.consumers.get(consumer.name) if listened else None
    if _is_about_publishing(context) or not _has_unpulled_messages(consumer):
        return
    if consumer.paused or (watched and watched.refusals):
        return
    # the doctor has compared each pull that it has watched with the consumer's limits
    are_pulls_compared = watched is not None and watched.pulls > 0
    yield from _explain_unpulled_messages(context, consumer, are_pulls_compared=are_pulls_compared)


def _is_about_publishing(context: RequestContext) -> bool:
    """Tell whether the complaint names a subject outside the JetStream API, and no consumer."""
    complaint = context.complaint
    return bool(complaint.subject) and not complaint.subject.startswith("$JS.") and not complaint.consumer


def _has_unpulled_messages(consumer: ConsumerState) -> bool:
    """Tell whether a pull consumer has messages to deliver, but no pull is waiting for them."""
    is_push_consumer = bool(consumer.config.get("deliver_subject"))
    return not is_push_consumer and bool(consumer.num_pending) and not consumer.num_waiting


def _explain_unpulled_messages(
    context: RequestContext, consumer: ConsumerState, *, are_pulls_compared: bool
) -> Iterator[Note]:
    """Yield that a consumer got pulls and delivered nothing, or, if its pulls are unknown, that it can refuse them.

    ``are_pulls_compared`` means that the doctor has seen the pulls, and that they broke no limit of the consumer.
    """
    pull_count = count_of_pulls(context, consumer.name)
    if pull_count is None:
        # the pulls were neither watched nor counted, as without --listen
        if limits := limits_in(consumer.config):
            yield _pull_limits_note(context, consumer, limits)
    elif pull_count and _has_delivered_nothing(context, consumer.name):
        yield _unserved_pulls_note(context, consumer, pull_count, are_pulls_compared=are_pulls_compared)


def _pull_limits_note(context: RequestContext, consumer: ConsumerState, limits: list[str]) -> Note:
    """Return the possible cause that a consumer refuses pulls, which were not seen, for breaking its ``limits``."""
    title = f"Consumer {consumer.name} has messages and no waiting pull, and limits pulls: {join_names(limits)}"
    detail = f"It refuses a pull that breaks such a limit. {_TIMEOUT_HINT} Its client may also be stopped or busy."
    return possible_cause(title, f"{_LIMIT_FIX}. {_how_to_see_pulls(context)}", detail)


def _unserved_pulls_note(
    context: RequestContext, consumer: ConsumerState, pull_count: int, *, are_pulls_compared: bool
) -> Note:
    """Return the possible cause that a consumer with messages got pulls during `--listen`, and delivered nothing.

    ``are_pulls_compared`` means that the doctor has seen these pulls, and they broke no limit of the consumer. If they
    were only counted, its limits are suspected, and the remedy tells how to see the pulls.
    """
    title = f"Consumer {consumer.name} has messages, and delivered none for {plural(pull_count, 'pull')}"
    fix = "Check the options of the client's fetch, and that the client may subscribe to its inbox"
    if are_pulls_compared:
        return possible_cause(title, fix)
    if limits := limits_in(consumer.config):
        detail = f"It refuses a pull that breaks its limits: {join_names(limits)}. {_TIMEOUT_HINT}"
        return possible_cause(title, f"{_LIMIT_FIX}. {_how_to_see_pulls(context)}", detail)
    return possible_cause(title, f"{fix}. {_how_to_see_pulls(context)}")


def _how_to_see_pulls(context: RequestContext) -> str:
    """Return advice on the options that `why` still needs in order to watch the pulls of a consumer."""
    if context.live.listened is not None:
        return "To see its pulls, add --as with a user that may subscribe to $JS.API.>"
    # logins were tried only if the doctor has credentials for the account
    if context.live.logins:
        return "To see its pulls, add --listen 30s"
    return "To see its pulls, add --listen 30s and --as CREDS"


def _has_delivered_nothing(context: RequestContext, consumer_name: str) -> bool:
    """Tell whether a consumer has delivered nothing during `--listen`; false if that is unknown.

    It has if the time of its last delivery is the same in the observations before and after.
    """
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


def _receivers_sentence(watched: WatchedConsumer) -> str:
    """Return a sentence that names the clients which got the last refusal; empty if they are unknown."""
    labels = dict.fromkeys(client.label for _, client in clients_in(watched.receivers))
    return f" The last refusal went to {first_few(labels, 2)}." if labels else ""
