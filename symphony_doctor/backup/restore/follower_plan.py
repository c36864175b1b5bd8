"""The part of a restore's plan for the mirrors and sources that follow a restored stream. No input or output."""

from __future__ import annotations

from collections.abc import Iterator

import msgspec
from msgspec.structs import replace

from symphony_doctor.backup.restore import plan as plans
from symphony_doctor.backup.restore.origins import AnyStream, Key, in_waves
from symphony_doctor.backup.restore.plan import AccountStep, Action, RestorePlan, Selection, Situation, StreamStep
from symphony_doctor.formats.backup_manifest import SavedConsumer, SavedStream
from symphony_doctor.jetstream.closing import restoring
from symphony_doctor.jetstream.server_reports import StreamRecord
from symphony_doctor.model.mirroring import Origins, Refill, is_system_view

_REFILLS = (2, 12)
"""In older versions, a new mirror can refuse a key that was written with an expected revision."""


def whole_plan(situation: Situation, selection: Selection) -> RestorePlan:
    """Return the plan for a selection and for all that follows it. Raises ``UsageError``."""
    plan = plans.make_plan(situation, selection)
    index = situation.index
    live = situation.streams
    unique = {it.name: it.key for it in situation.cluster.accounts if it.name and it.name not in plan.names.values()}
    names = {key[0]: key[0] for key in live} | {key: name for name, key in unique.items()} | dict(plan.names)
    recreated = {each.key: live[each.key].last for each in situation.manifest.streams if _is_other(situation, each)}
    plan = _with_mirrors(situation, selection, replace(plan, names=names, recreated=recreated, index=index))
    changed = {each.saved.key for each in plan.streams if each.action.changes}
    staying = (each for each in live.values() if each.last and not each.is_mirror and each.key not in changed)
    plan = replace(plan, followers=tuple(each for each in staying if changed.intersection(index.origins(each))))
    return replace(plan, notes=(*plan.notes, *_notes(plan)))


def _is_other(situation: Situation, saved: SavedStream) -> bool:
    """Tell whether a stream was created again, so that its sequences are unrelated to the saved ones."""
    live = situation.streams.get(saved.key)
    seen = situation.cluster.stream(*saved.key)
    if live is None or plans.is_original(saved, live) or plans.is_restored(situation.history, live):
        return False
    return not (
        restoring(live.config) or (seen and seen.state and 0 < seen.state.first_at < saved.saved_at.timestamp())
    )


def _with_mirrors(situation: Situation, selection: Selection, plan: RestorePlan) -> RestorePlan:
    """Add a step for each mirror of a stream that this call restores, or that an unfinished one has restored."""
    steps = {each.saved.key: each for each in plan.streams}
    history = situation.history
    cluster = situation.cluster
    recorded = {key: msgspec.json.decode(each, type=tuple[SavedStream, bool]) for key, each in history.mirrors.items()}
    oldest = sorted(situation.streams.values(), key=lambda each: (not each.last, each.created))
    every: list[AnyStream] = [*oldest, *(each for each, _ in recorded.values())]
    origins = {each.key: plan.index.origins(each)[0] for each in every if each.config.get("mirror")}
    future = plans.with_pushed(cluster, plan.accounts)
    refills = Origins(cluster)
    mirrors = set[Key]()
    # of an origin that was lost, one view is saved: it has the only copy of the changes since the backup
    copied = {key for key, each in steps.items() if each.action is Action.REPLACE and key not in plan.recreated}
    for wave in in_waves(origins, lambda key: [origins[key]]):
        found = {}
        in_step = {}
        for key in wave:
            origin = steps.get(origins[key])
            own = steps.get(key)
            live = situation.streams.get(key)
            (saved, is_allowed) = recorded.get(key, (None, False))
            is_open = live and not restoring(live.config)
            is_done = live and is_open and key in history.unfinished and plans.is_restored(history, live)
            if (own and own.action.changes and own.saved.archive) or (live and not live.is_mirror):
                continue
            if live and is_open and origin and origin.action.changes:
                saved = _definition(live, origin.saved)
                seen = cluster.stream(*key)
                state = seen.state if seen else None
                former = origin.existing
                is_within = state and former and state.last_sequence <= former.last
                is_copy = is_within and seen and refills.refill(seen) is Refill.WHOLE
                is_allowed &= origins[key] in history.replaced_streams
                is_allowed |= bool(is_copy or _is_view(saved) or not any(live.copies.values()))
                in_step[key] = state and state.last_at < saved.saved_at.timestamp() and live.last <= saved.last_seq
            elif not saved or origins[key] not in history.unfinished or is_done:
                continue
            elif not is_allowed and not (live and plans.is_original(saved, live)):
                continue  # its owner has deleted it
            if not is_allowed and selection.confirmed.isdisjoint({plan.label(key), "/".join(key), own and own.word}):
                reason = "This mirror can have the only copy of messages. If it stays, it skips new ones"
                found[key] = StreamStep(saved, Action.UNCONFIRMED, live, reason, word=plan.label(key))
                continue
            action = Action.REPLACE_EMPTY if _is_view(saved) and origins[key] in copied else Action.REPLACE
            found[key] = StreamStep(saved, action if is_open else Action.RESTORE, live)
            copied |= {origins[key]} if _is_view(saved) else set()
        accounts = [AccountStep(each, Action.KEEP) for each in {key[0] for key in found}]
        for key, step in plans.possible(situation, accounts, future, found, plan.version).items():
            # a mirror that has nothing from after the backup continues by itself, only later
            if not in_step.get(key) or (step.action.changes and plan.version >= _REFILLS):
                steps[key] = step
                mirrors.add(key)
    return replace(plan, streams=tuple(steps.values()), mirrors=frozenset(mirrors))


def _is_view(mirror: SavedStream) -> bool:
    return is_system_view(mirror.config["mirror"]["name"], mirror.config["storage"])


def _definition(live: StreamRecord, origin: SavedStream) -> SavedStream:
    """Return a mirror as it will be when it has copied its restored origin."""
    last = origin.last_seq
    durable = (each for each in live.consumers if each.is_durable)
    consumers = tuple(SavedConsumer(each.name, each.config, min(each.acknowledged, last), 0) for each in durable)
    counts = origin.messages, min(live.size, origin.bytes), origin.first_seq, last
    return SavedStream(*live.key, live.config, *counts, origin.saved_at, "definition", live.created, consumers)


def _notes(plan: RestorePlan) -> Iterator[str]:
    steps = {each.saved.key: each for each in plan.streams if each.action.changes}
    if plan.version < _REFILLS and any(key[1].startswith("KV_") for key in plan.mirrors):
        yield "Before NATS 2.12, a rebuilt mirror can stall at an updated key. --keys PATTERN rebuilds none."
    for each in plan.followers:
        yield f"Stream {plan.label(each.key)} keeps its position: its source can get a start and equivalent filters."
    for key, step in steps.items():
        origin = steps.get(plan.index.find(key[0], step.saved.config.get("mirror") or {}))
        if step.saved.archive and origin and origin.saved.last_seq < step.saved.last_seq:
            yield f"Mirror {plan.label(key)} was saved ahead of its origin, and can skip new messages."
        own = {each.name for each in step.saved.consumers}
        existing = step.existing.consumers if step.existing else ()
        if lost := [each.name for each in existing if each.is_durable and each.name not in own]:
            yield f"Stream {plan.label(key)} loses consumers that are not in the backup: {', '.join(lost)}."
