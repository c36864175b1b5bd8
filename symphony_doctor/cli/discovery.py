"""Nodes that the command line does not name: on this machine, in containers, and on the hosts of the routes."""

from __future__ import annotations

import os
import time
from collections.abc import Iterable, Iterator, Mapping, Sequence
from itertools import chain, product
from pathlib import Path
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from symphony_doctor.cli.login import LoginOptions, log_in
from symphony_doctor.cli.privileges import ask_for_remote_sudo, command_with_sudo, needs_root
from symphony_doctor.console.interrupts import run_interruptible
from symphony_doctor.console.invocation import is_verbose
from symphony_doctor.errors import UsageError
from symphony_doctor.formats.printable import printable
from symphony_doctor.model.evidence import Missing, Reason, State
from symphony_doctor.model.names import is_address
from symphony_doctor.model.offers import launcher
from symphony_doctor.model.words import join_names, plural
from symphony_doctor.sources.discovery.search import DENIED, FoundNode, Search
from symphony_doctor.sources.node.directory import NodeDirectory
from symphony_doctor.sources.observation import Address
from symphony_doctor.sources.remote.host import SshHost, is_user_name
from symphony_doctor.sources.slow_reads import SlowReads
from symphony_doctor.terminal.prose import print_notice

ROOT = Path("/")

_UNASKED_SECONDS: Final = 2.5
"""The time that hosts get to respond if the user has not asked for SSH. With the cleanup, it stays below 3 seconds."""

_COLUMNS: Final = 80


class UnaskedPeers(Struct, frozen=True):
    """The result of an attempt at SSH that the user has not asked for. ``unread`` are the hosts where it failed."""

    nodes: tuple[NodeDirectory, ...] = ()
    unread: tuple[str, ...] = ()
    sudo: bool = False


def add_discovered(
    given: tuple[NodeDirectory, ...], *, local: bool, docker: str | None, kubernetes: str | None, offline: bool
) -> tuple[NodeDirectory, ...]:
    """Return the given nodes and the discovered ones. Raises ``UsageError`` if a search finds none.

    If ``--docker`` and ``--local`` find the same directory, the first wins: it has the node's ports and mounts.
    """
    nodes = list(given)
    for option, search in _searches(local=local, docker=docker, kubernetes=kubernetes, offline=offline):
        if not search.found:
            places = "".join(f"\n  {each}" for each in search.searched)
            if option == "--kubernetes":
                raise UsageError(_without_pods(kubernetes or "", places))
            _offer_sudo(search.searched)
            raise UsageError(
                f"{option} found no node, that is, no directory with symphony.config or nats.config. Use "
                f"--node DIR. Searched:{places}"
            )
        seen: set[str] = set()
        added: list[FoundNode] = []
        for each in search.found:
            if each.node.identity in seen:
                print_notice(f"{option}: several services use {each.node.place}, which is read once")
            seen.add(each.node.identity)
            if all(node.identity != each.node.identity for node in nodes):
                added.append(each)
                nodes.append(_distinct_name(each.node, nodes))
        print_found(added, UnaskedPeers(), f"{option}:")
        for line in search.notices:
            print_notice(f"{option}: {line}")
    return tuple(nodes)


def _without_pods(namespace: str, places: str) -> str:
    """Return the error of ``--kubernetes`` without a node. ``places`` lists the searches, one in each line."""
    from symphony_doctor.sources.kubernetes.discovery import kubectl_of
    from symphony_doctor.sources.kubernetes.without_pods import why_no_pods

    return why_no_pods(namespace, kubectl_of(os.environ)) or (
        "--kubernetes found no node, that is, no pod with symphony.config or nats.config. "
        f"Check the context of kubectl, or use --node k8s://NAMESPACE/POD/DIR. Searched:{places}"
    )


def discover(wanted: LoginOptions, *, offline: bool, seconds: float) -> tuple[FoundNode, ...]:
    """Find the nodes to diagnose if the command line names none.

    The first place with a node wins: the current directory, the nodes of this machine, the Compose project here.
    Return no node if credentials are given, and their context or NATS_URL names the servers of another cluster.
    """
    searched: list[str] = []
    for search in _places(offline=offline):
        if search.found:
            break
        searched += search.searched
    else:
        for place in dict.fromkeys(each for each in searched if each.endswith(DENIED)):
            print_notice(printable(f"Cannot look for a node in {place}"))
        return ()
    if wanted.is_any and (servers := log_in(wanted, os.environ, named=False).servers):
        from symphony_doctor.sources.discovery.peers import is_any_of

        if not run_interruptible(is_any_of(servers, (each.node for each in search.found), seconds)):
            return ()
    found: list[FoundNode] = []
    for each in search.found:
        found.append(replace(each, node=_distinct_name(each.node, [other.node for other in found])))
    return tuple(found)


