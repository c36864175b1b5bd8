"""The nodes' configurations as their servers get them, from what the hosts show before any server is queried."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence

from msgspec.structs import replace

from symphony_doctor.model.cluster import Node
from symphony_doctor.model.completion import with_completed_configs
from symphony_doctor.model.effective import RESOLVER_DIR, STORE_DIR
from symphony_doctor.model.evidence import NOT_ASKED, Missing, Reason, Seen
from symphony_doctor.model.last_start import last_good_start
from symphony_doctor.model.store_paths import is_same_path
from symphony_doctor.sources.observation import NodeFiles


def completed(files: Sequence[NodeFiles]) -> list[NodeFiles]:
    """Return the files with the names, ports and directories that Symphony sets, for finding the servers and data."""
    uses_of_log = Counter((node.host, node.log.where) for node in files)
    nodes = [
        Node(
            name=node.given_name or node.server_name or node.host.partition(".")[0],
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
    for node_files, node in zip(files, with_completed_configs(nodes), strict=True):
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


def unread_directories(node: NodeFiles) -> dict[str, str]:
    """Return by key all directories that Symphony sets for a completed node, if its data was read somewhere else."""
    settings = node.nats_config.value.set_by_symphony if isinstance(node.nats_config, Seen) else ()
    read_at = {STORE_DIR: node.store.where.removesuffix("/jetstream"), RESOLVER_DIR: node.account_files.where}
    directories = {setting.key: setting.shown for setting in settings if setting.key in read_at}
    return {} if all(is_same_path(read_at[key], path) for key, path in directories.items()) else directories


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
