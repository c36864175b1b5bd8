"""Remedies that change the replicas of a stream. The renderer decides whether a person may do that by hand."""

from __future__ import annotations

from collections.abc import Iterable

from msgspec.structs import replace
from symphony_doctor.api import (
    AnyStep,
    Cluster,
    Discard,
    Need,
    PreflightVerdict,
    Remedy,
    Risk,
    Shortage,
    Stream,
    StreamConfig,
    StreamKey,
    plural,
)
from symphony_doctor.internal_api import ScaleStream, edit_stream, is_single_by_rule

from ..common.wording import account_text
from .procedures import step


def config_of(cluster: Cluster, key: StreamKey) -> StreamConfig | None:
    """Return the configuration of a stream, if any node has it."""
    stream = cluster.stream(key.account, key.name)
    return stream.config if stream is not None else None


def scale(stream: Stream, current_replicas: int, replicas: int, goal: str) -> ScaleStream:
    """Return the step that scales a stream from ``current_replicas`` to ``replicas``, for which there must be room.

    ``goal`` is the beginning of the remedy's title.
    """
    # declared for the check for data loss, because scaling down deletes copies
    discards = Discard(((stream.account, stream.name),), replicas=replicas)
    return ScaleStream(
        stream.account, stream.name, current_replicas, replicas, is_room_proven=True, goal=goal, discards=discards
    )


def scale_down_and_back(
    stream: Stream, current_replicas: int, lowest: int, goal: str
) -> tuple[ScaleStream, ScaleStream]:
    """Return the steps that scale a stream to ``lowest`` replicas, and then to those that it is configured with.

    ``goal`` is the beginning of the remedy's title.
    """
    down = replace(scale(stream, current_replicas, lowest, goal), is_temporary=True)
    return down, scale(stream, lowest, stream.config.num_replicas, goal)


def can_replicate(config: StreamConfig | None) -> bool:
    """Tell whether servers accept several replicas of a stream, as far as its configuration is known."""
    return config is None or not is_single_by_rule(config)


def scale_later(heading: str, streams: Iterable[tuple[StreamKey, int]], replicas: int) -> tuple[AnyStep, ...]:
    """Return the steps that scale streams up to ``replicas`` at the end of a longer procedure.

    ``streams`` are pairs of a stream and the replicas that it has by then. The steps do not claim that the new replicas
    fit, because the free space will have changed by then.
    """
    steps = [
        ScaleStream(key.account, key.name, current_replicas, replicas)
        for key, current_replicas in streams
        if current_replicas < replicas
    ]
    return step(heading, *steps) if steps else ()


def missing_tier(cluster: Cluster, stream: Stream, replicas: int) -> Need | None:
    """Return the tier that the account of a stream lacks for a number of replicas, or ``None``.

    A tier is the set of limits in an account's JWT for the streams with one number of replicas. If the account has
    tiers but not this one, every write fails.
    """
    account = cluster.account(stream.account)
    tiers = {tier.replicas for tier in account.token.tiers} if account is not None else set()
    # tier 0 stands for limits that apply to any number of replicas
    is_untiered = not tiers or 0 in tiers
    if is_untiered or replicas in tiers:
        return None
    sentence = f"Account {account_text(cluster, stream.account)} needs the tier R{replicas} in its JWT"
    return Need(Shortage.TIER, stream.account, sentence)


def _shortages(verdict: PreflightVerdict) -> list[str]:
    """Return a sentence for each known reason why new replicas do not fit.

    A shortage of nodes is omitted, because the checks report nodes that are down separately.
    """
    return [need.sentence for need in verdict.needs if need.shortage not in {Shortage.UNKNOWN, Shortage.NODES}]


