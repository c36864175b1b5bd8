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

from symphony_doctor.backup.restore.capacity import fit_streams
from symphony_doctor.backup.restore.history import History
from symphony_doctor.backup.restore.origins import Key, OriginIndex
from symphony_doctor.errors import InputError, UsageError
from symphony_doctor.formats.backup_manifest import Manifest, Omission, SavedStream
from symphony_doctor.formats.nats.jwt import Jwt, untimely
from symphony_doctor.formats.nats.jwt_change import issued_at
from symphony_doctor.formats.nats.stream_archive import NEW_ARCHIVES
from symphony_doctor.jetstream.closing import is_replacing, restoring
from symphony_doctor.jetstream.server_reports import StreamRecord
from symphony_doctor.model.accounts import Account
from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.command import doctor_command
from symphony_doctor.model.evidence import Seen
from symphony_doctor.model.keys import newest_token, operator_keys, system_account, trusted_signers
from symphony_doctor.model.policy import SYSTEM_BUCKETS
from symphony_doctor.model.words import first_few
from symphony_doctor.safety.room import Room
from symphony_doctor.safety.scaling import version_numbers
from symphony_doctor.sources.node.tokens import token_of

RECREATED: Final = "symphony.buckets"
"""The word that confirms all buckets that Symphony has created on new nodes. No stream has a dot in its name."""


class Action(StrEnum):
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
        return self in {Action.RESTORE, Action.REPLACE_EMPTY, Action.REPLACE}


class Selection(Struct, frozen=True):
    """The options of a restore. No ``accounts`` or ``streams`` means all."""

    accounts: tuple[str, ...] = ()
    streams: tuple[str, ...] = ()
    confirmed: frozenset[str] = frozenset()
    deleted_accounts: bool = False


class AccountStep(Struct, frozen=True):
    """The decision for the JWT of an account."""

    key: str
    action: Action
    reason: str = ""
    jwt: Jwt | None = None


class StreamStep(Struct, frozen=True):
    """The decision for a stream. ``word`` confirms the replacement of the ``existing`` one."""

    saved: SavedStream
    action: Action
    existing: StreamRecord | None = None
    reason: str = ""
    replicas: int = 0
    word: str = ""
    may_lack: bool = False


class OtherCopy(Struct, frozen=True):
    """A stream in a backup that was not taken. With ``is_missing``, the restore is incomplete without it."""

    folder: Path
    saved: SavedStream
    is_newer: bool
    is_missing: bool


class RestorePlan(Struct, frozen=True):
    """All decisions. ``names`` has a unique name for each account, and ``notes`` are sentences for the operator."""

    backup: str
    names: Mapping[str, str]
    accounts: tuple[AccountStep, ...]
    streams: tuple[StreamStep, ...]
    followers: tuple[StreamRecord, ...]
    """the streams that stay, and have a restored source"""
    notes: tuple[str, ...]
    version: tuple[int, ...]
    omitted: tuple[Omission, ...] = ()
    others: tuple[OtherCopy, ...] = ()
    index: OriginIndex = OriginIndex()
    mirrors: frozenset[Key] = frozenset()
    """the ``streams`` that are there because their origin is restored"""
    recreated: Mapping[Key, int] = {}
    """the last sequence of each existing stream that shares only its name with the saved one"""
    gaps: Mapping[Key, str] = {}
    """what saved streams lack, although the cluster had it"""

    @property
    def changes(self) -> bool:
        """Tell whether there is anything to do."""
        return any(each.action.changes for each in self.accounts) or any(
            each.action.changes or (each.existing and is_replacing(each.existing.config)) for each in self.streams
        )

    @property
    def is_complete(self) -> bool:
        """Tell whether the plan leaves out nothing that was asked for."""
        actions = {*(each.action for each in self.accounts), *(each.action for each in self.streams)}
        lacks_data = self.omitted or any(each.is_missing for each in self.others)
        return not lacks_data and not actions & {Action.UNCONFIRMED, Action.REFUSE}

    def label(self, key: Key) -> str:
        """Return ``ACCOUNT/STREAM``."""
        return f"{self.names.get(key[0], key[0])}/{key[1]}"


