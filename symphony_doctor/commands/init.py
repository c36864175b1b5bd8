"""``symphony-doctor init``: write an inventory of what can be discovered."""

from __future__ import annotations

import os
from collections.abc import Iterator, Mapping
from contextlib import suppress
from pathlib import Path

import click
from msgspec.structs import replace

from symphony_doctor import __version__
from symphony_doctor.cli.options import FORCE, OUTPUT
from symphony_doctor.cli.report_format import warn_of_suffix
from symphony_doctor.cli.request import Target, request_of
from symphony_doctor.cli.target_options import LOAD_BALANCER, NO_SEEDS, NODES, OFFLINE
from symphony_doctor.console.interrupts import run_interruptible
from symphony_doctor.console.output import check_writable, print_document, write_clean
from symphony_doctor.errors import DoctorError, InputError, UsageError
from symphony_doctor.formats.printable import printable
from symphony_doctor.model.cluster import Cluster, Node
from symphony_doctor.model.command import doctor_command
from symphony_doctor.model.evidence import Seen
from symphony_doctor.reports.inventory_text import Entry, Table
from symphony_doctor.secrets.redaction import Secrets
from symphony_doctor.sources.inventory_file import NAME
from symphony_doctor.sources.node.directory import NodeDirectory
from symphony_doctor.sources.remote.container_host import ContainerHost
from symphony_doctor.sources.request import Request
from symphony_doctor.terminal.prose import print_notice
from symphony_doctor.workflows.diagnose import new_secrets
from symphony_doctor.workflows.gather import observe


def tables(request: Request, cluster: Cluster, environment: Mapping[str, str]) -> tuple[Table, ...]:
    """Return what is known of the cluster, as tables of the file."""
    by_place = {node.directory: node for node in cluster.nodes if node.directory is not None}
    with_files = [_directory(each, by_place.get(each.place)) for each in request.directories]
    written = {table.name for table in with_files}
    others = [
        _other(node, request.directories) for node in cluster.nodes if node.name not in written and not node.directory
    ]
    return (Table("", tuple(_top(request, cluster, environment))), *with_files, *others)


def advertised(request: Request, cluster: Cluster) -> tuple[str, ...]:
    """Return the client addresses that servers tell of (INFO connect_urls) and that nobody has asked yet."""
    urls = (
        url for node in cluster.nodes if isinstance(node.greeting, Seen) for url in node.greeting.value.connect_urls
    )
    asked = {each.text for each in request.servers} | {node.client_url for node in cluster.nodes}
    return tuple(url for url in dict.fromkeys(urls) if url not in asked)


def _directory(given: NodeDirectory, node: Node | None) -> Table:
    name = node.name if node is not None else given.name or given.directory.name
    if isinstance(given.host, ContainerHost):
        return Table(name, (Entry("dir", given.place),))
    entries = [Entry("dir", str(given.directory.absolute() if given.host is None else given.directory))]
    if given.host is not None:
        entries.append(Entry("ssh", given.host.url.removeprefix("ssh://")))
        if given.host.sudo:
            entries.append(Entry("sudo", value=True))
    return Table(name, tuple(entries))


def _other(node: Node, directories: tuple[NodeDirectory, ...]) -> Table:
    """Return a node whose files were not read: by its address where that answers, else as a proposal."""
    directory = str(directories[0].directory.absolute()) if directories else "/opt/symphony"
    host = (node.client_url or node.name).rpartition(":")[0] or node.name
    files = (Entry("dir", directory, proposed=True), Entry("ssh", host.strip("[]"), proposed=True))
    if node.client_url is not None and isinstance(node.greeting, Seen):
        why = "Its server responds. To read its files too, complete `dir`, and `ssh` if it is on another host."
        return Table(node.name, (Entry("nats", node.client_url), *files), why)
    origins = " and ".join(node.known_from) or "the other nodes"
    return Table(node.name, files, f"Found through {origins}, but unreachable from here.", proposed=True)


def _top(request: Request, cluster: Cluster, environment: Mapping[str, str]) -> Iterator[Entry]:
    given = [each for each in (request.credentials, *request.further_credentials) if each is not None]
    files = tuple(str(each.creds_file.absolute()) for each in given if each.creds_file is not None)
    contexts = [each.label.removeprefix("context ") for each in given if each.label.startswith("context ")]
    if files:
        yield Entry("creds", files if len(files) > 1 else files[0])
    elif contexts:
        yield Entry("context", contexts[0])
    elif given and given[0].nkey_file is not None:
        yield Entry("nkey", str(given[0].nkey_file.absolute()))
    else:
        yield from _contexts(cluster, environment)
    for key, path in (
        ("tlsca", request.tls.authority),
        ("tlscert", request.tls.certificate),
        ("tlskey", request.tls.key),
    ):
        if path is not None:
            yield Entry(key, str(path.absolute()))
    if request.load_balancers:
        yield Entry("load-balancers", tuple(str(path.absolute()) for path in request.load_balancers))


