"""Credentials: .creds files, nkey files and certificates, validated before their first use."""

from __future__ import annotations

import base64
import os
import ssl
import stat
from collections.abc import Callable, Iterable
from contextlib import suppress
from functools import lru_cache
from itertools import chain
from pathlib import Path

from msgspec import Struct, field
from msgspec.structs import replace

from symphony_doctor.common.errors import InputError
from symphony_doctor.formats.encodings import wide_encoding
from symphony_doctor.formats.nats import jwt, nkey
from symphony_doctor.formats.nats.permissions import Permissions
from symphony_doctor.formats.nats.seeds import MadeUser
from symphony_doctor.model.certificate import ClientTls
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
        with_certificate = self if self.certificate is not None else other
        return Tls(self.authority or other.authority, with_certificate.certificate, with_certificate.key)

    def with_nodes(self, configs: Iterable[NatsConfig]) -> Tls:
        """Return a copy that also trusts the certificates of the nodes: the local ones in ``configs``, and remote ones.

        If no client certificate is set, the copy uses the certificate and key of the first local node that has a key,
        provided that they can be loaded.
        """
        all_configs = list(configs)
        tls_blocks = [config.client_tls for config in all_configs if config.client_tls is not None]
        local_files = _certificate_files(tls_blocks) or _certificates_beside(all_configs)
        # the PEM contents of the certificates that this command has read on other hosts and in pods
        remote_contents = tuple(sorted(set(remote_certificates().values())))
        trusting_nodes = replace(self, of_nodes=tuple(local_files), of_remote_nodes=remote_contents)
        if self.certificate is not None:
            return trusting_nodes
        return _with_certificate_of_node(trusting_nodes, tls_blocks)

    def context(self, address: str = "") -> ssl.SSLContext:
        """Return an SSL context that verifies the server. Raises ``InputError``, which names the file."""
        modification_times = tuple(map(_modified_at, (self.authority, self.certificate, self.key, *self.of_nodes)))
        host, _, _ = address.rpartition(":")
        # the local node is reached on loopback, which its certificate does not name
        is_local_node = bool(self.of_nodes or self.of_remote_nodes) and host in LOOPBACK_HOSTS
        checks_name = address not in self.forwarded and not is_local_node
        return _cached_context(replace(self, forwarded=frozenset()), modification_times, checks_name=checks_name)


def _certificate_files(tls_blocks: Iterable[ClientTls]) -> list[Path]:
    """Return the certificate files and the CA files that the tls blocks of some nodes name."""
    paths = chain.from_iterable((block.certificate, block.authorities) for block in tls_blocks)
    return [Path(path) for path in paths if path]


def _certificates_beside(configs: Iterable[NatsConfig]) -> list[Path]:
    """Return the certificates beside the nodes' configurations, for a Symphony that gives its server TLS itself."""
    paths: list[Path] = []
    for config in configs:
        for folder in (".", "tls", "certs", "ssl", "pki"):
            for pattern in ("*.pem", "*.crt"):
                paths += sorted((Path(config.path).parent / folder).glob(pattern))
    return [path for path in paths if "key" not in path.name and not path.is_symlink() and path.is_file()]


def _with_certificate_of_node(tls: Tls, tls_blocks: Iterable[ClientTls]) -> Tls:
    """Return ``tls`` with the certificate and key of the first node that has a key; unchanged if they cannot be loaded.

    A node's certificate can serve as a client certificate, because the node uses it in that way for its routes.
    """
    block_with_key = next((block for block in tls_blocks if block.key), None)
    if block_with_key is None:
        return tls
    as_node = replace(tls, certificate=Path(block_with_key.certificate), key=Path(block_with_key.key))
    return as_node if _can_be_loaded(as_node) else tls


def _can_be_loaded(tls: Tls) -> bool:
    """Tell whether OpenSSL can load the certificates and the key."""
    try:
        tls.context()
    except InputError:
        return False
    return True


def _modified_at(path: Path | None) -> int:
    try:
        return path.stat().st_mtime_ns if path is not None else 0
    except OSError:
        return 0


