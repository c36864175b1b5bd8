"""Restoring the streams in restore points, through the plan and the execution of ``backup restore``.

A restore point has a node's stream files from before a risky start. The streams that the server has deleted since
are turned into a temporary backup, which is then restored.
"""

from __future__ import annotations

import posixpath
import secrets
import shutil
from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager, suppress
from datetime import UTC, datetime
from itertools import chain
from pathlib import Path
from typing import Final

from msgspec.structs import replace

from symphony_doctor.changes.backup.restore.follower_plan import whole_plan
from symphony_doctor.changes.backup.restore.gaps import lacks_messages
from symphony_doctor.changes.backup.restore.history import Recorder
from symphony_doctor.changes.backup.restore.holding import is_held
from symphony_doctor.changes.backup.restore.origins import Key
from symphony_doctor.changes.backup.restore.plan import (
    RestoreAction,
    RestorePlan,
    RestoreSelection,
    RestoreSituation,
    StreamDecision,
    backup_id,
    is_original,
    is_restored,
)
from symphony_doctor.changes.backup.restore.result import RestoreResult
from symphony_doctor.changes.backup.restore.run import LOGIN_LASTS
from symphony_doctor.changes.backup.restore_points.export import StreamLocation, export_streams
from symphony_doctor.changes.backup.restore_points.presence import has_messages, has_reached
from symphony_doctor.changes.jetstream.closing import is_replacing, restoring
from symphony_doctor.changes.jetstream.errors import FAILURES
from symphony_doctor.changes.jetstream.server_reports import StreamRecord
from symphony_doctor.changes.nodes import files, restore_points
from symphony_doctor.changes.repairs.step_io import shells_with_points
from symphony_doctor.changes.session import journal as journals
from symphony_doctor.changes.session.session import ChangeSession, ConfirmedChange
from symphony_doctor.common.errors import NotDoneError
from symphony_doctor.formats.backup_manifest import BackupManifest, SavedAccount, SavedStream
from symphony_doctor.formats.nats.s2 import S2Error
from symphony_doctor.model.action import Access
from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.command import confirmation
from symphony_doctor.model.evidence import Seen
from symphony_doctor.model.keys import operator_keys, system_account
from symphony_doctor.model.lookup import account_name, by_key
from symphony_doctor.model.restore_points import SECOND_COPIES, KeptStream
from symphony_doctor.model.steps import BackupLocation
from symphony_doctor.model.words import first_few, plural
from symphony_doctor.safety.node_store import are_stored_streams_known, held_streams
from symphony_doctor.sources.backups import Backup
from symphony_doctor.workflows.backup.restore import (
    READ_SUBJECTS,
    ask_names,
    execute_restore,
    read_situation,
    wait_for_meta_group,
)

_READ_POINTS: Final = "backup.read-restore-points"
"""The journal's action that gives some restore points the id of a backup."""


@contextmanager
def snapshot_folder(session: ChangeSession) -> Iterator[Path]:
    """Yield a folder for the snapshots that are made from restore points, and remove it afterwards.

    That is safe, because the restore points themselves still have the data.
    """
    folder = session.journal.directory / "kept-streams"
    shutil.rmtree(folder, ignore_errors=True)
    try:
        yield folder
    finally:
        shutil.rmtree(folder, ignore_errors=True)


