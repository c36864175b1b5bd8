"""The plan of a restore: what happens to each account and each stream. No input or output."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Collection, Mapping, Sequence
from datetime import datetime
from enum import StrEnum
from pathlib import Path
from typing import Any, Final

from msgspec import Struct
from msgspec.structs import replace

from symphony_doctor.changes.backup.restore.capacity import fit_streams
from symphony_doctor.changes.backup.restore.history import RestoreHistory
from symphony_doctor.changes.backup.restore.holding import can_continue, has_delivered, is_held
from symphony_doctor.changes.backup.restore.origins import Key, OriginIndex
from symphony_doctor.changes.jetstream.closing import is_replacing, restoring
from symphony_doctor.changes.jetstream.server_reports import StreamRecord
from symphony_doctor.common.errors import InputError, UsageError
from symphony_doctor.formats.backup_manifest import BackupManifest, Omission, SavedStream
from symphony_doctor.formats.nats.jwt import Jwt, untimely
from symphony_doctor.formats.nats.jwt_change import issued_at
from symphony_doctor.model.accounts import Account
from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.command import doctor_command
from symphony_doctor.model.evidence import Seen
from symphony_doctor.model.identity import Token
from symphony_doctor.model.keys import newest_token, operator_keys, system_account, trusted_signers
from symphony_doctor.model.policy import SYSTEM_BUCKETS
from symphony_doctor.model.server_versions import NEW_ARCHIVES, release_numbers
from symphony_doctor.model.words import first_few
from symphony_doctor.safety.room import Room
from symphony_doctor.sources.node.tokens import token_of

RECREATED: Final = "symphony.buckets"
"""The word that confirms all buckets that Symphony has created on new nodes. No stream has a dot in its name."""


class RestoreAction(StrEnum):
    """What happens to an account or a stream."""

    RESTORE = "restore"
    REPLACE_EMPTY = "replace-empty"
    REPLACE = "replace"
    KEEP = "keep"
    UNCONFIRMED = "unconfirmed"
    REFUSE = "refuse"

    @property
    def changes(self) -> bool:
        """Tell whether the action changes the cluster."""
        return self in {RestoreAction.RESTORE, RestoreAction.REPLACE_EMPTY, RestoreAction.REPLACE}


class RestoreSelection(Struct, frozen=True):
    """The options of a restore. No ``accounts`` or ``streams`` means all."""

    accounts: tuple[str, ...] = ()
    streams: tuple[str, ...] = ()
    confirmed: frozenset[str] = frozenset()
    deleted_accounts: bool = False
    is_loss_confirmed: bool = False
    """the operator has typed the names to give up these streams altogether, which covers any side effect"""


class AccountDecision(Struct, frozen=True):
    """The decision for the JWT of an account."""

    key: str
    action: RestoreAction
    reason: str = ""
    jwt: Jwt | None = None


class StreamDecision(Struct, frozen=True):
    """The decision for a stream. ``existing`` is the stream of that name in the cluster."""

    saved: SavedStream
    action: RestoreAction
    existing: StreamRecord | None = None
    reason: str = ""
    replicas: int = 0
    confirm_with: str = ""
    """the word that the operator types to confirm the replacement of the existing stream, or the side effects"""
    may_lack_data: bool = False
    """the existing stream has lost saved messages, or its counts cannot rule that out"""

    @property
    def needs_work(self) -> bool:
        """Tell whether the stream must be restored, or reopened because an interrupted restore left it closed."""
        if self.action.changes:
            return True
        return self.existing is not None and (is_replacing(self.existing.config) or self.has_held_consumers)

    @property
    def has_held_consumers(self) -> bool:
        """Tell whether a client has opened the stream of an interrupted restore, whose consumers are still paused."""
        if self.existing is None or restoring(self.existing.config):
            return False
        return any(is_held(consumer.config) for consumer in self.existing.consumers)


class OtherCopy(Struct, frozen=True):
    """A stream in another backup than the chosen one. With ``is_missing``, the restore is incomplete without it."""

    folder: Path
    saved: SavedStream
    is_newer: bool
    is_missing: bool


class RestorePlan(Struct, frozen=True):
    """All decisions of a restore. ``names`` has a unique name for each account, and ``notes`` are for the operator."""

    backup: str
    names: Mapping[str, str]
    accounts: tuple[AccountDecision, ...]
    streams: tuple[StreamDecision, ...]
    followers: tuple[StreamRecord, ...]
    """the streams that stay, and have a restored source"""
    notes: tuple[str, ...]
    version: str
    omitted: tuple[Omission, ...] = ()
    other_copies: tuple[OtherCopy, ...] = ()
    index: OriginIndex = OriginIndex()
    mirrors: frozenset[Key] = frozenset()
    """the mirrors that were added to ``streams`` because their origin is restored"""
    recreated: Mapping[Key, int] = {}
    """the last sequence of each existing stream that shares only its name with the saved one"""
    gaps: Mapping[Key, str] = {}
    """for each incomplete saved stream, a description of the data that the cluster had and the backup lacks"""

    @property
    def changes(self) -> bool:
        """Tell whether there is anything to do."""
        return any(step.action.changes for step in self.accounts) or any(step.needs_work for step in self.streams)

    @property
    def is_complete(self) -> bool:
        """Tell whether the plan covers everything that the operator selected.

        It does not if the backup lacks a selected stream or account, if needed data is only in another backup, or if a
        step is refused or unconfirmed.
        """
        if self.omitted or any(copy.is_missing for copy in self.other_copies):
            return False
        actions = {step.action for step in self.accounts} | {step.action for step in self.streams}
        return actions.isdisjoint({RestoreAction.UNCONFIRMED, RestoreAction.REFUSE})

    def label(self, key: Key) -> str:
        """Return ``ACCOUNT/STREAM``."""
        account, stream = key
        return f"{self.names.get(account, account)}/{stream}"


class RestoreSituation(Struct, frozen=True):
    """The evidence for a plan.

    ``cluster`` is as observed, and ``streams`` are those that its servers report. ``jwts`` are those of the backup.
    ``deleted`` are the accounts that a resolver's directory records as deleted. ``refusal`` returns why the doctor
    cannot log in to an account of a cluster. ``lacks_data`` marks the streams that have lost saved data;
    ``None`` means unknown. ``side_effects`` returns for a saved stream why its restore needs the typed name.
    """

    manifest: BackupManifest
    jwts: Mapping[str, Jwt]
    cluster: Cluster
    streams: Mapping[Key, StreamRecord]
    history: RestoreHistory
    deleted: frozenset[str]
    refusal: Callable[[str, Cluster], str]
    lacks_data: Mapping[Key, bool | None] = {}
    index: OriginIndex = OriginIndex()
    gaps: Mapping[Key, str] = {}
    side_effects: Mapping[Key, str] = {}


def oldest_version(cluster: Cluster) -> str:
    """Return the version of the oldest server; empty if none is known."""
    versions = [node.version.value for node in cluster.nodes if isinstance(node.version, Seen)]
    return min(versions, key=release_numbers, default="")


def backup_id(manifest: BackupManifest) -> str:
    """Return the name of a backup in the journal and in stream metadata. Renaming the folder does not change it."""
    return manifest.started_at.isoformat()


def account_names(manifest: BackupManifest) -> dict[str, str]:
    """Return the name of each account; its public key if the name is missing or not unique."""
    name_counts = Counter(account.name for account in manifest.accounts)
    names = {}
    for account in manifest.accounts:
        has_unique_name = account.name and name_counts[account.name] == 1
        names[account.id] = account.name if has_unique_name else account.id
    return names


def select(manifest: BackupManifest, selection: RestoreSelection) -> tuple[list[str], list[SavedStream]]:
    """Return the public keys of the accounts and the saved streams that ``--account`` and ``--stream`` select.

    Without these options, everything is selected. With ``--stream``, only the accounts of those streams are. Raises
    ``UsageError`` for a name that is unknown or ambiguous.
    """
    account_keys = _selected_accounts(manifest, selection)
    streams = [stream for stream in manifest.streams if stream.account in account_keys]
    if not selection.streams:
        return list(account_keys), streams
    named_streams = _named_streams(streams, selection)
    return list(dict.fromkeys(stream.account for stream in named_streams)), named_streams


def _selected_accounts(manifest: BackupManifest, selection: RestoreSelection) -> Collection[str]:
    """Return the public keys of the accounts that ``--account`` names, or else of all; in order, each once."""
    if selection.accounts:
        return dict.fromkeys(_find_account_key(manifest, name) for name in selection.accounts)
    return dict.fromkeys(account.id for account in manifest.accounts)


def _named_streams(streams: list[SavedStream], selection: RestoreSelection) -> list[SavedStream]:
    """Return the streams that ``--stream`` names. Raises ``UsageError`` for a name that is unknown or ambiguous."""
    if not selection.accounts:
        # the name of a system bucket means that bucket, and not the users' mirrors of it
        streams = _without_system_bucket_mirrors(streams)
    for name in selection.streams:
        _check_stream_name(name, streams, is_account_selected=bool(selection.accounts))
    return [stream for stream in streams if stream.name in selection.streams]


def _without_system_bucket_mirrors(streams: list[SavedStream]) -> list[SavedStream]:
    """Leave out the users' mirrors of saved system buckets. Such a mirror has the bucket's name, but no archive."""
    system_buckets = {stream.name for stream in streams if stream.archive and stream.name in SYSTEM_BUCKETS}
    return [stream for stream in streams if stream.archive or stream.name not in system_buckets]


def _find_account_key(manifest: BackupManifest, name: str) -> str:
    """Return the public key of the one saved account with this key or name. Raises ``UsageError``."""
    keys = [account.id for account in manifest.accounts if account.id == name]
    if not keys:
        keys = [account.id for account in manifest.accounts if account.name == name]
    if len(keys) == 1:
        return keys[0]
    problem = f"{len(keys)} accounts named {name}. Use the public key" if keys else f"no account {name}"
    raise UsageError(f"--account: the backup has {problem}. {doctor_command('backup inspect')} lists its accounts")


def _check_stream_name(name: str, streams: Sequence[SavedStream], *, is_account_selected: bool) -> None:
    """Raise ``UsageError`` if a value of ``--stream`` matches no stream, or is ambiguous without ``--account``."""
    matches = [stream for stream in streams if stream.name == name]
    if not matches:
        buckets = [stream.name for stream in streams if stream.name in {f"KV_{name}", f"OBJ_{name}"}]
        hint = f". The stream of that bucket is {buckets[0]}" if buckets else ""
        scope = " in that account" if is_account_selected else ""
        raise UsageError(f"--stream: the backup has no stream {name}{scope}{hint}")
    if len(matches) > 1 and not is_account_selected:
        raise UsageError(f"--stream: {len(matches)} accounts have a stream {name}. Select one with --account")


def require_same_installation(manifest: BackupManifest, cluster: Cluster) -> None:
    """Raise ``InputError`` unless the cluster is known to have the identity of the backup."""
    operators = operator_keys(cluster)
    system = system_account(cluster)
    if not operators or system is None:
        raise InputError("cannot read the operator of the cluster. Use --node DIR, or --creds of the system account")
    shared_operators = operators & set(manifest.operators)
    if not shared_operators or system != manifest.system_account:
        raise InputError(
            "the backup is from another Symphony installation: the cluster has a different operator or system account. "
            f"Nothing was changed. To give new nodes its identity, run {doctor_command('backup restore-node')}"
        )


def is_empty(config: Mapping[str, Any], messages: int, last_seq: int) -> bool:
    """Tell whether a stream has nothing to lose. A drained queue is not empty: its jobs would be done again."""
    if messages:
        return False
    is_drained_queue = last_seq and config.get("retention", "limits") != "limits"
    return not is_drained_queue


def needs_new_server(saved: SavedStream, version: str) -> bool:
    """Tell whether a server of this version is too old for the archive of a stream.

    Only a server's snapshot can be too new. The messages of an archive that the doctor wrote can be published again.
    """
    if saved.method != "snapshot" or saved.archive is None:
        return False
    has_new_format = saved.archive.path.endswith(".arc.s2")
    return has_new_format and version not in NEW_ARCHIVES


def with_pushed(cluster: Cluster, steps: Collection[AccountDecision]) -> Cluster:
    """Return the cluster as it will be after the saved account JWTs are pushed."""
    accounts = {account.key: account for account in cluster.accounts}
    for step in steps:
        # only a step with an accepted JWT can change the cluster
        if step.jwt is None or step.action is RestoreAction.REFUSE:
            continue
        if step.action.changes or step.key not in accounts:
            accounts[step.key] = Account(step.key, step.jwt.name, token_of(step.jwt), "backup")
    return replace(cluster, accounts=tuple(accounts[key] for key in sorted(accounts)))


def _seconds_between(earlier: str, later: str) -> float | None:
    """Return the seconds between two ISO 8601 times; ``None`` if they are invalid or cannot be compared."""
    try:
        return (datetime.fromisoformat(later) - datetime.fromisoformat(earlier)).total_seconds()
    except (ValueError, TypeError):
        return None


def is_original(saved: SavedStream, existing: StreamRecord) -> bool:
    """Tell whether a stream is the one that was saved, and not a later one of its name."""
    # the times of a server and of the meta group differ slightly
    seconds = _seconds_between(saved.created, existing.created)
    return seconds is not None and abs(seconds) <= 1


def is_restored(history: RestoreHistory, existing: StreamRecord) -> bool:
    """Tell whether an earlier run has restored this stream, and it was not created again since.

    ``history.streams`` has the time at which each restore was complete.
    """
    seconds = _seconds_between(existing.created, history.streams.get(existing.key, ""))
    return seconds is not None and seconds >= 0


def is_saved_cluster(situation: RestoreSituation) -> bool:
    """Tell whether the cluster is the one that was saved: it still has the original of a saved stream.

    An account that such a cluster lacks was deleted, and not lost with the nodes.
    """
    for saved in situation.manifest.streams:
        existing = situation.streams.get(saved.key)
        if existing is None or not is_original(saved, existing):
            continue
        is_from_restore = restoring(existing.config) or saved.key in situation.history.streams
        if not is_from_restore:
            return True
    return False


def make_plan(situation: RestoreSituation, selection: RestoreSelection) -> RestorePlan:
    """Decide for each selected account and stream of a backup whether it is restored, replaced, kept or refused.

    The accounts come first, because their JWTs set the limits for the streams. Each stream is then judged by the
    existing one of its name, by the operator's confirmations, and by whether it can be restored at all. Mirrors and
    sources of the restored streams are not planned here. Raises ``UsageError``.
    """
    manifest = situation.manifest
    cluster = situation.cluster
    account_keys, streams = select(manifest, selection)
    names = account_names(manifest)
    version = oldest_version(cluster)
    is_same_cluster = is_saved_cluster(situation)

    account_steps = [_plan_account(situation, selection, key, is_same_cluster=is_same_cluster) for key in account_keys]
    future_cluster = with_pushed(cluster, account_steps)

    # storage is allotted in this order, so Symphony's system buckets come first
    streams.sort(key=lambda stream: (not _is_system_bucket(stream), stream.key))
    stream_steps = {}
    for stream in streams:
        step = _plan_stream(situation, selection, stream)
        side_effects = "" if selection.is_loss_confirmed else situation.side_effects.get(stream.key, "")
        stream_steps[stream.key] = _with_side_effects(step, side_effects)
    stream_steps = _apply_confirmations(stream_steps, names, selection.confirmed, situation.history)
    # on new nodes, Symphony has already created its buckets; the word ``RECREATED`` confirms replacing them all
    if not is_same_cluster and not selection.streams:
        is_confirmed = RECREATED in selection.confirmed
        stream_steps |= _plan_recreated_buckets(stream_steps, situation.history, is_confirmed=is_confirmed)
    stream_steps = check_feasibility(situation, account_steps, future_cluster, stream_steps, version)

    return RestorePlan(
        backup=backup_id(manifest),
        names=names,
        accounts=tuple(account_steps),
        streams=tuple(stream_steps.values()),
        followers=(),
        notes=(),
        version=version,
        omitted=_selected_omissions(situation, selection, account_keys),
        gaps=situation.gaps,
    )


def _is_system_bucket(stream: SavedStream) -> bool:
    """Tell whether a stream is one of Symphony's system buckets, and not a user's mirror with the same name."""
    return stream.name in SYSTEM_BUCKETS and not stream.config.get("mirror")


def _selected_omissions(
    situation: RestoreSituation, selection: RestoreSelection, account_keys: Collection[str]
) -> tuple[Omission, ...]:
    """Return the selected streams and accounts that could not be saved in the backup, and that the cluster lacks too.

    They make the restore incomplete. One that has messages in the cluster does not count.
    """
    if selection.streams:
        return ()  # ``select`` has found each named stream in the backup
    with_messages = set()
    for stream in situation.streams.values():
        if stream.messages:
            with_messages.add(stream.key)
            with_messages.add((stream.account, ""))  # the omission of a whole account has no stream name
    omissions = []
    for omission in situation.manifest.missing:
        is_selected = omission.account in account_keys or not selection.accounts
        if is_selected and (omission.account, omission.stream) not in with_messages:
            omissions.append(omission)
    return tuple(omissions)


def _plan_account(
    situation: RestoreSituation, selection: RestoreSelection, key: str, *, is_same_cluster: bool
) -> AccountDecision:
    """Decide whether to push the saved JWT of an account. A newer JWT in the cluster is never replaced.

    The saved JWT is pushed only if the cluster's operator has signed it, and the cluster has an older one or none. If
    the saved JWT is absent or not signed, the account keeps its current JWT; without one, it cannot be restored.
    ``is_same_cluster`` means that this is the cluster that was saved, and not new nodes.
    """
    cluster = situation.cluster
    saved = situation.jwts.get(key)
    current = newest_token(key, cluster)
    if saved is None:
        if current is None:
            return AccountDecision(key, RestoreAction.REFUSE, "The backup does not contain its JWT")
        return AccountDecision(key, RestoreAction.KEEP)

    if current is not None and _is_at_least_as_new(current, saved):
        return _plan_up_to_date_account(cluster, key, current, saved)

    if not _is_trusted_jwt(saved, key, cluster):
        action = RestoreAction.KEEP if current else RestoreAction.REFUSE
        return AccountDecision(key, action, "The cluster's operator has not signed the saved JWT")
    if current is not None:
        return _plan_outdated_account(situation, key, current, saved)
    return _plan_missing_account(situation, selection, key, saved, is_same_cluster=is_same_cluster)


def _is_at_least_as_new(current: Token, saved: Jwt) -> bool:
    return (current.issued_at or 0) >= issued_at(saved)


def _is_trusted_jwt(jwt: Jwt, account: str, cluster: Cluster) -> bool:
    """Tell whether a JWT is that of the account, and has a valid signature by a key that the cluster trusts."""
    return bool(jwt.signature_valid) and jwt.subject == account and jwt.issuer in trusted_signers(cluster)


def _plan_up_to_date_account(cluster: Cluster, key: str, current: Token, saved: Jwt) -> AccountDecision:
    """Keep an account whose JWT is at least as new as the saved one, unless a server lacks the system account's JWT.

    A node that got no copy of the system account's JWT has started with the older one in nats.config. If the saved
    JWT is the current one, it is then pushed again.
    """
    is_same_jwt = current.token_id == saved.jti and current.issued_at == saved.issued_at
    is_current_system_jwt = is_same_jwt and key == system_account(cluster)
    if is_current_system_jwt and _any_server_has_older_jwt(cluster, key, current.issued_at or 0):
        return AccountDecision(key, RestoreAction.REPLACE, jwt=saved)
    return AccountDecision(key, RestoreAction.KEEP)


def _plan_outdated_account(situation: RestoreSituation, key: str, current: Token, saved: Jwt) -> AccountDecision:
    """Replace an account's JWT by the newer saved one, unless that drops a system signing key or a later revocation."""
    dropped_keys = set(current.signing_keys) - set(saved.signing_keys)
    if key == system_account(situation.cluster) and dropped_keys:
        return AccountDecision(key, RestoreAction.KEEP, "The saved JWT lacks a signing key that is in use")
    # adding a signing key advances a JWT's issue time by a second, so the saved JWT can seem newer than one with a
    # revocation from after the backup
    backup_started_at = situation.manifest.started_at.timestamp()
    dropped_revocations = set(current.revocations) - set(saved.revocations)
    if any(revoked_at + 1 > backup_started_at for _, revoked_at in dropped_revocations):
        return AccountDecision(key, RestoreAction.KEEP, "The saved JWT lacks a later revocation")
    return AccountDecision(key, RestoreAction.REPLACE, jwt=saved)