def print_found(found: Sequence[FoundNode], peers: UnaskedPeers, prefix: str = "Found") -> None:
    """Print one line with the nodes found, and the hosts that are read unasked. With ``-v``, add how each was found."""
    if not found:
        return
    nodes = [each.node for each in found]
    names = join_names(node.name or node.place for node in nodes)
    # a single directory is named however long it is, because the doctor has chosen it
    subjects = [f"node {_shown(nodes[0])}"] if len(nodes) == 1 else [f"nodes {names}", plural(len(nodes), "node")]
    wordings = [
        f"{prefix} {subject}{_ssh_clause(peers, has_names=has_names)}"
        for subject, has_names in product(subjects, (True, False))
    ]
    lines = [next((line for line in wordings if len(line) <= _COLUMNS), wordings[-1])]
    if is_verbose():
        details = [f"{prefix} node {_shown(each.node)}: {each.why}" for each in found]
        details += (f"{prefix} node {node.place}: a route names its host" for node in peers.nodes)
        lines = [*lines, *details] if peers.nodes or peers.unread else details
    for line in lines:
        print_notice(printable(line))


def _ssh_clause(peers: UnaskedPeers, *, has_names: bool) -> str:
    """Return the end of the line about the nodes found; empty if no host was tried."""
    read = list(dict.fromkeys(node.host.host for node in peers.nodes if isinstance(node.host, SshHost)))
    working, failing = (
        join_names(map(_short_name, hosts)) if has_names else plural(len(hosts), "host")
        for hosts in (read, peers.unread)
    )
    if not read:
        return f"; tried SSH, but cannot read {failing}" if peers.unread else ""
    return f"; reading {working} through SSH" + (f", but cannot read {failing}" if peers.unread else "")


def _short_name(host: str) -> str:
    return host if is_address(host) else host.partition(".")[0]


def try_peers(known: tuple[NodeDirectory, ...], *, sudo: bool, seconds: float) -> UnaskedPeers:
    """Return the peers of this machine's nodes on the hosts where SSH and sudo work at once, and without a question."""
    if any(node.container is not None for node in known):
        return UnaskedPeers()
    from symphony_doctor.sources.discovery.peers import find_peers

    login = SshHost("", sudo=sudo or launcher().is_under_sudo, is_unasked=True)
    peers = run_interruptible(find_peers(known, (), login, dict(os.environ), min(seconds, _UNASKED_SECONDS)))
    failed = [node.host.host for node in peers.nodes if node.failure and isinstance(node.host, SshHost)]
    nodes = tuple(node for node in peers.nodes if node.failure is None)
    return UnaskedPeers(nodes, tuple(sorted({*failed, *peers.empty})), login.sudo)


def with_peers(
    known: tuple[NodeDirectory, ...],
    servers: tuple[Address, ...],
    user: str,
    *,
    sudo: bool,
    seconds: float,
    slow_reads: SlowReads | None = None,
) -> tuple[NodeDirectory, ...]:
    """Return the known nodes and their peers on other hosts, for ``--ssh [USER]``. Raises ``UsageError``."""
    from symphony_doctor.sources.discovery.peers import find_peers

    if user and not is_user_name(user):
        raise UsageError(f"--ssh: {user!r} is not a valid user name. Expected --ssh or --ssh USER")
    login = SshHost("", user or None, sudo=sudo)
    timeout = seconds
    while True:
        began = time.monotonic()
        peers = run_interruptible(find_peers(known, servers, login, dict(os.environ), timeout))
        if ask_for_remote_sudo(peers.nodes, timeout):
            continue
        # the directory of a host that timed out is only a guess
        searched = chain(peers.nodes, *peers.located.values())
        late = {node.place: node.failure for node in searched if node.failure}
        if not peers.nodes and not peers.empty and time.monotonic() - began >= timeout:
            # the routes are in the files of the known nodes
            with_directory = (node for node in known if not node.is_only_host)
            late |= {node.place: Missing.of(Reason.READ_TIMED_OUT, node.place) for node in with_directory}
        if slow_reads is None or not (timeout := _longer_timeout(late, slow_reads, seconds)):
            break
    known = _with_located(known, peers.located)
    for host in peers.empty:
        print_notice(printable(f"--ssh: {host} has no directory with symphony.config or nats.config"))
    if not peers.nodes and not peers.empty and len(known) <= 1 and not peers.located:
        print_notice("--ssh: no route names another host. Use --node ssh://HOST/DIR")
    return (*known, *peers.nodes)


