"""Whether a server starts with its nats.config: its settings together, and the files that it names."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Final, TypeAlias

from msgspec.structs import replace

from symphony_doctor.formats.certificates import pair_flaw
from symphony_doctor.formats.nats import config as nats_config
from symphony_doctor.formats.nats.config import Array, Map, Problem, Scalar, Value
from symphony_doctor.formats.nats.jwt import Jwt, JwtError, decode, is_post_quantum
from symphony_doctor.formats.tls_files import RawFile, has_certificate, named_files, parse_tls_files
from symphony_doctor.model.evidence import Seen
from symphony_doctor.model.tls_files import CERTIFICATE, FILE_SETTINGS, KEY, Condition, TlsFiles
from symphony_doctor.sources.files.file_system import FileSystem
from symphony_doctor.sources.node.ownership import cannot_read

_MAX_FILE_BYTES: Final = 1024 * 1024
"""Size limit of a certificate, key or JWT file, in bytes."""

_JWT_START: Final = "eyJ"

Locate: TypeAlias = Callable[[str], Path | None]
"""Translates a path in the configuration to the path that the doctor reads; ``None`` if that is unknown."""


def operators_of(config: Map, read_file: Callable[[str], bytes | None]) -> tuple[Jwt, ...] | None:
    """Return the operator JWTs of a configuration, each of which is written there or in a file that it names.

    Return ``None`` if one of them cannot be read, or if there is none and an unread include may have one.
    """
    setting = config.get(*nats_config.OPERATOR)
    values = _values_of(setting) if setting is not None else ()
    operators: list[Jwt] = []
    for value in values:
        operator = _read_operator(value, read_file)
        if operator is None:
            return None
        operators.append(operator)
    if not operators and config.unread is not None:
        return None
    return tuple(operators)


def _read_operator(value: Value, read_file: Callable[[str], bytes | None]) -> Jwt | None:
    """Decode a value of the ``operator`` setting: a JWT, or the path of a file with one. ``None`` if that fails."""
    written = value.value if isinstance(value, Scalar) else None
    if not isinstance(written, str):
        return None
    text = written if written.startswith(_JWT_START) else read_file(written)
    try:
        return decode(text or "")
    except JwtError:
        return None


def _values_of(setting: Value) -> Sequence[Value]:
    """Return the items of an array, or else the single value."""
    return setting.items if isinstance(setting, Array) else (setting,)


def file_problems(config: Map, locate: Locate, files: FileSystem, user: int | None = None) -> Iterator[Problem]:
    """Yield the problems with the files that a configuration names.

    ``user`` runs the server. The content of a file that the doctor may not read is not judged.
    """
    for block in nats_config.tls_blocks(config):
        certificates = block.get("certs", "certificates")
        further_pairs = certificates.items if isinstance(certificates, Array) else ()
        for pair in (block, *further_pairs):
            if isinstance(pair, Map):
                yield from _tls_problems(pair, locate, files, user)
    yield from _output_file_problems(config, locate, files)
    yield from _operator_problems(config.get(*nats_config.OPERATOR), locate, files)
    yield from _data_directory_problems(config, locate, files)


def _output_file_problems(config: Map, locate: Locate, files: FileSystem) -> Iterator[Problem]:
    """Yield a problem for the log file and the PID file if the directory in which it is created does not exist."""
    settings = {"log_file": config.get("log_file", "logfile"), "pid_file": config.get("pid_file", "pidfile")}
    for name, value in settings.items():
        path = _locate_value(value, locate)
        # a unit makes its directory in /run at each start, and systemd removes it at each stop
        if path is None or value is None or path.is_relative_to("/run") or path.is_relative_to("/var/run"):
            continue
        if _is_absent(path.parent, files):
            yield Problem(value.position, f"{name}: the directory {path.parent} does not exist")


def _data_directory_problems(config: Map, locate: Locate, files: FileSystem) -> Iterator[Problem]:
    """Yield a problem for the store_dir and the resolver's directory if it exists and is not a directory."""
    jetstream = config.get("jetstream")
    resolver = config.get("resolver", "account_resolver", "accounts_resolver")
    store_dir = jetstream.get("store_dir", "storedir", "store") if isinstance(jetstream, Map) else None
    resolver_dir = resolver.get("dir", fold_case=False) if isinstance(resolver, Map) else None
    settings = {"store_dir": store_dir or config.get("store_dir", "storedir"), "resolver dir": resolver_dir}
    for name, value in settings.items():
        path = _locate_value(value, locate)
        if path is not None and value is not None and files.kind(path) in {"file", "other"}:
            yield Problem(value.position, f"{name}: {path} is not a directory")


def _operator_problems(operators: Value | None, locate: Locate, files: FileSystem) -> Iterator[Problem]:
    """Yield a problem for each operator file that does not exist or has no valid operator JWT."""
    if operators is None:
        return
    for value in _values_of(operators):
        is_path = isinstance(value, Scalar) and not str(value.value).startswith(_JWT_START)
        path = _locate_value(value, locate) if is_path else None
        if path is None:
            continue
        if _is_absent(path, files):
            yield Problem(value.position, f"operator: {path} does not exist")
        content = files.read_file(path, _MAX_FILE_BYTES)
        if isinstance(content, Seen) and not _is_operator(content.value):
            yield Problem(value.position, f"operator: {path} does not contain the JWT of an operator")


