"""Servers and credentials from options, else from the environment variables of the nats command line.

The environment supplies servers (NATS_URL, NATS_CONTEXT, the selected context) only if no target is known otherwise,
because it may describe another cluster. Its credentials and TLS files (NATS_CREDS, NATS_NKEY, NATS_USER, NATS_CA ...)
apply to every target, and a notice on standard error names the credentials. If only the environment selects a context,
its credentials are never sent to the servers of --node.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from pathlib import Path

from msgspec import Struct, field
from msgspec.structs import replace

from symphony_doctor.common.errors import UsageError
from symphony_doctor.sources.collect import server_address
from symphony_doctor.sources.nats.context import nats_context, read_nats_environment, selected_context
from symphony_doctor.sources.nats.credentials import Credentials, Tls, checked_tls, creds_file, exposure, nkey_file
from symphony_doctor.sources.observation import Address


class LoginOptions(Struct, frozen=True):
    """The options for servers and credentials, not yet validated.

    ``origins`` maps each field that came from an inventory to its file name and key path.
    """

    servers: tuple[str, ...] = ()
    creds: tuple[Path, ...] = ()
    nkey: Path | None = None
    context: str | None = None
    tlsca: Path | None = None
    tlscert: Path | None = None
    tlskey: Path | None = None
    origins: Mapping[str, str] = field(default_factory=dict)

    def place(self, name: str) -> str:
        """Return the origin of a field for a message: its option, or its key path in the inventory."""
        return self.origins.get(name, f"--{name}")

    @property
    def is_any(self) -> bool:
        """Tell whether the options name a server or credentials."""
        return bool(self.servers or self.creds or self.nkey is not None or self.context is not None)


class ResolvedLogin(Struct, frozen=True):
    """Validated servers, credentials and TLS files. The credentials are tried in order for the system account.

    ``notices`` are lines for standard error.
    """

    servers: tuple[Address, ...]
    credentials: tuple[Credentials, ...]
    tls: Tls
    notices: tuple[str, ...]


def resolve_login(options: LoginOptions, environment: Mapping[str, str], *, named: bool) -> ResolvedLogin:
    """Validate the options for servers and credentials, and fill their gaps from a context or the environment.

    Nothing is connected. ``named`` is true if nodes or bundles are known. Then the environment supplies no servers,
    because it may describe another cluster. Raises ``UsageError`` or ``InputError``.
    """
    _check_conflicts(options)
    servers = _addresses(options.servers, options.origins.get("servers", "--server"))
    if options.servers and not servers:
        raise UsageError("--server is empty; check for an unset shell variable")
    tls = _tls_of(options)
    given = ResolvedLogin(servers, _credentials_of(options), tls, ())
    if options.context is not None:
        login = _with_named_context(given, options.context, environment, options.place("context"))
    else:
        login = _with_defaults(given, environment, has_nodes=named)
    credentials = tuple(replace(user, tls=login.tls) for user in login.credentials)
    return ResolvedLogin(login.servers, credentials, login.tls, (*login.notices, *exposure_warnings(credentials)))


def _with_named_context(given: ResolvedLogin, name: str, environment: Mapping[str, str], place: str) -> ResolvedLogin:
    """Complete a login from the context that --context names, a saved connection of the `nats` command.

    The context supplies the credentials. Servers and TLS files in the options win over those of the context.
    ``place`` says where the name was given, for error messages.
    """
    context = nats_context(name, environment, place)
    servers = given.servers or _addresses(context.servers, f"--context {name}")
    credentials = (context.credentials,) if context.credentials else ()
    return ResolvedLogin(servers, credentials, given.tls.over(context.tls), ())


def _with_defaults(given: ResolvedLogin, environment: Mapping[str, str], *, has_nodes: bool) -> ResolvedLogin:
    """Fill what a login lacks from the NATS_* variables or the default context of the `nats` command, with notices.

    If nodes are known, the default servers are not used, because they may belong to another cluster.
    """
    servers = given.servers
    credentials = given.credentials
    notices: list[str] = []
    context_name = _implicit_context(environment, has_nodes=has_nodes, has_servers=bool(servers))
    defaults = read_nats_environment(environment, context_name, has_given_credentials=bool(credentials))
    context = defaults.context
    if not servers and not has_nodes and context.servers:
        servers = _addresses(context.servers, defaults.servers_from)
        addresses = ", ".join(server.text for server in servers)
        notices.append(f"using the servers of {defaults.servers_from}: {addresses}")
    has_cluster = bool(servers) or has_nodes
    if has_cluster and not credentials and context.credentials is not None:
        credentials = (context.credentials,)
        notices.append(f"using the credentials of {defaults.credentials_from}: {context.credentials.label}")
    return ResolvedLogin(servers, credentials, given.tls.over(context.tls), tuple(notices))


def _tls_of(options: LoginOptions) -> Tls:
    """Validate the TLS files of the options. An error names the key of the inventory, if they came from there."""
    origin = options.origins.get("tlsca") or options.origins.get("tlscert", "--tls")
    return checked_tls(options.tlsca, options.tlscert, options.tlskey, origin)


def _credentials_of(options: LoginOptions) -> tuple[Credentials, ...]:
    """Read the file of ``--nkey``, or those of ``--creds``. The two options exclude each other."""
    if options.nkey is not None:
        return (nkey_file(options.nkey, options.place("nkey")),)
    return tuple(creds_file(path, options.place("creds")) for path in options.creds)


def exposure_warnings(credentials: Iterable[Credentials]) -> tuple[str, ...]:
    """Return a warning for each credentials or key file that other users can read."""
    files: list[Path | None] = []
    for user in credentials:
        files += (user.creds_file, user.nkey_file, user.tls.key)
    warnings = (exposure(path) for path in dict.fromkeys(files) if path is not None)
    return tuple(filter(None, warnings))


def _check_conflicts(options: LoginOptions) -> None:
    """Raise ``UsageError`` for two kinds of credentials, and for a TLS key without its certificate."""
    given = [options.place(name) for name in ("creds", "nkey", "context") if getattr(options, name) not in (None, ())]
    if len(given) > 1:
        reason = ": a context has its own credentials" if options.context is not None else ""
        raise UsageError(f"{given[0]} and {given[1]} cannot be used together{reason}")
    if options.tlskey is not None and options.tlscert is None:
        raise UsageError(f"{options.place('tlskey')} needs the certificate, too. Use --tlscert FILE")


def _implicit_context(environment: Mapping[str, str], *, has_nodes: bool, has_servers: bool) -> str:
    """Return the context to use without ``--context``; empty for none.

    That is NATS_CONTEXT, or else the selected context if no server is given. A command with nodes uses neither.
    """
    if has_nodes:
        return ""
    if name := environment.get("NATS_CONTEXT", "").strip():
        return name
    if has_servers or environment.get("NATS_URL", "").strip():
        return ""
    return selected_context(environment)


def _addresses(url_lists: Iterable[str], origin: str) -> tuple[Address, ...]:
    """Parse comma-separated lists of server URLs. ``origin`` names their option or key in an error."""
    urls = map(str.strip, ",".join(url_lists).split(","))
    return tuple(server_address(url, origin) for url in urls if url)
