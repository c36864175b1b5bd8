"""``symphony-doctor init``: write an inventory of what can be discovered."""

from __future__ import annotations

import os
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from pathlib import Path

import click
from msgspec.structs import replace

from symphony_doctor import __version__
from symphony_doctor.cli.options import FORCE, OUTPUT
from symphony_doctor.cli.report_format import warn_of_suffix
from symphony_doctor.cli.request import ClusterOptions, request_of
from symphony_doctor.cli.target_options import LOAD_BALANCER, NO_SEEDS, NODES, OFFLINE
from symphony_doctor.common.errors import DoctorError, InputError, UsageError
from symphony_doctor.formats.printable import printable
from symphony_doctor.formats.secrets.redaction import Secrets
from symphony_doctor.model.cluster import Cluster, Node
from symphony_doctor.model.command import doctor_command
from symphony_doctor.model.evidence import Seen
from symphony_doctor.output.reports.inventory_text import InventoryTextEntry, Table
from symphony_doctor.output.terminal.interrupts import run_interruptible
from symphony_doctor.output.terminal.output import check_writable, print_document, write_clean
from symphony_doctor.output.terminal.prose import print_notice
from symphony_doctor.sources.inventory_file import NAME
from symphony_doctor.sources.nats.credentials import Credentials
from symphony_doctor.sources.node.directory import NodeDirectory
from symphony_doctor.sources.remote.container_host import ContainerHost
from symphony_doctor.sources.request import Request
from symphony_doctor.workflows.diagnose import new_secrets
from symphony_doctor.workflows.gather import observe


def inventory_tables_of(request: Request, cluster: Cluster, environment: Mapping[str, str]) -> tuple[Table, ...]:
    """Return the tables of the inventory: the top level, the nodes with a directory, and then the other nodes."""
    node_by_place = {node.directory: node for node in cluster.nodes if node.directory is not None}
    with_directory = [_table_with_directory(given, node_by_place.get(given.place)) for given in request.directories]
    listed_names = {table.name for table in with_directory}
    other_nodes = [node for node in cluster.nodes if node.name not in listed_names and not node.directory]
    without_directory = [_table_without_directory(node, request.directories) for node in other_nodes]
    top_level = Table("", tuple(_top_level_entries(request, cluster, environment)))
    return (top_level, *with_directory, *without_directory)


def unqueried_addresses(request: Request, cluster: Cluster) -> tuple[str, ...]:
    """Return the client addresses that servers advertise in ``connect_urls``, and that were not queried yet."""
    urls: list[str] = []
    for node in cluster.nodes:
        if isinstance(node.greeting, Seen):
            urls += node.greeting.value.connect_urls
    queried = {server.text for server in request.servers} | {node.client_url for node in cluster.nodes}
    return tuple(url for url in dict.fromkeys(urls) if url not in queried)


def _table_with_directory(given: NodeDirectory, node: Node | None) -> Table:
    """Return the table of a node whose directory is known. ``node`` is what was read there, if anything."""
    name = node.name if node is not None else given.name or given.directory.name
    if isinstance(given.host, ContainerHost):
        return Table(name, (InventoryTextEntry("dir", given.place),))
    entries = [InventoryTextEntry("dir", str(given.directory.absolute() if given.host is None else given.directory))]
    if given.host is not None:
        entries.append(InventoryTextEntry("ssh", given.host.url.removeprefix("ssh://")))
        if given.host.sudo:
            entries.append(InventoryTextEntry("sudo", value=True))
    return Table(name, tuple(entries))


def _table_without_directory(node: Node, directories: tuple[NodeDirectory, ...]) -> Table:
    """Return the table of a node whose files were not read, with a suggested directory and host.

    If its server responds, the table has that address. Otherwise the whole table is only a suggestion.
    """
    directory = str(directories[0].directory.absolute()) if directories else "/opt/symphony"
    host = (node.client_url or node.name).rpartition(":")[0] or node.name
    suggestions = (
        InventoryTextEntry("dir", directory, proposed=True),
        InventoryTextEntry("ssh", host.strip("[]"), proposed=True),
    )
    if node.client_url is not None and isinstance(node.greeting, Seen):
        why = "Its server responds. To read its files too, complete `dir`, and `ssh` if it is on another host."
        return Table(node.name, (InventoryTextEntry("nats", node.client_url), *suggestions), why)
    origins = " and ".join(node.known_from) or "the other nodes"
    return Table(node.name, suggestions, f"Found through {origins}, but unreachable from here.", proposed=True)


def _top_level_entries(
    request: Request, cluster: Cluster, environment: Mapping[str, str]
) -> Iterator[InventoryTextEntry]:
    """Yield the entries that apply to all nodes: the credentials, the TLS files and the load balancers."""
    yield from _credential_entries(request, cluster, environment)
    tls_files = {"tlsca": request.tls.authority, "tlscert": request.tls.certificate, "tlskey": request.tls.key}
    for key, path in tls_files.items():
        if path is not None:
            yield InventoryTextEntry(key, str(path.absolute()))
    if request.load_balancers:
        yield InventoryTextEntry("load-balancers", tuple(str(path.absolute()) for path in request.load_balancers))


