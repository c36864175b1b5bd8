"""Nodes that the command line does not name: on this machine, in containers, and on the hosts of the routes."""

from __future__ import annotations

import os
import time
from collections.abc import Iterable, Iterator, Mapping, Sequence
from itertools import chain, product
from pathlib import Path
from typing import TYPE_CHECKING, Final, NoReturn

from msgspec import Struct
from msgspec.structs import replace

from symphony_doctor.cli.login import LoginOptions, resolve_login
from symphony_doctor.cli.privileges import ask_for_remote_sudo, command_with_sudo, needs_root
from symphony_doctor.common.errors import UsageError
from symphony_doctor.formats.printable import printable
from symphony_doctor.model.evidence import EvidenceState, Missing, Reason
from symphony_doctor.model.names import is_address
from symphony_doctor.model.offers import launcher
from symphony_doctor.model.words import join_names, plural
from symphony_doctor.output.terminal.interrupts import run_interruptible
from symphony_doctor.output.terminal.invocation import is_verbose
from symphony_doctor.output.terminal.prose import print_notice
from symphony_doctor.sources.discovery.search import DENIED, FoundNode, NodeSearch
from symphony_doctor.sources.node.directory import NodeDirectory
from symphony_doctor.sources.observation import Address
from symphony_doctor.sources.remote.host import SshHost, is_user_name
from symphony_doctor.sources.slow_reads import SlowReads

if TYPE_CHECKING:
    from symphony_doctor.sources.discovery.peers import Peers

ROOT = Path("/")

_UNASKED_SECONDS: Final = 2.5
"""The time that hosts get to respond if the user has not asked for SSH. With the cleanup, it stays below 3 seconds."""

_MAX_LINE_CHARACTERS: Final = 80


class UnaskedPeers(Struct, frozen=True):
    """The result of an attempt at SSH that the user has not asked for. ``unread`` are the hosts where it failed."""

    nodes: tuple[NodeDirectory, ...] = ()
    unread: tuple[str, ...] = ()
    sudo: bool = False


def add_discovered(
    given: tuple[NodeDirectory, ...], *, local: bool, docker: str | None, kubernetes: str | None, offline: bool
) -> tuple[NodeDirectory, ...]:
    """Return the given nodes and those that ``--docker``, ``--kubernetes`` and ``--local`` find, and print the latter.

    If ``--docker`` and ``--local`` find the same directory, the first wins: it has the node's ports and mounts.
    Raises ``UsageError`` if one of the searches finds no node.
    """
    nodes = list(given)
    for option, search in _searches(local=local, docker=docker, kubernetes=kubernetes, offline=offline):
        if not search.found:
            _fail_without_nodes(option, search, namespace=kubernetes or "")
        added = _add_new_nodes(nodes, search.found, option)
        # no peers were tried through SSH here, so there are none to print
        print_found(added, UnaskedPeers(), prefix=f"{option}:")
        for line in search.notices:
            print_notice(f"{option}: {line}")
    return tuple(nodes)


def _add_new_nodes(nodes: list[NodeDirectory], results: Iterable[FoundNode], option: str) -> list[FoundNode]:
    """Append to ``nodes`` each result of a search whose directory is not in the list yet, and return those results.

    Print a notice if the search for ``option`` has found the same directory more than once.
    """
    identities_in_search: set[str] = set()
    added: list[FoundNode] = []
    for result in results:
        node = result.node
        if node.identity in identities_in_search:
            print_notice(f"{option}: several services use {node.place}, which is read once")
        identities_in_search.add(node.identity)
        is_new = all(node.identity != other.identity for other in nodes)
        if is_new:
            added.append(result)
            nodes.append(_distinct_name(node, nodes))
    return added


def _fail_without_nodes(option: str, search: NodeSearch, namespace: str) -> NoReturn:
    """Raise ``UsageError`` for an option whose search has found no node. Offer sudo if root could see more."""
    places = "".join(f"\n  {place}" for place in search.searched)
    if option == "--kubernetes":
        raise UsageError(_no_pods_message(namespace, places))
    _offer_sudo(search.searched)
    raise UsageError(
        f"{option} found no node, that is, no directory with symphony.config or nats.config. Use "
        f"--node DIR. Searched:{places}"
    )