class Situation(Struct, frozen=True):
    """The evidence for a plan.

    ``cluster`` is as observed, and ``streams`` are those that its servers report. ``jwts`` are those of the backup.
    ``deleted`` are the accounts that a resolver's directory records as deleted. ``obstacle`` returns why the doctor
    cannot log in to an account of a cluster. ``lacks`` marks streams that have lost saved data; ``None`` is unknown.
    """

    manifest: Manifest
    jwts: Mapping[str, Jwt]
    cluster: Cluster
    streams: Mapping[Key, StreamRecord]
    history: History
    deleted: frozenset[str]
    obstacle: Callable[[str, Cluster], str]
    lacks: Mapping[Key, bool | None] = {}
    index: OriginIndex = OriginIndex()
    gaps: Mapping[Key, str] = {}


def backup_id(manifest: Manifest) -> str:
    """Return the name of a backup in the journal and in marks. It stays the same if the folder is renamed."""
    return manifest.started_at.isoformat()


def account_names(manifest: Manifest) -> dict[str, str]:
    """Return the name of each account; its public key if the name is missing or not unique."""
    counts = Counter(each.name for each in manifest.accounts)
    return {each.id: each.name if each.name and counts[each.name] == 1 else each.id for each in manifest.accounts}


def select(manifest: Manifest, selection: Selection) -> tuple[list[str], list[SavedStream]]:
    """Return the selected accounts and streams. Raises ``UsageError`` for a name that is unknown or ambiguous."""
    keys = []
    for name in selection.accounts:
        found = [each.id for each in manifest.accounts if each.id == name] or [
            each.id for each in manifest.accounts if each.name == name
        ]
        if len(found) != 1:
            what = f"{len(found)} accounts named {name}. Use the public key" if found else f"no account {name}"
            raise UsageError(f"--account: the backup has {what}. {doctor_command('backup inspect')} lists its accounts")
        keys += found
    chosen = dict.fromkeys(keys or (each.id for each in manifest.accounts))
    streams = [each for each in manifest.streams if each.account in chosen]
    if not selection.streams:
        return list(chosen), streams
    if not keys:
        # the name of a system bucket means that bucket, and not the users' views of it
        stored = {each.name for each in streams if each.archive}
        streams = [each for each in streams if each.archive or each.name not in stored & {*SYSTEM_BUCKETS}]
    for name in selection.streams:
        count = sum(each.name == name for each in streams)
        if not count:
            bucket = next((each.name for each in streams if each.name in {f"KV_{name}", f"OBJ_{name}"}), "")
            hint = f". The stream of that bucket is {bucket}" if bucket else ""
            raise UsageError(f"--stream: the backup has no stream {name}{' in that account' if keys else ''}{hint}")
        if count > 1 and not keys:
            raise UsageError(f"--stream: {count} accounts have a stream {name}. Select one with --account")
    streams = [each for each in streams if each.name in selection.streams]
    return list(dict.fromkeys(each.account for each in streams)), streams


def require_same_installation(manifest: Manifest, cluster: Cluster) -> None:
    """Raise ``InputError`` unless the cluster is known to have the identity of the backup."""
    operators = operator_keys(cluster)
    system = system_account(cluster)
    if not operators or system is None:
        raise InputError("cannot read the operator of the cluster. Use --node DIR, or --creds of the system account")
    if not operators & set(manifest.operators) or system != manifest.system_account:
        raise InputError(
            "the backup is from another Symphony installation: the cluster has a different operator or system account. "
            f"Nothing was changed. To give new nodes its identity, run {doctor_command('backup restore-node')}"
        )


def is_empty(config: Mapping[str, Any], messages: int, last: int) -> bool:
    """Tell whether a stream has nothing to lose. A drained queue is not empty: its jobs would be done again."""
    return not messages and (not last or config.get("retention", "limits") == "limits")


