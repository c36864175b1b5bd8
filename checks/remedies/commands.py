"""Commands for people to paste: the nats CLI, systemd and Docker Compose."""

from __future__ import annotations

import re
from collections.abc import Iterable

from msgspec.structs import replace
from symphony_doctor.api import (
    EDITOR,
    WAIT_HEALTHY,
    Cluster,
    Command,
    MetaPeer,
    Operation,
    Pod,
    Remedy,
    Risk,
    SettingChange,
    on_each,
    peer_id,
    quorum_of,
)

from ..common.wording import listing

RESTART = Command(("sudo", "systemctl", "restart", "symphony"), operation=Operation.RESTART)
LIST_SERVERS = Command(("nats", "server", "list"))
REPORT_JETSTREAM = Command(("nats", "server", "report", "jetstream"))
STOP = Command(("sudo", "systemctl", "stop", "symphony"), operation=Operation.STOP)
START = Command(("sudo", "systemctl", "start", "symphony"), operation=Operation.START)
PREPARED_START = replace(START, is_prepared=True)
"""The start at the end of a procedure whose earlier steps keep the data."""

WAIT = WAIT_HEALTHY
WAIT_UP = Command(
    ("symphony-doctor", "run", "--select", "QU001,QU002,QU004", "--wait", "2m"), comment="Wait until all nodes are up"
)
"""For restarts that only together make the cluster healthy, such as those that load the streams of an account."""

SYSTEMD = "systemd"
COMPOSE = "or Docker Compose"

_HOST = re.compile(r"\w[\w.-]*")
DURATION = re.compile(r"\d+[smh]")
"""A text that the server takes for a number, unless it is in quotation marks."""


def nats(*words: str, name: str, options: tuple[str, ...] = ()) -> Command:
    """Return a command of the nats CLI with the name of a stream, a bucket or a server as its last word.

    The CLI takes a name that begins with ``-`` for an option, and replaces ``@FILE`` by the content of a file, unless
    ``--`` stands before it. It accepts ``--`` itself as a name in no form.
    """
    if name == "--":
        return Command(("nats", *words, name), withheld="the nats command line does not accept this name")
    if name.startswith(("-", "@")):
        return Command(("nats", *words, *options, "--", name))
    return Command(("nats", *words, name, *options))


def option(name: str, value: str) -> tuple[str, ...]:
    """Return an option with its value, in one word where the value could be taken for something else."""
    return (f"{name}={value}",) if value.startswith(("-", "@")) else (name, value)


def reach(host: str, port: str) -> Command:
    """Return the command that tries a port; a host may begin with ``-`` in a configuration that is wrong."""
    return Command(("nc", "-vz", *(("--",) if host.startswith("-") else ()), host, port))


def reach_address(address: str) -> Command:
    """Return the command that tries an address, ``HOST:PORT`` or ``[HOST]:PORT``."""
    host, _, port = address.rpartition(":")
    return reach(host.strip("[]"), port)


def open_file(path: str, *more: str, change: SettingChange | None = None) -> Command:
    """Return the instruction to edit files; ``change`` is what to change where the title does not describe it."""
    return Command((EDITOR, path, *more), change=change)


def is_host(name: str) -> bool:
    """Return whether ssh and scp can take a name for that of a host."""
    return _HOST.fullmatch(name) is not None


def copy_files(source: str, target: str, *, host: str | None = None) -> Command:
    """Return the command that copies both configuration files from one host to ``target``, a directory on a host.

    OpenSSH before 9.6 hands the name of a host to a shell where the user's configuration has a ProxyCommand.
    """
    files = ("symphony.config", "nats.config")
    wrong = next((each for each in (source, host or source) if not _HOST.fullmatch(each)), None)
    if wrong is not None:
        by_hand = "copy the two files by hand, because this is not a valid host name"
        return Command(("scp", wrong), withheld=by_hand, configuration_of=source)
    return Command(("scp", *(f"{source}:{file}" for file in files), target), configuration_of=source)


