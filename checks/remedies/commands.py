"""Steps and short remedies that many checks use."""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping, Sequence
from itertools import chain

from msgspec.structs import replace
from symphony_doctor.api import (
    AnyStep,
    BackupLocation,
    Cluster,
    Doctor,
    Edit,
    Goal,
    Inspect,
    MetaPeer,
    Nats,
    Pause,
    Pod,
    ReadLog,
    Remedy,
    Restart,
    Risk,
    Run,
    Seen,
    SettingChange,
    Start,
    Stop,
    Wait,
    on_each,
    peer_id,
    quorum_of,
)
from symphony_doctor.internal_api import action_of_edits, server_versions

from ..common.wording import listing

RESTART = Restart()
STOP = Stop()
START = Start()
PREPARED_START = Start(is_prepared=True)
"""The start at the end of a procedure whose earlier steps keep the data."""

WAIT = Wait(heading="Wait until all nodes are healthy")
WAIT_UP = Wait(Goal.UP.value, heading="Wait until all nodes are up")

LIST_SERVERS = Nats(("server", "list"), changes=False, is_system=True)
REPORT_JETSTREAM = Nats(("server", "report", "jetstream"), changes=False, is_system=True)

_Changes = SettingChange | Mapping[str, Sequence[SettingChange]]
"""One change for all nodes, or the changes by node name."""
_HOST = re.compile(r"\w[\w.-]*")
DURATION = re.compile(r"\d+[smh]")
"""A text that the server takes for a number, unless it is in quotation marks."""


def nats(*subcommand: str, name: str, options: tuple[str | BackupLocation, ...] = ()) -> Nats:
    """Return ``nats SUBCOMMAND NAME OPTIONS``, a command that changes the stream, bucket or consumer ``name``."""
    return Nats(subcommand, name, options)


def show(*subcommand: str, name: str | None = None) -> Nats:
    """Return ``nats SUBCOMMAND NAME``, a read-only command that needs the credentials of an ordinary account."""
    return Nats(subcommand, name, changes=False)


def report(*arguments: str) -> Nats:
    """Return a command of ``nats server report``."""
    return Nats(("server", "report", *arguments), changes=False, is_system=True)


def peer_removal(label: str, peer: str) -> Nats:
    """Return the command that removes ``peer`` from the meta group. ``label`` is the name or id sent to the leader."""
    return Nats(("server", "cluster", "peer-remove"), label, ("-f",), is_system=True, removes=peer)


def option(name: str, value: str) -> tuple[str, ...]:
    """Return an option with its value. They are joined by ``=`` if the value looks like an option or an ``@file``."""
    return (f"{name}={value}",) if value.startswith(("-", "@")) else (name, value)


def probe_address(address: str) -> AnyStep:
    """Return the command that tries to connect to an address, ``HOST:PORT`` or ``[HOST]:PORT``.

    If the node runs in a container, the command runs inside it.
    """
    host, _, port = address.rpartition(":")
    host = host.strip("[]")
    # a host may begin with - in a configuration that is wrong
    host_arguments = ("--", host) if host.startswith("-") else (host,)
    return Inspect(("nc", "-vz", *host_arguments, port), is_inside=True)


def edit_file(path: str, change: SettingChange | None = None) -> AnyStep:
    """Return the instruction to edit a file. Pass ``change`` unless the title of the remedy describes the edit."""
    return Edit((path,), change)


def is_host(name: str) -> bool:
    """Tell whether a name can be passed to ssh and scp as a host name."""
    return _HOST.fullmatch(name) is not None


def read_log(nodes: Iterable[str], lines: int) -> tuple[AnyStep, ...]:
    """Return the commands that show the end of Symphony's log on some nodes."""
    return on_each(nodes, ReadLog(lines))


CHECK_SERVERS = Remedy(
    "Check which servers are up and connected, with system-account credentials", (LIST_SERVERS, REPORT_JETSTREAM)
)


def one_by_one(nodes: Iterable[str], *commands: AnyStep, wait: AnyStep = WAIT) -> tuple[AnyStep, ...]:
    """Return the commands for one node after the other, with ``wait`` between two nodes."""
    names = tuple(nodes)
    steps: list[AnyStep] = []
    for name in names:
        steps += on_each((name,), *commands)
        if name != names[-1]:
            steps.append(wait)
    return tuple(steps)