def _plan_missing_account(
    situation: RestoreSituation, selection: RestoreSelection, key: str, saved: Jwt, *, is_same_cluster: bool
) -> AccountDecision:
    """Plan an account whose JWT the cluster lacks. If it was deleted on purpose, it is restored only on request.

    ``is_same_cluster`` means that this is the cluster that was saved, and not new nodes.
    """
    if not _was_deleted(situation, key, is_same_cluster=is_same_cluster):
        return AccountDecision(key, RestoreAction.RESTORE, jwt=saved)
    # together with --stream, as in a printed remedy, --account only identifies the stream
    is_whole_account_selected = selection.accounts and not selection.streams
    if selection.deleted_accounts or is_whole_account_selected:
        return AccountDecision(key, RestoreAction.RESTORE, "It was deleted after the backup", saved)
    reason = "It was deleted after the backup. To restore it, use --deleted-accounts"
    return AccountDecision(key, RestoreAction.UNCONFIRMED, reason)


def _was_deleted(situation: RestoreSituation, key: str, *, is_same_cluster: bool) -> bool:
    """Tell whether an account without a JWT in the cluster was deleted, as opposed to lost with the nodes.

    It was not if any resolver still lists it. Otherwise it was if a resolver records the deletion, if the nodes are
    still those that were saved (``is_same_cluster``), or if an earlier restore has pushed it to these nodes.
    """
    for node in situation.cluster.nodes:
        if isinstance(node.resolver_accounts, Seen) and key in node.resolver_accounts.value:
            return False
    if key in situation.deleted or is_same_cluster:
        return True
    # if the streams of an earlier restore still exist, the accounts that it pushed were not lost with the nodes
    history = situation.history
    return key in history.accounts and any(is_restored(history, stream) for stream in situation.streams.values())


