"""Actions on streams: change the number of replicas, move the leader, or reapply the configuration."""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from typing import Any

from msgspec.structs import replace

from symphony_doctor.jetstream import leadership, scaling
from symphony_doctor.jetstream.responses import StreamInfo
from symphony_doctor.model.action import Access, Action, ActionIO, Refusal, RepairFailed, RepairRefused, Step
from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.evidence import Seen
from symphony_doctor.model.finding import Risk
from symphony_doctor.model.jetstream import Stream
from symphony_doctor.model.retention import setting
from symphony_doctor.model.scaling_mark import mark_in, mark_of
from symphony_doctor.repairs.actions._streams import find_stream, stream_info, stream_step
from symphony_doctor.repairs.actions._words import DIAGNOSE, SETTLE, client_of, running_nodes
from symphony_doctor.safety.scaling import is_staged, needs_hold, stream_obstacle

_MAX_REPLICAS = 5


def _plan_replicas(parameters: Mapping[str, str], cluster: Cluster) -> tuple[Step, ...] | Refusal:
    found = find_stream(parameters, cluster, "replicas")
    if isinstance(found, Refusal):
        return found
    if not parameters["replicas"].isascii() or not parameters["replicas"].isdigit():
        return Refusal("the number of replicas is not a number. Correct the check")
    had = found.config.num_replicas
    wanted = int(parameters["replicas"])
    if wanted == had:
        return Refusal(f"stream {found.name} already has {had} replicas. {DIAGNOSE}")
    if not 1 <= wanted <= _MAX_REPLICAS:
        return Refusal(f"a stream can have 1 to {_MAX_REPLICAS} replicas. Correct the check")
    return _scaling(
        "stream.set-replicas",
        found,
        cluster,
        (had, wanted),
        f"Scale stream {found.name} from {had} to {wanted} replicas",
        f"num_replicas: {had} -> {wanted}; the other settings stay the same",
    )


def _scaling(
    action: str, stream: Stream, cluster: Cluster, replicas: tuple[int, int], title: str, change: str
) -> tuple[Step, ...] | Refusal:
    """Return the step that scales a stream, or a refusal if that is unsafe. ``replicas`` is (current, wanted)."""
    had, wanted = replicas
    if (up := len(running_nodes(cluster))) < wanted:
        return Refusal(f"{wanted} replicas need {wanted} servers, but only {up} are up. Start the others first")
    behind = [each.name for each in (stream.state.replicas if stream.state else ()) if each.offline or not each.current]
    if behind:
        return Refusal(f"the replica on {', '.join(behind)} is not current. Wait until it is, or repair JS003 first")
    effects = _effects(stream, cluster) if wanted > had else ()
    if isinstance(effects, Refusal):
        return effects
    step = stream_step(action, stream, cluster, title)
    return (
        replace(
            step,
            parameters=(*step.parameters, ("had", str(had)), ("replicas", str(wanted))),
            changes=(change, *effects),
            risk=Risk.SAFE if wanted >= had else Risk.DISRUPTIVE,
            access=Access(stream.account, scaling.subjects(stream.name)),
        ),
    )


def _effects(stream: Stream, cluster: Cluster) -> tuple[str, ...] | Refusal:
    """Return what clients notice while a stream gets replicas, or why these servers cannot add them safely."""
    retention = setting(stream.config, "retention")
    versions = {node.server.value.version for node in cluster.nodes if isinstance(node.server, Seen)}
    staged = set(map(is_staged, versions))
    if retention == "interest" and len(staged) > 1:
        return Refusal("an interest stream can lose messages while only some servers run 2.15. Upgrade the others")
    if reason := stream_obstacle(stream, sorted(versions)):
        return Refusal(reason)
    effects = []
    if any(needs_hold({"retention": retention}, each) for each in versions):
        effects.append("retention is limits until all replicas have the consumers, then interest again")
    if retention == "workqueue" and staged != {False}:
        effects.append("publishers and consumers can wait for about 20 s")
    if stream.config.mirror or stream.config.sources:
        effects.append("its leader is changed if it stops following its origin")
    return tuple(effects)


