"""The nodes' configurations as their servers get them, from what the hosts show before any server is queried."""

from __future__ import annotations

import posixpath
from collections import Counter
from collections.abc import Sequence

from msgspec.structs import replace

from symphony_doctor.model.cluster import Node
from symphony_doctor.model.completion import with_completed_configs
from symphony_doctor.model.config_values import values_by_key
from symphony_doctor.model.effective import RESOLVER_DIR, STORE_DIR
from symphony_doctor.model.evidence import NOT_ASKED, Missing, Reason, Seen
from symphony_doctor.model.last_start import last_good_start
from symphony_doctor.model.lookup import items_of
from symphony_doctor.model.store_paths import is_same_path
from symphony_doctor.sources.observation import NodeFiles


def completed(files: Sequence[NodeFiles]) -> list[NodeFiles]:
    """Return the files with the names, ports and directories that Symphony sets, for finding the servers and data."""
    uses_of_log = Counter((node.host, node.log.where) for node in files)
    nodes = [
        Node(
            name=node.directory,
            directory=node.directory,
            nats_config=node.nats_config,
            account_files=node.account_files,
            store=node.store,
            # the last start in a shared log is that of any of its nodes
            log=NOT_ASKED if uses_of_log[node.host, node.log.where] > 1 and _is_local(node) else node.log,
            pod=node.pod,
            instance=node.instance,
        )
        for node in files
    ]
    completed_files = []
    for node_files, node in zip(files, with_completed_configs(nodes, [node.host for node in files]), strict=True):
        config = node.nats_config
        is_unparsed = isinstance(config, Missing) and config.reason is Reason.INVALID
        changed_at = node_files.config_changed_at
        if is_unparsed and changed_at is not None and changed_at <= (last_good_start(node) or 0.0):
            # the server has started since, so Symphony reads the file in a way of its own
            config = Missing.of(Reason.SET_BY_SYMPHONY, config.where, "the options of its server")
        completed_files.append(replace(node_files, nats_config=config))
    return completed_files


def _is_local(node: NodeFiles) -> bool:
    return "://" not in node.directory


def unread_directories(node: NodeFiles, all_nodes: Sequence[NodeFiles]) -> dict[str, str]:
    """Return by key the directories of a completed node, if its data was read somewhere else."""
    if not isinstance(node.nats_config, Seen):
        return {}
    config = node.nats_config.value
    base = _directory_after_start(node, all_nodes)
    read_at = {STORE_DIR: node.store.where.removesuffix("/jetstream"), RESOLVER_DIR: node.account_files.where}
    directories = {}
    for key, path in values_by_key(config).items():
        is_relative_to_base = bool(base) and not path.startswith("/")
        if key in read_at and (is_relative_to_base or config.is_set_by_symphony(key)):
            directories[key] = posixpath.normpath(posixpath.join(base, path))
    # a relative path can fit the end of a wrong one, which then has no data
    has_data = {STORE_DIR: bool(items_of(node.stream_directories)), RESOLVER_DIR: bool(items_of(node.account_files))}
    is_read = all(is_same_path(read_at[key], path) and has_data[key] for key, path in directories.items())
    return {} if is_read else directories


def _directory_after_start(node: NodeFiles, all_nodes: Sequence[NodeFiles]) -> str:
    """Return the base of a stopped node's relative paths, if Symphony changes its directory on the other hosts.

    It does if their processes work in another directory than their unchanged units give them. Else the result is empty.
    """
    if not isinstance(node.instance, Seen) or node.instance.value.is_running or node.instance.value.start is None:
        return ""
    directories = set()
    for peer in all_nodes:
        instance = peer.instance.value if isinstance(peer.instance, Seen) else None
        start = instance.start if instance is not None and instance.is_running and peer.host != node.host else None
        if instance is None or start is None or start.is_edited or start.outside_process is not None:
            continue
        declared = start.declared.working_directory
        if declared == node.instance.value.start.declared.working_directory:
            directories.add("" if instance.working_directory == declared else instance.working_directory)
    return directories.pop() if len(directories) == 1 else ""


def without_unused_data(read: NodeFiles, node: NodeFiles) -> NodeFiles:
    """Drop the data that was ``read`` where nats.config has it, if Symphony keeps it at an unknown other place."""
    if not isinstance(node.nats_config, Seen):
        return read
    config = node.nats_config.value
    if config.is_set_by_symphony(STORE_DIR) and (unknown := config.lacking(STORE_DIR)):
        read = replace(read, store=unknown, stream_directories=unknown)
    if config.is_set_by_symphony(RESOLVER_DIR) and (unknown := config.lacking(RESOLVER_DIR)):
        read = replace(read, account_files=unknown)
    return read