def _is_operator(text: bytes) -> bool:
    try:
        return decode(text, kind="operator").signature_valid
    except JwtError:
        return is_post_quantum(text)


def is_of_another_machine(config: Map, files: FileSystem) -> bool:
    """Tell whether a file looks like a copy: it names several absolute paths, and none of them is here.

    A single one is taken for a mistake.
    """
    paths = set(_absolute_paths(config))
    return len(paths) > 1 and not any(map(files.exists, paths))


def _absolute_paths(config: Map) -> Iterator[str]:
    """Yield the absolute paths of the files and directories that a configuration names, in any of its blocks."""
    for entry in config.entries:
        for value in _values_of(entry.value):
            if isinstance(value, Map):
                yield from _absolute_paths(value)
            elif isinstance(value, Scalar) and str(value.value).startswith("/") and entry.key.lower() in _PATH_SETTINGS:
                yield str(value.value)


_PATH_SETTINGS: Final = frozenset(
    {
        "cert_file", "key_file", "ca_file", "log_file", "logfile", "pid_file", "pidfile", "store_dir", "storedir",
        "store", "dir", "operator",
    }
)  # fmt: skip


def read_tls_files(config: Map, locate: Locate, files: FileSystem, user: int | None) -> TlsFiles | None:
    """Read the certificate, key and CA files of the client port, and note when the public ones were last written.

    Return ``None`` without TLS, or if one of the files cannot be located. ``user`` runs the server, and must be able to
    read them.
    """
    raw_files = {}
    for setting, written in named_files(config).items():
        path = locate(written)
        if path is None:
            return None
        raw_files[setting] = _read_tls_file(setting, path, files, user)
    if not raw_files:
        return None
    # the key is left out: the time of a mounted file is known only by fetching it, and a key must stay on its host
    write_times = [files.written_at(Path(file.path)) for setting, file in raw_files.items() if setting != KEY]
    last_write = max(filter(None, write_times), default=None)
    return replace(parse_tls_files(config, raw_files), user=user, written_at=last_write)


def _read_tls_file(setting: str, path: Path, files: FileSystem, user: int | None) -> RawFile:
    """Read a certificate or a key, and note whether ``user``, who runs the server, is denied access to it.

    If the doctor cannot read the file, a ``Condition`` takes the place of its content.
    """
    entry = files.entry(files.resolve(path)) if user else None
    is_denied = entry is not None and cannot_read(user, entry.user, entry.mode)
    if setting == KEY:
        content = files.read_key(path, _MAX_FILE_BYTES)
    else:
        # of a certificate with the wrong owner, the repair must know whether it is intact
        result = (files.own_rights if is_denied else files).read_file(path, _MAX_FILE_BYTES)
        content = result.value if isinstance(result, Seen) else None
    if content is None:
        condition = Condition.ABSENT if _is_absent(path, files) else Condition.UNKNOWN
        return RawFile(str(path), condition, is_denied)
    return RawFile(str(path), content, is_denied)


def _tls_problems(block: Map, locate: Locate, files: FileSystem, user: int | None) -> Iterator[Problem]:
    """Yield the problems with the files of one TLS block: absent, unreadable, without a certificate, or mismatched.

    The certificate is read before the key, so that the key can be compared with it.
    """
    certificate = None
    for setting in FILE_SETTINGS:
        value = block.get(setting)
        path = _locate_value(value, locate)
        if path is None or value is None:
            continue  # the block does not name this file, or its location is unknown
        file = _read_tls_file(setting, path, files, user)
        if problem := _why_file_is_unusable(setting, path, file):
            yield Problem(value.position, f"{setting}: {problem}")
        elif isinstance(file.content, Condition):
            continue  # the doctor cannot read the file, but the server may
        elif setting == CERTIFICATE:
            certificate = file.content
        elif setting == KEY and certificate and (flaw := pair_flaw(certificate, file.content)):
            yield Problem(value.position, f"tls: {flaw}")


def _why_file_is_unusable(setting: str, path: Path, file: RawFile) -> str:
    """Return why a server cannot load the certificate, key or CA file at ``path``; empty if no reason is known."""
    if file.content is Condition.ABSENT:
        return f"{path} does not exist"
    if file.is_denied:
        return f"the user that runs Symphony cannot read {path}"
    if isinstance(file.content, Condition):
        return ""  # the content is unknown
    if setting != KEY and not has_certificate(file.content):
        return f"{path} contains no certificate"
    return ""


def _locate_value(value: Value | None, locate: Locate) -> Path | None:
    """Return where the doctor finds the file that a setting names; ``None`` if it names none, or that is unknown."""
    text = value.value if isinstance(value, Scalar) else None
    return locate(text) if isinstance(text, str) and text else None


def _is_absent(path: Path, files: FileSystem) -> bool:
    """Tell whether nothing is at a path, and not only hidden from this user."""
    if files.exists(path):
        return False
    parent = path.parent
    listing = files.own_rights.list_directory(parent, 1_000_000)
    if isinstance(listing, Seen):
        return True
    return listing.is_absence and (parent == path or _is_absent(parent, files))
