"""The part of a restore's execution for the streams that follow others."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress

from symphony_doctor.backup.restore_origins import Key, OriginIndex
from symphony_doctor.backup.restore_plan import (
    NEW_ARCHIVES,
    Action,
    Follower,
    RestorePlan,
    is_original,
)
from symphony_doctor.backup.restore_sources import last_copied, release_starts, with_starts
from symphony_doctor.backup.restore_stream import SUBJECTS, Loaded
from symphony_doctor.changes.temporary_keys import AccountClients
from symphony_doctor.formats.backup_manifest import Manifest, SavedStream
from symphony_doctor.jetstream.client import JetStream
from symphony_doctor.jetstream.errors import FAILURES, RequestFailed
from symphony_doctor.jetstream.responses import Config
from symphony_doctor.model.action import Access


class Following:
    """Keeps the positions of sources during one restore. ``fail`` gets the label of a stream, and the reason."""

    def __init__(
        self,
        manifest: Manifest,
        plan: RestorePlan,
        clients: AccountClients,
        fail: Callable[[str, BaseException | str], None],
    ) -> None:
        self.plan, self.clients, self._fail = plan, clients, fail
        self._index = OriginIndex({each.key: each.config for each in manifest.streams})
        self._last: dict[Key, int] = {}
        self._given: dict[Key, dict[int, int]] = {}
        self.sourced = frozenset(
            [key for each in manifest.streams if each.config.get("sources") for key in self.origins(each)]
            + [origin.saved.key for each in plan.followers for origin in each.origins]
        )

    def origins(self, saved: SavedStream) -> list[Key]:
        """Return the streams that a saved stream follows."""
        return self._index.origins(saved.account, saved.config)

    async def prepare(self) -> set[Key]:
        """Prepare the streams that stay. Return the streams that must not be restored, because that has failed."""
        return {key for each in self.plan.followers for key in await self._prepare(each)}

    async def opening(self, client: JetStream, loaded: Loaded) -> Config:
        """Return the configuration that opens a loaded stream. Raises ``RequestFailed``."""
        self._given[loaded.saved.key] = starts = await self._starts(client, loaded)
        return with_starts(loaded.config, starts)

    async def opened(self, client: JetStream, loaded: Loaded) -> list[str]:
        """Finish a stream that was opened, and return notes on it."""
        self._last[loaded.saved.key], starts = loaded.last, self._given[loaded.saved.key]
        kept = [loaded.config["sources"][at]["name"] for at in starts]
        if starts:
            with suppress(RequestFailed):
                kept = await release_starts(client, loaded.config, starts)
        return [f"source {each} has opt_start_seq, so that no message is copied twice" for each in kept]

    async def _prepare(self, follower: Follower) -> set[Key]:
        """Give an existing stream start sequences for its restored sources. Return these sources on failure."""
        stream, steps = follower.stream, {each.saved.key: each for each in follower.origins}
        try:
            async with self.clients.client(Access(stream.account, SUBJECTS)) as client:
                config = (await client.stream(stream.name)).config
                sources = config.get("sources") or ()
                starts = {}
                for at, copied in enumerate(await last_copied(client, stream.name, sources)):
                    for key in steps.keys() & self._index.find(stream.account, sources[at]):
                        saved, existing = steps[key].saved, steps[key].existing
                        # the sequences of a stream that was created again say nothing about the saved one
                        is_other = existing is not None and existing.last and not is_original(saved, existing)
                        starts[at] = 1 + (min(copied, saved.last_seq) if copied and not is_other else saved.last_seq)
                await client.update_stream(with_starts(config, starts))
        except FAILURES as error:
            for key in steps:
                self._fail(self.plan.label(key), f"{self.plan.label(stream.key)} would copy it twice: {error}")
            return set(steps)
        return set()

    async def _starts(self, client: JetStream, loaded: Loaded) -> dict[int, int]:
        """Return the start sequences that the sources of a restored stream need, by their position."""
        saved, sources = loaded.saved, loaded.config.get("sources") or ()
        if not sources or self.plan.version < NEW_ARCHIVES:
            return {}
        # an origin that stays in place of the saved one has other messages at these sequences
        others = {
            each.saved.key
            for each in self.plan.streams
            if each.action is Action.UNCONFIRMED and each.existing and not is_original(each.saved, each.existing)
        }
        starts = {}
        for at, copied in enumerate(await last_copied(client, saved.name, sources)):
            origins = self._index.find(saved.account, sources[at])
            if copied and not sources[at].get("consumer") and not (origins and others.issuperset(origins)):
                starts[at] = 1 + min(copied, max((self._last.get(key, copied) for key in origins), default=copied))
        return starts