async def restore_from_points(change: ConfirmedChange) -> str:
    """Restore the streams that the servers have deleted and that restore points still have. Return a summary.

    A restore point has a node's stream files from before a risky start. The most complete replica of each lost stream
    becomes part of a temporary backup, which is restored. A stream is removed from its restore points once the cluster
    has it again. Raises ``NotDoneError`` if any stream is not restored.
    """
    session = change.session
    await wait_for_meta_group(session)
    # this compares each restore point with its store, so that only the lost streams remain in it
    await change.start_protection.settle(shells_with_points(session))
    await session.observe()
    places = _places(session)
    if not places:
        return "the servers have deleted nothing"

    with snapshot_folder(session) as folder:
        session.dialogue.warn("Reading the restore points ...")
        export = await export_streams(places, folder)
        # Replicas with messages that the snapshots lack leave their restore points first, so that no later run
        # discards them as restored.
        await _move_to_second_copies(export.second_copies, session)
        manifest = _manifest(session.cluster, export.streams.values(), _first_read_at(session, places))
        backup = Backup(folder, manifest)
        situation = await read_situation(backup, {}, session)
        present = await _present_streams(backup, situation, session)
        # a live stream that has received newer messages is not replaced
        continued = _continued_streams(backup, situation) - present
        await _preserve_old_replicas(places, continued, export.second_copies, session)
        verified, problems = await _restore(backup, situation, present | continued, session)

    await _discard_restored(places, verified)
    problems += [f"{name}: {reason}" for (_, name), reason in export.unreadable.items()]
    if not problems:
        return f"the cluster has {plural(len(verified), 'kept stream')} again, with the consumers"
    for problem in problems:
        session.dialogue.warn(f"Not restored: {problem}")
    unrestored = {*export.streams, *export.unreadable} - verified
    names = first_few(sorted(name for _, name in unrestored), 3)
    raise NotDoneError(f"the restore points still have {names}. {problems[0]}")


async def _preserve_old_replicas(
    places: Sequence[StreamLocation],
    streams: set[Key],
    already_moved: Iterable[tuple[StreamLocation, Key]],
    session: ChangeSession,
) -> None:
    """Move the replicas of ``streams`` out of the restore points, into folders of second copies.

    These streams are not restored, because they have newer messages. Their owners may still want the old ones.
    """
    for place in places:
        old_replicas = {(place, key) for key in place.streams & streams}
        await _move_to_second_copies(old_replicas.difference(already_moved), session)


async def _discard_restored(places: Sequence[StreamLocation], restored: set[Key]) -> None:
    """Delete the streams that the cluster has again from each restore point."""
    for place in places:
        restored_streams = [KeptStream(*key) for key in place.streams & restored]
        await restore_points.discard(place.shell, place.path, restored_streams)


def _places(session: ChangeSession) -> list[StreamLocation]:
    """Return each restore point of the cluster with the streams in it, which are those that its server has lost.

    Raises ``NotDoneError`` if a restore point cannot be read, or has not been compared with its store yet.
    """
    shells = session.shells
    places = []
    for node in session.cluster.nodes:
        points = node.store.value.restore_points if isinstance(node.store, Seen) else ()
        for point in points:
            # none may be skipped, because the most complete replica of a stream can be in any of them
            if point.streams is None or node.name not in shells:
                raise NotDoneError(f"cannot read {point.path} on {node.name}")
            if not point.is_compared:
                raise NotDoneError(f"cannot compare {point.path}, until {node.name} runs and has a meta leader")
            streams = frozenset((stream.account, stream.name) for stream in point.streams)
            places.append(StreamLocation(shells[node.name], point.path, streams))
    return places


async def _move_to_second_copies(copies: Iterable[tuple[StreamLocation, Key]], session: ChangeSession) -> None:
    """Move replicas out of their restore points into new folders of second copies, and warn of each.

    A restore point is discarded once its streams are restored. These replicas can have messages that the cluster will
    lack, so they become second copies, which no repair removes. ``copies`` has pairs of a restore point and a stream in
    it.
    """
    for place, keys in by_key(copies).items():
        base_path = f"{posixpath.dirname(place.path)}/{SECOND_COPIES}"
        folder = BackupLocation(base_path).marked(secrets.token_hex(3))
        for key in keys:
            stream = KeptStream(*key)
            target = f"{folder}/{stream.directory}"
            await files.make_directories(place.shell, posixpath.dirname(target))
            await files.move(place.shell, f"{place.path}/{stream.directory}", target, is_moved=True)
            session.dialogue.warn(f"{place.shell.name} has a different copy of {stream.name}. It stays in {folder}")


def _first_read_at(session: ChangeSession, places: Sequence[StreamLocation]) -> datetime:
    """Return the time at which these restore points were first read. If that is now, record it in the journal.

    The time serves as the ID of the backup that is made from them, so that a later run continues an interrupted one.
    """
    points = {posixpath.basename(place.path) for place in places}
    for entry in reversed(session.journal.entries()):
        if entry.action == _READ_POINTS and points.issubset(entry.parameters["points"].split("/")):
            return datetime.fromisoformat(entry.parameters["backup"])
    now = datetime.now(UTC)
    recorder = Recorder(session.journal, now.isoformat())
    recorder.write(_READ_POINTS, "Read the restore points", phase=journals.DONE, points="/".join(sorted(points)))
    return now