async def _apply_replicas(step: Step, action_io: ActionIO) -> str:
    info = await stream_info(step, action_io)
    if info.replicas != int(step["had"]):
        raise RepairRefused(f"the cluster changed since the plan: {step['stream']} has {info.replicas} replicas")
    return await _scale(action_io, info, int(step["replicas"]))


async def _undo_replicas(step: Step, before: Mapping[str, Any], action_io: ActionIO) -> str:
    info = await stream_info(step, action_io)
    had = int(before["config"]["num_replicas"])
    # an interrupted step may not have sent its change
    if info.replicas not in {had, int(step["replicas"])}:
        raise RepairRefused(
            f"{step['stream']} changed after the repair: it has {info.replicas} replicas, not {step['replicas']}"
        )
    return await _scale(action_io, info, had)


async def _scale(action_io: ActionIO, info: StreamInfo, wanted: int, only_on: str = "") -> str:
    name = info.name
    action_io.began({"config": info.config})
    await scaling.scale(client_of(action_io), name, wanted, only_on=only_on, info=info)
    return f"{name} has {wanted} replica{'s' if wanted != 1 else ''}"


def _plan_finish(parameters: Mapping[str, str], cluster: Cluster) -> tuple[Step, ...] | Refusal:
    found = find_stream(parameters, cluster)
    if isinstance(found, Refusal):
        return found
    mark = mark_in(found.config)
    if mark is None:
        return Refusal(f"no scaling of stream {found.name} is unfinished. {DIAGNOSE}")
    step = stream_step("stream.finish-scaling", found, cluster, f"Finish the scaling of stream {found.name}")
    restored = "retention: limits -> interest; " if mark.is_held else ""
    return (
        replace(
            step,
            parameters=(*step.parameters, ("replicas", str(mark.replicas))),
            changes=(f"num_replicas: {mark.replicas}; {restored}the mark is removed from its metadata",),
            access=Access(found.account, scaling.subjects(found.name)),
        ),
    )


async def _apply_finish(step: Step, action_io: ActionIO) -> str:
    info = await stream_info(step, action_io)
    mark = mark_of(info.config)
    if mark is None or mark.replicas != int(step["replicas"]):
        raise RepairRefused("the cluster changed since the plan: another doctor has scaled the stream")
    return await _scale(action_io, info, mark.replicas)


def _plan_resubmit(parameters: Mapping[str, str], cluster: Cluster) -> tuple[Step, ...] | Refusal:
    found = find_stream(parameters, cluster)
    if isinstance(found, Refusal):
        return found
    down = [node.name for node in cluster.nodes if node.is_down and found.state and _is_member(found, node.name)]
    if down:
        return Refusal(f"{', '.join(down)} is down. Start it first")
    step = stream_step("stream.resubmit", found, cluster, f"Reapply the unchanged configuration of stream {found.name}")
    return (replace(step, changes=("the configuration stays the same; servers create their missing replicas",)),)


def _plan_missing(parameters: Mapping[str, str], cluster: Cluster) -> tuple[Step, ...] | Refusal:
    found = find_stream(parameters, cluster)
    if isinstance(found, Refusal):
        return found
    wanted = found.config.num_replicas
    had = wanted - found.unplaced if found.by_leader else len(found.assigned)
    if had >= wanted:
        return Refusal(f"stream {found.name} has a server for each of its {wanted} replicas. {DIAGNOSE}")
    return _scaling(
        "stream.add-missing-replicas",
        found,
        cluster,
        (had, wanted),
        f"Add the missing replicas of stream {found.name}",
        f"replicas: {had} -> {wanted}; the configuration stays the same",
    )