def needs_new_server(saved: SavedStream, version: tuple[int, ...]) -> bool:
    """Tell whether a server of this version is too old for the archive of a stream."""
    is_new = saved.method == "snapshot" and saved.archive is not None and saved.archive.path.endswith(".arc.s2")
    return is_new and version < NEW_ARCHIVES


def with_pushed(cluster: Cluster, steps: Collection[AccountStep]) -> Cluster:
    """Return the cluster as it is after the JWTs were pushed."""
    accounts = {each.key: each for each in cluster.accounts}
    for step in steps:
        if (
            step.jwt is not None
            and step.action is not Action.REFUSE
            and (step.action.changes or step.key not in accounts)
        ):
            accounts[step.key] = Account(step.key, step.jwt.name, token_of(step.jwt), "backup")
    return replace(cluster, accounts=tuple(accounts[key] for key in sorted(accounts)))


def make_plan(situation: Situation, selection: Selection) -> RestorePlan:
    """Decide on each selected account and stream. Raises ``UsageError``."""
    manifest = situation.manifest
    cluster = situation.cluster
    keys, chosen = select(manifest, selection)
    names = account_names(manifest)
    versions = [version_numbers(node.version.value) for node in cluster.nodes if isinstance(node.version, Seen)]
    version = min(versions, default=())
    is_in_use = is_saved_cluster(situation)
    accounts = [_account_step(situation, selection, key, is_in_use=is_in_use) for key in keys]
    future = with_pushed(cluster, accounts)
    # Symphony's own state gets its room first
    chosen.sort(key=lambda each: (each.name not in SYSTEM_BUCKETS or bool(each.config.get("mirror")), each.key))
    steps = {each.key: _stream_step(situation, selection, each) for each in chosen}
    steps = _confirmed(steps, names, selection.confirmed, situation.history)
    if not is_in_use and not selection.streams:
        steps |= _recreated(steps, situation.history, is_confirmed=RECREATED in selection.confirmed)
    steps = possible(situation, accounts, future, steps, version)
    used = {(each.account, name) for each in situation.streams.values() if each.messages for name in (each.name, "")}
    asked = (each for each in manifest.missing if each.account in keys or not selection.accounts)
    omitted = tuple(each for each in asked if not selection.streams and (each.account, each.stream) not in used)
    plan = RestorePlan(backup_id(manifest), names, tuple(accounts), tuple(steps.values()), (), (), version, omitted)
    return replace(plan, gaps=situation.gaps)


def _seconds_between(earlier: str, later: str) -> float | None:
    try:
        return (datetime.fromisoformat(later) - datetime.fromisoformat(earlier)).total_seconds()
    except (ValueError, TypeError):
        return None


def is_original(saved: SavedStream, existing: StreamRecord) -> bool:
    """Tell whether a stream is the one that was saved, and not a later one of its name."""
    # the times of a server and of the meta group differ slightly
    seconds = _seconds_between(saved.created, existing.created)
    return seconds is not None and abs(seconds) <= 1


def is_restored(history: History, existing: StreamRecord) -> bool:
    """Tell whether an earlier call has restored this stream, and nobody has created it again since."""
    seconds = _seconds_between(existing.created, history.streams.get(existing.key, ""))
    return seconds is not None and seconds >= 0


def is_saved_cluster(situation: Situation) -> bool:
    """Tell whether the cluster is the one that was saved. An account that it lacks was then deleted."""
    return any(
        (existing := situation.streams.get(each.key)) is not None
        and is_original(each, existing)
        and not restoring(existing.config)
        and each.key not in situation.history.streams
        for each in situation.manifest.streams
    )