def _manifest(cluster: Cluster, streams: Iterable[SavedStream], started_at: datetime) -> BackupManifest:
    """Return the manifest of a temporary backup of these streams, with the identity of the running cluster."""
    saved = tuple(streams)
    accounts = sorted({stream.account for stream in saved})
    return BackupManifest(
        started_at=started_at,
        finished_at=started_at,
        cluster=cluster.name,
        operators=tuple(sorted(operator_keys(cluster))),
        system_account=system_account(cluster) or "",
        accounts=tuple(SavedAccount(key, account_name(cluster, key)) for key in accounts),
        streams=saved,
    )


async def _restore(
    backup: Backup, situation: RestoreSituation, present: set[Key], session: ChangeSession
) -> tuple[set[Key], list[str]]:
    """Restore those streams of a backup made from restore points that are not ``present`` in the cluster.

    Return the streams that may now be removed from the restore points, and a sentence on each problem. A stream must
    stay there if it was not restored, if a mirror of it has yet to be rebuilt, or if it was itself only rebuilt.
    """
    lacking = {saved.key: saved for saved in backup.manifest.streams if saved.key not in present}
    # The meta group can still have the name of a stream that is on no disk. Marking the restore of such a stream as
    # begun lets the restore free that name.
    possibly_assigned = _on_no_disk(session.cluster, lacking)
    history = replace(situation.history, begun=situation.history.begun | possibly_assigned)
    situation = replace(
        situation,
        manifest=replace(backup.manifest, streams=tuple(lacking.values())),
        history=history,
        lacks_data=dict.fromkeys(lacking, True),
    )
    plan = _confirmed_plan(situation, session)
    result = RestoreResult()
    if plan.changes:
        recorder = Recorder(session.journal, backup_id(backup.manifest))
        result = await execute_restore(backup, plan, history, recorder, session)
    _print_notes(plan, result, session)

    verified = present | (lacking.keys() & result.restored.keys())
    verified -= _origins_of_unbuilt_mirrors(plan, result)
    # a mirror that was rebuilt has only the messages that its origin still has, and not those of its restore point
    rebuilt = (verified - present) & plan.mirrors
    problems = [f"{plan.label(key)} was rebuilt from its origin. Run the same command again" for key in sorted(rebuilt)]
    return verified - rebuilt, [*_problems(plan, result), *problems]


def _print_notes(plan: RestorePlan, result: RestoreResult, session: ChangeSession) -> None:
    """Print where the streams that a restore has replaced are saved, and the notes of its plan and its result."""
    for key, folders in result.copies.items():
        session.dialogue.warn(f"The former stream {plan.label(key)} is saved in {', '.join(folders)}")
    for note in (*plan.notes, *result.notes):
        session.dialogue.warn(note)


def _origins_of_unbuilt_mirrors(plan: RestorePlan, result: RestoreResult) -> set[Key]:
    """Return the origins of the mirrors that a restore was to rebuild, but has not rebuilt.

    These origins must stay in the restore points: a later run rebuilds a mirror only if its origin is still there.
    """
    origins: set[Key] = set()
    for step in plan.streams:
        if step.saved.key in plan.mirrors and step.saved.key not in result.restored:
            origins.update(plan.index.origins(step.saved))
    return origins


async def _present_streams(backup: Backup, situation: RestoreSituation, session: ChangeSession) -> set[Key]:
    """Return the streams of a backup made from restore points that need no restore, because the cluster has their data.

    Either the journal shows that an earlier run has restored a stream, or the live stream returns every saved message
    unchanged. A stream that cannot be compared counts as absent.
    """
    present = set()
    to_compare = []
    for saved in backup.manifest.streams:
        live = _open_stream(situation, saved.key)
        if live is None:
            continue
        if _was_restored_earlier(saved, live, situation):
            present.add(saved.key)
        elif has_reached(live, saved):
            to_compare.append(saved)
    return present | await _streams_with_all_messages(to_compare, backup, session)


