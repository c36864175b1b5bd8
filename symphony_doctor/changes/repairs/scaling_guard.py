"""The guard of `fix` steps that scale streams: it records each stream, compares it afterwards and rolls back."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping, Sequence
from contextlib import suppress

from msgspec import Struct
from msgspec.structs import replace

from symphony_doctor.changes.jetstream import scaling
from symphony_doctor.changes.jetstream.concurrency import for_each
from symphony_doctor.changes.jetstream.errors import FAILURES
from symphony_doctor.changes.jetstream.ledger import Ledger, record_stream
from symphony_doctor.model.action import RepairFailed, RepairRefused
from symphony_doctor.model.scaling_mark import scaling_note_of
from symphony_doctor.model.words import plural
from symphony_doctor.safety.ledger import DifferenceKind, LedgerDifference, LedgerRecord, StreamCopy

_CURED_BY_FEWER_REPLICAS = frozenset({DifferenceKind.FULL, DifferenceKind.MESSAGES, DifferenceKind.POSITION})
_MAX_SHOWN_DIFFERENCES = 3
_AGREE_SECONDS = 5.0
"""Seconds in which replicas that are in use must agree."""


class ScalingAudit(Struct, frozen=True):
    """The result of the comparison for one stream. ``differences`` are those that remain."""

    message: str
    differences: tuple[str, ...] = ()
    is_rolled_back: bool = False


class ScalingGuard:
    """A guard that checks that the streams of one account lose no data when they are scaled."""

    def __init__(self, ledger: Ledger, account: str, reached_limits: tuple[str, ...]) -> None:
        """Guard the streams of the account with the public key ``account``. The ``ledger`` reads and compares them.

        ``reached_limits`` are the storage limits that were already reached before any scaling.
        """
        self.ledger = ledger
        self._empty_record = LedgerRecord(account, (), reached_limits)
        """the account's state before the scaling, without streams; each comparison adds those that it needs"""
        self._before: dict[str, StreamCopy] = {}
        """by stream name, its state before the scaling"""
        self._target_replicas: dict[str, int] = {}
        """by stream name, the number of replicas that it is scaled to"""

    async def record(self, stream: str, replicas: int) -> None:
        """Record a stream before it is scaled to ``replicas``.

        Raises ``RepairRefused`` if that would remove a replica that may have more data than the leader's, which stays.
        """
        before = await record_stream(self.ledger.account, stream, _AGREE_SECONDS)
        if replicas < len(before.members):
            # only the system account can ask each server for its copy
            if self.ledger.servers is None:
                raise RepairRefused(
                    "replicas are removed only after they were compared with the leader. Use --creds with "
                    "system-account credentials"
                )
            quick_ledger = replace(self.ledger, seconds=_AGREE_SECONDS)
            differences = await quick_ledger.compare(self._record_of([before]), {})
            for difference in differences:
                # refuse if a server's replica could not be compared, or if the leader's is the incomplete one
                is_replica_unknown = difference.server and difference.kind is DifferenceKind.UNKNOWN
                if difference.leader_lacks or is_replica_unknown:
                    raise RepairRefused(f"{difference.text}. Only the leader's copy is sure to stay")
        self._before[stream] = before
        self._target_replicas[stream] = replicas

    def copied_from(self, stream: str, server: str) -> None:
        """Record a server as the only one with an original replica of a stream, because that has replaced all others.

        If the replicas differ afterwards, the ledger may then copy from that server again.
        """
        self._before[stream] = replace(self._before[stream], leader=server, members=(server,))

    async def audit(
        self, streams: Iterable[str], *, failed: Collection[str] = (), rolls_back: bool = False
    ) -> dict[str, ScalingAudit]:
        """Compare recorded streams after their steps, and repair differences. Return the results by stream.

        Streams whose step ``failed`` without changing them are skipped. With ``rolls_back``, a stream loses its new
        replicas again if that can remove a remaining difference.
        """
        changed = []
        for name in streams:
            if name in failed and not await self._has_changed(name):
                continue
            changed.append(self._before[name])
        if not changed:
            return {}
        differences = await self.ledger.verify(self._record_of(changed), self._target_replicas)
        audits = {stream.name: self._audit_of(_concerning(differences, stream.name)) for stream in changed}
        if differences and rolls_back:
            audits.update(await self._roll_back_all(changed, differences, audits))
        return audits

    async def _roll_back_all(
        self, streams: Sequence[StreamCopy], differences: Sequence[LedgerDifference], audits: Mapping[str, ScalingAudit]
    ) -> dict[str, ScalingAudit]:
        """Remove the new replicas of those streams for which that helps, and compare them again.

        ``streams`` are the states before the scaling. ``differences`` and ``audits``, by stream name, are the results
        of the comparison after it. Return new audits for only the streams that were scaled back.
        """

        async def roll_back(stream: StreamCopy) -> bool:
            return await self._roll_back(stream, _concerning(differences, stream.name))

        results = await for_each(roll_back, streams)
        rolled_back = [stream for stream, is_rolled_back in zip(streams, results, strict=True) if is_rolled_back]
        if not rolled_back:
            return {}

        differences_after = await self.ledger.compare(self._record_of(rolled_back), {})
        new_audits = {}
        for stream in rolled_back:
            cause = audits[stream.name].message
            replicas = stream.config["num_replicas"]
            message = f"{cause}; the stream has {plural(replicas, 'replica')} again"
            remaining = self._audit_of(_concerning(differences_after, stream.name)).differences
            if remaining:
                new_audits[stream.name] = ScalingAudit(f"{message}, but {remaining[0]}", remaining)
            else:
                new_audits[stream.name] = ScalingAudit(message, is_rolled_back=True)
        return new_audits

    def _record_of(self, streams: Iterable[StreamCopy]) -> LedgerRecord:
        """Return the account's state before the scaling, with only these streams, for a comparison by the ledger."""
        return replace(self._empty_record, streams=tuple(streams))

    def _audit_of(self, differences: Sequence[LedgerDifference]) -> ScalingAudit:
        """Summarise the differences of one stream. If it has none, state how much was compared."""
        if differences:
            texts = tuple(dict.fromkeys(difference.text for difference in differences))
            return ScalingAudit("; ".join(texts[:_MAX_SHOWN_DIFFERENCES]), texts)
        if self.ledger.servers is None:
            return ScalingAudit("only its leader was compared: the others need system-account credentials")
        return ScalingAudit("messages and consumers were compared on each")

    async def _has_changed(self, stream: str) -> bool:
        """Tell whether a stream has changed since it was recorded. True if it cannot be read.

        Compare its configured and its actual number of replicas, and the metadata key of an unfinished scaling.
        """
        before = self._before[stream]
        with suppress(RepairFailed):
            info = await self.ledger.account.stream(stream, _AGREE_SECONDS)
            current = (info.replicas, info.members, scaling_note_of(info.config))
            recorded = (before.config["num_replicas"], len(before.members), scaling_note_of(before.config))
            return current != recorded
        return True

    async def _roll_back(self, before: StreamCopy, differences: Sequence[LedgerDifference]) -> bool:
        """Remove the new replicas of a stream, if that helps and the remaining one is complete. Return true if done.

        ``before`` is its state before the scaling, and ``differences`` are the deviations from that state afterwards.
        """
        former_replicas = before.config["num_replicas"]
        was_scaled_up = former_replicas < self._target_replicas[before.name]
        kinds = {difference.kind for difference in differences}
        if not was_scaled_up or kinds.isdisjoint(_CURED_BY_FEWER_REPLICAS):
            return False
        # The only difference is that the further replicas have filled a limit (``FULL``). With the system account
        # (``servers``), every replica was compared, so whichever stays is complete.
        are_all_replicas_complete = kinds == {DifferenceKind.FULL} and self.ledger.servers is not None
        try:
            if not are_all_replicas_complete:
                # the leader's replica stays, so a server with a complete one must lead
                leader = await self.ledger.hand_over(self._empty_record, before, self._target_replicas, differences)
                if not leader:
                    return False
            await scaling.scale(self.ledger.account, before.name, former_replicas)
        except FAILURES as error:
            self.ledger.notify(f"stream {before.name} was not rolled back: {error}")
            return False
        return True


def _concerning(differences: Iterable[LedgerDifference], stream: str) -> list[LedgerDifference]:
    """Return the differences of one stream, and those that name no stream and so concern all."""
    return [difference for difference in differences if difference.stream in {stream, ""}]