def _account_step(situation: Situation, selection: Selection, key: str, *, is_in_use: bool) -> AccountStep:
    cluster = situation.cluster
    jwt = situation.jwts.get(key)
    history = situation.history
    held = newest_token(key, cluster)
    is_listed = any(
        isinstance(each.resolver_accounts, Seen) and key in each.resolver_accounts.value for each in cluster.nodes
    )
    if held is not None and (jwt is None or (held.issued_at or 0) >= issued_at(jwt)):
        # a node that got no copy of the system account's JWT has started with the older one of nats.config
        is_same = jwt is not None and held.token_id == jwt.jti and held.issued_at == jwt.issued_at
        if is_same and key == system_account(cluster) and _has_older(cluster, key, held.issued_at or 0):
            return AccountStep(key, Action.REPLACE, "", jwt)
        return AccountStep(key, Action.KEEP)
    if jwt is None:
        return AccountStep(key, Action.REFUSE, "The backup does not contain its JWT")
    if not jwt.signature_valid or jwt.subject != key or jwt.issuer not in trusted_signers(cluster):
        reason = "The cluster's operator has not signed the saved JWT"
        return AccountStep(key, Action.KEEP if held else Action.REFUSE, reason)
    if held is not None:
        if key == system_account(cluster) and not set(held.signing_keys) <= set(jwt.signing_keys):
            return AccountStep(key, Action.KEEP, "The saved JWT lacks a signing key that is in use")
        began = situation.manifest.started_at.timestamp()
        # each signing key dates a JWT one second later, so the saved one can seem newer than it is
        if any(at + 1 > began for _, at in {*held.revocations} - {*jwt.revocations}):
            return AccountStep(key, Action.KEEP, "The saved JWT lacks a later revocation")
        return AccountStep(key, Action.REPLACE, "", jwt)
    was_pushed = key in history.accounts and any(is_restored(history, each) for each in situation.streams.values())
    is_deleted = not is_listed and (key in situation.deleted or is_in_use or was_pushed)
    # a remedy names an account only to identify a stream
    is_wanted = selection.deleted_accounts or (selection.accounts and not selection.streams)
    if is_deleted and not is_wanted:
        reason = "It was deleted after the backup. To restore it, use --deleted-accounts"
        return AccountStep(key, Action.UNCONFIRMED, reason)
    return AccountStep(key, Action.RESTORE, "It was deleted after the backup" if is_deleted else "", jwt)


def _has_older(cluster: Cluster, key: str, issued: int) -> bool:
    """Tell whether a running server has a JWT of an account from before a time."""
    claims = (
        each for node in cluster.nodes if isinstance(node.account_claims, Seen) for each in node.account_claims.value
    )
    return any(each.key == key and (each.token.issued_at or 0) < issued for each in claims)


def _stream_step(situation: Situation, selection: Selection, saved: SavedStream) -> StreamStep:
    existing = situation.streams.get(saved.key)
    if existing is None:
        return StreamStep(saved, Action.RESTORE)
    if restoring(existing.config):
        return StreamStep(saved, Action.RESTORE, existing)
    is_whole = existing.last >= saved.last_seq
    # a copy that has no leader, or that differs from its leader, can have messages that the leader lacks
    is_known = existing.leader in existing.copies and max(existing.copies.values()) <= existing.last
    has_nothing = is_known and is_empty(existing.config, existing.messages, existing.last)
    was_emptied = selection.streams and has_nothing and saved.messages and saved.key not in situation.history.unfinished
    was_restored = is_restored(situation.history, existing)
    lacks = situation.lacks.get(saved.key, False)
    reason = f"It has {existing.messages:,} messages up to sequence {existing.last:,}; "
    reason += f"the backup has {saved.messages:,} up to {saved.last_seq:,}"
    if saved.method == "definition":
        return StreamStep(saved, Action.KEEP, existing)
    if is_whole and not was_emptied and (was_restored or (is_original(saved, existing) and not selection.streams)):
        durable = {each.name for each in saved.consumers if not each.config.get("inactive_threshold")}
        if lost := sorted(durable - {each.name for each in existing.consumers}):
            reason = f"It lacks consumer {first_few(lost, 3)}, which a client can also create again. {reason}"
        if lacks or lost:
            reason = f"It lost data. {reason}" if lacks else reason
            return StreamStep(saved, Action.UNCONFIRMED, existing, reason, may_lack=lacks is not False)
        reason = "It was restored earlier" if was_restored else ""
        return StreamStep(saved, Action.KEEP, existing, reason, may_lack=lacks is None)
    if has_nothing:
        return StreamStep(saved, Action.REPLACE_EMPTY, existing)
    return StreamStep(saved, Action.UNCONFIRMED, existing, reason)


