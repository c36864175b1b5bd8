"""Actions on streams: change the number of replicas, move the leader, or reapply the configuration."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from contextlib import suppress
from typing import Any

from msgspec.structs import replace

from symphony_doctor.changes.jetstream import leadership, scaling
from symphony_doctor.changes.repairs.actions._shared import DIAGNOSE_AGAIN, SETTLE_SECONDS, client_of, running_nodes
from symphony_doctor.changes.repairs.actions._streams import find_stream, stream_info, stream_step
from symphony_doctor.formats.nats.api_responses import StreamInfo
from symphony_doctor.model import timing
from symphony_doctor.model.action import Access, Action, ActionIO, ActionStep, Refusal, RepairFailed, RepairRefused
from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.evidence import Seen
from symphony_doctor.model.finding import Risk
from symphony_doctor.model.jetstream import Replica, Stream
from symphony_doctor.model.raft import peer_id
from symphony_doctor.model.retention import setting
from symphony_doctor.model.scaling_mark import mark_in, scaling_note_of
from symphony_doctor.model.words import plural
from symphony_doctor.safety.gate import NODE_DOWN
from symphony_doctor.safety.scaling import is_staged, must_use_limits_retention, stream_scaling_refusal

_MAX_REPLICAS = 5

_MAX_LAG_IN_FLIGHT = 100
"""Raft operations. A replica that still lacks a committed one cannot win the election."""


def _plan_replicas(parameters: Mapping[str, str], cluster: Cluster) -> tuple[ActionStep, ...] | Refusal:
    """Plan to scale a stream to the number of ``replicas`` in the parameters of a remedy."""
    stream = find_stream(parameters, cluster, "replicas")
    if isinstance(stream, Refusal):
        return stream
    if not parameters["replicas"].isascii() or not parameters["replicas"].isdigit():
        return Refusal("the number of replicas is not a number. Correct the check")
    old_count = stream.config.num_replicas
    wanted = int(parameters["replicas"])
    if wanted == old_count:
        return Refusal(f"stream {stream.name} already has {old_count} replicas. {DIAGNOSE_AGAIN}")
    if not 1 <= wanted <= _MAX_REPLICAS:
        return Refusal(f"a stream can have 1 to {_MAX_REPLICAS} replicas. Correct the check")
    return _plan_scaling(
        "stream.set-replicas",
        stream,
        cluster,
        old_count=old_count,
        wanted=wanted,
        title=f"Scale stream {stream.name} from {old_count} to {wanted} replicas",
        change=f"num_replicas: {old_count} -> {wanted}; the other settings stay the same",
    )


def _plan_scaling(
    action: str, stream: Stream, cluster: Cluster, *, old_count: int, wanted: int, title: str, change: str
) -> tuple[ActionStep, ...] | Refusal:
    """Return the step that scales a stream from ``old_count`` to ``wanted`` replicas. Refuse if that is unsafe.

    ``action`` names the action that applies the step. ``title`` and ``change`` are its heading and first line in the
    plan.
    """
    refusal = _refuse_scaling_now(stream, cluster, wanted)
    if refusal is not None:
        return refusal
    # what clients notice while replicas are added, or a refusal if these server versions cannot add them safely
    effects = _scaling_effects(stream, cluster) if wanted > old_count else ()
    if isinstance(effects, Refusal):
        return effects
    step = stream_step(action, stream, cluster, title)
    step = replace(
        step,
        # the action compares "had" with the stream, and refuses if the number has changed since the plan
        parameters=(*step.parameters, ("had", str(old_count)), ("replicas", str(wanted))),
        changes=(change, *effects),
        risk=Risk.SAFE if wanted >= old_count else Risk.DISRUPTIVE,
        access=Access(stream.account, scaling.subjects(stream.name)),
    )
    return (step,)


def _refuse_scaling_now(stream: Stream, cluster: Cluster, wanted: int) -> Refusal | None:
    """Refuse to scale a stream while fewer than ``wanted`` servers run, or a replica is offline or behind.

    Each refusal names the check whose repair would remove it; JS003 reports unhealthy replicas.
    """
    running = len(running_nodes(cluster))
    if running < wanted:
        return Refusal(
            f"{wanted} replicas need {wanted} servers, but only {running} are up. Start the others first", NODE_DOWN
        )
    replicas = stream.state.replicas if stream.state else ()
    behind = [replica.name for replica in replicas if replica.offline or not replica.current]
    if behind:
        return Refusal(
            f"the replica on {', '.join(behind)} is not current. Wait until it is, or repair JS003 first",
            frozenset({("JS003", "")}),
        )
    return None


def _scaling_effects(stream: Stream, cluster: Cluster) -> tuple[str, ...] | Refusal:
    """Return what clients notice while a stream gets replicas, or why these servers cannot add them safely."""
    versions = {node.server.value.version for node in cluster.nodes if isinstance(node.server, Seen)}
    if setting(stream.config, "retention") == "interest" and _do_only_some_scale_in_stages(versions):
        return Refusal("an interest stream can lose messages while only some servers run 2.15. Upgrade the others")
    if reason := stream_scaling_refusal(stream, sorted(versions)):
        return Refusal(reason)
    return tuple(_effects_on_clients(stream, versions))


def _do_only_some_scale_in_stages(versions: set[str]) -> bool:
    """Tell whether the servers are mixed: those since 2.15 scale first the stream and then its consumers."""
    staged_versions = {version for version in versions if is_staged(version)}
    return bool(staged_versions) and staged_versions != versions


def _effects_on_clients(stream: Stream, versions: set[str]) -> Iterator[str]:
    """Yield a line for each side effect of adding replicas to a stream, on servers with these ``versions``."""
    retention = setting(stream.config, "retention")
    # new replicas of an interest stream would drop the messages that arrive before they have the consumers
    if any(must_use_limits_retention({"retention": retention}, version) for version in versions):
        yield "retention is limits until all replicas have the consumers, then interest again"
    # servers since 2.15 scale in stages, first the stream and then its consumers; unknown servers may do so too
    may_scale_in_stages = not versions or any(map(is_staged, versions))
    if retention == "workqueue" and may_scale_in_stages:
        yield "publishers and consumers can wait for about 20 s"
    if stream.config.mirror or stream.config.sources:
        yield "its leader is changed if it stops following its origin"


async def _apply_replicas(step: ActionStep, action_io: ActionIO) -> str:
    """Scale a stream, unless its number of replicas has changed since the plan."""
    info = await stream_info(step, action_io)
    if info.replicas != int(step["had"]):
        raise RepairRefused(f"the cluster changed since the plan: {step['stream']} has {info.replicas} replicas")
    return await _scale(action_io, info, int(step["replicas"]))


async def _undo_replicas(step: ActionStep, before: Mapping[str, Any], action_io: ActionIO) -> str:
    """Scale a stream back to the number of replicas in the journal, unless it was scaled again after the repair."""
    info = await stream_info(step, action_io)
    old_count = int(before["config"]["num_replicas"])
    # an interrupted step may not have sent its change
    if info.replicas not in {old_count, int(step["replicas"])}:
        raise RepairRefused(
            f"{step['stream']} changed after the repair: it has {info.replicas} replicas, not {step['replicas']}"
        )
    return await _scale(action_io, info, old_count)


async def _scale(action_io: ActionIO, info: StreamInfo, wanted: int, only_on: str = "") -> str:
    """Write a stream's configuration to the journal, and scale it to ``wanted`` replicas.

    With ``only_on``, the replica on that server replaces all others.
    """
    name = info.name
    action_io.began({"config": info.config})
    await scaling.scale(client_of(action_io), name, wanted, only_on=only_on, info=info)
    return f"{name} has {plural(wanted, 'replica')}"


def _plan_finish(parameters: Mapping[str, str], cluster: Cluster) -> tuple[ActionStep, ...] | Refusal:
    """Plan to finish an interrupted scaling, whose goal the doctor has noted in the metadata of the stream."""
    stream = find_stream(parameters, cluster)
    if isinstance(stream, Refusal):
        return stream
    scaling_note = mark_in(stream.config)
    if scaling_note is None:
        return Refusal(f"no scaling of stream {stream.name} is unfinished. {DIAGNOSE_AGAIN}")
    if refusal := _refusal_while_down(stream, cluster):
        return refusal
    step = stream_step("stream.finish-scaling", stream, cluster, f"Finish the scaling of stream {stream.name}")
    # ``is_held``: the scaling has switched an interest stream to limits retention for its duration
    retention_change = "retention: limits -> interest; " if scaling_note.is_held else ""
    return (
        replace(
            step,
            parameters=(*step.parameters, ("replicas", str(scaling_note.replicas))),
            changes=(
                f"num_replicas: {scaling_note.replicas}; {retention_change}the mark is removed from its metadata",
            ),
            access=Access(stream.account, scaling.subjects(stream.name)),
        ),
    )


async def _apply_finish(step: ActionStep, action_io: ActionIO) -> str:
    """Finish an interrupted scaling, if the note in the metadata of the stream still has the planned goal."""
    info = await stream_info(step, action_io)
    scaling_note = scaling_note_of(info.config)
    if scaling_note is None or scaling_note.replicas != int(step["replicas"]):
        raise RepairRefused("the cluster changed since the plan: another doctor has scaled the stream")
    return await _scale(action_io, info, scaling_note.replicas)


def _plan_resubmit(parameters: Mapping[str, str], cluster: Cluster) -> tuple[ActionStep, ...] | Refusal:
    """Plan to reapply the configuration of a stream, unless a node with one of its replicas is down."""
    stream = find_stream(parameters, cluster)
    if isinstance(stream, Refusal):
        return stream
    if refusal := _refusal_while_down(stream, cluster):
        return refusal
    step = stream_step(
        "stream.resubmit", stream, cluster, f"Reapply the unchanged configuration of stream {stream.name}"
    )
    return (replace(step, changes=("the configuration stays the same; servers create their missing replicas",)),)


def _plan_missing(parameters: Mapping[str, str], cluster: Cluster) -> tuple[ActionStep, ...] | Refusal:
    """Plan to add replicas to a stream that has fewer servers than its configuration demands."""
    stream = find_stream(parameters, cluster)
    if isinstance(stream, Refusal):
        return stream
    wanted = stream.config.num_replicas
    # the replicas that have a server: from the leader's report if it has responded, else from the stream's assignment
    old_count = wanted - stream.unplaced if stream.by_leader else len(stream.assigned)
    if old_count >= wanted:
        return Refusal(f"stream {stream.name} has a server for each of its {wanted} replicas. {DIAGNOSE_AGAIN}")
    return _plan_scaling(
        "stream.add-missing-replicas",
        stream,
        cluster,
        old_count=old_count,
        wanted=wanted,
        title=f"Add the missing replicas of stream {stream.name}",
        change=f"replicas: {old_count} -> {wanted}; the configuration stays the same",
    )


async def _apply_missing(step: ActionStep, action_io: ActionIO) -> str:
    """Add the missing replicas of a stream, if its configured and its actual number are still as planned."""
    info = await stream_info(step, action_io)
    old_count = int(step["had"])
    wanted = int(step["replicas"])
    members = info.members
    if info.replicas != wanted or members != old_count:
        raise RepairRefused(f"the cluster changed since the plan: {step['stream']} has {members} replicas")
    return await _scale(action_io, info, wanted)


def _plan_refill(parameters: Mapping[str, str], cluster: Cluster) -> tuple[ActionStep, ...] | Refusal:
    """Plan to replace all replicas of a stream by copies from one server: down to one replica, and up again.

    That server is the parameter ``leader``, by default the present leader.
    """
    stream = find_stream(parameters, cluster)
    if isinstance(stream, Refusal):
        return stream
    if _lacks_tier_r1(cluster, stream.account):
        return Refusal("writes would fail while the stream has one replica. Add the tier R1 to its account first")

    present_leader = "its leader"
    if stream.state:
        present_leader = stream.state.leader
        # ``_plan_scaling`` refuses if a replica is offline or behind. A replica that is about to be replaced may be
        # behind, so pass on only the offline ones
        offline = tuple(replica for replica in stream.state.replicas if replica.offline)
        stream = replace(stream, state=replace(stream.state, replicas=offline))
    leader = parameters.get("leader") or present_leader
    wanted = stream.config.num_replicas
    steps = _plan_scaling(
        "stream.refill",
        stream,
        cluster,
        # the safety checks are for the second half: the scaling up from one replica
        old_count=1,
        wanted=wanted,
        title=f"Copy stream {stream.name} again from {leader}",
        change=f"replicas: {wanted} -> 1 -> {wanted}",
    )
    if isinstance(steps, Refusal):
        return steps
    (step,) = steps
    # ``nodes`` are those whose replicas go out of service, which needs --restart
    step_parameters = (*step.parameters, ("leader", leader), ("nodes", parameters.get("nodes", "")))
    return (replace(step, parameters=step_parameters, risk=Risk.DISRUPTIVE),)


def _lacks_tier_r1(cluster: Cluster, account_key: str) -> bool:
    """Tell whether an account has tiered limits but no tier R1, and so has no storage for a single replica."""
    account = cluster.account(account_key)
    tiers = account.token.tiers if account is not None else ()
    return bool(tiers) and all(tier.replicas > 1 for tier in tiers)


async def _apply_refill(step: ActionStep, action_io: ActionIO) -> str:
    """Make the planned server the leader of the stream, and replace all other replicas by copies from it."""
    await _apply_leader(step, action_io)
    info = await stream_info(step, action_io)
    return await _scale(action_io, info, int(step["replicas"]), only_on=step["leader"])


def _refusal_while_down(stream: Stream, cluster: Cluster) -> Refusal | None:
    """Return a refusal if a node with a replica of a stream is down."""
    down = [node.name for node in cluster.nodes if node.is_down and _has_replica_on(stream, node.peer_name)]
    return Refusal(f"{', '.join(down)} is down. Start it first", NODE_DOWN) if down else None


def _has_replica_on(stream: Stream, server: str) -> bool:
    """Tell whether a server is known to be the leader or a follower of a stream."""
    if stream.state is None:
        return False
    followers = stream.state.replicas
    # a leader that has had no contact with a replica knows only its id
    is_follower = any(replica.name == server or replica.peer == peer_id(server) for replica in followers)
    return server == stream.state.leader or is_follower


async def _apply_resubmit(step: ActionStep, action_io: ActionIO) -> str:
    """Reapply the unchanged configuration of a stream, and wait for its replicas. A timeout is not a failure."""
    info = await stream_info(step, action_io)
    action_io.began({"config": info.config})
    # a plain request, because ``update_stream`` detects a lost one by the configuration, which does not change here
    await client_of(action_io).change(f"$JS.API.STREAM.UPDATE.{info.name}", object, info.config)
    with suppress(RepairFailed):
        await scaling.settle(client_of(action_io), info, info.replicas, SETTLE_SECONDS, is_fresh=False)
        return "reapplied the configuration; all replicas are current"
    return "reapplied the configuration; not all replicas are current"


def _plan_leader(parameters: Mapping[str, str], cluster: Cluster) -> tuple[ActionStep, ...] | Refusal:
    """Plan to make the server in the parameter ``leader`` lead a stream. Its replica must be in sync."""
    stream = find_stream(parameters, cluster, "leader")
    if isinstance(stream, Refusal):
        return stream
    new_leader = parameters["leader"]
    state = stream.state
    if state:
        in_sync = {replica.name for replica in state.replicas if _can_lead(replica)}
        if new_leader not in in_sync:
            return Refusal(f"{new_leader} has no replica of {stream.name} that is in sync. Wait until it has caught up")
    old_leader = state.leader if state else "unknown"
    step = stream_step("stream.move-leader", stream, cluster, f"Make {new_leader} the leader of {stream.name}")
    subjects = (f"$JS.API.STREAM.INFO.{stream.name}", f"$JS.API.STREAM.LEADER.STEPDOWN.{stream.name}")
    return (
        replace(
            step,
            parameters=(*step.parameters, ("leader", new_leader)),
            changes=(f"leader: {old_leader} -> {new_leader}",),
            access=Access(stream.account, subjects),
            waits=True,
        ),
    )


def _can_lead(replica: Replica) -> bool:
    """Tell whether a replica follows its leader. While clients write, it is reported as current only at times."""
    is_close = 0 < replica.lag <= _MAX_LAG_IN_FLIGHT and 0 < replica.active < timing.ELECTION_TIMEOUT_MIN
    return not replica.offline and (replica.current or is_close)


async def _apply_leader(step: ActionStep, action_io: ActionIO) -> str:
    """Write the present leader of a stream to the journal, and make the planned server the leader."""
    stream = step["stream"]
    new_leader = step["leader"]
    info = await stream_info(step, action_io)
    action_io.began({"leader": info.cluster.leader})
    if not await leadership.move_leader(client_of(action_io), stream, to=new_leader, seconds=SETTLE_SECONDS):
        raise RepairFailed(f"{new_leader} did not become the leader within {SETTLE_SECONDS:g} s")
    return f"{new_leader} leads it"


set_replicas = Action(
    name="stream.set-replicas",
    title="Change the number of replicas of a stream",
    plan=_plan_replicas,
    apply=_apply_replicas,
    undo=_undo_replicas,
    scales=True,
)

finish_scaling = Action(
    name="stream.finish-scaling",
    title="Finish the scaling of a stream that was interrupted",
    plan=_plan_finish,
    apply=_apply_finish,
    why_no_undo="undo the step that began the scaling",
    scales=True,
)

resubmit = Action(
    name="stream.resubmit",
    title="Reapply a stream's configuration, so that servers create missing replicas",
    plan=_plan_resubmit,
    apply=_apply_resubmit,
    why_no_undo="nothing to undo: the configuration did not change",
)

add_missing_replicas = Action(
    name="stream.add-missing-replicas",
    title="Add the replicas of a stream that no server stores",
    plan=_plan_missing,
    apply=_apply_missing,
    scales=True,
    why_no_undo="nothing to undo: the configuration did not change",
)

refill = Action(
    name="stream.refill",
    title="Replace the replicas of a stream by copies of its leader",
    plan=_plan_refill,
    apply=_apply_refill,
    scales=True,
    replaces_replicas=True,
    why_no_undo="the servers have deleted the former copies",
)

move_leader = Action(
    name="stream.move-leader",
    title="Make another server the leader of a stream",
    plan=_plan_leader,
    apply=_apply_leader,
    why_no_undo="the leader of a stream can change at any time",
)
