"""Starting nodes that are down: the fatal line that a log ends with decides the remedy."""

from __future__ import annotations

from collections.abc import Iterable

from symphony_doctor.api import (
    AnyStep,
    Aside,
    Cluster,
    FatalLine,
    FatalReason,
    Inspect,
    Missing,
    MoveAside,
    Node,
    NodePath,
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
from symphony_doctor.internal_api import StoreDamages, denied_data, items_of, rebuild

from ..common.failure_causes import fatal_line
from ..common.wording import listing, verb
from .commands import CHECK_CONFIGURATION, START, open_file, read_log, restart, together
from .replacing import copy_meta_state

_CONFIGURATION = "nats.config"


def bring_up(cluster: Cluster, nodes: Iterable[str]) -> tuple[Remedy, ...]:
    """Start Symphony on nodes that are down, and restart it where its process hangs.

    A node whose configuration keeps its server from starting is left out: that is repaired first. Where the log ends
    with a fatal line, its reason is removed before the start. A server that still loads its streams is left alone.
    A node with a torn store is rebuilt, after the others have started.
    """
    every = [node for node in map(cluster.node, nodes) if node is not None]
    loading = [node.name for node in every if node.loading]
    able = [node for node in every if node.name not in loading and not cannot_start(node) and not denied_data(node)]
    damages = StoreDamages(cluster)
    torn = [node for node in able if damages.of(node).streams]
    if torn and len(torn) < len(able):
        able = [node for node in able if node not in torn]
    elif remedy := next(filter(None, (rebuild(cluster, node) for node in torn)), None):
        return (remedy,)
    failed = {node.name: fatal for node in able if (fatal := fatal_line(node)) is not None}
    damaged = [node for node in able if node.name in failed and failed[node.name].reason is FatalReason.SNAPSHOT]
    whole = [node for node in cluster.nodes if node.is_up and isinstance(node.system_account, Seen)]
    copied: tuple[Remedy, ...] = ()
    if whole and len(whole) < cluster.majority and len(damaged) > 1:
        # without a quorum no server gives them the state
        copied = (copy_meta_state(whole[0], damaged),)
        able = [node for node in able if node not in damaged]
    failures = [start_after_repair(node, failed[node.name]) for node in able if node.name in failed]
    able = [node for node in able if node.name not in failed]
    hung = [node.name for node in able if isinstance(node.running, Seen) and node.running.value.hangs]
    stopped = [node.name for node in able if node.name not in hung]
    # what needs no person comes first: it may restore the quorum
    return together(
        *copied,
        *((start(stopped),) if stopped else ()),
        *((restart(hung, "it accepts connections but does not respond"),) if hung else ()),
        *failures,
        *((wait_until_loaded(loading),) if loading else ()),
    )


def list_loading(streams: Iterable[str]) -> str:
    """Return the names of streams that a server is loading, given by account and name."""
    return listing([each.partition(" > ")[2] for each in streams], most=3)


def wait_until_loaded(nodes: Iterable[str]) -> Remedy:
    """Wait for servers that load their streams: one that is restarted begins again, and then reads all messages."""
    every = tuple(nodes)
    return Remedy(
        f"Wait until {listing(every, len(every))} {verb(len(every), 'has', 'have')} loaded all streams. Do not restart "
        f"{verb(len(every), 'it', 'them')}",
        (*read_log(every, 20), Wait("", 60)),
    )


def lacks_store_key(node: Node) -> bool:
    """Return whether the store of a node is encrypted and its nats.config has no key for it."""
    config = node.nats_config
    if isinstance(config, Missing) or config.value.lacking("jetstream.key", "jetstream.tpm") is not None:
        return False
    has_key = any(each.path[:2] in {("jetstream", "key"), ("jetstream", "tpm")} for each in config.value.settings)
    return not has_key and any(each.encrypted for each in items_of(node.stream_directories))


def start(nodes: Iterable[str]) -> Remedy:
    """Start Symphony where it is down, and look at why it stopped."""
    every = tuple(nodes)
    return Remedy(
        f"Start Symphony on {listing(every, len(every))} and check {verb(len(every), 'its log', 'their logs')}",
        on_each(every, START, ReadLog(200)),
    )


def start_after_repair(node: Node, fatal: FatalLine) -> Remedy:
    """Remove what keeps a server from starting, and start it only then."""
    step, commands = preparation(node, fatal)
    return Remedy(
        f"{step}. Then start Symphony on {node.name}",
        on_each((node.name,), *commands, START),
        Risk.DISRUPTIVE,
    )


_Step = tuple[str, tuple[AnyStep, ...]]
"""Steps before the start: a description, and the commands."""


def preparation(node: Node, fatal: FatalLine) -> _Step:
    """Return what to do before a server starts that ended with this line, or that cannot use its store."""
    name = node.name
    match fatal.reason:
        case FatalReason.PERMISSION:
            return _allow(node, fatal)
        case FatalReason.ADDRESS_IN_USE:
            port = fatal.port
            used = f"port {port}" if port else "the port"
            return (
                f"Stop the process that uses {used} on {name}, or set another port in {_CONFIGURATION}",
                (Inspect(("ss", "-ltnp", *(("sport", "=", f":{port}") if port else ())), as_root=True),),
            )
        case FatalReason.FOREIGN_ADDRESS:
            return (
                f"Set a listen address in {_CONFIGURATION} on {name} that belongs to this host",
                (Inspect(("ip", "-brief", "address")), open_file(_CONFIGURATION)),
            )
        case FatalReason.OPEN_FILES:
            return (
                f"Raise the limit of open files on {name}: set LimitNOFILE=65536 in section [Service]",
                (Run(("systemctl", "edit", Unit()), as_root=True),),
            )
        case FatalReason.MEMORY:
            return (
                f"Give {name} more memory, or lower jetstream.max_mem in {_CONFIGURATION}",
                (Inspect(("free", "-m")), open_file(_CONFIGURATION)),
            )
        case FatalReason.CONFIGURATION:
            return (
                f"Correct the reported error in {_CONFIGURATION} on {name}",
                (open_file(_CONFIGURATION), CHECK_CONFIGURATION),
            )
        case _:
            return _store_preparation(node, fatal)


def _store_preparation(node: Node, fatal: FatalLine) -> _Step:
    name = node.name
    store = _store(node)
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
                f"Wait until the other nodes have a quorum. Then move the damaged meta group state on {name} aside",
                (MoveAside(meta, Aside(f"{store}.damaged-meta-group")),),
            )
        case FatalReason.ENCRYPTION:
            return (
                f"Set jetstream.key in {_CONFIGURATION} on {name} to the key that encrypted its store",
                (Inspect(("grep", "-nE", "key|cipher", NodePath(_CONFIGURATION))), open_file(_CONFIGURATION)),
            )
        case _:
            return f"Check the log of {name} and correct the reported error", read_log((name,), 200)


