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

from symphony_doctor.errors import UsageError
from symphony_doctor.sources.collect import server_address
from symphony_doctor.sources.nats.context import nats_context, read_nats_environment, selected_context
from symphony_doctor.sources.nats.credentials import Credentials, Tls, checked_tls, creds_file, exposure, nkey_file
from symphony_doctor.sources.observation import Address


class LoginOptions(Struct, frozen=True):
    """The options for servers and credentials, not yet validated.

    ``said`` maps each field that came from an inventory to its file name and key path.
    """

    servers: tuple[str, ...] = ()
    creds: tuple[Path, ...] = ()
    nkey: Path | None = None
    context: str | None = None
    tlsca: Path | None = None
    tlscert: Path | None = None
    tlskey: Path | None = None
    said: Mapping[str, str] = field(default_factory=dict)

    def place(self, name: str) -> str:
        """Return the origin of a field for a message: its option, or its key path in the inventory."""
        return self.said.get(name, f"--{name}")

    @property
    def is_any(self) -> bool:
        """Tell whether the options name a server or credentials."""
        return bool(self.servers or self.creds or self.nkey is not None or self.context is not None)


class Login(Struct, frozen=True):
    """Validated servers, credentials and TLS files. The credentials are tried in order for the system account.

    ``said`` contains notices for standard error.
    """

    servers: tuple[Address, ...]
    credentials: tuple[Credentials, ...]
    tls: Tls
    said: tuple[str, ...]


def log_in(wanted: LoginOptions, environment: Mapping[str, str], *, named: bool) -> Login:
    """Merge the options with the environment, without connecting. ``named`` is true if nodes or bundles are known.

    Raises ``UsageError`` or ``InputError``.
    """
    _check(wanted)
    servers = _addresses(wanted.servers, wanted.said.get("servers", "--server"))
    if wanted.servers and not servers:
        raise UsageError("--server is empty; check for an unset shell variable")
    tls = checked_tls(
        wanted.tlsca, wanted.tlscert, wanted.tlskey, wanted.said.get("tlsca") or wanted.said.get("tlscert", "--tls")
    )
    credentials = tuple(creds_file(each, wanted.place("creds")) for each in wanted.creds)
    if wanted.nkey is not None:
        credentials = (nkey_file(wanted.nkey, wanted.place("nkey")),)
    said: list[str] = []
    if wanted.context is not None:
        context = nats_context(wanted.context, environment, wanted.place("context"))
        servers = servers or _addresses(context.servers, f"--context {wanted.context}")
        credentials = (context.credentials,) if context.credentials else ()
    else:
        name = _context_around(environment, named=named, asked=bool(servers))
        around = read_nats_environment(environment, name, who_is_given=bool(credentials))
        context = around.context
        if not servers and not named and context.servers:
            servers = _addresses(context.servers, around.servers_from)
            said.append(f"using the servers of {around.servers_from}: {', '.join(each.text for each in servers)}")
        if not credentials and context.credentials is not None and (servers or named):
            credentials = (context.credentials,)
            said.append(f"using the credentials of {around.credentials_from}: {context.credentials.label}")
    tls = tls.over(context.tls)
    credentials = tuple(replace(each, tls=tls) for each in credentials)
    return Login(servers, credentials, tls, (*said, *exposure_warnings(credentials)))


def exposure_warnings(credentials: Iterable[Credentials]) -> tuple[str, ...]:
    """Return a warning for each credentials or key file that other users can read."""
    files = [path for each in credentials for path in (each.creds_file, each.nkey_file, each.tls.key)]
    return tuple(filter(None, (exposure(path) for path in dict.fromkeys(files) if path is not None)))


def _check(wanted: LoginOptions) -> None:
    given = [wanted.place(name) for name in ("creds", "nkey", "context") if getattr(wanted, name) not in (None, ())]
    if len(given) > 1:
        raise UsageError(
            f"{given[0]} and {given[1]} cannot be used together"
            + (": a context has its own credentials" if wanted.context is not None else "")
        )
    if wanted.tlskey is not None and wanted.tlscert is None:
        raise UsageError(f"{wanted.place('tlskey')} needs the certificate, too. Use --tlscert FILE")


def _context_around(environment: Mapping[str, str], *, named: bool, asked: bool) -> str:
    """Return NATS_CONTEXT, or else the selected context if no server is given. Return "" if nodes are ``named``."""
    if named:
        return ""
    name = environment.get("NATS_CONTEXT", "").strip()
    return name if name or asked or environment.get("NATS_URL", "").strip() else selected_context(environment)


def _addresses(urls: Iterable[str], said: str) -> tuple[Address, ...]:
    written = (url.strip() for each in urls for url in each.split(","))
    return tuple(server_address(url, said) for url in written if url)
