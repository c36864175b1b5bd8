"""Credentials: .creds files, nkey files and certificates, validated before their first use."""

from __future__ import annotations

import base64
import os
import ssl
import stat
from collections.abc import Callable, Iterable
from contextlib import suppress
from functools import lru_cache
from pathlib import Path

from msgspec import Struct, field
from msgspec.structs import replace

from symphony_doctor.errors import InputError
from symphony_doctor.formats.encodings import wide_encoding
from symphony_doctor.formats.nats import jwt, nkey
from symphony_doctor.formats.nats.permissions import Permissions
from symphony_doctor.formats.nats.seeds import MadeUser
from symphony_doctor.model.command import path_argument, shell_line
from symphony_doctor.model.configuration import NatsConfig
from symphony_doctor.model.evidence import Missing, Seen
from symphony_doctor.model.identity import Token
from symphony_doctor.model.listeners import LOOPBACK_HOSTS
from symphony_doctor.sources.connecting import remote_certificates
from symphony_doctor.sources.files.reading import read_file, read_raw, read_text
from symphony_doctor.sources.node.tokens import token_of
from symphony_doctor.sources.tls_context import client_context

_LIMIT = 1024 * 1024


class Tls(Struct, frozen=True):
    """The PEM files for TLS connections to servers.

    ``authority`` is a CA certificate file that replaces the system's trust store. ``certificate`` and ``key`` are the
    client certificate and its key. Only the TLS library parses them.
    """

    authority: Path | None = None
    certificate: Path | None = None
    key: Path | None = None
    forwarded: frozenset[str] = frozenset()
    """addresses of ``kubectl port-forward``: no certificate names them, and the API server identifies the pod"""
    of_nodes: tuple[Path, ...] = ()
    """certificates and CA certificates that the nodes of this machine are configured with: they are trusted, too"""
    of_remote_nodes: tuple[bytes, ...] = ()
    """the content of those files on nodes behind SSH and in pods"""

    def over(self, other: Tls) -> Tls:
        """Return a copy with the unset files taken from ``other``. A certificate and its key stay together."""
        mine = self if self.certificate is not None else other
        return Tls(self.authority or other.authority, mine.certificate, mine.key)

    def with_nodes(self, configs: Iterable[NatsConfig]) -> Tls:
        """Return a copy that uses the TLS files of the local nodes as defaults, or the certificates of remote ones."""
        own = [each.client_tls for each in configs if each.client_tls is not None]
        paths = tuple(Path(path) for each in own for path in (each.certificate, each.authorities) if path)
        remote = tuple(sorted(set(remote_certificates().values())))
        found = replace(self, of_nodes=paths, of_remote_nodes=remote)
        pair = next((each for each in own if each.key), None)
        if self.certificate is not None or pair is None:
            return found
        # routes use the same certificate as their client certificate
        both = replace(found, certificate=Path(pair.certificate), key=Path(pair.key))
        try:
            both.context()
        except InputError:
            return found
        return both

    def context(self, address: str = "") -> ssl.SSLContext:
        """Return an SSL context that verifies the server. Raises ``InputError``, which names the file."""
        versions = tuple(map(_written_at, (self.authority, self.certificate, self.key, *self.of_nodes)))
        # the local node is reached on loopback, which its certificate does not name
        is_local = bool(self.of_nodes or self.of_remote_nodes) and address.rpartition(":")[0] in LOOPBACK_HOSTS
        checks_name = address not in self.forwarded and not is_local
        return _context(replace(self, forwarded=frozenset()), versions, checks_name=checks_name)


def _written_at(path: Path | None) -> int:
    try:
        return path.stat().st_mtime_ns if path is not None else 0
    except OSError:
        return 0


