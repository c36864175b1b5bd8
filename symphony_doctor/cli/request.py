"""The options that say what to look at, and the one request that they make."""

from __future__ import annotations

import inspect
import os
from collections.abc import Callable, Mapping
from functools import wraps
from pathlib import Path
from typing import Any

from msgspec.structs import replace

from symphony_doctor.cli.discovery import add_discovered, discover, labelled_in, with_peers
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
from symphony_doctor.cli.paths import in_full, log_file, node_directories
from symphony_doctor.cli.paths import load_balancers as balancer_files
from symphony_doctor.cli.user_path import expanded
from symphony_doctor.errors import UsageError
from symphony_doctor.sources.collect import public_address
from symphony_doctor.sources.remote.container_host import KUBERNETES, ContainerHost
from symphony_doctor.sources.request import Request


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
    ssh: str | None = None,
    no_seeds: bool = False,
    urls: tuple[str, ...] = (),
) -> Request:
    """Return what the options ask for; raise ``UsageError`` or ``InputError``."""
    docker = docker and expanded(docker)
    wanted = LoginOptions(servers, creds, nkey, context, tlsca, tlscert, tlskey)
    if offline and wanted.is_any:
        raise UsageError("--offline cannot be used with --server, --creds, --nkey or --context")
    if offline and urls:
        raise UsageError("--offline cannot be used with --url")
    public = tuple(dict.fromkeys(map(public_address, urls)))
    # what was seen elsewhere says nothing of what is to be reached from here
    offline = offline or bool(bundles and not wanted.is_any)
    loaded_inventory = load_inventory(inventory, profile, none=no_inventory)
    is_searched = local or docker is not None or kubernetes is not None
    # where the command line says what to look at, the inventory says no more than how to judge it
    is_named = bool(nodes or is_searched or servers or bundles)
    if loaded_inventory is None or is_named:
        taken = InventoryTargets()
        directories = node_directories(nodes, sudo=sudo, has_peers=ssh is not None)
    else:
        taken = read_targets(loaded_inventory, sudo=sudo, has_peers=ssh is not None)
        directories, wanted = taken.directories, wanted if offline else login_options_from(loaded_inventory, wanted)
    if any(isinstance(each.host, ContainerHost) for each in directories):
        from symphony_doctor.sources.kubernetes.discovery import with_containers

        directories = with_containers(directories, os.environ)
    if is_searched:
        directories = add_discovered(directories, local=local, docker=docker, kubernetes=kubernetes, offline=offline)
    if not (is_named or directories or taken.servers):
        directories = discover(wanted, offline=offline, seconds=timeout)
    login = log_in(wanted, {} if offline else os.environ, named=bool(directories or bundles or taken.servers))
    reached = () if offline else (*taken.servers, *login.servers)
    if not (directories or reached or bundles or public or taken.urls):
        raise UsageError(no_cluster_error(loaded_inventory))
    if ssh is not None:
        directories = with_peers(directories, reached, ssh, sudo=sudo, seconds=timeout)
    if debug_pods is not None and not any(each.place.startswith(KUBERNETES) for each in directories):
        raise UsageError("--debug-pods is only for pods. Use --kubernetes or --node k8s://NAMESPACE/POD/DIR")
    judging = judging_from(loaded_inventory)
    print_notices(
        (*inventory_lines(loaded_inventory, judging, directories, reached, wanted.said, is_named=is_named), *login.said)
    )
    options = {
        "node": nodes, "local": local, "docker": docker, "kubernetes": kubernetes, "ssh": ssh, "sudo": sudo,
        "inventory": inventory, "profile": profile, "no-inventory": no_inventory, "server": servers, "creds": creds,
        "nkey": nkey, "context": context, "no-seeds": no_seeds, "offline": offline, "tlsca": tlsca, "tlscert": tlscert,
        "tlskey": tlskey, "url": urls,
    }  # fmt: skip
    return Request(
        directories=directories,
        servers=reached,
        credentials=login.credentials[0] if login.credentials else None,
        further_credentials=login.credentials[1:],
        network=not offline,
        seconds=timeout,
        environment=dict(os.environ),
        load_balancers=balancer_files(load_balancers) or taken.load_balancers or labelled_in(directories),
        logs=tuple(log_file(each) for each in logs) or taken.logs,
        tls=login.tls,
        bundles=tuple(dict.fromkeys(bundles)),
        samples=samples,
        interval=interval,
        uis=() if offline else taken.uis,
        urls=() if offline else public or taken.urls,
        backups=taken.backups,
        judging=judging,
        debug_image=debug_pods,
        is_gentle=gentle and not offline,
        uses_seeds=not no_seeds,
        options=_words(options | {"load-balancer": load_balancers}),
        repeated=None if servers or bundles else _words(options | _in_full(options, logs)),
        is_named=is_named or inventory is not None or profile is not None,
    )


def _in_full(options: Mapping[str, Any], logs: tuple[str, ...]) -> dict[str, object]:
    """Return the options that name files, with full paths. A later command examines the running cluster."""
    paths = {name: each.absolute() for name, each in options.items() if isinstance(each, Path)}
    return paths | {
        "creds": tuple(each.absolute() for each in options["creds"]),
        "node": tuple(map(in_full, options["node"])),
        "log": tuple(map(in_full, logs)),
        "offline": False,
    }


def _words(options: Mapping[str, object]) -> tuple[str, ...]:
    """Return options as they are written on a command line."""
    values = (
        (name, each) for name, value in options.items() for each in (value if isinstance(value, tuple) else (value,))
    )
    given = ((name, each) for name, each in values if each is not None and each is not False)
    return tuple(word for name, each in given for word in (f"--{name}", "" if each is True else str(each)) if word)


EVIDENCE = (
    "nodes", "sudo", "local", "docker", "kubernetes", "servers", "creds", "nkey", "context", "tlsca", "tlscert",
    "tlskey", "offline", "timeout", "inventory", "no_inventory", "profile", "debug_pods", "ssh", "no_seeds",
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
            # `verify` and `fix` pass it to the callback of `run`
            request = replace(request, verification=options.pop("verification", None))
            return command(request=request, **options)

        decorated: Callable[..., int] = with_request
        for option in (samples_option(samples), *reversed(OPTIONS)):
            decorated = option(decorated)
        return decorated

    return decorate