@lru_cache(maxsize=8)
def _cached_context(tls: Tls, _modification_times: tuple[int, ...], *, checks_name: bool) -> ssl.SSLContext:
    """Return an SSL context with the CA certificates and the client certificate of ``tls``. Raises ``InputError``.

    It is cached, because loading the system's CA certificates takes longer than a request. ``_modification_times``
    is only a part of the cache key, so that a changed file is loaded again.
    """
    try:
        context = client_context(tls.authority, trusts_system=tls.authority is None)
    except (OSError, ValueError):
        raise InputError(f"{tls.authority} contains no CA certificate in PEM format") from None
    context.check_hostname = checks_name
    # also trust the certificates of the nodes, unless the user has given a CA file, which is then the only one
    if tls.authority is None:
        _trust_nodes(context, tls)
    if tls.certificate is not None:
        try:
            # the empty password keeps OpenSSL from prompting for that of an encrypted key
            context.load_cert_chain(tls.certificate, tls.key, password="")
        except (OSError, ValueError) as error:
            raise InputError(_why_unusable(tls.certificate, tls.key, error)) from None
    return context


def _trust_nodes(context: ssl.SSLContext, tls: Tls) -> None:
    """Make an SSL context trust the certificates of the local and remote nodes. Skip those that cannot be loaded."""
    local_files = [read_text(path, _LIMIT) for path in tls.of_nodes]
    local_contents = [file.value for file in local_files if isinstance(file, Seen)]
    for certificates in (*local_contents, *tls.of_remote_nodes):
        with suppress(OSError, ValueError):  # checks report a file that cannot be used
            context.load_verify_locations(cadata=certificates.decode("ascii", "ignore"))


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
    connection: object = None
    """the only ``Connection`` that the user may have, whichever server is asked for"""

    @property
    def account(self) -> str | None:
        """Return the public key of the user's account, if it is known before a login."""
        if self.made:
            return self.made.account
        return self.claims.account if self.claims else None

    @property
    def signs(self) -> bool:
        """Tell whether a login proves the user by a signature, which gives no secret to the server."""
        return self.creds_file is not None or self.nkey_file is not None or self.made is not None

    def __repr__(self) -> str:
        """Show only the label, never a secret."""
        return f"Credentials({self.label!r})"


def checked_tls(authority: Path | None, certificate: Path | None, key: Path | None, option: str) -> Tls:
    """Return the TLS settings for a CA file (``authority``), a client certificate and its key. Each is optional.

    Raises ``InputError`` if a file cannot be read or loaded. The message names the command-line ``option`` or the file.
    """
    given_paths = [path for path in (authority, certificate, key) if path is not None]
    for path in given_paths:
        content = read_file(path, _LIMIT)
        if isinstance(content, Missing):
            raise InputError(f"{option}: {content.why}")
        # OpenSSL opens these files itself, so the doctor cannot convert their encoding
        if encoding := wide_encoding(content.value):
            raise InputError(f"{option}: {path} is in {encoding}. Save it as UTF-8")
    tls = Tls(authority, certificate, key)
    if given_paths:
        tls.context()  # raises for a file that OpenSSL cannot load
    return tls


def _why_unusable(certificate: Path, key: Path | None, error: OSError | ValueError) -> str:
    """Return the error message for an unusable client certificate or key. It never quotes the key."""
    reason = (getattr(error, "reason", None) or "").upper()
    if "MISMATCH" in reason:
        return f"the key in {key} does not belong to the certificate in {certificate}"
    if key is None:
        return f"{certificate} does not contain a certificate and its key in PEM format. Use --tlskey FILE for the key"
    return f"cannot use {certificate} and {key} for TLS. Expected a certificate and its unencrypted key in PEM format"


