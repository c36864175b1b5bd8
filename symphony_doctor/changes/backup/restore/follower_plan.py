"""The part of a restore's plan for the mirrors and sources that follow a restored stream. No input or output."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import NamedTuple

import msgspec
from msgspec.structs import replace

from symphony_doctor.changes.backup.restore import plan as plans
from symphony_doctor.changes.backup.restore.origins import AnyStream, Key, in_waves
from symphony_doctor.changes.backup.restore.plan import (
    AccountDecision,
    RestoreAction,
    RestorePlan,
    RestoreSelection,
    RestoreSituation,
    StreamDecision,
)
from symphony_doctor.changes.jetstream.closing import restoring
from symphony_doctor.changes.jetstream.server_reports import StreamRecord
from symphony_doctor.formats.backup_manifest import SavedConsumer, SavedStream
from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.mirroring import Origins, Refill, is_system_view
from symphony_doctor.model.server_versions import MIRROR_CHECKS_REVISIONS


def whole_plan(situation: RestoreSituation, selection: RestoreSelection) -> RestorePlan:
    """Return the complete plan of a restore: for the selected streams, and for those that mirror or source them.

    A restored stream can end at an earlier sequence than before, so such a follower would skip new messages. The
    plan therefore rebuilds the mirrors, and lists in ``followers`` the streams whose sources must keep their
    positions. Raises ``UsageError``.
    """
    plan = plans.make_plan(situation, selection)
    # a stream that a client has deleted and created again shares only its name with the saved one, not its sequences
    last_seq_of_recreated = {}
    for saved in situation.manifest.streams:
        if _was_recreated(situation, saved):
            last_seq_of_recreated[saved.key] = situation.streams[saved.key].last
    plan = replace(
        plan, names=_all_account_names(situation, plan), recreated=last_seq_of_recreated, index=situation.index
    )
    plan = _MirrorPlanner(situation, selection, plan).add_mirrors()
    plan = replace(plan, followers=tuple(_sourcing_streams(situation, plan)))
    return replace(plan, notes=(*plan.notes, *_notes(situation, plan)))


def _all_account_names(situation: RestoreSituation, plan: RestorePlan) -> dict[str, str]:
    """Return a unique name for each account of the backup and of the cluster. The public key is the fallback.

    The result is by public key. A name from the backup (``plan.names``) wins over one from the cluster. If accounts of
    the cluster share a name, the last one gets it.
    """
    keys_by_name = {}
    saved_names = set(plan.names.values())
    for account in situation.cluster.accounts:
        if account.name and account.name not in saved_names:
            keys_by_name[account.name] = account.key
    names = {account_key: account_key for account_key, _ in situation.streams}
    names.update({account_key: name for name, account_key in keys_by_name.items()})
    names.update(plan.names)
    return names


def _sourcing_streams(situation: RestoreSituation, plan: RestorePlan) -> Iterator[StreamRecord]:
    """Yield the existing streams that stay, have received messages, and have a source that the plan restores."""
    restored = {step.saved.key for step in plan.streams if step.action.changes}
    for stream in situation.streams.values():
        # mirrors are rebuilt, and a restored stream gets its positions from the backup
        if stream.is_mirror or stream.key in restored:
            continue
        if stream.last and restored.intersection(situation.index.origins(stream)):
            yield stream


def _was_recreated(situation: RestoreSituation, saved: SavedStream) -> bool:
    """Tell whether a stream was created again, so that its sequences are unrelated to the saved ones.

    A stream that a restore has created does not count, nor does one that has a message from before the backup.
    """
    live = situation.streams.get(saved.key)
    if live is None or plans.is_original(saved, live):
        return False
    if plans.is_restored(situation.history, live) or restoring(live.config):
        return False
    observed = situation.cluster.stream(*saved.key)
    if observed is None or observed.state is None:
        return True
    has_message_from_before_backup = 0 < observed.state.first_at < saved.saved_at.timestamp()
    return not has_message_from_before_backup


class _Rebuild(NamedTuple):
    """A mirror that has to be created again, because its origin is restored."""

    definition: SavedStream
    is_allowed: bool
    """it needs no further confirmation by the operator"""
    is_optional: bool = False
    """it has nothing from after the backup, so it also continues without a rebuild, only later"""


class _MirrorPlanner:
    """Plans to rebuild each mirror of a stream that this run restores, or that an unfinished run has restored."""

    def __init__(self, situation: RestoreSituation, selection: RestoreSelection, plan: RestorePlan) -> None:
        """Prepare to add to ``plan`` the mirrors that must be created again because their origins are restored."""
        self._situation = situation
        self._selection = selection
        self._plan = plan
        self._steps = {step.saved.key: step for step in plan.streams}
        self._origins = Origins(situation.cluster)
        self._recorded = dict[Key, _Rebuild]()
        """the rebuilds that unfinished runs have recorded in the journal"""
        for key, encoded in situation.history.mirrors.items():
            # ``is_allowed`` means that the rebuild needs no further confirmation
            definition, is_allowed = msgspec.json.decode(encoded, type=tuple[SavedStream, bool])
            self._recorded[key] = _Rebuild(definition, is_allowed)
        replaced = {key for key, step in self._steps.items() if step.action is RestoreAction.REPLACE}
        self._preserved_origins = replaced - plan.recreated.keys()
        """the streams that are saved before their replacement, so that their changes since the backup survive"""
        self._saved_view_ends = dict[Key, int]()
        """For each other system bucket, the last sequence of the most advanced user's mirror of it that the plan saves.

        Only such mirrors, the views, still have that bucket's changes since the backup."""

    def add_mirrors(self) -> RestorePlan:
        """Return the plan with a step for each mirror that is rebuilt because its origin is restored.

        A rebuild deletes the mirror and creates it again. The mirrors are planned in waves: if C mirrors B and B
        mirrors A, then B is planned first, because the decision for C depends on that for B.
        """
        plan = self._plan
        origin_by_mirror = self._origins_of_mirrors()
        future_cluster = plans.with_pushed(self._situation.cluster, plan.accounts)
        mirrors = set[Key]()
        for wave in in_waves(origin_by_mirror, lambda key: [origin_by_mirror[key]]):
            wave_origins = {key: origin_by_mirror[key] for key in wave}
            steps = self._plan_wave(wave_origins, future_cluster)
            self._steps.update(steps)
            mirrors.update(steps.keys())
        return replace(plan, streams=tuple(self._steps.values()), mirrors=frozenset(mirrors))

    def _plan_wave(self, origin_by_mirror: Mapping[Key, Key], future_cluster: Cluster) -> dict[Key, StreamDecision]:
        """Return the steps that rebuild some mirrors, none of which is the origin of another.

        The steps are checked against ``future_cluster``, which has the restored account JWTs and thus their limits.
        """
        rebuilds = {}
        steps = {}
        for key, origin_key in origin_by_mirror.items():
            if rebuild := self._find_rebuild(key, origin_key):
                rebuilds[key] = rebuild
                steps[key] = self._plan_rebuild(key, origin_key, rebuild)

        accounts = {account for account, _ in steps}
        # the check needs a step for each account; a rebuild changes no JWT
        account_steps = [AccountDecision(account, RestoreAction.KEEP) for account in accounts]
        checked_steps = plans.check_feasibility(
            self._situation, account_steps, future_cluster, steps, self._plan.version
        )
        return {key: step for key, step in checked_steps.items() if self._belongs_in_plan(rebuilds[key], step)}

    def _belongs_in_plan(self, rebuild: _Rebuild, step: StreamDecision) -> bool:
        """Tell whether the plan includes the ``step`` for the rebuild of a mirror. It always includes a required one.

        A mirror with nothing newer than the backup also works without a rebuild. It gets one only if the step is
        feasible, and if the servers refill mirrors reliably. Before NATS 2.11.5 they do not: a mirror stalls if the
        expected revision of a key differs from its own content.
        """
        if not rebuild.is_optional:
            return True
        return step.action.changes and self._plan.version not in MIRROR_CHECKS_REVISIONS

    def _origins_of_mirrors(self) -> dict[Key, Key]:
        """Return the origin of each existing or recorded mirror. The oldest mirrors that got messages come first.

        A recorded mirror is one that an unfinished restore has noted in the journal, and may have deleted.
        """
        existing = sorted(self._situation.streams.values(), key=lambda stream: (not stream.last, stream.created))
        recorded = [rebuild.definition for rebuild in self._recorded.values()]
        streams: list[AnyStream] = [*existing, *recorded]
        return {stream.key: self._plan.index.origins(stream)[0] for stream in streams if stream.config.get("mirror")}

    def _find_rebuild(self, key: Key, origin_key: Key) -> _Rebuild | None:
        """Decide whether a mirror must be deleted and created again. Return that rebuild, or ``None``.

        An existing mirror needs one if this run restores its origin, or if the journal shows that an unfinished run
        has left its rebuild undone. A mirror that this run restores from its own archive needs none.
        """
        if self._is_restored_from_archive(key):
            return None
        live = self._situation.streams.get(key)
        if live and not live.is_mirror:
            return None  # another kind of stream has taken the name of a recorded mirror
        # the existing mirror, unless an interrupted restore has left it closed to clients
        open_mirror = self._stream_if_open(key)
        origin_step = self._steps.get(origin_key)
        if open_mirror and origin_step and origin_step.action.changes:
            return self._new_rebuild(open_mirror, origin_step)
        return self._unfinished_rebuild(key, origin_key)

    def _is_restored_from_archive(self, key: Key) -> bool:
        """Tell whether the plan restores a stream, and the backup has an archive with its messages."""
        step = self._steps.get(key)
        return bool(step and step.action.changes and step.saved.archive)

    def _stream_if_open(self, key: Key) -> StreamRecord | None:
        """Return an existing stream, unless it is the closed remainder of an interrupted restore."""
        live = self._situation.streams.get(key)
        if live is None or restoring(live.config):
            return None
        return live

    def _new_rebuild(self, mirror: StreamRecord, origin: StreamDecision) -> _Rebuild:
        """Decide how an existing mirror is rebuilt, given that this run restores its ``origin``.

        A rebuild deletes the mirror's messages. That needs no confirmation if the existing origin has them all, if
        the mirror is a user's view of a system bucket, if it never got a message, or if an interrupted run was
        allowed to do it. The rebuild is optional if the mirror has nothing newer than the backup.
        """
        definition = _rebuilt_definition(mirror, origin.saved)
        recorded = self._recorded.get(mirror.key)
        is_resumed = origin.saved.key in self._situation.history.replaced_streams
        was_allowed_earlier = recorded is not None and recorded.is_allowed and is_resumed
        # ``copies`` has the last sequence of each replica
        was_never_filled = not any(mirror.copies.values())
        is_dispensable = self._origin_has_all_messages(mirror, origin) or _is_view(definition) or was_never_filled
        return _Rebuild(
            definition,
            is_allowed=was_allowed_earlier or is_dispensable,
            is_optional=self._ends_within_backup(mirror, origin.saved),
        )

    def _origin_has_all_messages(self, mirror: StreamRecord, origin: StreamDecision) -> bool:
        """Tell whether the existing origin is known to have every message of its mirror."""
        observed = self._situation.cluster.stream(*mirror.key)
        if observed is None or observed.state is None or origin.existing is None:
            return False
        is_ahead = observed.state.last_sequence > origin.existing.last
        return not is_ahead and self._origins.refill(observed) is Refill.WHOLE

    def _ends_within_backup(self, mirror: StreamRecord, origin: SavedStream) -> bool:
        """Tell whether a mirror is known to have no message from after the backup of its origin."""
        observed = self._situation.cluster.stream(*mirror.key)
        if observed is None or observed.state is None:
            return False
        return observed.state.last_at < origin.saved_at.timestamp() and mirror.last <= origin.last_seq

    def _unfinished_rebuild(self, key: Key, origin_key: Key) -> _Rebuild | None:
        """Return the rebuild of a mirror that an earlier, unfinished restore has left undone, if there is one.

        That is the case if that restore has recorded the rebuild in the journal and has restored the origin, but has
        ended before it rebuilt the mirror.
        """
        recorded = self._recorded.get(key)
        if recorded is None:
            return None
        was_origin_restored = origin_key in self._situation.history.unfinished
        if not was_origin_restored or self._was_rebuilt(key):
            return None
        live = self._situation.streams.get(key)
        still_exists = live is not None and plans.is_original(recorded.definition, live)
        if not recorded.is_allowed and not still_exists:
            return None  # the mirror is gone, and the doctor was not allowed to delete it. So its owner has deleted it
        return recorded

    def _was_rebuilt(self, key: Key) -> bool:
        """Tell whether an unfinished restore has already created this mirror again, and has opened it to clients."""
        history = self._situation.history
        open_mirror = self._stream_if_open(key)
        return bool(open_mirror and key in history.unfinished and plans.is_restored(history, open_mirror))

    def _plan_rebuild(self, key: Key, origin_key: Key, rebuild: _Rebuild) -> StreamDecision:
        """Return the step that deletes a mirror and creates it again, or that asks for the operator's confirmation.

        A mirror that is missing, or left over from an interrupted restore, is just created. Any other is saved and
        then replaced. A view, which is a user's mirror of a system bucket, is saved only if no other saved stream
        has its data.
        """
        live = self._situation.streams.get(key)
        if not rebuild.is_allowed and not self._is_confirmed(key):
            reason = "This mirror can have the only copy of messages. If it stays, it skips new ones"
            return StreamDecision(
                rebuild.definition, RestoreAction.UNCONFIRMED, live, reason, confirm_with=self._plan.label(key)
            )

        open_mirror = self._stream_if_open(key)
        if open_mirror is None:
            return StreamDecision(rebuild.definition, RestoreAction.RESTORE, live)
        if _is_view(rebuild.definition):
            if self._is_saved_elsewhere(open_mirror, origin_key):
                # this action replaces the view without saving a copy
                return StreamDecision(rebuild.definition, RestoreAction.REPLACE_EMPTY, live)
            # further views of this origin need to be saved only if they are ahead of this one
            self._saved_view_ends[origin_key] = open_mirror.last
        return StreamDecision(rebuild.definition, RestoreAction.REPLACE, live)

    def _is_saved_elsewhere(self, view: StreamRecord, origin_key: Key) -> bool:
        """Tell whether the plan already saves the origin of a view, or another view that has copied at least as much.

        A view is a user's mirror of a system bucket. If that bucket is lost, only its views have the changes since the
        backup, and any of them can have stalled.
        """
        if origin_key in self._preserved_origins:
            return True
        saved_end = self._saved_view_ends.get(origin_key)
        return saved_end is not None and view.last <= saved_end

    def _is_confirmed(self, key: Key) -> bool:
        """Tell whether the operator has confirmed the replacement of a mirror, under any of its names.

        These are ``ACCOUNT/STREAM`` with the account's name or public key, and the word that its step asks for.
        """
        names = {self._plan.label(key), "/".join(key)}
        if key in self._steps:
            names.add(self._steps[key].confirm_with)
        return not self._selection.confirmed.isdisjoint(names)