def _no_pods_message(namespace: str, places: str) -> str:
    """Return the error of ``--kubernetes`` without a node. ``places`` lists the searches, one in each line."""
    from symphony_doctor.sources.kubernetes.discovery import kubectl_of
    from symphony_doctor.sources.kubernetes.without_pods import why_no_pods

    return why_no_pods(namespace, kubectl_of(os.environ)) or (
        "--kubernetes found no node, that is, no pod with symphony.config or nats.config. "
        f"Check the context of kubectl, or use --node k8s://NAMESPACE/POD/DIR. Searched:{places}"
    )


def discover(login_options: LoginOptions, *, offline: bool, seconds: float) -> tuple[FoundNode, ...]:
    """Find the nodes to diagnose if the command line names none.

    The first place with a node wins: the current directory, the nodes of this machine, the Compose project here.
    Return no node if credentials are given, and their context or NATS_URL names the servers of another cluster.
    """
    search = _first_successful_search(offline=offline)
    if search is None:
        return ()
    # this connects to nothing: it only reads the credential options, to learn which servers they name
    servers = resolve_login(login_options, os.environ, named=False).servers if login_options.is_any else ()
    if servers:
        from symphony_doctor.sources.discovery.peers import is_any_of

        nodes = (result.node for result in search.found)
        is_same_cluster = run_interruptible(is_any_of(servers, nodes, seconds))
        if not is_same_cluster:
            return ()
    results: list[FoundNode] = []
    for result in search.found:
        earlier_nodes = [earlier.node for earlier in results]
        results.append(replace(result, node=_distinct_name(result.node, earlier_nodes)))
    return tuple(results)


def _first_successful_search(*, offline: bool) -> NodeSearch | None:
    """Return the first default search that finds a node. If none does, print the places that denied access."""
    searched_places: list[str] = []
    for search in _default_searches(offline=offline):
        if search.found:
            return search
        searched_places += search.searched
    for place in dict.fromkeys(searched_places):
        if place.endswith(DENIED):
            print_notice(printable(f"Cannot look for a node in {place}"))
    return None


def print_found(results: Sequence[FoundNode], peers: UnaskedPeers, prefix: str = "Found") -> None:
    """Print one line with the nodes found, and the hosts that are read unasked. With ``-v``, add how each was found."""
    if not results:
        return
    lines = [_summary_line([result.node for result in results], peers, prefix)]
    if is_verbose():
        details = [f"{prefix} node {_node_text(result.node)}: {result.why}" for result in results]
        details += (f"{prefix} node {node.place}: a route names its host" for node in peers.nodes)
        # without an attempt at SSH, the summary would only repeat the details
        has_tried_ssh = bool(peers.nodes or peers.unread)
        lines = [*lines, *details] if has_tried_ssh else details
    for line in lines:
        print_notice(printable(line))


def _summary_line(nodes: Sequence[NodeDirectory], peers: UnaskedPeers, prefix: str) -> str:
    """Return the most detailed wording about the nodes found that fits a line. Counts replace names if necessary."""
    if len(nodes) == 1:
        # a single directory is named however long it is, because the doctor has chosen it
        subjects = [f"node {_node_text(nodes[0])}"]
    else:
        names = join_names(node.name or node.place for node in nodes)
        subjects = [f"nodes {names}", plural(len(nodes), "node")]
    clauses = [_ssh_clause(peers, has_names=True), _ssh_clause(peers, has_names=False)]
    wordings = [f"{prefix} {subject}{clause}" for subject, clause in product(subjects, clauses)]
    return next((line for line in wordings if len(line) <= _MAX_LINE_CHARACTERS), wordings[-1])


def _ssh_clause(peers: UnaskedPeers, *, has_names: bool) -> str:
    """Return the end of the line about the nodes found; empty if no host was tried."""

    def describe(hosts: Sequence[str]) -> str:
        return join_names(map(_short_name, hosts)) if has_names else plural(len(hosts), "host")

    read_hosts = list(dict.fromkeys(node.host.host for node in peers.nodes if isinstance(node.host, SshHost)))
    if not read_hosts:
        return f"; tried SSH, but cannot read {describe(peers.unread)}" if peers.unread else ""
    failures = f", but cannot read {describe(peers.unread)}" if peers.unread else ""
    return f"; reading {describe(read_hosts)} through SSH{failures}"