def _credential_entries(
    request: Request, cluster: Cluster, environment: Mapping[str, str]
) -> Iterator[InventoryTextEntry]:
    """Yield the inventory entry that repeats the login of the request: by creds files, a context, or an nkey file.

    If the request has none of these, yield entries for the saved `nats` contexts of this cluster.
    """
    users = [user for user in (request.credentials, *request.further_credentials) if user is not None]
    entry = _creds_entry(users) or _given_context_entry(users) or _nkey_entry(users)
    if entry is not None:
        yield entry
    else:
        yield from _context_entries(cluster, environment)


def _creds_entry(users: Sequence[Credentials]) -> InventoryTextEntry | None:
    """Return the entry with the absolute paths of the users' creds files; ``None`` if no user has such a file."""
    files = tuple(str(user.creds_file.absolute()) for user in users if user.creds_file is not None)
    if not files:
        return None
    return InventoryTextEntry("creds", files if len(files) > 1 else files[0])


def _given_context_entry(users: Sequence[Credentials]) -> InventoryTextEntry | None:
    """Return the entry for the first user that comes from a `nats` context; ``None`` if none does."""
    contexts = [user.label.removeprefix("context ") for user in users if user.label.startswith("context ")]
    return InventoryTextEntry("context", contexts[0]) if contexts else None


def _nkey_entry(users: Sequence[Credentials]) -> InventoryTextEntry | None:
    """Return the entry with the absolute path of the first user's nkey file; ``None`` if it has no such file."""
    if not users or users[0].nkey_file is None:
        return None
    return InventoryTextEntry("nkey", str(users[0].nkey_file.absolute()))


def _context_entries(cluster: Cluster, environment: Mapping[str, str]) -> Iterator[InventoryTextEntry]:
    """Yield an entry for each saved context that leads to one of the nodes. If there are several, only suggest them."""
    from symphony_doctor.sources.nats.context import saved_contexts

    addresses = {node.client_url for node in cluster.nodes}
    names = [name for name, urls in saved_contexts(environment) if not addresses.isdisjoint(map(_host_and_port, urls))]
    for name in names:
        yield InventoryTextEntry(
            "context", name, "A context of the nats command line for this cluster.", proposed=len(names) > 1
        )


def _host_and_port(url: str) -> str:
    return url.rpartition("://")[2].rpartition("@")[2]


def table_notices(table: Table) -> Iterator[str]:
    """Yield a notice for each entry of a table, with its reason. Skip a suggested entry that has no reason."""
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
def command(target: ClusterOptions, output: Path, *, force: bool, print_schema: bool) -> None:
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
    if os.path.lexists(output) and not force:
        raise UsageError(f"{output} already exists. Use --force to replace it, or --output FILE")
    check_writable(output)
    warn_of_suffix(output, "TOML")
    request = _request_with_local_default(replace(target, no_inventory=True))
    secrets = new_secrets()
    cluster = run_interruptible(observe(request, secrets))
    # the servers may advertise addresses that were not queried yet; they can reveal more nodes
    further_urls = unqueried_addresses(request, cluster) if request.network else ()
    if further_urls:
        request, cluster = run_interruptible(_observe_with_servers(request, further_urls, secrets))
    inventory_tables = inventory_tables_of(request, cluster, os.environ)
    _write_inventory(inventory_tables, output, secrets)
    # tell the user which values were written, and why
    for table in inventory_tables:
        for line in table_notices(table):
            print_notice(printable(line))
    print_notice(f"Created {output}. {doctor_command('run')} now uses it")


def _write_inventory(inventory_tables: tuple[Table, ...], output: Path, secrets: Secrets) -> None:
    """Write the tables to a file, after a test that the doctor can read them again. Raises ``InputError``."""
    from symphony_doctor.formats.inventory import read_inventory
    from symphony_doctor.output.reports.inventory_text import inventory_text

    try:
        text = inventory_text(inventory_tables, f"symphony-doctor {__version__} init")
        read_inventory(text.encode(), str(output))
    except UnicodeEncodeError:
        raise InputError("cannot write the inventory: a path is not valid UTF-8") from None
    write_clean(text, secrets, output)
    if os.geteuid() == 0 and output.is_file():
        # under sudo, the doctor ignores an inventory of an ordinary user
        with suppress(OSError):
            os.lchown(output, 0, 0)


def _request_with_local_default(target: ClusterOptions) -> Request:
    """Build the request. If the options name no cluster, try ``--local``, and then the discovery of ``run``.

    If both fail, raise the error of ``--local``, which lists the places that were searched.
    """
    optional_values = (target.ssh, target.docker, target.kubernetes, target.login.context)
    if target.nodes or target.local or target.login.servers or any(value is not None for value in optional_values):
        return request_of(target)
    try:
        return request_of(replace(target, local=True))
    except UsageError as local_error:
        try:
            return request_of(target)
        except DoctorError:
            raise local_error from None


async def _observe_with_servers(request: Request, urls: tuple[str, ...], secrets: Secrets) -> tuple[Request, Cluster]:
    """Read the cluster again with further servers, to learn their names. Return the new request and the cluster."""
    from symphony_doctor.sources.collect import server_address

    servers = tuple(server_address(url, "connect_urls") for url in urls)
    extended_request = replace(request, servers=(*request.servers, *servers))
    return extended_request, await observe(extended_request, secrets)
