"""Starting nodes that are down: the fatal line that a log ends with decides the remedy."""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from symphony_doctor.api import (
    AnyStep,
    BackupLocation,
    ByHand,
    Cluster,
    FatalLine,
    FatalReason,
    Inspect,
    Missing,
    MoveAside,
    Node,
    NodePath,
    Operation,
    ReadLog,
    Remedy,
    Risk,
    Run,
    Seen,
    Unit,
    Wait,
    cannot_start,
    on_each,
)
from symphony_doctor.internal_api import (
    Resume,
    StoreDamages,
    backup_base_path,
    blocking_unit_fault,
    change_owner_like,
    denied_data,
    dropped_pods,
    hangs,
    has_lost_store,
    is_unusable,
    items_of,
    lost_with,
    meta_logs,
    rebuild,
    refused_system_account,
    runs_without_server,
    store_sharers,
)

from ..common.failure_causes import start_obstacle, unwritable_store
from ..common.pods import has_no_pod
from ..common.unread import find_out
from ..common.wording import listing, verb
from .charts import open_files_of_pod
from .commands import CHECK_CONFIGURATION, START, WAIT_UP, edit_file, read_log, restart, together
from .replacing import copy_meta_state

_CONFIGURATION = "nats.config"


def bring_up(cluster: Cluster, nodes: Iterable[str]) -> tuple[Remedy, ...]:
    """Return the remedy that gets the named nodes running again, or nothing if a start cannot help.

    If that remedy resumes hung servers, a second one restarts them as a fallback. Pods that Kubernetes has yet to
    create only need a wait.
    """
    down = [node for node in map(cluster.node, nodes) if node is not None]
    if _are_all_scaled_away(cluster, down):
        return ()  # the check of the StatefulSet's size (K8010) has the remedy
    if down and all(map(has_no_pod, down)):
        return (Remedy(f"Wait until Kubernetes has created {listing(node.name for node in down)}", (WAIT_UP,)),)
    return _start_or_rebuild(cluster, [node for node in down if not has_no_pod(node)])


def _are_all_scaled_away(cluster: Cluster, nodes: list[Node]) -> bool:
    """Tell whether all ``nodes`` are pods beyond spec.replicas, which Kubernetes will not create. False if empty."""
    scaled_down_names = {pod.node for pod in dropped_pods(cluster)}
    return bool(nodes) and scaled_down_names.issuperset(node.name for node in nodes)


def _start_or_rebuild(cluster: Cluster, down: list[Node]) -> tuple[Remedy, ...]:
    """Return the remedies that bring the nodes that are ``down`` back.

    Normally that is one combined remedy: start the nodes that can start, and wait for those that still load streams. If
    it tries to resume hung servers, a second remedy offers their restart as the alternative.

    A node is torn if its store lacks files of some streams. While an intact node can start, the torn ones stay down. If
    all are torn, rebuild one from its peers instead. Torn nodes are started only if none can be rebuilt.
    """
    loading_names = [node.name for node in down if node.loading]
    startable = _startable_nodes(cluster, [node for node in down if node.name not in loading_names])
    intact = _nodes_with_intact_store(cluster, startable)
    if not intact:
        rebuild_remedy = _first_possible_rebuild(cluster, startable)
        if rebuild_remedy is not None:
            return (rebuild_remedy,)
    remedies = list(_start_remedies(cluster, intact or startable))
    if loading_names:
        remedies.append(wait_until_loaded(loading_names))
    return together(*remedies)


def _nodes_with_intact_store(cluster: Cluster, nodes: list[Node]) -> list[Node]:
    """Return the ``nodes`` whose store lacks no file of any stream."""
    damages = StoreDamages(cluster)
    return [node for node in nodes if not damages.of(node).streams]


def _first_possible_rebuild(cluster: Cluster, nodes: list[Node]) -> Remedy | None:
    """Return the rebuild of the first node whose store its peers can refill, or ``None`` if there is no such node."""
    for node in nodes:
        remedy = rebuild(cluster, node)
        if remedy is not None:
            return remedy
    return None


def _startable_nodes(cluster: Cluster, nodes: list[Node]) -> list[Node]:
    """Return those ``nodes`` that can start without an earlier repair.

    A node without a usable symphony.config would only show the setup wizard, so it counts only if no other node does.
    """
    startable = [node for node in nodes if not _needs_repair_before_start(cluster, node)]
    configured = [node for node in startable if not is_unusable(node.symphony_config)]
    return configured or startable