def _any_server_has_older_jwt(cluster: Cluster, key: str, timestamp: int) -> bool:
    """Tell whether a running server has a JWT of an account that was issued before ``timestamp``."""
    for node in cluster.nodes:
        if not isinstance(node.account_claims, Seen):
            continue
        for account in node.account_claims.value:
            if account.key == key and (account.token.issued_at or 0) < timestamp:
                return True
    return False


def _plan_stream(situation: RestoreSituation, selection: RestoreSelection, saved: SavedStream) -> StreamDecision:
    """Decide what a restore does with a saved stream, given the existing stream of its name.

    The result is preliminary: the operator's confirmations and the limits are applied later. An existing stream is
    replaced without a confirmation only if it is certainly empty.
    """
    existing = situation.streams.get(saved.key)
    if existing is None:
        return StreamDecision(saved, RestoreAction.RESTORE)
    if restoring(existing.config):
        is_in_use = has_delivered(saved, (consumer.as_copy() for consumer in existing.consumers))
        if is_in_use and not can_continue(saved, backup_id(situation.manifest), existing.config, existing.last):
            reason = "An unfinished restore has left it. Its consumers would deliver their messages again"
            return StreamDecision(saved, RestoreAction.UNCONFIRMED, existing, reason)
        return StreamDecision(saved, RestoreAction.RESTORE, existing)
    # the backup has no messages of a mirror in memory, so the existing one is at least as good
    if saved.method == "definition":
        return StreamDecision(saved, RestoreAction.KEEP, existing)
    return _plan_existing_stream(situation, saved, existing, is_selected_by_name=bool(selection.streams))