def _is_view(mirror: SavedStream) -> bool:
    """Tell whether a mirror is a user's view of a system bucket, which Symphony creates again."""
    return is_system_view(mirror.config["mirror"]["name"], mirror.config["storage"])


def _rebuilt_definition(mirror: StreamRecord, origin: SavedStream) -> SavedStream:
    """Return a manifest entry from which a restore creates an existing mirror again, although no backup has it.

    The entry has the mirror's configuration and durable consumers, and the counts that the mirror will have when it
    has copied its restored ``origin``. No consumer's position is beyond the end of that origin.
    """
    consumers = []
    for consumer in mirror.consumers:
        if consumer.is_durable:
            acknowledged = min(consumer.acknowledged, origin.last_seq)
            consumers.append(SavedConsumer(consumer.name, consumer.config, acknowledged, delivered=0))
    return SavedStream(
        account=mirror.account,
        name=mirror.name,
        config=mirror.config,
        messages=origin.messages,
        bytes=min(mirror.size, origin.bytes),
        first_seq=origin.first_seq,
        last_seq=origin.last_seq,
        saved_at=origin.saved_at,
        method="definition",
        created=mirror.created,
        consumers=tuple(consumers),
    )


def _notes(situation: RestoreSituation, plan: RestorePlan) -> Iterator[str]:
    """Yield the sources that can be rewritten, and the side effects that the operator has confirmed."""
    for follower in plan.followers:
        label = plan.label(follower.key)
        yield f"Stream {label} keeps its position. For that, the start and the filters of its source can be rewritten."
    for step in plan.streams:
        key = step.saved.key
        if step.action.changes and key in situation.side_effects and key not in plan.mirrors:
            yield f"Stream {plan.label(key)}: {situation.side_effects[key]}."