def _allow(node: Node, fatal: FatalLine) -> _Step:
    """Let the user that runs Symphony use a port, a file or the store."""
    if fatal.is_about_listening:
        return (
            f"Set a port above 1023 in {_CONFIGURATION} on {node.name}, or permit the service to use the port",
            (open_file(_CONFIGURATION),),
        )
    store = _store(node)
    path = fatal.path if fatal.path and not fatal.path.startswith(store.removesuffix("/jetstream")) else store
    # the server makes the directory jetstream in store_dir, and both must belong to it
    above = (path.removesuffix("/jetstream"),) if path == store and path.endswith("/jetstream") else ()
    model = NodePath(_own_file(node))
    is_unclear = fatal.may_be_read_only
    return (
        f"Make the user that runs Symphony the owner of {path} on {node.name}"
        + (". If findmnt shows `ro`, make the file system writable instead" if is_unclear else ""),
        (
            *((Inspect(("findmnt", "--target", NodePath(path))),) if is_unclear else ()),
            Inspect(("ls", "-ld", model, *map(NodePath, (*above, path)))),
            *(Run(("chown", "--reference", model, NodePath(each)), as_root=True) for each in above),
            Run(("chown", "-R", "--reference", model, NodePath(path)), as_root=True),
        ),
    )


def _store(node: Node) -> str:
    if isinstance(node.store, Seen):
        return node.store.value.path
    config = node.nats_config.value if isinstance(node.nats_config, Seen) else None
    store = config.jetstream.store_dir if config is not None and config.jetstream is not None else None
    return store.value if store is not None else "storage"


def _own_file(node: Node) -> str:
    """Return a file that belongs to the user that runs the server: its log, else the directory of its resolver."""
    config = node.nats_config.value if isinstance(node.nats_config, Seen) else None
    if config is not None and config.log_file is not None:
        return config.log_file.value
    return node.account_files.where if isinstance(node.account_files, Seen) else _CONFIGURATION