def _with_side_effects(step: StreamDecision, side_effects: str) -> StreamDecision:
    """Return a step that needs the typed name if it makes clients miss or repeat messages, with the reason."""
    if not side_effects or step.action is RestoreAction.KEEP:
        return step
    reason = ". ".join(sentence for sentence in (step.reason, side_effects) if sentence)
    return replace(step, action=RestoreAction.UNCONFIRMED, reason=reason)


def _plan_existing_stream(
    situation: RestoreSituation, saved: SavedStream, existing: StreamRecord, *, is_selected_by_name: bool
) -> StreamDecision:
    """Decide what to do with a saved stream that exists in the cluster: keep it, replace it, or ask first.

    A stream that has reached the saved last sequence is up to date if it comes from a restore, or if it is the very
    stream that was saved. Any other stream is replaced, which needs a confirmation unless it is empty.

    ``is_selected_by_name`` means that the operator has named the stream with ``--stream`` in order to replace it. Then
    neither an emptied stream nor the very stream that was saved counts as up to date.
    """
    has_nothing_to_lose = _is_certainly_empty(existing)
    if is_selected_by_name and has_nothing_to_lose and _has_messages_to_load(situation.history, saved):
        return StreamDecision(saved, RestoreAction.REPLACE_EMPTY, existing)

    if existing.last >= saved.last_seq:
        was_restored = is_restored(situation.history, existing)
        is_unnamed_original = is_original(saved, existing) and not is_selected_by_name
        if was_restored or is_unnamed_original:
            return _plan_up_to_date_stream(situation, saved, existing, was_restored=was_restored)

    if has_nothing_to_lose:
        return StreamDecision(saved, RestoreAction.REPLACE_EMPTY, existing)
    return StreamDecision(saved, RestoreAction.UNCONFIRMED, existing, _describe_counts(saved, existing))


