"""The guard of `fix` steps that scale streams: it records each stream, compares it afterwards and rolls back."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence
from contextlib import suppress

from msgspec import Struct
from msgspec.structs import replace

from symphony_doctor.jetstream import scaling
from symphony_doctor.jetstream.concurrency import for_each
from symphony_doctor.jetstream.errors import FAILURES
from symphony_doctor.jetstream.ledger import Ledger, record_stream
from symphony_doctor.model.action import RepairFailed, RepairRefused
from symphony_doctor.model.scaling_mark import mark_of
from symphony_doctor.safety.ledger import Difference, Kind, Record, StreamCopy

_CURED_BY_FEWER_REPLICAS = frozenset({Kind.FULL, Kind.MESSAGES, Kind.POSITION})
_MAX_SHOWN = 3
_AGREE = 5.0
"""Seconds in which replicas that are in use must agree."""


class Audit(Struct, frozen=True):
    """The result of the comparison for one stream. ``differences`` are those that remain."""

    words: str
    differences: tuple[str, ...] = ()
    is_rolled_back: bool = False


class ScalingGuard:
    """A guard of streams in the account with the public key ``account``. ``full`` are the limits already reached."""

    def __init__(self, ledger: Ledger, account: str, full: tuple[str, ...]) -> None:
        self.ledger = ledger
        self._empty = Record(account, (), full)
        self._before: dict[str, StreamCopy] = {}
        self._replicas: dict[str, int] = {}

    async def record(self, stream: str, replicas: int) -> None:
        """Record a stream before it is scaled to ``replicas``.

        Raises ``RepairRefused`` if that would remove a copy that may have more data than the remaining one.
        """
        before = await record_stream(self.ledger.account, stream, _AGREE)
        if replicas < len(before.members):
            if self.ledger.servers is None:
                raise RepairRefused(
                    "replicas are removed only after they were compared with the leader. Use --creds with "
                    "system-account credentials"
                )
            for each in await replace(self.ledger, seconds=_AGREE).compare(self._record_of([before]), {}):
                if each.leader_lacks or (each.server and each.kind is Kind.UNKNOWN):
                    raise RepairRefused(f"{each.text}. Only the leader's copy is sure to stay")
        self._before[stream] = before
        self._replicas[stream] = replicas

    def copied_from(self, stream: str, server: str) -> None:
        """Note that one server's copy has replaced all others, so the ledger may repeat that."""
        self._before[stream] = replace(self._before[stream], leader=server, members=(server,))

    async def audit(
        self, streams: Iterable[str], *, failed: Collection[str] = (), rolls_back: bool = False
    ) -> dict[str, Audit]:
        """Compare recorded streams after their steps, and repair differences.

        Streams whose step ``failed`` without changing them are skipped.
        """
        changed = [self._before[name] for name in streams if name not in failed or await self._has_changed(name)]
        if not changed:
            return {}
        found = await self.ledger.verify(self._record_of(changed), self._replicas)
        audits = {each.name: self._audit_of(_concerning(found, each.name)) for each in changed}
        if found and rolls_back:
            results = await for_each(lambda it: self._roll_back(it, _concerning(found, it.name)), changed)
            back = [each for each, is_back in zip(changed, results, strict=True) if is_back]
            left = await self.ledger.compare(self._record_of(back), {}) if back else []
            for each in back:
                cause = audits[each.name].words
                had = each.config["num_replicas"]
                words = f"{cause}; the stream has {had} replica{'s' if had != 1 else ''} again"
                if still := self._audit_of(_concerning(left, each.name)).differences:
                    audits[each.name] = Audit(f"{words}, but {still[0]}", still)
                else:
                    audits[each.name] = Audit(words, is_rolled_back=True)
        return audits

    def _record_of(self, streams: Iterable[StreamCopy]) -> Record:
        return replace(self._empty, streams=tuple(streams))

    def _audit_of(self, differences: Sequence[Difference]) -> Audit:
        if differences:
            texts = tuple(dict.fromkeys(each.text for each in differences))
            return Audit("; ".join(texts[:_MAX_SHOWN]), texts)
        if self.ledger.servers is None:
            return Audit("only its leader was compared: the others need system-account credentials")
        return Audit("messages and consumers were compared on each")

    async def _has_changed(self, stream: str) -> bool:
        before = self._before[stream]
        with suppress(RepairFailed):
            info = await self.ledger.account.stream(stream, _AGREE)
            now = info.replicas, info.members, mark_of(info.config)
            return now != (before.config["num_replicas"], len(before.members), mark_of(before.config))
        return True

    async def _roll_back(self, before: StreamCopy, found: Sequence[Difference]) -> bool:
        """Remove the new replicas of a stream, if that helps and the remaining copy is complete.

        Return true if done.
        """
        had = before.config["num_replicas"]
        kinds = {each.kind for each in found}
        if had >= self._replicas[before.name] or kinds.isdisjoint(_CURED_BY_FEWER_REPLICAS):
            return False
        try:
            is_whole = kinds == {Kind.FULL} and self.ledger.servers is not None
            if not is_whole and not await self.ledger.hand_over(self._empty, before, self._replicas, found):
                return False
            await scaling.scale(self.ledger.account, before.name, had)
        except FAILURES as error:
            self.ledger.tell(f"stream {before.name} was not rolled back: {error}")
            return False
        return True


def _concerning(differences: Iterable[Difference], stream: str) -> list[Difference]:
    return [each for each in differences if each.stream in {stream, ""}]
