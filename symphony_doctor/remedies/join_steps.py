"""Turns a single instance into a cluster, adds nodes to one, and repairs a split identity, without losing a stream.

A server deletes streams that its meta group does not know. Two facts of nats-server decide the order of the steps:
- it looks for such streams once, 30 s after its start, and not where there is no meta leader (checkForOrphans);
- later it deletes them where a leader sends it a snapshot, which it does for a member that is behind.
So the primary starts alone and waits until the first moment is over. Then only as many nodes start as a quorum needs
with the primary: nothing can be decided without it, and it is never behind. These nodes vote and get no streams (a tag
of nats-server), so that whoever creates a stream now, Symphony included, creates it where its messages are. When all
streams are known, the other nodes start, and the first ones restart without the tag.
"""

from __future__ import annotations

import asyncio
import hashlib
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Final

import nats.errors
from msgspec import Struct
from msgspec.structs import replace
from nats.aio.client import Client

from symphony_doctor.errors import DoctorError
from symphony_doctor.formats.nats.join_config import with_tag, without_tag
from symphony_doctor.model.action import RepairRefused
from symphony_doctor.model.evidence import Missing
from symphony_doctor.model.policy import replicas_wanted
from symphony_doctor.model.raft import peer_id
from symphony_doctor.remedies.account_logins import AccountLogins
from symphony_doctor.remedies.adoption import (
    AdoptionFailed,
    ConsumerRecord,
    ServerState,
    StreamRecord,
    adopt,
    ask_jetstream,
    concentrate,
    create_again,
    losses,
    read_all_streams,
    read_state,
    read_streams,
    replicate,
    restore_acknowledgements,
    with_state_of,
)
from symphony_doctor.remedies.join_configuration import NATS, NodeFiles, PlannedNode
from symphony_doctor.remedies.join_record import JoinRecord, Kept, Phase, RecordFile
from symphony_doctor.remedies.step_io import Endpoint, connect
from symphony_doctor.remedies.stream_backup import back_up, restore
from symphony_doctor.sources.deadline import Deadline
from symphony_doctor.sources.nats.credentials import Credentials, Tls
from symphony_doctor.sources.nats.info import greet

SETTLED: Final = 35.0
"""Seconds after which a server that was without a leader has given up its search for unknown streams (30 s)."""

_POLL: Final = 0.5
_ANSWERS: Final = 60.0
_RESTART: Final = 45.0
_AT_ONCE: Final = 8
"""Accounts that are worked on at the same time."""

_REPORT: Final = 10.0
"""Seconds between two lines of progress."""

_SHORT: Final = 10.0
"""Seconds after which a leader without all messages is not just being elected."""

_ROUNDS: Final = 5
"""Attempts to get the acknowledgements of all consumers to all nodes."""

_PART: Final = 100
"""Streams that one user works on."""

REMOVAL: Final = "To remove a node, follow docs/removing-a-node.md"

Tell = Callable[[str], None]
Work = Callable[[Client, Sequence[StreamRecord]], Awaitable[None]]
"""What is done with some streams of an account, as one of its users"""


class JoinFailed(DoctorError):  # noqa: N818 - named by what it is
    """The join stopped; the message says at what, and where the data is. The same command continues it."""

    exit_code = 1


class _Restarted(Exception):  # noqa: N818 - named by what it is
    """The primary's server restarted while the cluster did not know its streams yet."""


class JoinAccess(Struct, frozen=True):
    """Credentials: those of the system account, and those of accounts that own streams."""

    system: Credentials
    given: Mapping[str, Credentials]
    tls: Tls
    makes_keys: bool
    seconds: float = 5.0

    @property
    def login(self) -> Credentials:
        """Return the user of the system account."""
        return self.system


async def find_endpoint(client: str, access: JoinAccess) -> tuple[Endpoint, str] | Missing:
    """Return how to connect to a client port, ``host:port``, and the name of the server there."""
    host, _, port = client.rpartition(":")
    found = (await greet(host.strip("[]"), int(port), Deadline.after(access.seconds))).greeting
    if isinstance(found, Missing):
        return found
    tls = access.tls.context(client) if found.value.tls_required else None
    return Endpoint(client, tls, found.value.tls_first), found.value.server_name