def read_log(nodes: Iterable[str], lines: int) -> tuple[Command, ...]:
    """Return the commands that show the end of Symphony's log on some nodes."""
    return on_each(
        nodes,
        Command(("sudo", "journalctl", "-u", "symphony", "-n", str(lines), "--no-pager"), comment=SYSTEMD),
        Command(("docker", "compose", "logs", "--tail", str(lines), "symphony"), comment=COMPOSE),
    )


def one_by_one(nodes: Iterable[str], *commands: Command, wait: Command = WAIT) -> tuple[Command, ...]:
    """Return the commands for each of some nodes; between two nodes the cluster becomes healthy again."""
    every = tuple(nodes)
    return tuple(
        command for node in every for command in (*on_each((node,), *commands), *((wait,) if node != every[-1] else ()))
    )


def restart(nodes: Iterable[str], why: str) -> Remedy:
    """Restart Symphony on some nodes, one at a time, so that the others keep the quorum."""
    every = tuple(nodes)
    order = ", one node at a time" if len(every) > 1 else ""
    return Remedy(
        f"Restart Symphony on {listing(every, len(every))}{order}: {why}",
        restart_commands(every),
        Risk.DISRUPTIVE,
    )


def restart_commands(nodes: Iterable[str], *, wait: Command = WAIT) -> tuple[Command, ...]:
    """Return the commands that restart Symphony on some nodes, one after the other."""
    return one_by_one(
        nodes,
        replace(RESTART, comment=SYSTEMD),
        Command(("docker", "compose", "restart", "symphony"), comment=COMPOSE, operation=Operation.RESTART),
        wait=wait,
    )


def describe_container(pod: Pod) -> Command:
    """Show the state and the settings of a container."""
    if not pod.namespace:
        return Command(("docker", "container", "inspect", *container_name(pod.name)))
    return Command(("kubectl", "-n", pod.namespace, "describe", "pod", *container_name(pod.name)))


def container_name(name: str) -> tuple[str, ...]:
    """Return a name as the last argument, behind ``--`` if it looks like an option."""
    return ("--", name) if name.startswith("-") else (name,)


def edit(
    file: str, nodes: Iterable[str], change: str, *, risk: Risk = Risk.DISRUPTIVE, setting: SettingChange | None = None
) -> Remedy:
    """Edit a configuration file on some nodes and restart there.

    ``change`` is a clause with an imperative, ``setting`` the same change as values.
    """
    every = tuple(nodes)
    order = ", one node at a time" if len(every) > 1 else ""
    words = f"Edit {file} on {listing(every, len(every))}: {change}"
    return Remedy(
        f"{words}. Then restart Symphony there{order}",
        one_by_one(every, open_file(file, change=setting), RESTART),
        risk,
        without_restart=words,
    )


def configure(file: str, nodes: Iterable[str], change: str, *, key: str, operation: str, value: str) -> Remedy:
    """Edit one known key of a configuration file, which the doctor can do.

    ``operation`` is ``set``, ``add`` or ``remove`` with the value itself, or ``copy`` with the node that the
    value is taken from, so that no secret stands in a remedy.
    """
    every = tuple(nodes)
    written = f'"{value}"' if operation == "set" and DURATION.fullmatch(value) else value
    by_hand = edit(file, every, change, setting=SettingChange(key, operation, written))
    return with_action(by_hand, "config.set", file, every, key=key, operation=operation, value=value)


def with_action(
    remedy: Remedy, action: str, file: str, nodes: tuple[str, ...], *, key: str, operation: str, value: str
) -> Remedy:
    """Return a remedy that edits a file by hand with the action that does the same."""
    if any("," in node for node in nodes):
        # the parameter that names the nodes could name others
        return remedy
    return replace(
        remedy,
        action=action,
        parameters=(
            ("file", file),
            ("key", key),
            ("nodes", ",".join(nodes)),
            ("operation", operation),
            ("from" if operation == "copy" else "value", value),
        ),
    )