def _if_it_fits(remedy: Remedy, goal: str, verdict: PreflightVerdict) -> Remedy:
    """Return a scaling ``remedy`` unchanged if ``verdict`` proves that the servers and the account have room for it.

    Otherwise drop its printed commands, and say what must come first. ``goal`` is the phrase for the scaling in the
    new title, such as "Scale to 3 replicas".
    """
    if verdict.fits:
        return remedy
    if shortages := _shortages(verdict):
        preconditions = tuple(f"Make room for the replicas: {shortage}" for shortage in shortages)
        return replace(remedy, title=goal, commands=(), preconditions=preconditions)
    return replace(remedy, title=f"{goal} with the doctor, which first checks that the replicas fit", commands=())


def _to_replicas(cluster: Cluster, stream: Stream, replicas: int) -> tuple[Remedy, str]:
    """Return the remedy that scales a stream, and the beginning of its title."""
    goal = f"Scale to {plural(replicas, 'replica')}"
    title = f"{goal}, with credentials of account {account_text(cluster, stream.account)}"
    scaling = scale(stream, stream.config.num_replicas, replicas, goal)
    parameters = (("account", stream.account), ("replicas", str(replicas)), ("stream", stream.name))
    return Remedy(title, (scaling,), Risk.SAFE, action="stream.set-replicas", parameters=parameters), goal


def set_replicas(cluster: Cluster, stream: Stream, verdict: PreflightVerdict) -> Remedy:
    """Return the remedy that scales a stream to the number of replicas that the preflight ``verdict`` is about.

    Unless the verdict proves that the replicas fit, the remedy has no commands to run by hand.
    """
    remedy, goal = _to_replicas(cluster, stream, verdict.change.replicas)
    return _if_it_fits(remedy, goal, verdict)


def add_missing_replicas(cluster: Cluster, stream: Stream, current_replicas: int, verdict: PreflightVerdict) -> Remedy:
    """Return the remedy that scales a stream down to the replicas that exist, and back to the configured number.

    Servers place new replicas only when the number grows. Unless the preflight ``verdict`` proves that they fit, the
    remedy has no commands to run by hand.
    """
    goal = f"Scale to the replicas that exist, then back to {stream.config.num_replicas}"
    remedy = Remedy(
        f"{goal}, with credentials of account {account_text(cluster, stream.account)}",
        scale_down_and_back(stream, current_replicas, current_replicas, goal),
        Risk.SAFE,
        action="stream.add-missing-replicas",
        parameters=(("account", stream.account), ("stream", stream.name)),
    )
    # between the two steps, the account needs limits (a tier) for the lower number of replicas
    if need := missing_tier(cluster, stream, current_replicas):
        verdict = replace(verdict, needs=(*verdict.needs, need))
    return _if_it_fits(remedy, goal, verdict)


def fewer_replicas(cluster: Cluster, stream: Stream, verdict: PreflightVerdict) -> Remedy:
    """Return the remedy that scales a stream down, which the operator must choose.

    The preflight ``verdict`` has the new number of replicas. An account can have separate limits for each number. If
    the stream would exceed those, the remedy only asks to raise them.
    """
    remedy, goal = _to_replicas(cluster, stream, verdict.change.replicas)
    if shortages := _shortages(verdict):
        return Remedy(goal, (), preconditions=tuple(f"Raise the limits of the account: {need}" for need in shortages))
    return replace(remedy, is_choice=True)


def resubmit(cluster: Cluster, stream: Stream) -> Remedy:
    """Return the remedy that reapplies a stream's configuration, so that a server creates its missing replica."""
    command = edit_stream(stream.name, stream.config, "--replicas", stream.config.num_replicas)
    # only `kv edit` can do it by hand: `stream edit` sends nothing if it sees no difference
    commands = [command] if command.words[0] == "kv" else []
    return Remedy(
        f"Reapply the stream configuration, with credentials of account {account_text(cluster, stream.account)}",
        tuple(commands),
        Risk.SAFE,
        action="stream.resubmit",
        parameters=(("account", stream.account), ("stream", stream.name)),
    )