def _short_name(host: str) -> str:
    return host if is_address(host) else host.partition(".")[0]


def try_peers(local_nodes: tuple[NodeDirectory, ...], *, sudo: bool, seconds: float) -> UnaskedPeers:
    """Return the peers of this machine's nodes on the hosts where SSH and sudo work at once, and without a question."""
    if any(node.container is not None for node in local_nodes):
        return UnaskedPeers()
    from symphony_doctor.sources.discovery.peers import find_peers

    login = SshHost("", sudo=sudo or launcher().is_under_sudo, is_unasked=True)
    peers = run_interruptible(find_peers(local_nodes, (), login, dict(os.environ), min(seconds, _UNASKED_SECONDS)))
    failed_hosts = [node.host.host for node in peers.nodes if node.failure and isinstance(node.host, SshHost)]
    nodes = tuple(node for node in peers.nodes if node.failure is None)
    return UnaskedPeers(nodes, tuple(sorted({*failed_hosts, *peers.empty})), login.sudo)


def with_peers(
    given_nodes: tuple[NodeDirectory, ...],
    servers: tuple[Address, ...],
    user: str,
    *,
    sudo: bool,
    seconds: float,
    slow_reads: SlowReads | None = None,
) -> tuple[NodeDirectory, ...]:
    """Return the given nodes and their peers on other hosts, for ``--ssh [USER]``. Raises ``UsageError``.

    Print a notice for each host without a node, and one if the routes lead to no other host. With ``slow_reads``, a
    host that times out can get more time.
    """
    if user and not is_user_name(user):
        raise UsageError(f"--ssh: {user!r} is not a valid user name. Expected --ssh or --ssh USER")
    # the user and the sudo option for every host; the host's name is filled in later
    login = SshHost("", user or None, sudo=sudo)
    peers = _find_peers_with_retries(given_nodes, servers, login, seconds, slow_reads)
    # replace each host that was given without a directory by the nodes that were found on it
    nodes = _with_located(given_nodes, peers.located)
    for host in peers.empty:
        print_notice(printable(f"--ssh: {host} has no directory with symphony.config or nats.config"))
    has_searched_host = bool(peers.nodes or peers.empty or peers.located)
    if not has_searched_host and len(nodes) <= 1:
        print_notice("--ssh: no route names another host. Use --node ssh://HOST/DIR")
    return (*nodes, *peers.nodes)


def _find_peers_with_retries(
    given_nodes: tuple[NodeDirectory, ...],
    servers: tuple[Address, ...],
    login: SshHost,
    seconds: float,
    slow_reads: SlowReads | None,
) -> Peers:
    """Search the hosts of the routes for nodes, and return the result of the last attempt.

    Search again after the user has entered a password for sudo, and whenever ``slow_reads`` grants more time to a
    place that has timed out.
    """
    from symphony_doctor.sources.discovery.peers import find_peers

    timeout = seconds
    while True:
        began = time.monotonic()
        peers = run_interruptible(find_peers(given_nodes, servers, login, dict(os.environ), timeout))
        has_unlocked_sudo = ask_for_remote_sudo(peers.nodes, timeout)
        if has_unlocked_sudo:
            continue
        if slow_reads is None:
            return peers
        failures = _failures_by_place(peers, given_nodes, has_used_up_time=time.monotonic() - began >= timeout)
        timeout = _longer_timeout(failures, slow_reads, seconds)
        if not timeout:
            return peers  # no place has timed out, or none gets more time


def _failures_by_place(
    peers: Peers, given_nodes: tuple[NodeDirectory, ...], *, has_used_up_time: bool
) -> dict[str, Missing]:
    """Return the places that a search for peers could not read, each with the reason.

    The search takes the hosts from the routes in the files of the ``given_nodes``. So if it has used up its time
    without trying any host, it is those nodes that have timed out.
    """
    # a host that timed out is in the result too: as a node with a failure, whose directory is only a guess
    searched_nodes = chain(peers.nodes, *peers.located.values())
    failures = {node.place: node.failure for node in searched_nodes if node.failure}
    has_tried_a_host = bool(peers.nodes or peers.empty)
    if has_used_up_time and not has_tried_a_host:
        with_directory = (node for node in given_nodes if not node.is_only_host)
        failures |= {node.place: Missing.of(Reason.READ_TIMED_OUT, node.place) for node in with_directory}
    return failures