def creds_file(path: Path, option: str = "--creds") -> Credentials:
    """Check that a .creds file is there, readable and holds a JWT and a seed; raise ``InputError``."""
    user = _decode_user(read_raw(path, option).decode("utf-8", "replace"))
    if isinstance(user, str):
        raise InputError(
            f"{option}: {path} is not a valid credentials file: {user}. Expected a NATS USER JWT and a USER NKEY SEED "
            "block, as from `nsc generate creds` or `cirata nats credentials`"
        )
    permissions = user.permissions or Permissions()
    return Credentials(creds_file=path, label=str(path), claims=token_of(user), permissions=permissions)


def by_account(credentials: Iterable[Credentials]) -> dict[str, Credentials]:
    """Return the first credentials with a .creds file for each account, by the public key of the account."""
    first_users: dict[str, Credentials] = {}
    for user in credentials:
        if user.creds_file is not None and user.claims is not None and user.claims.account is not None:
            first_users.setdefault(user.claims.account, user)
    return first_users


def _decode_user(text: str) -> jwt.Jwt | str:
    """Return the user claims of a .creds file, or an error message that does not quote the file."""
    try:
        user = jwt.decode(jwt.undecorated(text), "user")
    except jwt.JwtError as error:
        return f"its JWT is not valid ({error.reason.value}: {error.detail})"
    seeds = nkey.seeds_of(text, nkey.NkeyKind.USER)
    if not seeds:
        return "it contains no user seed"
    if not any(nkey.public_of_seed(seed) == user.subject for seed in seeds):
        return "its seed does not belong to its JWT"
    return user


def sign_in(credentials: Credentials) -> dict[str, Callable[..., bytes | bytearray]]:
    """Return the callbacks with which nats-py sends a user's JWT and signs the nonce; none without a JWT."""
    made = credentials.made
    if made is None:
        return {} if credentials.creds_file is None else _callbacks_for_file(credentials.creds_file, credentials.claims)
    return {
        "user_jwt_cb": lambda: bytearray(made.jwt.encode()),
        "signature_cb": lambda nonce: base64.b64encode(nkey.sign(made.seed, nonce.encode())),
    }


def _callbacks_for_file(path: Path, user: Token | None) -> dict[str, Callable[..., bytes | bytearray]]:
    """Return the login callbacks for nats-py. Each call reads the file again, so that the seed is not kept.

    The reader of nats-py loops forever on a file with unexpected text in its BEGIN lines.
    """

    def token() -> bytearray:
        return bytearray(jwt.undecorated(_read_again(path)).strip().encode())

    def signature(nonce: str) -> bytes:
        for seed in nkey.seeds_of(_read_again(path), nkey.NkeyKind.USER):
            if user is None or nkey.public_of_seed(seed) == user.subject:
                return base64.b64encode(nkey.sign(seed, nonce.encode()))
        raise OSError("the credentials file no longer contains the user's seed")

    return {"user_jwt_cb": token, "signature_cb": signature}


def _read_again(path: Path) -> str:
    """Read a validated file again. Raises ``OSError`` if it is no longer readable."""
    content = read_text(path, _LIMIT)
    if isinstance(content, Missing):
        raise OSError(content.why)
    return content.value.decode("utf-8", "replace")


def nkey_file(path: Path, option: str = "--nkey") -> Credentials:
    """Check that an nkey file is there, readable and holds the seed of a user; raise ``InputError``."""
    if not nkey.seeds_of(read_raw(path, option).decode("utf-8", "replace"), nkey.NkeyKind.USER):
        raise InputError(f"{option}: {path} contains no nkey seed. Expected the seed of a user, which begins with SU")
    return Credentials(nkey_file=path, label=str(path))


def nkey_seed(path: Path) -> str:
    """Return the seed in a validated nkey file, bare or between BEGIN and END lines. Raises ``OSError``."""
    seeds = nkey.seeds_of(_read_again(path), nkey.NkeyKind.USER)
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
    is_accessible_to_others = bool(mode & 0o077)
    can_change_mode = os.geteuid() in {0, status.st_uid}
    if not (is_accessible_to_others and can_change_mode):
        return None
    command = shell_line("chmod", "600", path_argument(str(path)))
    return f"warning: other users can read the secret in {path} (mode {mode:04o}). Run `{command}`"