def _was_restored_earlier(saved: SavedStream, live: StreamRecord, situation: RestoreSituation) -> bool:
    """Tell whether the journal proves that an earlier run has restored the ``saved`` messages into a ``live`` stream.

    A mirror can be rebuilt from its origin instead of being restored, and then lacks the messages that the origin has
    dropped. The journal shows which of the two was done only while that restore is unfinished. In doubt, return false.
    """
    history = situation.history
    may_be_rebuilt = live.is_mirror and (saved.key in history.mirrors or saved.key not in history.unfinished)
    return is_restored(history, live) and live.last >= saved.last_seq and not may_be_rebuilt


async def _streams_with_all_messages(
    streams: Iterable[SavedStream], backup: Backup, session: ChangeSession
) -> set[Key]:
    """Return those of the saved ``streams`` for which the cluster returns every saved message unchanged.

    If the login to an account or one of its comparisons fails, none of that account's streams is returned.
    """
    complete: set[Key] = set()
    streams_by_account = by_key((saved.account, saved) for saved in streams)
    async with session.keys.clients(session.cluster, LOGIN_LASTS) as clients:
        for account, account_streams in streams_by_account.items():
            with suppress(S2Error, *FAILURES):
                async with clients.client(Access(account, READ_SUBJECTS)) as client:
                    keys = [saved.key for saved in account_streams if await has_messages(client, backup, saved)]
                    complete.update(keys)
    return complete


def _open_stream(situation: RestoreSituation, key: Key) -> StreamRecord | None:
    """Return a live stream; ``None`` if it does not exist, or an interrupted restore has left it closed or paused."""
    live = situation.streams.get(key)
    if live is None or restoring(live.config) or is_replacing(live.config):
        return None
    return None if any(is_held(consumer.config) for consumer in live.consumers) else live


def _continued_streams(backup: Backup, situation: RestoreSituation) -> set[Key]:
    """Return the live streams that have gone on beyond their copies in restore points, without a proven loss.

    Their limits or consumers may have removed the older messages. Replacing such a stream would lose the newer ones.
    """
    continued = set()
    for saved in backup.manifest.streams:
        live = _open_stream(situation, saved.key)
        if live is None:
            continue
        has_continued = is_original(saved, live) and has_reached(live, saved) and live.last > saved.last_seq
        if has_continued and not lacks_messages(backup, saved, live):
            continued.add(saved.key)
    return continued


def _on_no_disk(cluster: Cluster, keys: Iterable[Key]) -> set[Key]:
    """Return those of the streams that no node has in its store; none if the content of any store is unknown.

    Such a stream can still be assigned to the former name of a node.
    """
    if not all(map(are_stored_streams_known, cluster.nodes)):
        return set()
    stored_streams = chain.from_iterable(map(held_streams, cluster.nodes))
    return set(keys) - {(stream.account, stream.name) for stream in stored_streams}


def _confirmed_plan(situation: RestoreSituation, session: ChangeSession) -> RestorePlan:
    """Plan with the names of ``--yes-destructive``, and ask a person for each further stream that is in the way."""
    confirmed = session.options.confirmed
    plan = whole_plan(situation, RestoreSelection(confirmed=confirmed))
    if not session.dialogue.can_ask:
        return plan
    for step in plan.streams:
        if step.action is RestoreAction.UNCONFIRMED:
            session.dialogue.warn(f"Stream {_unconfirmed(plan, step)}")
    return whole_plan(situation, RestoreSelection(confirmed=confirmed | ask_names(plan, session.dialogue)))


def _unconfirmed(plan: RestorePlan, step: StreamDecision) -> str:
    return f"{plan.label(step.saved.key)} {'exists' if step.existing else 'is missing'}. {step.reason}"


def _problems(plan: RestorePlan, result: RestoreResult) -> Iterator[str]:
    """Yield the reason for each stream of a plan that is not restored."""
    for step in plan.streams:
        label = plan.label(step.saved.key)
        if step.action is RestoreAction.UNCONFIRMED:
            verb = "save and replace" if step.existing else "restore"
            yield f"{_unconfirmed(plan, step)}. To {verb} it, add {confirmation(step.confirm_with)}"
        elif step.saved.key not in result.restored:
            yield f"{label}: {result.failed.get(label) or step.reason or 'its origin is not restored'}"