def _has_messages_to_load(history: RestoreHistory, saved: SavedStream) -> bool:
    """Tell whether a stream was saved with messages, and no interrupted run of this restore has loaded it already."""
    return bool(saved.messages) and saved.key not in history.unfinished


def _is_certainly_empty(stream: StreamRecord) -> bool:
    """Tell whether the leader reports a stream as empty, and no replica can have messages that the leader lacks."""
    # ``copies`` has the last sequence of each replica, by the server that has reported it
    if stream.leader not in stream.copies:
        return False
    is_replica_ahead = max(stream.copies.values()) > stream.last
    return not is_replica_ahead and is_empty(stream.config, stream.messages, stream.last)


def _plan_up_to_date_stream(
    situation: RestoreSituation, saved: SavedStream, existing: StreamRecord, *, was_restored: bool
) -> StreamDecision:
    """Decide on an existing stream that has reached the last saved sequence. Normally, the restore keeps it.

    If it has certainly lost saved messages, or lacks a saved permanent consumer, its replacement is offered for the
    operator to confirm. ``was_restored`` means that an earlier restore has created the existing stream.
    """
    lacks_data = situation.lacks_data.get(saved.key, False)
    may_lack_data = lacks_data is not False  # ``None`` means that the counts prove nothing
    lost_consumers = _lost_consumers(saved, existing)
    if not lacks_data and not lost_consumers:
        reason = "It was restored earlier" if was_restored else ""
        return StreamDecision(saved, RestoreAction.KEEP, existing, reason, may_lack_data=may_lack_data)

    reason = _describe_counts(saved, existing)
    if lost_consumers:
        reason = f"It lacks consumer {first_few(lost_consumers, 3)}, which a client can also create again. {reason}"
    if lacks_data:
        reason = f"It lost data. {reason}"
    return StreamDecision(saved, RestoreAction.UNCONFIRMED, existing, reason, may_lack_data=may_lack_data)