def _needs_repair_before_start(cluster: Cluster, node: Node) -> bool:
    """Tell whether a node's configuration, file permissions, unit or store must be repaired before it can start."""
    return bool(
        cannot_start(node)
        or denied_data(node)
        or blocking_unit_fault(cluster, node)
        or refused_system_account(node)
        or store_sharers(node, cluster.nodes)
    )


def _start_remedies(cluster: Cluster, nodes: list[Node]) -> Iterator[Remedy]:
    """Yield the remedies that start stopped nodes, restart hung ones, and repair those with a fatal line in the log.

    A node with a damaged snapshot of the meta group normally gets a new one from the other servers. If several nodes
    have that damage and there is no quorum, no server sends one. They then get a copy of a running node's state first.
    """
    fatal_lines = _fatal_lines(nodes)
    with_damaged_meta = _nodes_with_damaged_snapshot(nodes, fatal_lines)
    source = _running_node_without_quorum(cluster)
    repaired_by_copy: list[Node] = []
    if source is not None and len(with_damaged_meta) > 1:
        yield copy_meta_state(source, with_damaged_meta)
        repaired_by_copy = with_damaged_meta

    # plain starts and restarts come before the manual repairs, because they may restore the quorum
    yield from _starts_and_restarts(cluster, [node for node in nodes if node.name not in fatal_lines])
    for node in nodes:
        if node.name in fatal_lines and node not in repaired_by_copy:
            yield start_after_repair(node, fatal_lines[node.name])


def _nodes_with_damaged_snapshot(nodes: list[Node], fatal_lines: dict[str, FatalLine]) -> list[Node]:
    """Return the nodes whose fatal log line reports a damaged snapshot of the meta group. The lines are by node."""
    failed = [node for node in nodes if node.name in fatal_lines]
    return [node for node in failed if fatal_lines[node.name].reason is FatalReason.SNAPSHOT]


def _running_node_without_quorum(cluster: Cluster) -> Node | None:
    """Return the first running node with a known system account. ``None`` if no such node runs, or a majority does."""
    running = [node for node in cluster.nodes if node.is_up and isinstance(node.system_account, Seen)]
    only_minority_runs = 0 < len(running) < cluster.majority
    return running[0] if only_minority_runs else None


def _starts_and_restarts(cluster: Cluster, nodes: list[Node]) -> Iterator[Remedy]:
    """Yield up to three remedies: start the stopped ``nodes``, restart those without NATS, and revive the hung ones."""
    hung = [node for node in nodes if hangs(node)]
    stopped = []
    without_server = []
    # a node with an empty store votes for any peer in an election, so the nodes with data start first
    for node in sorted(nodes, key=has_lost_store):
        if hangs(node):
            continue
        if runs_without_server(node):
            without_server.append(node.name)
        else:
            stopped.append(node.name)

    if stopped:
        yield start(stopped)
    if without_server:
        yield restart(without_server, "Symphony runs, but has not started NATS")
    if hung:
        yield _revive(cluster, hung)


def _revive(cluster: Cluster, hung: list[Node]) -> Remedy:
    """Return the restart of servers that hang, unless the quorum needs them or their memory has the only copies."""
    names = [node.name for node in hung]
    has_quorum = sum(node.is_up for node in cluster.nodes) >= cluster.majority
    if has_quorum and not lost_with(cluster, Operation.RESTART, names):
        return restart(names, "it accepts connections but does not respond")
    if has_quorum and not meta_logs(cluster) and all(node.directory is None for node in hung):
        return find_out(cluster, names, "whether a restart loses data in memory")
    title = f"Resume Symphony on {listing(names, len(names))} with `fix`, because a restart can lose data in memory"
    return Remedy(title, (Resume(tuple(names)),))


def _fatal_lines(nodes: Iterable[Node]) -> dict[str, FatalLine]:
    """Return by node the fatal line that its log ends with, or the state of its disk in place of one."""
    lines = {}
    for node in nodes:
        line = start_obstacle(node)
        if line is not None:
            lines[node.name] = line
    return lines


def list_loading(streams: Iterable[str]) -> str:
    """List the names of the first few streams that a server is loading. Each is given as ``ACCOUNT > NAME``."""
    return listing([stream.partition(" > ")[2] for stream in streams], most=3)