async def _apply_missing(step: Step, action_io: ActionIO) -> str:
    info = await stream_info(step, action_io)
    had = int(step["had"])
    wanted = int(step["replicas"])
    members = info.members
    if (info.replicas, members) != (wanted, had):
        raise RepairRefused(f"the cluster changed since the plan: {step['stream']} has {members} replicas")
    return await _scale(action_io, info, wanted)


def _plan_refill(parameters: Mapping[str, str], cluster: Cluster) -> tuple[Step, ...] | Refusal:
    found = find_stream(parameters, cluster)
    if isinstance(found, Refusal):
        return found
    account = cluster.account(found.account)
    wanted = found.config.num_replicas
    if account is not None and min((each.replicas for each in account.token.tiers), default=0) > 1:
        return Refusal("writes would fail while the stream has one replica. Add the tier R1 to its account first")
    # the replicas that are replaced need not be current
    state = found.state and replace(found.state, replicas=tuple(it for it in found.state.replicas if it.offline))
    leader = parameters.get("leader") or (state.leader if state else "its leader")
    title = f"Copy stream {found.name} again from {leader}"
    change = f"replicas: {wanted} -> 1 -> {wanted}"
    steps = _scaling("stream.refill", replace(found, state=state), cluster, (1, wanted), title, change)
    if isinstance(steps, Refusal):
        return steps
    more = ("leader", leader), ("nodes", parameters.get("nodes", ""))
    return tuple(replace(it, parameters=(*it.parameters, *more), risk=Risk.DISRUPTIVE) for it in steps)


async def _apply_refill(step: Step, action_io: ActionIO) -> str:
    await _apply_leader(step, action_io)
    return await _scale(action_io, await stream_info(step, action_io), int(step["replicas"]), step["leader"])


def _is_member(stream: Stream, name: str) -> bool:
    return stream.state is not None and name in {stream.state.leader, *(each.name for each in stream.state.replicas)}


async def _apply_resubmit(step: Step, action_io: ActionIO) -> str:
    info = await stream_info(step, action_io)
    action_io.began({"config": info.config})
    # not ``update_stream``: the configuration cannot show whether this request was lost
    await client_of(action_io).change(f"$JS.API.STREAM.UPDATE.{info.name}", object, info.config)
    with suppress(RepairFailed):
        await scaling.settle(client_of(action_io), info, info.replicas, SETTLE, is_fresh=False)
        return "reapplied the configuration; all replicas are current"
    return "reapplied the configuration; not all replicas are current"


def _plan_leader(parameters: Mapping[str, str], cluster: Cluster) -> tuple[Step, ...] | Refusal:
    found = find_stream(parameters, cluster, "leader")
    if isinstance(found, Refusal):
        return found
    wanted = parameters["leader"]
    state = found.state
    if state and not any(each.name == wanted and each.current and not each.offline for each in state.replicas):
        return Refusal(f"{wanted} has no replica of {found.name} that is in sync. Wait until it has caught up")
    step = stream_step("stream.move-leader", found, cluster, f"Make {wanted} the leader of {found.name}")
    subjects = (f"$JS.API.STREAM.INFO.{found.name}", f"$JS.API.STREAM.LEADER.STEPDOWN.{found.name}")
    return (
        replace(
            step,
            parameters=(*step.parameters, ("leader", wanted)),
            changes=(f"leader: {state.leader if state else 'unknown'} -> {wanted}",),
            access=Access(found.account, subjects),
            waits=True,
        ),
    )


async def _apply_leader(step: Step, action_io: ActionIO) -> str:
    name = step["stream"]
    wanted = step["leader"]
    info = await stream_info(step, action_io)
    action_io.began({"leader": info.cluster.leader})
    if not await leadership.move_leader(client_of(action_io), name, to=wanted, seconds=SETTLE):
        raise RepairFailed(f"{wanted} did not become the leader within {SETTLE:g} s")
    return f"{wanted} leads it"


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
