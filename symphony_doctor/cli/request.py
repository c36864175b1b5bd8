"""The options that say what to look at, and the one request that they make."""

from __future__ import annotations

import inspect
import os
from collections.abc import Callable, Iterator
from functools import wraps
from pathlib import Path
from typing import Any

import click
from msgspec.structs import replace

from symphony_doctor.cli.inventory import (
    InventoryTargets,
    inventory_lines,
    judging_from,
    load_inventory,
    login_options_from,
    no_cluster_error,
    print_notices,
    read_targets,
)
from symphony_doctor.cli.login import LoginOptions, log_in
from symphony_doctor.cli.options import OPTIONS, samples_option
from symphony_doctor.cli.paths import load_balancers as balancer_files
from symphony_doctor.cli.paths import log_file, node_directories
from symphony_doctor.errors import UsageError
from symphony_doctor.sources.discovery.search import Search
from symphony_doctor.sources.node.directory import NodeDirectory
from symphony_doctor.sources.remote.container_host import KUBERNETES, ContainerHost
from symphony_doctor.sources.request import Request

ROOT = Path("/")


def add_discovered(
    given: tuple[NodeDirectory, ...], *, local: bool, docker: str | None, kubernetes: str | None, offline: bool
) -> tuple[NodeDirectory, ...]:
    """Return the directories given and those that are found. Raises ``UsageError`` that says where was looked.

    What is described in a compose file goes before the same directory elsewhere: its ports and mounts are known.
    """
    nodes = list(given)
    for option, search in _searches(local=local, docker=docker, kubernetes=kubernetes, offline=offline):
        if not search.found:
            places = "".join(f"\n  {each}" for each in search.looked)
            raise UsageError(
                f"{option} found no node, that is, no directory with symphony.config or nats.config. Use "
                f"--node DIR. Searched:{places}"
            )
        seen: set[str] = set()
        for each in search.found:
            if each.node.identity in seen:
                click.echo(f"{option}: several services use {each.node.place}, which is read once", err=True)
            seen.add(each.node.identity)
            if all(node.identity != each.node.identity for node in nodes):
                click.echo(f"{option}: node {_shown(each.node)}: {each.why}", err=True)
                nodes.append(_distinct_name(each.node, nodes))
        for line in search.told:
            click.echo(f"{option}: {line}", err=True)
    return tuple(nodes)


def discover(*, offline: bool) -> tuple[NodeDirectory, ...]:
    """Return the nodes to diagnose where the command line names none, and say which.

    The first of these that has any: the current directory, the nodes of this machine, the Compose project here.
    """
    search = next((each for each in _places(offline=offline) if each.found), None)
    nodes: list[NodeDirectory] = []
    for each in search.found if search is not None else ():
        click.echo(f"Found node {_shown(each.node)}: {each.why}", err=True)
        nodes.append(_distinct_name(each.node, nodes))
    return tuple(nodes)


def _places(*, offline: bool) -> Iterator[Search]:
    """Yield the searches one after the other: a later one costs nothing where an earlier one has found a node."""
    from symphony_doctor.formats.services.compose_file import NAMES

    here = Search(ROOT)
    here.take(Path.cwd(), "the current directory")
    yield here
    yield from (search for _, search in _searches(local=True, docker=None, offline=offline))
    if any((Path.cwd() / name).is_file() for name in NAMES):
        yield from (search for _, search in _searches(local=False, docker="", offline=offline))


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
        from symphony_doctor.sources.discovery.kubernetes import find_kubernetes, kubectl_of

        found.append(("--kubernetes", find_kubernetes(kubernetes, kubectl_of(os.environ))))
    if local:
        from symphony_doctor.sources.discovery.local import find_local

        home = os.environ.get("HOME")
        found.append(("--local", find_local(ROOT, Path(home) if home else None, Path.cwd())))
    return found


def _labelled_in(nodes: tuple[NodeDirectory, ...]) -> tuple[Path, ...]:
    """Return the Compose files with labels of Traefik for these nodes."""
    found = [each.container.labelled_in for each in nodes if each.container is not None]
    return tuple(dict.fromkeys(each for each in found if each is not None))


def _distinct_name(node: NodeDirectory, others: list[NodeDirectory]) -> NodeDirectory:
    """Leave a name away that another node has: its server has one of its own."""
    taken = any(node.name == other.name for other in others if other.name is not None)
    return replace(node, name=None) if taken else node