def wait_until_loaded(nodes: Iterable[str]) -> Remedy:
    """Return the remedy that waits for servers that load their streams.

    After a restart, such a server would begin again, and then read all messages.
    """
    names = tuple(nodes)
    return Remedy(
        f"Wait until {listing(names, len(names))} {verb(len(names), 'has', 'have')} loaded all streams, and do not "
        f"restart {verb(len(names), 'it', 'them')}",
        (*read_log(names, 20), Wait(codes="", minutes=60)),
    )


def lacks_store_key(node: Node) -> bool:
    """Tell whether the store of a node is encrypted, and its nats.config is known to have no key for it."""
    config = node.nats_config
    # the key could be in a file, or a part of it, that was not read
    if isinstance(config, Missing) or config.value.lacking("jetstream.key", "jetstream.tpm") is not None:
        return False
    key_paths = {("jetstream", "key"), ("jetstream", "tpm")}
    has_key = any(setting.path[:2] in key_paths for setting in config.value.settings)
    return not has_key and any(directory.encrypted for directory in items_of(node.stream_directories))


def start(nodes: Iterable[str]) -> Remedy:
    """Return the remedy that starts Symphony on some nodes, and shows their logs for the reason of the stop."""
    names = tuple(nodes)
    return Remedy(
        f"Start Symphony on {listing(names, len(names))} and check {verb(len(names), 'its log', 'their logs')}",
        on_each(names, START, ReadLog(200)),
    )


def start_after_repair(node: Node, fatal: FatalLine) -> Remedy:
    """Return the remedy that removes the cause of a fatal log line, and then starts the node."""
    description, commands = preparation(node, fatal)
    if unwritable_store(node) is not None:
        # without this step, `fix` would only try a start that fails
        commands += (ByHand(heading="Make the disk writable"),)
    is_meta_group = fatal.reason is FatalReason.SNAPSHOT and isinstance(node.system_account, Seen)
    return Remedy(
        description,
        on_each((node.name,), *commands, START),
        Risk.DISRUPTIVE,
        preconditions=("Wait until the other nodes have a quorum",) if is_meta_group else (),
        follow_ups=(f"Start Symphony on {node.name}",),
    )


_Preparation = tuple[str, tuple[AnyStep, ...]]
"""Steps before the start: a description, and the commands."""


def preparation(node: Node, fatal: FatalLine) -> _Preparation:
    """Return the description and the commands of the repair that a fatal log line requires before the next start."""
    name = node.name
    match fatal.reason:
        case FatalReason.PERMISSION:
            return _permission_preparation(node, fatal)
        case FatalReason.ADDRESS_IN_USE:
            return _port_preparation(node, fatal)
        case FatalReason.FOREIGN_ADDRESS:
            return (
                f"Set a listen address in {_CONFIGURATION} on {name} that belongs to this host",
                (Inspect(("ip", "-brief", "address")), edit_file(_CONFIGURATION)),
            )
        case FatalReason.OPEN_FILES:
            return _open_files_preparation(node)
        case FatalReason.MEMORY:
            return (
                f"Give {name} more memory, or lower jetstream.max_mem in {_CONFIGURATION}",
                (Inspect(("free", "-m")), edit_file(_CONFIGURATION)),
            )
        case FatalReason.CONFIGURATION:
            return (
                f"Correct the reported error in {_CONFIGURATION} on {name}",
                (edit_file(_CONFIGURATION), CHECK_CONFIGURATION),
            )
        case _:
            return _store_preparation(node, fatal)


def _port_preparation(node: Node, fatal: FatalLine) -> _Preparation:
    """Return the repair for a port that is in use, with a command that shows which process listens on it."""
    port = fatal.port
    port_text = f"port {port}" if port else "the port"
    port_filter = ("sport", "=", f":{port}") if port else ()
    return (
        f"Stop the process that uses {port_text} on {node.name}, or set another port in {_CONFIGURATION}",
        (Inspect(("ss", "-ltnp", *port_filter), as_root=True),),
    )


def _open_files_preparation(node: Node) -> _Preparation:
    """Return the repair that raises a node's limit of open files: by hand in Kubernetes, or else in its unit."""
    if isinstance(node.pod, Seen) and node.pod.value.namespace:
        return open_files_of_pod(node.name), (ByHand(heading="Raise the limit"),)
    return (
        f"Raise the limit of open files on {node.name}: set LimitNOFILE=65536 in section [Service]",
        (Run(("systemctl", "edit", Unit()), as_root=True),),
    )