@lru_cache(maxsize=8)
def _context(tls: Tls, _versions: tuple[int, ...], *, checks_name: bool) -> ssl.SSLContext:
    """Return a cached SSL context, because loading the system's CA certificates takes longer than a request."""
    try:
        context = client_context(tls.authority, trusts_system=tls.authority is None)
    except (OSError, ValueError):
        raise InputError(f"{tls.authority} contains no CA certificate in PEM format") from None
    context.check_hostname = checks_name
    if tls.authority is None:
        files = (read_text(path, _LIMIT) for path in tls.of_nodes)
        of_local_nodes = (found.value for found in files if isinstance(found, Seen))
        for certificates in (*of_local_nodes, *tls.of_remote_nodes):
            with suppress(OSError, ValueError):  # checks report a file that cannot be used
                context.load_verify_locations(cadata=certificates.decode("ascii", "ignore"))
    if tls.certificate is not None:
        try:
            context.load_cert_chain(tls.certificate, tls.key, password="")
        except (OSError, ValueError) as error:
            raise InputError(_unusable(tls.certificate, tls.key, error)) from None
    return context


class Credentials(Struct, frozen=True):
    """How to authenticate. ``creds_file`` is read by the client when it connects, and not kept.

    ``claims`` are the public claims of the user JWT. ``inbox_prefix`` is the prefix of the reply subjects; a user may
    be restricted to it. ``is_system`` is set if a nats.config shows that the user is of the system account.
    """

    creds_file: Path | None = None
    user: str | None = None
    password: str | None = None
    token: str | None = None
    nkey_file: Path | None = None
    label: str = ""
    tls: Tls = field(default_factory=Tls)
    claims: Token | None = None
    inbox_prefix: str = ""
    made: MadeUser | None = None
    """a user that the doctor has made from a seed"""
    permissions: Permissions = field(default_factory=Permissions)
    """the permissions in the user JWT, if it has any"""
    is_system: bool = False

    @property
    def account(self) -> str | None:
        """Return the public key of the user's account, if it is known before a login."""
        return self.made.account if self.made else self.claims.account if self.claims else None

    @property
    def signs(self) -> bool:
        """Tell whether a login proves the user by a signature, which gives no secret to the server."""
        return any(each is not None for each in (self.creds_file, self.nkey_file, self.made))

    def __repr__(self) -> str:
        """Show only the label, never a secret."""
        return f"Credentials({self.label!r})"


def checked_tls(authority: Path | None, certificate: Path | None, key: Path | None, option: str) -> Tls:
    """Validate the TLS files. Raises ``InputError``, which names ``option`` or the file."""
    for path in (authority, certificate, key):
        found = read_file(path, _LIMIT) if path is not None else None
        if isinstance(found, Missing):
            raise InputError(f"{option}: {found.why}")
        # OpenSSL opens these files itself
        if found is not None and (encoding := wide_encoding(found.value)):
            raise InputError(f"{option}: {path} is in {encoding}. Save it as UTF-8")
    tls = Tls(authority, certificate, key)
    if tls != Tls():
        tls.context()
    return tls


def _unusable(certificate: Path, key: Path | None, error: OSError | ValueError) -> str:
    """Return the error message for an unusable client certificate or key. It never quotes the key."""
    reason = (getattr(error, "reason", None) or "").upper()
    if "MISMATCH" in reason:
        return f"the key in {key} does not belong to the certificate in {certificate}"
    if key is None:
        return f"{certificate} does not contain a certificate and its key in PEM format. Use --tlskey FILE for the key"
    return f"cannot use {certificate} and {key} for TLS. Expected a certificate and its unencrypted key in PEM format"


def creds_file(path: Path, option: str = "--creds") -> Credentials:
    """Check that a .creds file is there, readable and holds a JWT and a seed; raise ``InputError``."""
    user = _user(read_raw(path, option).decode("utf-8", "replace"))
    if isinstance(user, str):
        raise InputError(
            f"{option}: {path} is not a valid credentials file: {user}. Expected a NATS USER JWT and a USER NKEY SEED "
            "block, as from `nsc generate creds` or `cirata nats credentials`"
        )
    permissions = user.permissions or Permissions()
    return Credentials(creds_file=path, label=str(path), claims=token_of(user), permissions=permissions)