def request_of(
    *,
    nodes: tuple[str, ...],
    sudo: bool,
    local: bool,
    docker: str | None,
    kubernetes: str | None,
    servers: tuple[str, ...],
    creds: tuple[Path, ...],
    nkey: Path | None,
    context: str | None,
    tlsca: Path | None,
    tlscert: Path | None,
    tlskey: Path | None,
    load_balancers: tuple[Path, ...],
    logs: tuple[str, ...],
    bundles: tuple[Path, ...],
    offline: bool,
    timeout: float,
    inventory: Path | None,
    no_inventory: bool,
    profile: str | None,
    samples: int = 1,
    interval: float = 5.0,
    debug_pods: str | None = None,
    gentle: bool = False,
) -> Request:
    """Return what the options ask for; raise ``UsageError`` or ``InputError``."""
    wanted = LoginOptions(servers, creds, nkey, context, tlsca, tlscert, tlskey)
    if offline and wanted.is_any:
        raise UsageError("--offline cannot be used with --server, --creds, --nkey or --context")
    # what was seen elsewhere says nothing of what is to be reached from here
    offline = offline or bool(bundles and not wanted.is_any)
    loaded_inventory = load_inventory(inventory, profile, none=no_inventory)
    is_searched = local or docker is not None or kubernetes is not None
    # where the command line says what to look at, the inventory says no more than how to judge it
    is_named = bool(nodes or is_searched or servers or bundles)
    if loaded_inventory is None or is_named:
        taken = InventoryTargets()
        directories = node_directories(nodes, sudo=sudo)
    else:
        taken = read_targets(loaded_inventory, sudo=sudo)
        directories, wanted = taken.directories, wanted if offline else login_options_from(loaded_inventory, wanted)
    if any(isinstance(each.host, ContainerHost) for each in directories):
        from symphony_doctor.sources.discovery.kubernetes import with_containers

        directories = with_containers(directories, os.environ)
    if is_searched:
        directories = add_discovered(directories, local=local, docker=docker, kubernetes=kubernetes, offline=offline)
    if not (is_named or directories or taken.servers or wanted.is_any):
        directories = discover(offline=offline)
    login = log_in(wanted, {} if offline else os.environ, named=bool(directories or bundles or taken.servers))
    reached = () if offline else (*taken.servers, *login.servers)
    if not (directories or reached or bundles):
        raise UsageError(no_cluster_error(loaded_inventory))
    if debug_pods is not None and not any(each.place.startswith(KUBERNETES) for each in directories):
        raise UsageError("--debug-pods is only for pods. Use --kubernetes or --node k8s://NAMESPACE/POD/DIR")
    judging = judging_from(loaded_inventory)
    print_notices(
        (*inventory_lines(loaded_inventory, judging, directories, reached, wanted.said, is_named=is_named), *login.said)
    )
    return Request(
        directories=directories,
        servers=reached,
        credentials=login.credentials[0] if login.credentials else None,
        further_credentials=login.credentials[1:],
        network=not offline,
        seconds=timeout,
        environment=dict(os.environ),
        load_balancers=balancer_files(load_balancers) or taken.load_balancers or _labelled_in(directories),
        logs=tuple(log_file(each) for each in logs) or taken.logs,
        tls=login.tls,
        bundles=tuple(dict.fromkeys(bundles)),
        samples=samples,
        interval=interval,
        uis=() if offline else taken.uis,
        judging=judging,
        debug_image=debug_pods,
        is_gentle=gentle and not offline,
    )


EVIDENCE = (
    "nodes", "sudo", "local", "docker", "kubernetes", "servers", "creds", "nkey", "context", "tlsca", "tlscert",
    "tlskey", "offline", "timeout", "inventory", "no_inventory", "profile", "debug_pods",
)  # fmt: skip
"""The options by which nodes and servers are reached."""

_NAMES = frozenset(inspect.signature(request_of).parameters)


def evidence_options(*, samples: int) -> Callable[[Callable[..., int]], Callable[..., int]]:
    """Add the options that say what to look at; the command gets all of them as one ``request``.

    ``samples`` is how often the servers are asked where the command line does not say it.
    """

    def decorate(command: Callable[..., int]) -> Callable[..., int]:
        @wraps(command)
        def with_request(**options: Any) -> int:  # noqa: ANN401 - as click hands them over
            request = request_of(**{name: options.pop(name) for name in _NAMES})
            return command(request=request, **options)

        decorated: Callable[..., int] = with_request
        for option in (samples_option(samples), *reversed(OPTIONS)):
            decorated = option(decorated)
        return decorated

    return decorate