def _store_preparation(node: Node, fatal: FatalLine) -> _Preparation:
    """Return the description and the commands for a fatal error of the store. For other errors, refer to the log."""
    name = node.name
    store = _store_path(node)
    match fatal.reason:
        case FatalReason.READ_ONLY | FatalReason.DEVICE:
            state = "is read-only" if fatal.reason is FatalReason.READ_ONLY else "has errors"
            return (
                f"Find out why the file system of {store} on {name} {state}, and make it writable",
                (Inspect(("findmnt", "--target", NodePath(store))), Inspect(("dmesg", "--level=err"), as_root=True)),
            )
        case FatalReason.STALE_MOUNT:
            return (
                f"Stop Symphony on {name}, and unmount and mount the NFS file system of {store} again",
                (Inspect(("findmnt", "--target", NodePath(store))),),
            )
        case FatalReason.DISK:
            return (
                f"Free disk space for {store} on {name}, without deleting anything in it",
                (Inspect(("df", "-h", NodePath(store))), Inspect(("df", "-i", NodePath(store)))),
            )
        case FatalReason.SNAPSHOT if isinstance(node.system_account, Seen):
            meta = f"{store}/{node.system_account.value}/_js_/_meta_"
            return (
                f"Move the damaged meta group state on {name} aside",
                (MoveAside(meta, BackupLocation(f"{backup_base_path(node, store)}.damaged-meta-group")),),
            )
        case FatalReason.ENCRYPTION:
            return (
                f"Set jetstream.key in {_CONFIGURATION} on {name} to the key that encrypted its store",
                (Inspect(("grep", "-nE", "key|cipher", NodePath(_CONFIGURATION))), edit_file(_CONFIGURATION)),
            )
        case _:
            return f"Check the log of {name} and correct the reported error", read_log((name,), 200)


def _permission_preparation(node: Node, fatal: FatalLine) -> _Preparation:
    """Return the description and the commands that give Symphony's user access to a port, a file or the store."""
    if fatal.is_about_listening:
        return (
            f"Set a port above 1023 in {_CONFIGURATION} on {node.name}, or permit the service to use the port",
            (edit_file(_CONFIGURATION),),
        )
    store = _store_path(node)
    store_dir = store.removesuffix("/jetstream")
    # for any path in store_dir, the whole store gets the right owner
    path = fatal.path if fatal.path and not fatal.path.startswith(store_dir) else store
    description = f"Make the user that runs Symphony the owner of {path} on {node.name}"
    commands: list[AnyStep] = []
    if fatal.may_be_read_only:
        description += ", or make the file system writable if findmnt shows `ro`"
        commands.append(Inspect(("findmnt", "--target", NodePath(path))))

    # the owner of this path is copied, so the name of the user is not needed
    model = _path_owned_by_server(node)
    if path == store and store.endswith("/jetstream"):
        # the server makes the directory jetstream in store_dir, and both must belong to it
        commands.append(Inspect(("ls", "-ld", NodePath(model), NodePath(store_dir), NodePath(path))))
        real_store_dir, real_store = _without_links(node, store_dir, store)
        commands.append(change_owner_like(model, real_store, real_store_dir))
    else:
        commands.append(Inspect(("ls", "-ld", NodePath(model), NodePath(path))))
        commands.append(change_owner_like(model, path))
    return description, tuple(commands)


def _without_links(node: Node, store_dir: str, store: str) -> tuple[str, str]:
    """Return the real paths of a store_dir and its store, as far as they are known. A change of owners needs them.

    The store_dir is empty if the store is a symbolic link: the store then exists, and its parent is not the store_dir.
    """
    if not isinstance(node.store, Seen) or not node.store.value.real_path:
        return store_dir, store
    real_store = node.store.value.real_path
    real_store_dir = "" if node.store.value.is_link else real_store.removesuffix("/jetstream")
    return real_store_dir, real_store


def _store_path(node: Node) -> str:
    """Return the path of a node's store. If it was not read, return the configured store_dir, else the default one."""
    if isinstance(node.store, Seen):
        return node.store.value.path
    block = node.nats_config.value.jetstream if isinstance(node.nats_config, Seen) else None
    if block is not None and block.store_dir is not None:
        return block.store_dir.value
    return "storage"


def _path_owned_by_server(node: Node) -> str:
    """Return a path that belongs to the server's user: its log, else its resolver directory, else nats.config."""
    config = node.nats_config.value if isinstance(node.nats_config, Seen) else None
    if config is not None and config.log_file is not None:
        return config.log_file.value
    return node.account_files.where if isinstance(node.account_files, Seen) else _CONFIGURATION
