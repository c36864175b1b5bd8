"""Remedies that change the replicas of a stream. The renderer decides whether a person may do that by hand."""

from __future__ import annotations

from collections.abc import Iterable

from msgspec.structs import replace
from symphony_doctor.api import (
    AnyStep,
    Cluster,
    Discard,
    Need,
    Remedy,
    Risk,
    Shortage,
    Stream,
    StreamConfig,
    StreamKey,
    Verdict,
    plural,
)
from symphony_doctor.internal_api import ScaleStream, edit_stream, is_single_by_rule

from ..common.wording import account_words
from .procedures import step


def config_of(cluster: Cluster, key: StreamKey) -> StreamConfig | None:
    """Return the configuration of a stream, if any node has it."""
    found = cluster.stream(key.account, key.name)
    return found.config if found is not None else None


def scale(stream: Stream, had: int, replicas: int, goal: str) -> ScaleStream:
    """Return the step that sets the replicas of a stream, for which there is room."""
    discards = Discard(((stream.account, stream.name),), replicas=replicas)
    return ScaleStream(stream.account, stream.name, had, replicas, is_room_proven=True, goal=goal, discards=discards)


def scale_down_and_back(stream: Stream, had: int, lowest: int, goal: str) -> tuple[ScaleStream, ScaleStream]:
    """Return the steps that scale a stream to ``lowest`` replicas, and then to those that it is configured with."""
    down = replace(scale(stream, had, lowest, goal), is_temporary=True)
    return down, scale(stream, lowest, stream.config.num_replicas, goal)


def can_replicate(config: StreamConfig | None) -> bool:
    """Tell whether servers accept several replicas of a stream, as far as its configuration is known."""
    return config is None or not is_single_by_rule(config)


def scale_later(heading: str, streams: Iterable[tuple[StreamKey, int]], replicas: int) -> tuple[AnyStep, ...]:
    """Return the steps that add replicas late in a procedure, when the present room proves nothing.

    ``streams`` are pairs of a stream and the replicas that it has by then.
    """
    steps = [ScaleStream(key.account, key.name, had, replicas) for key, had in streams if had < replicas]
    return step(heading, *steps) if steps else ()


def missing_tier(cluster: Cluster, stream: Stream, replicas: int) -> Need | None:
    """Return the tier that the account of a stream lacks for some replicas. Without it, every write fails."""
    account = cluster.account(stream.account)
    tiers = {tier.replicas for tier in account.token.tiers} if account is not None else set()
    if not tiers or tiers & {0, replicas}:
        return None
    sentence = f"Account {account_words(cluster, stream.account)} needs the tier R{replicas} in its JWT"
    return Need(Shortage.TIER, stream.account, sentence)


def _needed(verdict: Verdict) -> str:
    """Return the sentences on what is known to be lacking. Checks have their own words for nodes that are down."""
    needs = (need for need in verdict.needs if need.shortage not in {Shortage.UNKNOWN, Shortage.NODES})
    return "".join(f"{need.sentence}. " for need in needs)


def _if_it_fits(by_hand: Remedy, goal: str, verdict: Verdict) -> Remedy:
    """Return a remedy that adds replicas, without its steps unless the replicas are proven to fit."""
    if verdict.fits:
        return by_hand
    if needed := _needed(verdict):
        title = f"Make room for the replicas first. {needed}{goal} afterwards"
    else:
        title = f"{goal} with the doctor, which first checks that the replicas fit"
    return replace(by_hand, title=title, commands=())


def _to_replicas(cluster: Cluster, stream: Stream, replicas: int) -> tuple[Remedy, str]:
    """Return the remedy that scales a stream, and the beginning of its title."""
    goal = f"Scale to {plural(replicas, 'replica')}"
    title = f"{goal}, with credentials of account {account_words(cluster, stream.account)}"
    scaling = scale(stream, stream.config.num_replicas, replicas, goal)
    parameters = (("account", stream.account), ("replicas", str(replicas)), ("stream", stream.name))
    return Remedy(title, (scaling,), Risk.SAFE, "stream.set-replicas", parameters), goal


def set_replicas(cluster: Cluster, stream: Stream, verdict: Verdict) -> Remedy:
    """Give a stream the replicas that the preflight was asked about."""
    remedy, goal = _to_replicas(cluster, stream, verdict.change.replicas)
    return _if_it_fits(remedy, goal, verdict)


def add_missing_replicas(cluster: Cluster, stream: Stream, had: int, verdict: Verdict) -> Remedy:
    """Scale a stream to the replicas that it has, and back: servers place replicas only if the number grows."""
    goal = f"Scale to the replicas that exist, then back to {stream.config.num_replicas}"
    by_hand = Remedy(
        f"{goal}, with credentials of account {account_words(cluster, stream.account)}",
        scale_down_and_back(stream, had, had, goal),
        Risk.SAFE,
        "stream.add-missing-replicas",
        (("account", stream.account), ("stream", stream.name)),
    )
    # on the way it counts against the tier of fewer replicas
    if need := missing_tier(cluster, stream, had):
        verdict = replace(verdict, needs=(*verdict.needs, need))
    return _if_it_fits(by_hand, goal, verdict)


def fewer_replicas(cluster: Cluster, stream: Stream, verdict: Verdict) -> Remedy:
    """Scale a stream down, which only a person decides. With tiers it then counts against another limit."""
    by_hand, goal = _to_replicas(cluster, stream, verdict.change.replicas)
    if needed := _needed(verdict):
        return Remedy(f"Raise the limits of the account first. {needed}{goal} afterwards", ())
    return replace(by_hand, is_choice=True)


def resubmit(cluster: Cluster, stream: Stream) -> Remedy:
    """Send the unchanged configuration again: the member that lacks its replica creates it."""
    command = edit_stream(stream.name, stream.config, "--replicas", stream.config.num_replicas)
    # `stream edit` sends nothing if it sees no difference
    commands = [command] if command.words[0] == "kv" else []
    return Remedy(
        f"Reapply the stream configuration, with credentials of account {account_words(cluster, stream.account)}",
        tuple(commands),
        Risk.SAFE,
        "stream.resubmit",
        (("account", stream.account), ("stream", stream.name)),
    )