def with_hosts_resolved(given_nodes: tuple[NodeDirectory, ...], *, seconds: float) -> tuple[NodeDirectory, ...]:
    """Return the given nodes, with each host that is named without a directory replaced by the node on it.

    Raises ``UsageError`` if such a host cannot be read, or has no node or several.
    """
    if not any(node.is_only_host for node in given_nodes):
        return given_nodes
    from symphony_doctor.sources.discovery.peers import locate_nodes

    nodes_by_host = run_interruptible(locate_nodes(given_nodes, dict(os.environ), seconds))
    for place, nodes in nodes_by_host.items():
        if len(nodes) > 1:
            raise UsageError(
                printable(f"{place} has several nodes. Name one: {', '.join(node.place for node in nodes)}")
            )
        if nodes and nodes[0].failure is not None:
            raise UsageError(printable(replace(nodes[0].failure, where=place).why))
    return _with_located(given_nodes, nodes_by_host)


def _with_located(
    given_nodes: tuple[NodeDirectory, ...], nodes_by_host: Mapping[str, tuple[NodeDirectory, ...]]
) -> tuple[NodeDirectory, ...]:
    """Replace each host that was named without a directory by its nodes. Raises ``UsageError`` if it has none."""
    nodes: dict[str, NodeDirectory] = {}
    for given in given_nodes:
        on_host = nodes_by_host.get(given.place, (given,))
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
        if failure.state is EvidenceState.TIMED_OUT and slow_reads.extend(place, usual, failure):
            longest = max(longest, slow_reads.seconds(place, usual))
    return longest


def _default_searches(*, offline: bool) -> Iterator[NodeSearch]:
    """Yield the searches lazily, so that the caller can stop at the first one that finds a node."""
    from symphony_doctor.formats.services.compose_file import NAMES

    here = NodeSearch(ROOT)
    here.take(Path.cwd(), "the current directory")
    yield here
    yield from (search for _, search in _searches(local=True, docker=None, offline=offline))
    if any((Path.cwd() / name).is_file() for name in NAMES):
        yield from (search for _, search in _searches(local=False, docker="", offline=offline))


def _offer_sudo(searched: Iterable[str]) -> None:
    if any(map(needs_root, searched)) and (command := command_with_sudo()):
        print_notice(f"To look as root: {command}")


def _node_text(node: NodeDirectory) -> str:
    return f"{node.name}={node.place}" if node.name else node.place


def _searches(
    *, local: bool, docker: str | None, kubernetes: str | None = None, offline: bool
) -> list[tuple[str, NodeSearch]]:
    """Run the searches for nodes that the options ask for, and return each with the name of its option.

    ``docker`` and ``kubernetes`` are ``None`` without the option, and empty for the default project or namespace.
    """
    searches = []
    if docker is not None:
        from symphony_doctor.sources.discovery.compose import find_docker
        from symphony_doctor.sources.discovery.docker import docker_of

        environment = dict(os.environ)
        program = docker_of(environment, offline=offline)
        searches.append(("--docker", find_docker(ROOT, Path.cwd(), docker, environment, program)))
    if kubernetes is not None:
        from symphony_doctor.sources.kubernetes.discovery import find_kubernetes, kubectl_of

        searches.append(("--kubernetes", find_kubernetes(kubernetes, kubectl_of(os.environ))))
    if local:
        from symphony_doctor.sources.discovery.local import find_local

        home = os.environ.get("HOME")
        searches.append(("--local", find_local(ROOT, Path(home) if home else None, Path.cwd())))
    return searches


def traefik_label_files(nodes: tuple[NodeDirectory, ...]) -> tuple[Path, ...]:
    """Return the Compose files with labels of Traefik for these nodes."""
    files = [node.container.labelled_in for node in nodes if node.container is not None]
    return tuple(dict.fromkeys(file for file in files if file is not None))


def _distinct_name(node: NodeDirectory, others: list[NodeDirectory]) -> NodeDirectory:
    """Return the node without its name if another node has the same. It is then named after its server."""
    is_name_taken = any(node.name == other.name for other in others if other.name is not None)
    return replace(node, name=None) if is_name_taken else node