def _contexts(cluster: Cluster, environment: Mapping[str, str]) -> Iterator[Entry]:
    """Yield the saved contexts that lead to one of the nodes; the one there is, or each as a proposal."""
    from symphony_doctor.sources.nats.context import saved_contexts

    here = {node.client_url for node in cluster.nodes}
    found = [name for name, servers in saved_contexts(environment) if any(_host(each) in here for each in servers)]
    for name in found:
        yield Entry("context", name, "A context of the nats command line for this cluster.", proposed=len(found) > 1)


def _host(url: str) -> str:
    return url.rpartition("://")[2].rpartition("@")[2]


def chosen(table: Table) -> Iterator[str]:
    """Say what stands in a table, and why."""
    name = f"node {table.name}" if table.name else "all nodes"
    if table.proposed:
        yield f"{name}: only suggested. {table.why}"
        return
    for entry in table.entries:
        value = ", ".join(entry.value) if isinstance(entry.value, tuple) else entry.value
        if not entry.proposed:
            yield f"{name}: {entry.key} {value}. {entry.why or table.why}".rstrip(" .")
        elif entry.why:
            yield f"{name}: {entry.key} {value} is only suggested. {entry.why}"


@click.command("init")
@NODES.plus(NO_SEEDS, LOAD_BALANCER, OFFLINE)
@OUTPUT.but(default=NAME, show_default=True)
@FORCE
@click.option("--print-schema", is_flag=True, help="Print the JSON Schema of the file.")
def command(target: Target, output: Path, *, force: bool, print_schema: bool) -> None:
    """Write an inventory (symphony-doctor.toml) of the given or discovered nodes.

    Nodes come from --node, --local (the default) and --docker, and from the routes and advertised addresses of these
    nodes. The inventory contains the paths of credentials files, but no secrets.

    \b
    Examples:
      symphony-doctor init
      symphony-doctor init --node /opt/symphony --creds system.creds
    """  # noqa: D301 - \b keeps click from joining lines
    if print_schema:
        import json

        from symphony_doctor.formats.inventory import schema

        print_document(json.dumps(schema(), indent=2) + "\n")
        return
    from symphony_doctor.formats.inventory import read_inventory
    from symphony_doctor.reports.inventory_text import inventory_text

    if os.path.lexists(output) and not force:
        raise UsageError(f"{output} already exists. Use --force to replace it, or --output FILE")
    check_writable(output)
    warn_of_suffix(output, "TOML")
    request = _request(replace(target, no_inventory=True))
    secrets = new_secrets()
    cluster = run_interruptible(observe(request, secrets))
    if request.network:
        further = advertised(request, cluster)
        if further:
            request, cluster = run_interruptible(_with_further(request, further, secrets))
    found = tables(request, cluster, os.environ)
    try:
        text = inventory_text(found, f"symphony-doctor {__version__} init")
        read_inventory(text.encode(), str(output))
    except UnicodeEncodeError:
        raise InputError("cannot write the inventory: a path is not valid UTF-8") from None
    write_clean(text, secrets, output)
    if os.geteuid() == 0 and output.is_file():
        # under sudo, the doctor ignores an inventory of an ordinary user
        with suppress(OSError):
            os.lchown(output, 0, 0)
    for table in found:
        for line in chosen(table):
            print_notice(printable(line))
    print_notice(f"Created {output}. {doctor_command('run')} now uses it")


def _request(target: Target) -> Request:
    named = (target.ssh, target.docker, target.kubernetes, target.login.context)
    if target.nodes or target.local or target.login.servers or any(each is not None for each in named):
        return request_of(target)
    try:
        return request_of(replace(target, local=True))
    except UsageError as nowhere:
        try:
            return request_of(target)
        except DoctorError:
            raise nowhere from None


async def _with_further(request: Request, urls: tuple[str, ...], secrets: Secrets) -> tuple[Request, Cluster]:
    """Look again, with the servers that others tell of: those that answer have a name."""
    from symphony_doctor.sources.collect import server_address

    further = tuple(server_address(url, "connect_urls") for url in urls)
    again = replace(request, servers=(*request.servers, *further))
    return again, await observe(again, secrets)