def located(named: tuple[NodeDirectory, ...], *, seconds: float) -> tuple[NodeDirectory, ...]:
    """Return the one node on each host that is named without a directory, and the others. Raises ``UsageError``."""
    if not any(node.is_only_host for node in named):
        return named
    from symphony_doctor.sources.discovery.peers import locate_nodes

    found = run_interruptible(locate_nodes(named, dict(os.environ), seconds))
    for place, nodes in found.items():
        if len(nodes) > 1:
            raise UsageError(
                printable(f"{place} has several nodes. Name one: {', '.join(node.place for node in nodes)}")
            )
        if nodes and nodes[0].failure is not None:
            raise UsageError(printable(replace(nodes[0].failure, where=place).why))
    return _with_located(named, found)


def _with_located(
    named: tuple[NodeDirectory, ...], found: Mapping[str, tuple[NodeDirectory, ...]]
) -> tuple[NodeDirectory, ...]:
    """Replace each host that was named without a directory by its nodes. Raises ``UsageError`` if it has none."""
    nodes: dict[str, NodeDirectory] = {}
    for given in named:
        on_host = found.get(given.place, (given,))
        if not on_host:
            raise UsageError(
                f"{given.place} has no node: no unit, process or common directory leads to a symphony.config or "
                f"nats.config. Name the directory: {given.place}DIR"
            )
        for node in on_host:
            nodes.setdefault(node.identity, node)
    return tuple(nodes.values())


def _longer_timeout(failures: Mapping[str, Missing], slow_reads: SlowReads, usual: float) -> float:
    """Return the timeout for another search; 0 if no place has timed out, or none gets more time."""
    longest = 0.0
    for place, failure in failures.items():
        if failure.state is State.TIMED_OUT and slow_reads.extend(place, usual, failure):
            longest = max(longest, slow_reads.seconds(place, usual))
    return longest


def _places(*, offline: bool) -> Iterator[Search]:
    """Yield the searches lazily, so that the caller can stop at the first one that finds a node."""
    from symphony_doctor.formats.services.compose_file import NAMES

    here = Search(ROOT)
    here.take(Path.cwd(), "the current directory")
    yield here
    yield from (search for _, search in _searches(local=True, docker=None, offline=offline))
    if any((Path.cwd() / name).is_file() for name in NAMES):
        yield from (search for _, search in _searches(local=False, docker="", offline=offline))


def _offer_sudo(searched: Iterable[str]) -> None:
    if any(map(needs_root, searched)) and (command := command_with_sudo()):
        print_notice(f"To look as root: {command}")


def _shown(node: NodeDirectory) -> str:
    return f"{node.name}={node.place}" if node.name else node.place


def _searches(
    *, local: bool, docker: str | None, kubernetes: str | None = None, offline: bool
) -> list[tuple[str, Search]]:
    found = []
    if docker is not None:
        from symphony_doctor.sources.discovery.compose import find_docker
        from symphony_doctor.sources.discovery.docker import docker_of

        environment = dict(os.environ)
        program = docker_of(environment, offline=offline)
        found.append(("--docker", find_docker(ROOT, Path.cwd(), docker, environment, program)))
    if kubernetes is not None:
        from symphony_doctor.sources.kubernetes.discovery import find_kubernetes, kubectl_of

        found.append(("--kubernetes", find_kubernetes(kubernetes, kubectl_of(os.environ))))
    if local:
        from symphony_doctor.sources.discovery.local import find_local

        home = os.environ.get("HOME")
        found.append(("--local", find_local(ROOT, Path(home) if home else None, Path.cwd())))
    return found


def labelled_in(nodes: tuple[NodeDirectory, ...]) -> tuple[Path, ...]:
    """Return the Compose files with labels of Traefik for these nodes."""
    found = [each.container.labelled_in for each in nodes if each.container is not None]
    return tuple(dict.fromkeys(each for each in found if each is not None))


def _distinct_name(node: NodeDirectory, others: list[NodeDirectory]) -> NodeDirectory:
    """Return the node without its name if another node has the same. It is then named after its server."""
    taken = any(node.name == other.name for other in others if other.name is not None)
    return replace(node, name=None) if taken else node