def copy_key(nodes: Iterable[str], change: str, *, key: str, model: str | None) -> Remedy:
    """Give some nodes a key of nats.config, with all that is in it, as another node has it."""
    if model is None:
        return edit("nats.config", nodes, change, setting=SettingChange(key))
    return configure("nats.config", nodes, change, key=key, operation="copy", value=model)


READ_ALL = Command(("symphony-doctor", "run", "--ssh"))
"""Where the right repair depends on nodes whose files were not read."""

CHECK_CONFIGURATION = Command(("symphony-doctor", "run", "--offline", "--select", "CF001"))
"""Parses the configuration files as the server does. Symphony has no such command."""


def push_commands(file: str) -> tuple[Command, ...]:
    """Return the commands that push the JWT in a file to every resolver: with a line end first, then without."""
    push = ("nats", "req", "--replies", "0", "$SYS.REQ.CLAIMS.UPDATE", "--force-stdin")
    return (Command(("awk", "1"), input=file, pipe=push), Command(("tr", "-d", "[:space:]"), input=file, pipe=push))


def push_account(file: str, key: str, node: str | None) -> Remedy:
    """Push an account JWT to every resolver of the cluster, with system-account credentials.

    ``node`` is the host that has the file.
    A resolver whose file was deleted or damaged under it takes the JWT for known; with a line end it does not.
    """
    return Remedy(
        "Push the account JWT to all servers, with system-account credentials. The first command forces a rewrite",
        tuple(replace(each, node=node) for each in push_commands(file)),
        Risk.SAFE,
        "account.push",
        (("account", key),),
    )


def remove_peer(name: str, peer_id: str, label: str) -> Remedy:
    """Remove a peer from the meta group that is no server any more, with system-account credentials.

    ``name`` is what people know it by; ``label`` is what the leader accepts: its name, or its id after a restart.
    """
    return Remedy(
        f"Remove peer {label} from the meta group, but only if it will never return. Use system-account credentials",
        (
            replace(
                nats("server", "cluster", "peer-remove", name=label, options=("-f",)),
                operation=Operation.REMOVE,
                target=peer_id,
            ),
        ),
        Risk.DESTRUCTIVE,
        "meta.remove-peer",
        (("peer", name), ("peer_id", peer_id)),
    )


def rescue(quorum: int, lost: Iterable[MetaPeer]) -> Remedy:
    """Force a quorum among the servers that are left, and remove the peers that are lost for good."""
    peers = tuple(lost)
    names = listing((peer.name for peer in peers), len(peers)) or "the other nodes"
    disks = "its disk" if len(peers) == 1 else "their disks"
    return Remedy(
        f"Last resort, if {names} and {disks} are permanently lost: Force a quorum among the remaining nodes and "
        "remove the lost peers, with system-account credentials. This needs NATS 2.15 or later. Add new nodes "
        "before you restart any node",
        (
            # until then it refuses the rescue: it takes the former leader for the present one
            Command(("sleep", "30"), comment="Wait until the server notices that the leader is lost"),
            Command(("nats", "req", "--replies", "0", "$JS.API.META.RESCUE", f'{{"quorum_needed":{quorum}}}')),
            *(
                # a server without contact to the peer since its start lists only its id
                replace(
                    nats("server", "cluster", "peer-remove", name=peer.peer_id, options=("-f",)),
                    comment=f"Remove {peer.name}",
                    operation=Operation.REMOVE,
                    target=peer.name,
                    is_prepared=True,
                )
                for peer in peers
            ),
        ),
        Risk.DESTRUCTIVE,
        "meta.rescue",
    )


def lost_peers(cluster: Cluster) -> tuple[MetaPeer, ...]:
    """Return the peers that cannot vote: the nodes that are down, and those that were removed."""
    names = (node.peer_name for node in cluster.nodes if node.is_down)
    return (*(MetaPeer(peer_id(name), name) for name in names), *quorum_of(cluster).removed)