def together(*remedies: Remedy) -> tuple[Remedy, ...]:
    """Merge remedies that are all needed into one. Return a tuple with that remedy, or an empty one for no remedies.

    The merged remedy has the title and the other fields of the first one. The preconditions and titles of the others
    become its follow-ups. It has the commands and costs of all, in order, and the highest risk.
    """
    if not remedies:
        return ()
    first, *others = remedies
    follow_ups = list(first.follow_ups)
    for remedy in others:
        follow_ups += (*remedy.preconditions, remedy.title, *remedy.follow_ups)
    costs = tuple(dict.fromkeys(chain.from_iterable(remedy.costs for remedy in remedies)))
    commands = tuple(chain.from_iterable(remedy.commands for remedy in remedies))
    highest_risk = max((remedy.risk for remedy in remedies), key=list(Risk).index)
    return (replace(first, commands=commands, risk=highest_risk, follow_ups=tuple(follow_ups), costs=costs),)


def restart(nodes: Iterable[str], reason: str = "", *, condition: str = "") -> Remedy:
    """Return the remedy that restarts Symphony on some nodes, one at a time, so that the others keep the quorum."""
    names = tuple(nodes)
    order = ", one node at a time" if len(names) > 1 else ""
    because = f": {reason}" if reason else ""
    title = f"Restart Symphony on {listing(names, len(names))}{order}{because}"
    return Remedy(title, restart_commands(names), Risk.DISRUPTIVE, condition=condition)


def restart_commands(nodes: Iterable[str], *, wait: AnyStep = WAIT) -> tuple[AnyStep, ...]:
    """Return the commands that restart Symphony on some nodes, one after the other."""
    return one_by_one(nodes, RESTART, wait=wait)


def describe_container(pod: Pod) -> AnyStep:
    """Return the command that shows the state and settings of a pod, or of a Docker container (no namespace)."""
    if not pod.namespace:
        return Inspect(("docker", "container", "inspect", *container_name(pod.name)))
    return Inspect(("kubectl", "-n", pod.namespace, "describe", "pod", *container_name(pod.name)))


def container_name(name: str) -> tuple[str, ...]:
    """Return a name as the last argument, behind ``--`` if it looks like an option."""
    return ("--", name) if name.startswith("-") else (name,)


def edit(
    file: str, nodes: Iterable[str], change: str, *, setting: _Changes | None = None, is_choice: bool = True
) -> Remedy:
    """Return the remedy that edits a configuration file on some nodes, and restarts them one at a time.

    ``change`` describes the edit in the imperative. ``setting`` is the same edit as data: one change for all nodes, or
    the changes by node. With ``is_choice``, `fix` applies it only if the operator selects it.
    """
    names = tuple(nodes)
    steps: list[AnyStep] = []
    for node in names:
        if steps:
            steps.append(WAIT)  # for the restart of the previous node
        node_changes = setting[node] if isinstance(setting, Mapping) else (setting,)
        steps += [Edit((file,), node_change, node=node) for node_change in node_changes]
        steps.append(Restart(node=node))
    order = ", one node at a time" if len(names) > 1 else ""
    edit_title = f"Edit {file} on {listing(names, len(names))}: {change}"
    title = f"{edit_title}, and restart Symphony there{order}"
    remedy = Remedy(title, tuple(steps), Risk.DISRUPTIVE, without_restart=edit_title, edit=change)
    return with_action(remedy, is_choice=is_choice)


def set_key(nodes: Iterable[str], key: str, value: str, change: str = "") -> Remedy:
    """Return the remedy that sets one key of nats.config, and needs no decision of the operator.

    ``change`` replaces the default description of the edit.
    """
    value_in_file = f'"{value}"' if DURATION.fullmatch(value) else value
    setting = SettingChange(key, "set", value_in_file)
    return edit("nats.config", nodes, change or f"set {key} to {value}", setting=setting, is_choice=False)


def with_action(remedy: Remedy, *, is_choice: bool = False) -> Remedy:
    """Add the action with which `fix` makes the edits of a remedy, provided that each edit has an exact change.

    Otherwise return the remedy unchanged. With ``is_choice``, `fix` applies it only if the operator selects it.
    """
    edits = [command for command in remedy.commands if isinstance(command, Edit)]
    action_with_parameters = action_of_edits(edits)
    if action_with_parameters is None:
        return remedy
    action, parameters = action_with_parameters
    return replace(remedy, action=action, parameters=parameters, is_choice=is_choice)


def copy_key(nodes: Iterable[str], change: str, *, key: str, model: str | None) -> Remedy:
    """Return the remedy that copies a key or a block of nats.config from the node ``model`` to some nodes.

    Without a model, the operator must choose the value. ``change`` describes the edit.
    """
    if model is None:
        return edit("nats.config", nodes, change, setting=SettingChange(key))
    return edit("nats.config", nodes, change, setting=SettingChange(key, "copy", model), is_choice=False)


READ_ALL = Doctor("run", ("--ssh",))
"""Reads the files of all nodes. Offer it if the right repair depends on nodes that were not read."""

CHECK_CONFIGURATION = Run(("symphony-doctor", "run", "--offline", "--select", "CF001"))
"""Parses the configuration files as the server does. Symphony has no such command."""


