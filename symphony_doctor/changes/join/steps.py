"""Turns a single instance into a cluster, adds nodes to one, and repairs a split identity, without losing a stream.

A clustered server deletes the streams that its meta group does not know: 30 s after its first route, or when a leader
sends it a snapshot. So the meta group gets its first state while all nodes are stopped, and that state assigns every
stream and consumer to the primary. The primary's cluster block is written last. From then on the nodes may start in any
order and at any time, even without this program.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Final

from msgspec.structs import replace

from symphony_doctor.changes.derivation.node_files import PlannedNode
from symphony_doctor.changes.jetstream.client import JetStreamClient
from symphony_doctor.changes.jetstream.server_reports import StreamRecord
from symphony_doctor.changes.join.certificates import certificate_copies
from symphony_doctor.changes.join.context import JoinContext, JoinFailed
from symphony_doctor.changes.join.memory import outvoted_streams
from symphony_doctor.changes.join.new_routes import load_routes
from symphony_doctor.changes.join.record import PathBackup, Phase
from symphony_doctor.changes.join.replacement import key_node
from symphony_doctor.changes.join.replicas import Replication
from symphony_doctor.changes.join.state import (
    ChangedMeanwhile,
    assets_for_first_state,
    digests,
    read_metafiles,
    streams_at_stop,
    write_state,
)
from symphony_doctor.changes.join.stored_streams import require_all_recorded
from symphony_doctor.changes.nodes import copy_marker, files
from symphony_doctor.changes.nodes.copy_marker import CopyMarker
from symphony_doctor.formats.nats.first_meta_state import first_meta_state
from symphony_doctor.legacy import joins as earlier_joins

_MAX_STOP_ATTEMPTS: Final = 3
"""Attempts to stop an encrypted instance before a client changes a stream or a consumer."""

_STREAMS_PER_SAMPLE: Final = 16
"""Streams queried to verify that the servers use the first state. Several, because clients may have deleted some."""


class Join:
    """The work of one join. Each phase can be repeated, and is complete before the next is recorded."""

    def __init__(self, context: JoinContext) -> None:
        self.context = context
        self.record = context.record
        self.replication = Replication(context)
        self.outdated: list[str] = []
        """the members that still run with their former routes"""

    async def complete(self) -> None:
        """Complete a join whose nodes all run: add the replicas, and remove the temporary signing keys.

        The members of an extended cluster then restart to load their new routes. Any differences in the data are
        added to the record, and the backups of memory streams are removed only if nothing was lost.
        """
        context = self.context
        async with context.system() as system:
            await context.members(system)
            # this does something only for a join that an earlier release began
            await earlier_joins.create_memory_streams(context, system)
            differences = await self.replication.run(system)
            await context.remove_keys(system, len(context.nodes))
        if self.record.grows:
            # the result names the members whose restart was refused, and which so still run with their former routes
            self.outdated = await load_routes(context)
        self.record.lost += differences
        if not self.record.lost:
            context.file.remove_backups(self.record)
        context.complete(Phase.COMPLETE)

    @property
    def is_before_start(self) -> bool:
        """Tell whether the files of the nodes are still to be written."""
        phase = self.record.phase
        config = self.context.primary.before.config
        # without its cluster block, the primary may have run standalone since then
        must_prepare_again = phase is Phase.PREPARED and (config is None or config.cluster is None)
        return must_prepare_again or phase in {Phase.RECORDED, Phase.SAVED, Phase.CONFIGURED, Phase.ALONE}

    async def set_up(self) -> None:
        """Give the nodes the files that they still lack."""
        record = self.record
        if record.phase is Phase.PREPARED and self.is_before_start:
            record.phase = Phase.SAVED
        elif record.phase is Phase.PREPARED:
            await self._write_node_files(0, self.context.primary)
        if self.is_before_start:
            await self._set_up_nodes()

    async def start(self) -> None:
        """Start the nodes after ``set_up``, until they form one cluster with all streams."""
        record = self.record
        if record.phase is Phase.PREPARED:
            await self._start_cluster()
        await self.context.start(node for node in self.context.nodes if node.name == record.restarting)
        if record.replaced:
            await self._get_system_account()
        if record.phase is Phase.ADOPTED:
            await self._resume_service()

    async def _set_up_nodes(self) -> None:
        """Give the nodes their files, in the way of this kind of join."""
        if self.record.grows:
            await self._extend_cluster()
        elif self.record.inherits:
            await self._restore_quorum()
        else:
            await self._prepare()

    # --- a new cluster -----------------------------------------------------------------------------------------------

    async def _prepare(self) -> None:
        """Stop all nodes, back up the storage of the primary, and write the files of a new cluster.

        Each node gets the same first state of the meta group, which assigns all streams to the primary. Without that
        state, the cluster would delete them.
        """
        context = self.context
        primary = self.context.primary
        await context.stop(context.others)
        await earlier_joins.restore_primary(context)  # only for a join that an earlier release began
        await self._stop_primary()
        await self._save_storage()
        context.notify(f"Registering {len(self.record.streams)} streams in the cluster")
        streams = assets_for_first_state(self.record.streams, set(self.record.carried))
        meta_state = first_meta_state(
            primary.network.cluster_name, [node.name for node in context.nodes], primary.name, streams
        )
        config = primary.before.config
        system_account = config.system_account.value if config and config.system_account else ""
        # the primary comes last: once it has its cluster block, the nodes may start at any time
        for node_index, node in reversed(list(enumerate(context.nodes))):
            raft_folder = f"{node.after.store}/jetstream/{system_account}/_js_"
            backup_path = f"{context.storage_backup_path(node.after)}-raft"
            if node is primary:
                await context.note(node_index, raft_folder, backup_path)  # for an undo
            else:
                await self._take_over_accounts(node_index, node)
                # clients can have created streams on this node since an earlier attempt, and the new state lacks them
                await self._move_new_streams_aside(node)
            await write_state(node.shell, raft_folder, meta_state, backup_path)
            if node is primary:
                context.complete(Phase.PREPARED)
            await self._write_node_files(node_index, node)

    async def _move_new_streams_aside(self, node: PlannedNode) -> None:
        """Move aside the streams that clients created on a node since an earlier attempt. The new state lacks them."""
        if await read_metafiles(node.shell, node.after.store, is_running=False):
            backup_path = f"{await _unused_name(node, self.context.storage_backup_path(node.after))}/jetstream"
            await self._move_aside(node, f"{node.after.store}/jetstream", backup_path)

    async def _stop_primary(self) -> None:
        """Stop the primary, and record the streams and consumers that it had at that moment.

        They follow from the server's last report, and from the meta.inf files that have changed since then. An
        encrypted file cannot be read, so in that case the primary is started for a new report. Raises ``JoinFailed``
        if that happens at each attempt, or if the disk has a stream that the server did not load.
        """
        context = self.context
        record = self.record
        primary = self.context.primary
        for attempts_left in reversed(range(_MAX_STOP_ATTEMPTS)):
            await self._refresh_stream_report()
            await context.stop((primary,))
            metafiles = await read_metafiles(primary.shell, primary.before.store, is_running=False)
            try:
                record.streams = streams_at_stop(record.streams, record.digests or {}, metafiles)
            except ChangedMeanwhile as error:
                if not attempts_left:
                    raise JoinFailed(
                        f"clients keep changing stream {error} or its consumers, and the store is encrypted. Stop "
                        "these clients during the join"
                    ) from None
                # this marks the report as unusable, so the next attempt starts the primary for a new one
                record.digests = None
            else:
                require_all_recorded(primary.name, metafiles, record.streams)
                return

    async def _refresh_stream_report(self) -> None:
        """Write the primary's report of its streams to the join record, unless it is down and has reported before.

        A report is usable only with the digests of the meta.inf files from the same time. Only a running server can
        give a report, so a primary that is down is started if the record has no usable one.
        """
        context = self.context
        if not await context.is_up() and self.record.digests is None:
            await context.start((context.primary,))
        if self.record.digests is None or await context.is_up():
            await self._record_streams()

    async def _record_streams(self) -> None:
        """Record the streams that the running primary reports, and back up those in memory.

        The record also gets the digests of the meta.inf files from just before the report. After the stop, they show
        which streams and consumers have changed since.
        """
        context = self.context
        record = self.record
        primary = self.context.primary
        async with context.system() as system:
            await context.verify_versions(system, (context.server_name,))
            # after an interruption, memory streams are frozen or exist only in their backups
            await context.bring_back(system, 1)
            digests_before_report = digests(await read_metafiles(primary.shell, primary.before.store, is_running=True))
            reported = {stream.key: stream for stream in await context.streams(system, (context.server_name,))}
            # memory streams that an interruption has lost stay in the record, to be recreated
            # (`record.saved` shows that an earlier attempt has stopped the primary and copied its storage)
            lost_from_memory = [
                stream
                for stream in record.streams
                if not stream.is_file and stream.key not in reported and record.saved
            ]
            record.streams = tuple(
                _with_only_replica_on(primary.name, stream) for stream in (*reported.values(), *lost_from_memory)
            )
            # The digests mark the report as usable. Leave them unset until the memory streams are backed up, so that a
            # join which is interrupted in between asks for a new report.
            record.digests = None
            await context.back_up_memory_streams(system, primary.network.cluster_name, 1)
            record.digests = digests_before_report
            context.save()

    async def _save_storage(self) -> None:
        """Copy the storage of the stopped primary."""
        context = self.context
        primary = self.context.primary
        store = f"{primary.before.store}/jetstream"
        # the primary may have run since an earlier copy
        saved = await _unused_name(primary, context.storage_backup_path(primary.before))
        if await primary.shell.exists(store):
            context.notify(f"Copying the storage of {primary.name} to {saved}")
            await files.make_directories(primary.shell, saved)
            await files.copy(primary.shell, store, primary.shell, f"{saved}/jetstream")
            self.record.saved = saved
        context.complete(Phase.SAVED)

    async def _start_cluster(self) -> None:
        """Start all nodes, and verify that their meta group knows the streams."""
        context = self.context
        await context.start((context.primary,))
        async with context.system() as system:
            # the others wait for the primary: without it they would be a cluster whose streams are all offline
            await context.streams(system, (context.primary.name,))
            await context.start(context.others)
            await context.members(system)
            await context.verify_versions(system, (node.name for node in context.nodes))
            await self._verify_state(system)
        context.complete(Phase.ADOPTED)

    async def _verify_state(self, system: JetStreamClient) -> None:
        """Raise ``JoinFailed`` unless the servers use the first state of the meta group that the join has written.

        One file stream from before the join is proof, if the cluster knows it with its original creation time. The
        first sample of streams with any credentials decides. Without file streams, there is nothing to verify.
        """
        context = self.context
        file_streams = [stream for stream in self.record.streams if stream.is_file]

        for start in range(0, len(file_streams), _STREAMS_PER_SAMPLE):
            sample = file_streams[start : start + _STREAMS_PER_SAMPLE]
            lookups = await self._look_up_streams(system, sample)
            if any(lookups):
                return
            # streams were looked up, and the cluster knows none of them
            if lookups:
                state = await context.state(system)
                raise JoinFailed(f"NATS {state.version} ignored the first state of the cluster")
        if file_streams:
            raise JoinFailed(
                "cannot verify that the cluster knows the streams: no credentials for any of their accounts. "
                "Use --temporary-keys or --repair-creds FILE"
            )

    async def _look_up_streams(self, system: JetStreamClient, streams: Sequence[StreamRecord]) -> list[bool]:
        """Tell for each of the ``streams`` whether the cluster knows it with its original creation time.

        A stream with another creation time was created again by a client, and proves nothing. The streams of accounts
        without credentials cannot be looked up, and have no entry in the result.
        """
        lookups: list[bool] = []

        async def look_up(client: JetStreamClient, streams_of_account: Iterable[StreamRecord]) -> None:
            for stream in streams_of_account:
                info = await client.find_stream(stream.name)
                lookups.append(info is not None and stream.created in {"", info.created})

        await self.context.in_accounts(system, streams, look_up, len(self.context.nodes), skipped=lambda _: None)
        return lookups

    async def _resume_service(self) -> None:
        """Ensure that all nodes run, and restore the memory streams."""
        context = self.context
        async with context.all_running() as system:
            await earlier_joins.remove_tags(context, system)
            await context.bring_back(system, len(context.nodes))
        context.complete(Phase.STARTED)

    # --- new nodes of a cluster --------------------------------------------------------------------------------------

    async def _extend_cluster(self) -> None:
        """Configure the new nodes of a running cluster and start them, one after the other.

        In a replacement, the user must first confirm the loss of each stream whose empty replica a new node could
        elect. Afterwards, the lost peers whose names no new node has taken are removed from the meta group.
        """
        context = self.context
        new_nodes = [node for node in context.others if not node.is_member]
        await self._configure()
        # from here on a new node can start, so a replacement cannot be undone
        self.record.is_unstarted = False
        context.save()
        await self._get_system_account()
        if self.record.replaced and context.session.dialogue.can_ask:
            async with context.system() as system:
                losses = outvoted_streams(await context.streams(system, self.record.members))
            # an answer takes time, so the streams are read again below
            context.ask_about(losses)
        async with context.system() as system:
            if self.record.replaced:
                losses = outvoted_streams(await context.streams(system, self.record.members))
                context.require_confirmed(losses)
            # interest streams need protection while their replicas move to empty servers
            async with context.protecting_interest_streams():
                for node in new_nodes:
                    await context.start((node,))
                    await context.members(system, {node.name})  # waits until the meta group has the node
                await self._remove_lost_peers(system)
        context.complete(Phase.STARTED)

    async def _remove_lost_peers(self, system: JetStreamClient) -> None:
        """Remove the replaced servers from the meta group, except those whose names a new node has taken."""
        for name in self.record.replaced:
            if all(node.name != name for node in self.context.nodes):
                await self.context.remove(system, name)

    async def _get_system_account(self) -> None:
        """Get the system account and record the streams, if the plan was made without it."""
        context = self.context
        record = self.record
        await context.get_system_account(key_node(context.nodes, inherits=record.inherits))
        phase_before_changes = Phase.CONFIGURED if record.grows else Phase.RECORDED
        if record.replaced and not record.streams and record.phase is phase_before_changes:
            await context.start((context.primary,) if record.inherits else ())
            async with context.system() as system:
                record.streams = await context.streams(system, record.members)
            context.save()

    async def _restore_quorum(self) -> None:
        """Give the nodes that replace a lost majority the accounts and the storage of the surviving primary.

        The steps are: stop all nodes, back up the primary's storage, give each new node the account JWTs, copy the
        storage to it, and write the configuration files. A continued join skips the phases that are complete. The
        files come last, because a node that can start without the data could outvote the primary.
        """
        context = self.context
        await context.stop(context.others)
        await self._get_system_account()
        await context.stop((context.primary,))
        if self.record.phase is Phase.RECORDED:
            await self._save_storage()
        if self.record.phase is Phase.SAVED:
            for node_index, node in enumerate(context.others, 1):
                await self._take_over_accounts(node_index, node)
            context.complete(Phase.CONFIGURED)
        await self._copy_storage()
        for node_index, node in enumerate(context.nodes):
            await self._write_node_files(node_index, node)
        context.complete(Phase.ADOPTED)

    async def _copy_storage(self) -> None:
        """Copy the primary's store to each new node that lacks it, and remove the marker that blocks its start."""
        # omit streams with one replica: a server would delete its copy, possibly just when it is assigned one
        unreplicated = [
            stream for stream in self.record.streams if stream.is_file and stream.config.get("num_replicas") == 1
        ]
        omitted = [f"{stream.account}/streams/{stream.name}" for stream in unreplicated]
        source = f"{self.context.primary.before.store}/jetstream"
        for node in self.context.others:
            path = f"{node.after.store}/jetstream"
            if not await node.shell.exists(path):  # only a complete copy gets this name
                self.context.notify(f"Copying the storage of {self.context.primary.name} to {node.name}")
                await files.copy_for_new_node(self.context.primary.shell, source, node.shell, path, without=omitted)
            await copy_marker.remove(node.shell, _marker_of(node))

    # --- files -------------------------------------------------------------------------------------------------------

    async def _configure(self) -> None:
        if self.record.phase is not Phase.CONFIGURED:
            await self.context.stop(node for node in self.context.others if not node.is_member)
            await self.write_files()
            self.context.complete(Phase.CONFIGURED)

    async def write_files(self) -> None:
        """Write the configuration of all nodes, with backups of the replaced files."""
        for node_index, node in enumerate(self.context.nodes):
            if not node.is_member:
                await self._take_over_accounts(node_index, node)
            await self._write_node_files(node_index, node)

    async def _write_node_files(self, node_index: int, node: PlannedNode) -> None:
        """Write the TLS files and the changed configuration files of a node. Record the backup of each for an undo."""
        for file in await certificate_copies(node, self.context.nodes):
            backup_path = self.context.kept(file.path)
            await self.context.note(node_index, file.path, backup_path)
            await files.install(node.shell, file, backup_path)
            self.context.notify(f"{node.name}: wrote {file.path}")
        for path, content in node.changes():
            backup_path = self.context.kept(path)
            await self.context.note(node_index, path, backup_path)
            await files.write(node.shell, path, content, backup_path)
            self.context.notify(f"{node.name}: wrote {path}")

    async def _take_over_accounts(self, node_index: int, node: PlannedNode) -> None:
        """Give a new node the account JWTs of the primary, and an empty store.

        The node's own accounts and store belong to another identity. They are moved aside, at their old and their
        new paths, and their backups are recorded for an undo.
        """
        backup_by_path = {path: self.context.kept(path) for path in (node.before.accounts, node.after.accounts)}
        # a store can be a separate disk, so only its jetstream directory is moved, to a backup path of that store
        backup_by_path |= {
            f"{layout.store}/jetstream": f"{self.context.storage_backup_path(layout)}/jetstream"
            for layout in (node.before, node.after)
        }
        for path, backup_path in backup_by_path.items():
            await self.context.note(node_index, path, backup_path)
            await self._move_aside(node, path, backup_path)
        # if the node is to get a copy of the primary's store, a marker file prevents its start until that is complete
        await self._renew_marker(node_index, node)
        primary = self.context.primary
        if await primary.shell.exists(primary.before.accounts):
            target = node.after.accounts
            await files.write_directory(node.shell, target, await _read_jwts(primary), self.context.kept(target))

    async def _renew_marker(self, node_index: int, node: PlannedNode) -> None:
        """Set or remove the marker file that prevents the start of a node while the copy of its store is incomplete.

        A node needs the marker only if it gets a copy of the primary's store. A marker of its former store is backed
        up for an undo.
        """
        marker = _marker_of(node)
        path = marker.path
        gets_primary_store = self.record.inherits
        if not gets_primary_store and not await node.shell.exists(path):
            return
        # record the path and the place of its backup before any change, so that an undo can reverse it
        recorded_backup = self.context.kept(path)
        await self.context.note(node_index, path, recorded_backup)
        # If an interrupted run of this join wrote the marker, it gets no backup: an undo must not bring it back.
        is_from_this_join = PathBackup(node_index, path, recorded_backup, is_new=True) in self.record.kept
        backup_path = "" if is_from_this_join else recorded_backup
        await files.make_directories(node.shell, node.after.store)
        if gets_primary_store:
            await copy_marker.write(node.shell, marker, backup_path)
        else:
            await copy_marker.remove(node.shell, marker, backup_path)

    async def _move_aside(self, node: PlannedNode, path: str, backup_path: str) -> None:
        if result := await files.move_to_backup(node.shell, path, backup_path):
            self.context.notify(f"{node.name}: {result}")