def _confirmed(
    steps: Mapping[Key, StreamStep], names: Mapping[str, str], confirmed: Collection[str], history: History
) -> dict[Key, StreamStep]:
    """Give each existing stream the word that confirms its replacement, and apply the confirmations."""

    def is_view(step: StreamStep) -> bool:
        config = step.existing.config if step.existing else {}
        return bool(config.get("mirror")) and config.get("storage") == "memory"

    # a name alone must not confirm the loss of another tenant's stream; mirrors in memory go with their origin
    counts = Counter(key[1] for key, each in steps.items() if each.existing and not is_view(each))
    found = dict(steps)
    for (account, name), step in steps.items():
        if step.existing is None or step.action is Action.RESTORE:
            continue
        word = name if counts[name] <= 1 else f"{names[account]}/{name}"
        is_confirmed = any(each in confirmed for each in (word, f"{names[account]}/{name}", f"{account}/{name}"))
        is_done = step.action is Action.KEEP and (account, name) in history.unfinished
        is_done = is_done and is_restored(history, step.existing)
        action = Action.REPLACE if is_confirmed and not is_done else step.action
        found[account, name] = replace(step, action=action, word=word)
    return found


def _recreated(steps: Mapping[Key, StreamStep], history: History, *, is_confirmed: bool) -> dict[Key, StreamStep]:
    """Give one word to the new buckets of Symphony's account, and to the users' mirrors of its system buckets."""
    owners = {key[0] for key, each in steps.items() if key[1] in SYSTEM_BUCKETS and not each.saved.config.get("mirror")}
    return {
        key: replace(step, word=RECREATED, action=Action.REPLACE if is_confirmed else step.action)
        for key, step in steps.items()
        if (live := step.existing) and step.action in {Action.UNCONFIRMED, Action.REPLACE_EMPTY}
        if (owners == {key[0]} and step.saved.is_bucket) or live.config.get("mirror", {}).get("name") in SYSTEM_BUCKETS
        if not is_restored(history, live)
    }


def possible(
    situation: Situation,
    accounts: Sequence[AccountStep],
    future: Cluster,
    steps: Mapping[Key, StreamStep],
    version: tuple[int, ...],
) -> dict[Key, StreamStep]:
    """Refuse the streams that cannot be restored, and give the others their replicas."""
    obstacles = {}
    for account in accounts:
        token = newest_token(account.key, future)
        if account.action in {Action.REFUSE, Action.UNCONFIRMED} or token is None:
            obstacles[account.key] = "Its account is not restored"
        elif untimely(token.expires_at, token.not_before, future.observed_at):
            obstacles[account.key] = "The JWT of its account has expired. Push a new one"
        else:
            obstacles[account.key] = situation.obstacle(account.key, future)
    found = dict(steps)
    for key, step in steps.items():
        reason = obstacles[key[0]]
        if needs_new_server(step.saved, version):
            reason = "It was saved by NATS 2.15 or later, and older servers cannot read it. Upgrade the nodes"
        if restoring(step.saved.config):
            reason = "It was saved during an unfinished restore. Use an earlier backup"
        if reason and step.action is not Action.KEEP:
            found[key] = replace(step, action=Action.REFUSE, reason=reason)
    wanted = [each.saved for each in found.values() if each.action.changes]
    for key, fit in fit_streams(Room.of_cluster(future), wanted).items():
        action = found[key].action if fit.replicas else Action.REFUSE
        found[key] = replace(found[key], action=action, replicas=fit.replicas, reason=fit.reason)
    return found