class Join:
    """Carries out the steps of one join. Each is complete before the next is recorded, and can be repeated."""

    def __init__(
        self, nodes: Sequence[PlannedNode], record: JoinRecord, file: RecordFile, access: JoinAccess | None, tell: Tell
    ) -> None:
        self.nodes = tuple(nodes)
        self.primary = self.nodes[0]
        self.others = self.nodes[1:]
        self.record = record
        self.file = file
        self._access = access
        self.tell = tell
        self.limited: dict[str, list[str]] = {}
        """streams that could not get all replicas, by the reason"""
        self._runs: dict[str, bool] = {}
        self._endpoint = Endpoint(self.primary.client)
        symphony = (self.primary.before.symphony or b"").decode("utf-8", "replace")
        self.logins = AccountLogins(
            access.given if access else {},
            symphony,
            makes_keys=access is not None and access.makes_keys,
            note=self._note_key,
        )

    @property
    def access(self) -> JoinAccess:
        """Return the credentials; only a join that writes files and nothing else has none."""
        if self._access is None:
            raise JoinFailed("system-account credentials are missing")
        return self._access

    async def has_streams(self) -> bool:
        """Tell whether the storage of the primary has streams."""
        script = 'for d in "$1"/jetstream/*/streams/*/; do [ -d "$d" ] && { echo yes; exit 0; }; done; :'
        store = self.primary.before.store
        return bool(await self.primary.shell.run(script, store, what=f"list {store}"))

    async def blocked_accounts(self) -> tuple[str, ...]:
        """Return the accounts with streams of which there is no user, and no way to make one."""
        async with self.system() as system:
            accounts = dict.fromkeys(each.account for each in self.record.streams if each.is_file)
            return tuple([each for each in accounts if not await self.logins.can_enter(system, each)])

    async def enter_accounts(self) -> None:
        """Log in to every account once, before anything stops. Raises ``JoinFailed`` where a server refuses."""
        async with self.system() as system:
            servers = len(self.record.members) or 1
            state = await self._state(system)
            answers = bool(state.leader) or not state.is_clustered

            async def work(client: Client, _: Sequence[StreamRecord]) -> None:
                if answers:
                    await ask_jetstream(client, "INFO", {})

            try:
                await self._in_accounts(system, self.record.streams, work, servers)
            except BaseException:
                await self.remove_keys(system, servers)
                raise

    def _note_key(self, account: str, public: str) -> None:
        self.record.keys.setdefault(account, []).append(public)
        self.file.save(self.record)

    def _complete(self, phase: Phase) -> None:
        self.record.phase = phase
        self.file.save(self.record)

    # --- steps -------------------------------------------------------------------------------------------------------

    async def run(self) -> tuple[str, ...]:
        """Take all steps that are left, and return what is lost, if anything."""
        steps = {
            Phase.RECORDED: self._configure if self.record.grows else self._save_storage,
            Phase.SAVED: self._configure,
            Phase.CONFIGURED: self._connect,
            Phase.ALONE: self._adopt,
            Phase.ADOPTED: self._start_others,
            Phase.STARTED: self._replicate,
        }
        while (step := steps.get(self.record.phase)) is not None:
            try:
                await step()
            except Exception as error:
                if self.record.phase is not Phase.ALONE:
                    raise
                # without a quorum the primary keeps its streams, whatever happens to it
                self.tell("Stopping the other nodes until the cluster knows all streams")
                await self._stop(self.others)
                if not isinstance(error, _Restarted) and not await self._has_restarted():
                    raise
                self.tell(f"{self.primary.name} restarted. Registering its streams in the cluster again")
                self._complete(Phase.CONFIGURED)
        return await self._finish()

    async def _has_restarted(self) -> bool:
        """Tell whether the primary is another process than the one that waited alone; wait while it starts."""
        try:
            async with self.system() as system:
                await self._must_be_the_same(system)
        except _Restarted:
            return True
        except DoctorError:
            return False
        return False

    async def _save_storage(self) -> None:
        """Stop all nodes and copy the storage of the primary."""
        await self._stop(self.others)
        await self._look_again()
        await self._stop((self.primary,))
        store = f"{self.primary.before.store}/jetstream"
        saved = self._kept_storage(self.primary.before)
        while await self.primary.shell.exists(f"{saved}/jetstream"):
            saved += "-again"  # the primary may have run since an earlier copy
        if await self.primary.shell.exists(store):
            self.tell(f"Copying the storage of {self.primary.name} to {saved}")
            await self.primary.shell.copy(store, f"{saved}/jetstream")
            self.record.saved = saved
        config = self.primary.before.config
        if config is not None and config.system_account is not None and not self.record.inherits:
            # members of a former cluster would be missed for a quorum
            former = f"{store}/{config.system_account.value}/_js_"
            await self._note(0, former, self.kept(former))
            await self.primary.shell.move_aside(former, self.kept(former))
        for each in self._sealed:
            path = f"{store}/{each.account}/streams/{each.name}"
            kept = f"{self._kept_storage(self.primary.before)}-sealed/{each.account}/{each.name}"
            await self._note(0, path, kept, is_sealed=True)
            await self.primary.shell.move_aside(path, kept)
        self._complete(Phase.SAVED)

    async def _look_again(self) -> None:
        """Record the streams as they are right before the primary stops; after an interruption it may be down."""
        if isinstance(await find_endpoint(self.primary.client, self.access), Missing):
            if not all(self._backup(each).exists() for each in self._sealed):
                raise JoinFailed(f"{self.primary.name} is down, and its sealed streams have no backup yet. Start it")
            return
        async with self.system() as system:
            earlier = {each.key: each for each in self.record.streams}
            streams = await read_streams(system, self.primary.name)
            present = {each.key for each in streams}
            # after an interruption, the directories of sealed streams can be gone already
            ended = [
                each
                for each in earlier.values()
                if each.key not in present and (not each.is_file or (each.is_sealed and self._backup(each).exists()))
            ]
            self.record.streams = (*(with_state_of(each, earlier.get(each.key)) for each in streams), *ended)
            self.file.save(self.record)

            async def work(client: Client, own: Sequence[StreamRecord]) -> None:
                for each in own:
                    await back_up(client, each.name, self._backup(each))

            await self._in_accounts(system, [each for each in self._sealed if each.key in present], work, 1)

    @property
    def _sealed(self) -> list[StreamRecord]:
        """Return the streams that go into the cluster as a backup."""
        is_new = not self.record.grows and not self.record.inherits
        return [each for each in self.record.streams if each.is_sealed] if is_new else []

    def _backup(self, stream: StreamRecord) -> Path:
        return self.file.backups(self.record) / hashlib.sha256("/".join(stream.key).encode()).hexdigest()[:32]

    async def _configure(self) -> None:
        await self._stop(each for each in self.others if not each.is_member)
        await self.write_files(helpers=() if self.record.grows or self.record.inherits else self.helpers)
        self._complete(Phase.CONFIGURED)

    async def _connect(self) -> None:
        """Start a new cluster, or prepare the new nodes of an existing one."""
        if self.record.grows:
            await self._grow()
        elif self.record.inherits:
            await self._distribute_storage()
        else:
            await self._start_alone()

    async def _distribute_storage(self) -> None:
        """Copy the storage of the primary, which knows all streams, to the nodes that replace lost ones."""
        await self._stop(self.nodes)
        # of these a server would delete its copy, perhaps when it is to have one
        single = [each for each in self.record.streams if each.is_file and each.config.get("num_replicas") == 1]
        paths = "".join(f"{each.account}/streams/{each.name}\0" for each in single).encode()
        source = f"{self.primary.before.store}/jetstream"
        for node in self.others:
            path = f"{node.after.store}/jetstream"
            if await node.shell.exists(path):
                continue  # a copy has this name when it is complete
            self.tell(f"Copying the storage of {self.primary.name} to {node.name}")
            part = f"{path}.part"
            await node.shell.run('rm -rf -- "$1" && mkdir -p -- "$1"', part, what=f"write {part}")
            reading = ("tar", "-C", part, "-xpf", "-")
            await self.primary.shell.send(("tar", "-C", source, "-cf", "-", "."), node.shell, reading)
            script = (
                'set -e; cd -- "$1"; xargs -0 rm -rf --; chown -R "$(stat -c %u:%g ../..)" .. || :; '
                'sync -f . 2>/dev/null || :; mv -- "$1" "$2"'
            )
            await node.shell.run(script, part, path, what=f"write {path}", data=paths)
        self._complete(Phase.ADOPTED)

    async def _grow(self) -> None:
        """Start the new nodes of a cluster that runs, one after the other."""
        async with self.system() as system:
            for node in self.others:
                if not node.is_member:
                    await self._start((node,))
                    await self._members(system, {node.name})
            for name in self.record.replaced:
                await self._remove(system, name)
        self._complete(Phase.STARTED)

    async def write_files(self, helpers: Sequence[PlannedNode] = ()) -> None:
        """Write the configuration of all nodes; ``helpers`` get no streams. What is replaced is kept."""
        for at, node in enumerate(self.nodes):
            if not node.is_member:
                await self._take_over_accounts(at, node)
            for path, content in _changes(node, is_helper=node in helpers):
                kept = self.kept(path)
                await self._note(at, path, kept)
                await node.shell.write(path, content, kept)
                self.tell(f"{node.name}: wrote {path}")

    async def _take_over_accounts(self, at: int, node: PlannedNode) -> None:
        """Move accounts and storage of another identity aside, and give the node the accounts of the primary."""
        found = {path: self.kept(path) for path in (node.before.accounts, node.after.accounts)}
        # a store can be a disk of its own
        found |= {f"{it.store}/jetstream": f"{self._kept_storage(it)}/jetstream" for it in (node.before, node.after)}
        for path, kept in found.items():
            await self._note(at, path, kept)
            if await node.shell.move_aside(path, kept):
                self.tell(f"{node.name}: {path} is kept as {kept}")
        source = self.primary.before.accounts
        if await self.primary.shell.exists(source):
            script = 'cd -- "$1" && find . -name "*.jwt" -type f | tar -cf - -T -'
            packed = await self.primary.shell.run(script, source, what=f"read {source}")
            script = 'set -e; umask 077; mkdir -p -- "$1"; cd -- "$1"; tar -xf -; chown -R "$(stat -c %u:%g ..)" . || :'
            await node.shell.run(script, node.after.accounts, what=f"write {node.after.accounts}", data=packed)

    async def _note(self, at: int, path: str, kept: str, *, is_sealed: bool = False) -> None:
        """Record what is about to be replaced; how it was before the first attempt counts."""
        if not self.record.is_noted(at, path):
            is_new = not await self.nodes[at].shell.exists(path)
            self.record.kept.append(Kept(at, path, kept, is_new, is_sealed))
            self.file.save(self.record)

    def kept(self, path: str) -> str:
        """Return where something is kept: in a folder beside it, which no search for stores looks into."""
        folder, _, name = path.rpartition("/")
        return f"{folder}/before-join-{self.record.mark}/{name}"

    def _kept_storage(self, node: NodeFiles) -> str:
        """Return where the storage of a node is kept: on the same disk."""
        return f"{node.store}/before-join-{self.record.mark}/storage"

    async def _start_alone(self) -> None:
        """Start the primary without a quorum, and wait until it does not delete unknown streams any more."""
        await self._stop(self.others)
        await self._start((self.primary,))
        async with self.system() as system:
            state = await self._state(system)
            if self.record.alone is None or self.record.alone[0] != state.started:
                self.record.alone = state.started, time.time()
                self.file.save(self.record)
            streams = await read_streams(system, self.primary.name)
            self._must_have(streams)
            earlier = {each.key: each for each in self.record.streams}
            found = {each.key: with_state_of(each, earlier.get(each.key)) for each in streams if each.is_file}
            ended = {key: each for key, each in earlier.items() if not each.is_file or each.is_sealed}
            self.record.streams = tuple({**ended, **found}.values())
            left = self.record.alone[1] + SETTLED - time.time()
            self.tell(
                f"{self.primary.name} runs alone with all streams. Waiting {max(0, left):.0f} s before the other nodes "
                "start"
            )
            await asyncio.sleep(max(0.0, left))
            await self._must_be_the_same(system)
        self._complete(Phase.ALONE)

    async def _adopt(self) -> None:
        """Start as many nodes as a quorum needs with the primary, and make its streams known to the cluster."""
        async with self.system() as system:
            await self._must_be_the_same(system)
            await self._start(self.helpers)
            await self._leader(system)
            streams = [each for each in self.record.streams if each.is_file]
            # a mirror needs its origin
            streams.sort(key=lambda each: bool(each.config.get("mirror") or each.config.get("sources")))
            self.tell(f"Registering {len(streams)} streams in the cluster")

            async def work(client: Client, own: Sequence[StreamRecord]) -> None:
                for each in own:
                    if each.is_sealed:
                        await restore(client, each.name, each.last, self._backup(each))
                    else:
                        await adopt(client, each, self.primary.name)

            await self._in_accounts(system, streams, work, 1 + len(self.helpers))
            await self._must_be_the_same(system)
        self._complete(Phase.ADOPTED)

    @property
    def helpers(self) -> tuple[PlannedNode, ...]:
        """Return the nodes that have to run beside the primary for a quorum.

        A new meta group expects as many members as a node has routes, and at least two (raft.go, bootstrapRaftNode).
        """
        return self.others[: max(2, len(self.nodes) - 1) // 2]

    async def _remove(self, system: Client, name: str) -> None:
        """Remove a node that is down from the meta group, which gives its replicas to other nodes."""
        self.tell(f"Removing {name} from the cluster")
        until = time.monotonic() + _ANSWERS
        while True:
            state = await self._state(system)
            leader = await read_state(system, state.leader) if state.leader else None
            if leader is not None and name not in leader.peers:
                break
            if time.monotonic() > until:
                raise JoinFailed(
                    f"cannot remove {name}: it is up, or the meta group has no leader. Stop it and run the same "
                    "command again"
                )
            await asyncio.sleep(_POLL)
        if peer_id(name) in leader.ids or leader.size > len(self.nodes):
            await ask_jetstream(system, "SERVER.REMOVE", {"peer_id": peer_id(name)})

    async def _start_others(self) -> None:
        """Start the nodes that are left, and let the helpers have streams, one after the other."""
        await self._start((self.primary,))
        async with self.system() as system:
            await self._start(self.others)
            await self._members(system)
            for node in self.helpers:
                path = node.shell.path(NATS)
                text = (await node.shell.read(path) or b"").decode()
                if (cleaned := without_tag(text, path)) != text:
                    await self._stop((node,))
                    await node.shell.write(path, cleaned.encode(), self.kept(path))
                await self._start((node,))
                await self._members(system)
        self._complete(Phase.STARTED)

    async def _replicate(self) -> None:
        """Give all streams the replicas of a cluster of this size."""
        wanted = replicas_wanted(len(self.nodes))
        async with self.system() as system:
            await self._members(system)
            self.tell(f"Scaling each stream to {wanted} replicas")

            # clients create streams meanwhile, too
            files = [each for each in await self._all_streams(system) if each.is_file]
            memory = [each for each in self.record.streams if not each.is_file and not self.record.grows]
            progress = _Progress(len(files) + len(memory), self.tell)

            async def work(client: Client, own: Sequence[StreamRecord]) -> None:
                for each in own:
                    try:
                        await (replicate(client, each, wanted) if each.is_file else create_again(client, each))
                    except AdoptionFailed as error:
                        self.limited.setdefault(str(error).partition(": ")[2], []).append(each.name)
                    progress.advance()

            await self._in_accounts(system, [*files, *memory], work, len(self.nodes))
            await self._current(system)
            for _ in range(_ROUNDS):
                if not await self._restore_acknowledgements(system):
                    break
                await self._current(system)
        self._complete(Phase.REPLICATED)

    async def _restore_acknowledgements(self, system: Client) -> bool:
        """Repair consumers of which a copy without state leads, and tell whether there were any."""
        expected = {
            (*stream.key, each.name): each.acknowledged
            for stream in self.record.streams
            for each in stream.consumers
            if each.is_kept
        }
        found: dict[tuple[str, str], list[ConsumerRecord]] = {}
        streams = await self._all_streams(system)
        for stream in streams:
            for each in stream.consumers:
                wanted = expected.get((*stream.key, each.name), 0)
                if min(each.copies.values()) < wanted <= max(each.copies.values()):
                    found.setdefault(stream.key, []).append(each)
        if not found:
            return False
        self.tell(
            f"Repairing {sum(map(len, found.values()))} consumers with acknowledgements that are missing on some nodes"
        )

        async def work(client: Client, own: Sequence[StreamRecord]) -> None:
            for stream in own:
                for each in found[stream.key]:
                    await restore_acknowledgements(client, stream, each, expected[*stream.key, each.name])

        await self._in_accounts(system, [each for each in streams if each.key in found], work, len(self.nodes))
        return True

    async def _finish(self) -> tuple[str, ...]:
        """Compare all streams, and remove what only the join needed."""
        async with self.system() as system:
            lost = losses(self.record.streams, await self._all_streams(system))
            await self.remove_keys(system, len(self.nodes))
        if not lost:
            self.file.remove_backups(self.record)
        self._complete(Phase.COMPLETE)
        return lost

    async def withdraw(self) -> None:
        """Move all streams to the primary, so that it can run by itself with all that is new, and stop the others."""
        name = self.primary.name
        await self._start(self.nodes)
        async with self.system() as system:
            await self._members(system)
            self.record.streams = await self._all_streams(system)
            if blocked := await self.blocked_accounts():
                raise JoinFailed(
                    f"no credentials for account {blocked[0]}. Use --repair-creds FILE or --temporary-keys"
                )
            files = [each for each in self.record.streams if each.is_file]
            self.tell(f"Moving {len(files)} streams to {name} alone")

            async def spread(client: Client, own: Sequence[StreamRecord]) -> None:
                for each in own:
                    await replicate(client, each, len(self.nodes))

            async def work(client: Client, own: Sequence[StreamRecord]) -> None:
                for each in own:
                    await concentrate(client, each.name, name, each.last)

            await self._in_accounts(
                system, [each for each in files if name not in each.copies], spread, len(self.nodes)
            )
            await self._current(system)
            await self._in_accounts(system, files, work, len(self.nodes))
            await self._only_on_primary(system)
        await self._stop(self.others)
        self._complete(Phase.WITHDRAWN)

    async def _only_on_primary(self, system: Client) -> None:
        """Wait until no other server has a copy of a stream, and compare all streams."""
        until = time.monotonic() + _ANSWERS
        while True:
            streams = await self._all_streams(system)
            elsewhere = [each.name for each in streams if each.is_file and {*each.copies} != {self.primary.name}]
            if not elsewhere:
                break
            if time.monotonic() > until:
                raise JoinFailed(
                    f"{len(elsewhere)} streams are not on {self.primary.name} alone, such as {elsewhere[0]}"
                )
            await asyncio.sleep(_POLL)
        self._must_have(streams)

    async def release(self) -> None:
        """Stop new nodes of a cluster that has no data on them yet, and remove them from its meta group."""
        new = [each for each in self.others if not each.is_member]
        async with self.system() as system:
            state = await self._state(system)
            leader = await read_state(system, state.leader) if state.leader else None
            if leader is None:
                raise JoinFailed("the meta group has no leader. Start all nodes that were in the cluster")
            present = [each for each in new if each.name in leader.peers]
            for node in present:
                if streams := await read_streams(system, node.name):
                    raise JoinFailed(f"{node.name} has {len(streams)} streams of the cluster already. {REMOVAL}")
            await self._stop(new)
            for node in present:
                await self._remove(system, node.name)
            await self.remove_keys(system, len(self.nodes) - len(new))

    async def leave(self) -> None:
        """Complete an undo on the primary alone: create its memory streams again, and remove temporary keys."""

        async def work(client: Client, own: Sequence[StreamRecord]) -> None:
            for each in own:
                await create_again(client, replace(each, config={**each.config, "num_replicas": 1}))

        async with self.system() as system:
            # without a quorum nothing can be created
            if not (await self._state(system)).is_clustered:
                memory = [each for each in self.record.streams if not each.is_file]
                await self._in_accounts(system, memory, work, 1)
            await self.remove_keys(system, 1)
            files = [each for each in self.record.streams if each.is_file]
            lost = losses(files, await read_streams(system, self.primary.name))
        for line in lost:
            self.tell(f"WARNING: {line}")
        if not lost:
            self.file.remove_backups(self.record)

    async def remove_keys(self, system: Client, servers: int) -> None:
        """Remove the temporary signing keys from all accounts."""
        for account, keys in list(self.record.keys.items()):
            for key in keys:
                await self.logins.remove_key(system, account, key, servers)
            del self.record.keys[account]
            self.file.save(self.record)

    # --- servers -----------------------------------------------------------------------------------------------------

    @asynccontextmanager
    async def system(self) -> AsyncIterator[Client]:
        """Connect to the primary as a user of the system account; wait while it starts."""
        until = time.monotonic() + _ANSWERS
        while isinstance(found := await find_endpoint(self.primary.client, self.access), Missing):
            if time.monotonic() > until:
                raise JoinFailed(f"{self.primary.name} does not respond: {found.why}")
            await asyncio.sleep(_POLL)
        self._endpoint, _ = found
        try:
            async with connect([self._endpoint], self.access.login, self.access.seconds) as client:
                yield client
        except (RepairRefused, nats.errors.Error) as error:
            raise JoinFailed(f"{self.primary.name}: {error}") from None

    async def _state(self, system: Client) -> ServerState:
        until = time.monotonic() + _ANSWERS
        while (state := await read_state(system, self.primary.name)) is None:
            if time.monotonic() > until:
                raise JoinFailed(f"{self.primary.name} does not respond to requests of the system account")
        return state

    async def _must_be_the_same(self, system: Client) -> None:
        """Raise ``_Restarted`` where the primary is another process than the one that waited alone."""
        state = await self._state(system)
        if self.record.alone is None or state.started != self.record.alone[0]:
            raise _Restarted

    def _must_have(self, streams: Iterable[StreamRecord]) -> None:
        lost = losses([each for each in self.record.streams if each.is_file and not each.is_sealed], streams)
        if lost:
            saved = (
                f" A copy of the storage is in {self.record.saved} on {self.primary.name}" if self.record.saved else ""
            )
            more = f", and {len(lost) - 1} more" if len(lost) > 1 else ""
            raise JoinFailed(f"{lost[0]}{more}. The join stopped.{saved}")

    async def _leader(self, system: Client) -> None:
        """Wait for a meta leader; restart the helpers once if there is none."""
        begin, restarted = time.monotonic(), False
        while True:
            state = await self._state(system)
            leader = await read_state(system, state.leader) if state.leader else None
            if leader is not None and len(leader.peers) >= len(self.helpers):
                return
            if time.monotonic() - begin > _RESTART and not restarted:
                restarted = True
                await self._restart(self.helpers, "there is no meta leader yet")
            if time.monotonic() - begin > 3 * _RESTART:
                raise JoinFailed(f"no meta leader within {3 * _RESTART:g} s. Check the routes between the nodes")
            await asyncio.sleep(_POLL)

    async def _members(self, system: Client, wanted: Iterable[str] = ()) -> None:
        """Wait until all nodes, or the ``wanted``, are members of the meta group; restart one that is late."""
        begin, restarted = time.monotonic(), False
        names = {*wanted} or {each.name for each in self.nodes}
        while True:
            state = await self._state(system)
            leader = await read_state(system, state.leader) if state.leader else None
            missing = names - {leader.name, *leader.peers} if leader is not None else names
            if not missing:
                return
            if time.monotonic() - begin > _RESTART and not restarted and leader is not None:
                restarted = True
                late = [each for each in self.others if each.name in missing]
                await self._restart(late, "the meta group does not have it yet")
            if time.monotonic() - begin > 3 * _RESTART:
                raise JoinFailed(f"nodes missing in the meta group: {', '.join(sorted(missing))}. Check their logs")
            await asyncio.sleep(_POLL)

    async def _current(self, system: Client) -> None:
        """Wait until all replicas of all streams are current; there is no deadline while their number grows.

        A server of 2.10 sometimes takes no part in any stream after its start. Another restart repairs it.
        """
        best, since, repairs = 0, time.monotonic(), 0
        new = [each for each in self.others if not each.is_member]
        while True:
            found = {each.key: each for each in await self._all_streams(system)}
            files = [each for each in self.record.streams if each.is_file]
            done = sum(each.key not in found or _is_copied(each, found[each.key]) for each in files)
            if done == len(files):
                return
            if done > best:
                best, since = done, time.monotonic()
                self.tell(f"{done} of {len(files)} streams have all replicas")
            short = [found[each.key] for each in files if each.key in found and _is_led_by_less(each, found[each.key])]
            if short and repairs < _ROUNDS and time.monotonic() - since > _SHORT:
                repairs += 1
                await self._lead_by_whole_copies(system, short)
                since = time.monotonic()
                continue
            late = {name for each in files if each.key in found for name in found[each.key].late}
            if time.monotonic() - since > _RESTART and (stuck := [each for each in new if each.name in late][:1]):
                new.remove(stuck[0])
                await self._restart(stuck, "its replicas are late")
                await self._members(system, {stuck[0].name})
                since = time.monotonic()
            if time.monotonic() - since > 4 * _ANSWERS:
                raise JoinFailed(f"{len(files) - done} streams still have missing replicas. Run `symphony-doctor run`")
            await asyncio.sleep(_POLL)

    async def _lead_by_whole_copies(self, system: Client, streams: Sequence[StreamRecord]) -> None:
        """Copy streams again whose leader lacks messages: a busy nats-server 2.10 can elect an empty replica."""
        self.tell(f"Repairing {len(streams)} streams with a leader that lacks messages")

        async def work(client: Client, own: Sequence[StreamRecord]) -> None:
            for each in own:
                best, _ = max(each.copies.items(), key=lambda copy: copy[1])
                await concentrate(client, each.name, best, each.last)
                await replicate(client, each, each.config["num_replicas"])

        await self._in_accounts(system, streams, work, len(self.nodes))

    async def _all_streams(self, system: Client) -> tuple[StreamRecord, ...]:
        return await read_all_streams(system, [each.name for each in self.nodes])

    async def _restart(self, nodes: Sequence[PlannedNode], why: str) -> None:
        """Restart nodes whose server does not do its part: on a busy machine, routes can miss subscriptions."""
        self.tell(f"Restarting {', '.join(each.name for each in nodes)}, because {why}")
        await self._stop(nodes)
        await self._start(nodes)

    async def _stop(self, nodes: Iterable[PlannedNode]) -> None:
        for node in nodes:
            if self._runs.get(node.name) is not False:
                self.tell(f"Stopping {node.name}")
                await node.shell.control("stop")
                self._runs[node.name] = False

    async def _start(self, nodes: Iterable[PlannedNode]) -> None:
        for node in nodes:
            if not self._runs.get(node.name):
                self.tell(f"Starting {node.name}")
                await node.shell.control("start")
                self._runs[node.name] = True

    async def _in_accounts(self, system: Client, streams: Iterable[StreamRecord], work: Work, servers: int) -> None:
        """Do work in each account that owns some of the streams, as a user of that account."""
        by_account: dict[str, list[StreamRecord]] = {}
        for each in streams:
            by_account.setdefault(each.account, []).append(each)
        turns = asyncio.Semaphore(_AT_ONCE)

        async def one(account: str, own: list[StreamRecord]) -> None:
            async with turns:
                # a temporary user may log in for some minutes
                for start in range(0, len(own), _PART):
                    await self._in_account(system, account, own[start : start + _PART], work, servers)

        try:
            async with asyncio.TaskGroup() as tasks:
                for account, own in by_account.items():
                    tasks.create_task(one(account, own))
        except BaseExceptionGroup as errors:
            first: BaseException = errors
            while isinstance(first, BaseExceptionGroup):
                first = first.exceptions[0]
            raise first from None

    async def _in_account(
        self, system: Client, account: str, own: Sequence[StreamRecord], work: Work, servers: int
    ) -> None:
        login = await self.logins.log_in(system, account, servers)
        if login is None:
            files = [each.name for each in own if each.is_file]
            if files and self.record.phase is not Phase.STARTED:
                raise JoinFailed(f"no credentials for account {account}. Use --repair-creds FILE")
            if files:  # created by clients since the join began
                self.limited.setdefault(f"no credentials for account {account}", []).extend(files)
            return  # Symphony creates its mirrors again by itself
        try:
            async with connect([self._endpoint], login, self.access.seconds) as client:
                await work(client, own)
        except RepairRefused as error:
            raise JoinFailed(f"account {account}: {error}") from None


def _is_led_by_less(before: StreamRecord, now: StreamRecord) -> bool:
    """Tell whether the leader of a stream lacks messages that there were before, and another server has them."""
    return now.copies.get(now.leader, now.last) < before.last <= now.last


def _is_copied(before: StreamRecord, now: StreamRecord) -> bool:
    """Tell whether a stream has all replicas, each with all messages that there were before."""
    return now.current >= now.config["num_replicas"] and min(now.copies.values()) >= before.last


def _changes(node: PlannedNode, *, is_helper: bool) -> Iterator[tuple[str, bytes]]:
    """Yield each file that a node gets, with its path."""
    changes = dict(node.changes())
    path = node.shell.path(NATS)
    if is_helper and node.after.nats is not None:
        changes[path] = with_tag(node.after.nats, path).encode()
    yield from changes.items()


class _Progress:
    """Tells every ten seconds how many streams are done, and how long the others will take."""

    def __init__(self, total: int, tell: Tell) -> None:
        self._total = total
        self._tell = tell
        self._done = 0
        self._since = self._told = time.monotonic()

    def advance(self) -> None:
        """Count one stream."""
        self._done += 1
        now = time.monotonic()
        if now - self._told >= _REPORT:
            self._told = now
            left = (now - self._since) / self._done * (self._total - self._done)
            self._tell(f"{self._done} of {self._total} streams, about {left:.0f} s left")