def _lost_consumers(saved: SavedStream, existing: StreamRecord) -> list[str]:
    """Return the sorted names of the saved consumers that a stream lacks, except those that expire when inactive."""
    permanent = {consumer.name for consumer in saved.consumers if not consumer.config.get("inactive_threshold")}
    return sorted(permanent - {consumer.name for consumer in existing.consumers})


def _describe_counts(saved: SavedStream, existing: StreamRecord) -> str:
    return (
        f"It has {existing.messages:,} messages up to sequence {existing.last:,}; "
        f"the backup has {saved.messages:,} up to {saved.last_seq:,}"
    )


def _apply_confirmations(
    steps: Mapping[Key, StreamDecision],
    account_name_by_key: Mapping[str, str],
    typed_words: Collection[str],
    history: RestoreHistory,
) -> dict[Key, StreamDecision]:
    """Return the steps of a restore, updated for the replacements that the operator has confirmed with ``typed_words``.

    Each step that can lose something gets in ``confirm_with`` the word that confirms it. That is the
    stream's name, or ``ACCOUNT/STREAM`` if several accounts have such a stream. The long form is always accepted,
    with the account's name or its public key. A confirmed step gets the action ``REPLACE``, or ``RESTORE`` if its
    stream is missing.
    """
    name_counts = _count_existing_names(steps)

    updated_steps = dict(steps)
    for key, step in steps.items():
        # an existing stream has the action RESTORE if an interrupted restore left it; it has no data of clients
        if step.action is RestoreAction.RESTORE:
            continue
        account, stream_name = key
        qualified_name = f"{account_name_by_key[account]}/{stream_name}"
        confirm_with = stream_name if name_counts[stream_name] <= 1 else qualified_name
        accepted_words = (confirm_with, qualified_name, f"{account}/{stream_name}")
        is_confirmed = any(word in typed_words for word in accepted_words)
        action: RestoreAction = step.action
        if is_confirmed and step.existing is None:
            action = RestoreAction.RESTORE
        elif (
            is_confirmed and step.existing and not _was_replaced_by_interrupted_run(history, key, action, step.existing)
        ):
            action = RestoreAction.REPLACE
        updated_steps[key] = replace(step, action=action, confirm_with=confirm_with)
    return updated_steps