def push_commands(file: str) -> tuple[AnyStep, ...]:
    """Return the two commands that push the JWT in a file to every resolver.

    A resolver ignores a JWT that it already knows, even if its file was deleted or damaged. So the first command
    appends a newline, which forces a rewrite, and the second one pushes the exact JWT.
    """
    # without --force-stdin, older versions of nats send an empty request unless their output is a terminal
    arguments = ("req", "--replies", "0", "$SYS.REQ.CLAIMS.UPDATE", "--force-stdin")
    push = Nats(arguments, is_system=True, input=file, version="0.3.1")
    with_newline = replace(push, feed=("awk", "1"))
    without_newline = replace(push, feed=("tr", "-d", "[:space:]"))
    return with_newline, without_newline


def reissue(key: str, change: str) -> Remedy:
    """Return the remedy in which the operator reissues the JWT of account ``key`` with a ``change``, and pushes it."""
    push = f"Save it as {key}.jwt, and push it to all servers"
    return Remedy(f"Reissue the account's JWT with {change}", push_commands(f"{key}.jwt"), follow_ups=(push,))


def push_account(file: str, key: str, node: str | None) -> Remedy:
    """Return the remedy that pushes the JWT of account ``key`` to every resolver. ``node`` has the file."""
    return Remedy(
        "Push the account JWT to all servers, with system-account credentials (the first command forces a rewrite)",
        tuple(replace(command, node=node) for command in push_commands(file)),
        Risk.SAFE,
        action="account.push",
        parameters=(("account", key),),
    )


def remove_peer(name: str, peer_id: str, label: str) -> Remedy:
    """Return the remedy that removes a stale peer, one that will never return, from the meta group.

    ``name`` is the server name that the operator knows, and ``peer_id`` the Raft id of the peer. `fix` gets both.
    ``label`` is what the manual command sends to the meta leader: the name, or the id if the leader has restarted
    and no longer knows the name.
    """
    return Remedy(
        f"Remove peer {name} from the meta group, with system-account credentials",
        (peer_removal(label, peer_id),),
        Risk.DESTRUCTIVE,
        action="meta.remove-peer",
        parameters=(("peer", name), ("peer_id", peer_id)),
        condition="it will never return",
    )


def rescue(cluster: Cluster, quorum: int) -> tuple[Remedy, ...]:
    """Return the remedy that forces a quorum among the remaining servers, and removes the permanently lost peers.

    ``quorum`` is the number of votes that the meta group then needs. Return nothing if a running server is too old to
    know the rescue request.
    """
    versions = [node.version.value for node in cluster.nodes if node.is_up and isinstance(node.version, Seen)]
    if not all(version in server_versions.META_RESCUE for version in versions):
        return ()
    lost_peers = _lost_peers(cluster)
    names = listing((peer.name for peer in lost_peers), len(lost_peers)) or "the other nodes"
    disks = "its disk" if len(lost_peers) == 1 else "their disks"
    # a server refuses the rescue while it still believes that it has a leader
    wait_for_lost_leader = Pause(30, heading="Wait until the server notices that the leader is lost")
    payload = f'{{"quorum_needed":{quorum}}}'
    rescue_request = Nats(("req", "--replies", "0", "$JS.API.META.RESCUE", payload), is_system=True)
    # remove each peer by its id: a server knows the name only if it has had contact with the peer since its start
    removals = [
        replace(peer_removal(peer.peer_id, peer.name), heading=f"Remove {peer.name}", is_prepared=True)
        for peer in lost_peers
    ]
    remedy = Remedy(
        "Force a quorum among the remaining nodes and remove the lost peers, with system-account credentials",
        (wait_for_lost_leader, rescue_request, *removals),
        Risk.DESTRUCTIVE,
        action="meta.rescue",
        condition=f"{names} and {disks} are permanently lost",
        follow_ups=("Add new nodes before you restart any node",),
        costs=("Writes that have not reached the remaining nodes are lost",),
        is_last_resort=True,
    )
    return (remedy,)


def _lost_peers(cluster: Cluster) -> tuple[MetaPeer, ...]:
    """Return the peers that cannot vote: the nodes that are down, and those that were removed."""
    down = [MetaPeer(peer_id(node.peer_name), node.peer_name) for node in cluster.nodes if node.is_down]
    return (*down, *quorum_of(cluster).removed)


def check_log(nodes: Sequence[str], lines: int, part: str = "from the time when the problem began") -> Remedy:
    """Return the remedy that shows the last ``lines`` of Symphony's log on some nodes.

    ``part`` ends the title, and describes the part of the log that the operator should read.
    """
    return Remedy(f"Check the log of {listing(nodes)} {part}", read_log(nodes, lines))