def _marker_of(node: PlannedNode) -> CopyMarker:
    """Return the marker that prevents the start of a node until the copy of its store is complete."""
    return CopyMarker(node.name, node.after.store, replaced_store="", is_inherited=False)


async def _read_jwts(node: PlannedNode) -> dict[str, bytes]:
    """Return the account JWTs of a node by file name. A running server empties a file before it writes a new JWT."""
    first_reading = await node.shell.read_tree(node.before.accounts, "*.jwt")
    if all(first_reading.values()):
        return first_reading
    second_reading = await node.shell.read_tree(node.before.accounts, "*.jwt")
    return {name: content or first_reading.get(name, b"") for name, content in second_reading.items()}


async def _unused_name(node: PlannedNode, storage: str) -> str:
    """Return a path for the backup of a storage directory that no earlier attempt has used."""
    while await node.shell.exists(f"{storage}/jetstream"):
        storage += "-again"
    return storage


def _with_only_replica_on(server: str, stream: StreamRecord) -> StreamRecord:
    """Return a stream's record in which ``server`` has the only replica of the stream and of each consumer."""
    consumers = tuple(
        replace(consumer, leader=server, copies={server: consumer.acknowledged}) for consumer in stream.consumers
    )
    return replace(stream, leader=server, copies={server: stream.last}, consumers=consumers)