def _was_replaced_by_interrupted_run(
    history: RestoreHistory, key: Key, action: RestoreAction, existing: StreamRecord
) -> bool:
    """Tell whether an interrupted run of this restore has replaced a stream, which is therefore up to date.

    The operator repeats the interrupted command with the same confirmations. They must not replace the stream again.
    """
    return action is RestoreAction.KEEP and key in history.unfinished and is_restored(history, existing)


def _count_existing_names(steps: Mapping[Key, StreamDecision]) -> Counter[str]:
    """Count the existing streams of each name, so that a name alone cannot confirm the loss of another tenant's stream.

    Mirrors in memory do not count. They often have the name of their origin, and are rebuilt when it is replaced.
    """
    name_counts = Counter[str]()
    for (_, stream_name), step in steps.items():
        is_missing_and_unconfirmed = step.existing is None and step.action is RestoreAction.UNCONFIRMED
        if is_missing_and_unconfirmed or (step.existing and not _is_memory_mirror(step.existing)):
            name_counts[stream_name] += 1
    return name_counts


def _is_memory_mirror(stream: StreamRecord) -> bool:
    return stream.is_mirror and stream.config.get("storage") == "memory"


def _plan_recreated_buckets(
    steps: Mapping[Key, StreamDecision], history: RestoreHistory, *, is_confirmed: bool
) -> dict[Key, StreamDecision]:
    """Return new steps for the streams that Symphony has created on new nodes, so that one word confirms them all.

    These streams exist before the restore begins, and each replacement would otherwise need its own confirmation.
    ``is_confirmed`` means that the operator has typed that word, ``RECREATED``. Streams from an earlier restore are not
    included.
    """
    system_bucket_accounts = _accounts_with_system_buckets(steps)
    new_steps = {}
    for key, step in steps.items():
        existing = step.existing
        # only an existing stream whose replacement has no confirmation yet needs the word
        if existing is None or step.action not in {RestoreAction.UNCONFIRMED, RestoreAction.REPLACE_EMPTY}:
            continue
        if _is_created_by_symphony(step.saved, existing, system_bucket_accounts) and not is_restored(history, existing):
            action = RestoreAction.REPLACE if is_confirmed else step.action
            new_steps[key] = replace(step, confirm_with=RECREATED, action=action)
    return new_steps