def by_account(credentials: Iterable[Credentials]) -> dict[str, Credentials]:
    """Return the first credentials with a .creds file for each account, by the public key of the account."""
    found: dict[str, Credentials] = {}
    for each in credentials:
        if each.creds_file is not None and each.claims is not None and each.claims.account is not None:
            found.setdefault(each.claims.account, each)
    return found


def _user(text: str) -> jwt.Jwt | str:
    """Return the user claims of a .creds file, or an error message that does not quote the file."""
    try:
        user = jwt.decode(jwt.undecorated(text), "user")
    except jwt.JwtError as error:
        return f"its JWT is not valid ({error.reason.value}: {error.detail})"
    seeds = nkey.seeds_of(text, nkey.Kind.USER)
    if not seeds:
        return "it contains no user seed"
    if not any(nkey.public_of_seed(seed) == user.subject for seed in seeds):
        return "its seed does not belong to its JWT"
    return user


def sign_in(credentials: Credentials) -> dict[str, Callable[..., bytes | bytearray]]:
    """Return the options of the client for a user with a JWT; none for other credentials."""
    made = credentials.made
    if made is None:
        return {} if credentials.creds_file is None else _from_file(credentials.creds_file, credentials.claims)
    return {
        "user_jwt_cb": lambda: bytearray(made.jwt.encode()),
        "signature_cb": lambda nonce: base64.b64encode(nkey.sign(made.seed, nonce.encode())),
    }


def _from_file(path: Path, user: Token | None) -> dict[str, Callable[..., bytes | bytearray]]:
    """Return the login callbacks for nats-py. Each call reads the file again, so that the seed is not kept.

    The reader of nats-py loops forever on a file with unexpected text in its BEGIN lines.
    """

    def token() -> bytearray:
        return bytearray(jwt.undecorated(_again(path)).strip().encode())

    def signature(nonce: str) -> bytes:
        for seed in nkey.seeds_of(_again(path), nkey.Kind.USER):
            if user is None or nkey.public_of_seed(seed) == user.subject:
                return base64.b64encode(nkey.sign(seed, nonce.encode()))
        raise OSError("the credentials file no longer contains the user's seed")

    return {"user_jwt_cb": token, "signature_cb": signature}


def _again(path: Path) -> str:
    """Read a validated file again. Raises ``OSError`` if it is no longer readable."""
    found = read_text(path, _LIMIT)
    if isinstance(found, Missing):
        raise OSError(found.why)
    return found.value.decode("utf-8", "replace")


def nkey_file(path: Path, option: str = "--nkey") -> Credentials:
    """Check that an nkey file is there, readable and holds the seed of a user; raise ``InputError``."""
    if not nkey.seeds_of(read_raw(path, option).decode("utf-8", "replace"), nkey.Kind.USER):
        raise InputError(f"{option}: {path} contains no nkey seed. Expected the seed of a user, which begins with SU")
    return Credentials(nkey_file=path, label=str(path))


def nkey_seed(path: Path) -> str:
    """Return the seed in a validated nkey file, bare or between BEGIN and END lines. Raises ``OSError``."""
    seeds = nkey.seeds_of(_again(path), nkey.Kind.USER)
    if not seeds:
        raise OSError("the nkey file no longer contains a seed")
    return seeds[0]


def exposure(path: Path) -> str | None:
    """Return a warning if other users have access to a secret file, and the current user can change its mode."""
    try:
        status = path.stat()
    except OSError:
        return None
    mode = stat.S_IMODE(status.st_mode)
    if not mode & 0o077 or os.geteuid() not in {0, status.st_uid}:
        return None
    change = shell_line("chmod", "600", path_argument(str(path)))
    return f"warning: other users can read the secret in {path} (mode {mode:04o}). Run `{change}`"