def _accounts_with_system_buckets(steps: Mapping[Key, StreamDecision]) -> set[str]:
    return {step.saved.account for step in steps.values() if _is_system_bucket(step.saved)}


def _is_created_by_symphony(saved: SavedStream, existing: StreamRecord, system_bucket_accounts: set[str]) -> bool:
    """Tell whether a stream is a bucket of Symphony's account, or a user's mirror of one of its system buckets.

    Symphony's account is recognised by its system buckets. If several accounts have such buckets, none of them counts.
    """
    is_symphony_bucket = system_bucket_accounts == {saved.account} and saved.is_bucket
    return is_symphony_bucket or existing.config.get("mirror", {}).get("name") in SYSTEM_BUCKETS


def check_feasibility(
    situation: RestoreSituation,
    accounts: Sequence[AccountDecision],
    future_cluster: Cluster,
    steps: Mapping[Key, StreamDecision],
    version: str,
) -> dict[Key, StreamDecision]:
    """Return the steps with a refusal for each stream that cannot be restored, and a replica count for the others.

    ``future_cluster`` is the cluster as it will be once the plan has pushed its JWTs. ``version`` is that of the oldest
    server. If both a stream's archive and its account are a reason to refuse, the archive's reason is given. A stream
    that is kept is never refused. The limits are checked last, so that refused streams use up no room.
    """
    account_refusals = {account.key: _account_refusal(situation, account, future_cluster) for account in accounts}
    checked_steps = dict(steps)
    for key, step in steps.items():
        account_refusal = account_refusals[step.saved.account]
        reason = _archive_refusal(step.saved, version) or account_refusal
        if reason and step.action is not RestoreAction.KEEP:
            checked_steps[key] = replace(step, action=RestoreAction.REFUSE, reason=reason)
    return _with_replica_counts(checked_steps, future_cluster)


def _with_replica_counts(steps: Mapping[Key, StreamDecision], cluster: Cluster) -> dict[Key, StreamDecision]:
    """Return the steps with the number of replicas for which the limits of the servers and accounts leave room.

    Only the streams that will be written need room. A stream of which no replica fits is refused.
    """
    to_restore = [step.saved for step in steps.values() if step.action.changes]
    fitted_steps = dict(steps)
    for key, fit in fit_streams(Room.of_cluster(cluster), to_restore).items():
        step = steps[key]
        action = step.action if fit.replicas else RestoreAction.REFUSE
        fitted_steps[key] = replace(step, action=action, replicas=fit.replicas, reason=fit.reason)
    return fitted_steps


def _archive_refusal(saved: SavedStream, version: str) -> str:
    """Return why servers of this ``version`` cannot restore a stream as it was saved; empty if they can."""
    if restoring(saved.config):
        return "It was saved during an unfinished restore. Use an earlier backup"
    if needs_new_server(saved, version):
        return "It was saved by NATS 2.15 or later, and older servers cannot read it. Upgrade the nodes"
    return ""


def _account_refusal(situation: RestoreSituation, account: AccountDecision, future_cluster: Cluster) -> str:
    """Return why no stream can be restored into an account; empty if nothing prevents it."""
    token = newest_token(account.key, future_cluster)
    if account.action in {RestoreAction.REFUSE, RestoreAction.UNCONFIRMED} or token is None:
        return "Its account is not restored"
    if untimely(token.expires_at, token.not_before, future_cluster.observed_at):
        return "The JWT of its account has expired. Push a new one"
    # the last possible reason is that the doctor cannot log in to the account
    return situation.refusal(account.key, future_cluster)
