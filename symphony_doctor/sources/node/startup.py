"""Whether a server starts with its nats.config: its settings together, and the files that it names."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Final, TypeAlias

from msgspec.structs import replace

from symphony_doctor.formats.certificates import pair_flaw
from symphony_doctor.formats.nats import config as nats_config
from symphony_doctor.formats.nats.config import Array, Map, Problem, Scalar, Value
from symphony_doctor.formats.nats.jwt import Jwt, JwtError, decode
from symphony_doctor.formats.tls_files import RawFile, has_certificate, named_files, parse_tls_files
from symphony_doctor.model.evidence import Seen
from symphony_doctor.model.tls_files import CERTIFICATE, FILE_SETTINGS, KEY, Condition, TlsFiles
from symphony_doctor.sources.files.file_system import FileSystem
from symphony_doctor.sources.node.ownership import cannot_read

_LIMIT: Final = 1024 * 1024
"""Size limit of a certificate, key or JWT file, in bytes."""

Locate: TypeAlias = Callable[[str], Path | None]
"""Translates a path in the configuration to the path that the doctor reads; ``None`` if that is unknown."""


def operators_of(config: Map, read_file: Callable[[str], bytes | None]) -> tuple[Jwt, ...] | None:
    """Return the operator JWTs that a configuration names; ``None`` where one of them is unknown."""
    value = config.get(*nats_config.OPERATOR)
    found: list[Jwt] = []
    for item in value.items if isinstance(value, Array) else () if value is None else (value,):
        written = item.value if isinstance(item, Scalar) else None
        if not isinstance(written, str):
            return None
        text = written if written.startswith("eyJ") else read_file(written)
        try:
            found.append(decode(text or ""))
        except JwtError:
            return None
    return tuple(found) if config.unread is None or found else None


def file_problems(config: Map, locate: Locate, files: FileSystem, user: int | None = None) -> Iterator[Problem]:
    """Yield the problems with the files that a configuration names.

    ``user`` runs the server. The content of a file that the doctor may not read is not judged.
    """
    for block in nats_config.tls_blocks(config):
        several = block.get("certs", "certificates")
        for pair in (block, *(several.items if isinstance(several, Array) else ())):
            if isinstance(pair, Map):
                yield from _tls_problems(pair, locate, files, user)
    for name, value in (
        ("log_file", config.get("log_file", "logfile")),
        ("pid_file", config.get("pid_file", "pidfile")),
    ):
        path = _path(value, locate)
        if path is not None and value is not None and _is_absent(path.parent, files):
            yield Problem(value.position, f"{name}: the directory {path.parent} does not exist")
    yield from _operators(config.get(*nats_config.OPERATOR), locate, files)
    jetstream = config.get("jetstream")
    resolver = config.get("resolver", "account_resolver", "accounts_resolver")
    store = jetstream.get("store_dir", "storedir", "store") if isinstance(jetstream, Map) else None
    directory = resolver.get("dir", fold_case=False) if isinstance(resolver, Map) else None
    for name, value in (("store_dir", store or config.get("store_dir", "storedir")), ("resolver dir", directory)):
        path = _path(value, locate)
        if path is not None and value is not None and files.kind(path) in {"file", "other"}:
            yield Problem(value.position, f"{name}: {path} is not a directory")


def _operators(operators: Value | None, locate: Locate, files: FileSystem) -> Iterator[Problem]:
    for value in operators.items if isinstance(operators, Array) else (operators,):
        is_path = isinstance(value, Scalar) and not str(value.value).startswith("eyJ")
        path = _path(value, locate) if is_path else None
        if path is not None and value is not None and _is_absent(path, files):
            yield Problem(value.position, f"operator: {path} does not exist")
        found = files.read_file(path, _LIMIT) if path is not None else None
        if isinstance(found, Seen) and value is not None and not _is_operator(found.value):
            yield Problem(value.position, f"operator: {path} does not contain the JWT of an operator")


def _is_operator(text: bytes) -> bool:
    try:
        return decode(text, kind="operator").signature_valid
    except JwtError:
        return False


def is_of_another_machine(config: Map, files: FileSystem) -> bool:
    """Tell whether a file looks like a copy: it names several absolute paths, and none of them is here.

    A single one is taken for a mistake.
    """
    named = set(_absolute(config))
    return len(named) > 1 and not any(map(files.exists, named))


def _absolute(config: Map) -> Iterator[str]:
    for entry in config.entries:
        values = entry.value.items if isinstance(entry.value, Array) else (entry.value,)
        for value in values:
            if isinstance(value, Map):
                yield from _absolute(value)
            elif isinstance(value, Scalar) and str(value.value).startswith("/") and entry.key.lower() in _PATHS:
                yield str(value.value)


_PATHS: Final = frozenset(
    {
        "cert_file", "key_file", "ca_file", "log_file", "logfile", "pid_file", "pidfile", "store_dir", "storedir",
        "store", "dir", "operator",
    }
)  # fmt: skip


def read_tls_files(config: Map, locate: Locate, files: FileSystem, user: int | None) -> TlsFiles | None:
    """Read the files of the client port; ``None`` without TLS, or if one of them cannot be located."""
    found = {}
    for setting, written in named_files(config).items():
        path = locate(written)
        if path is None:
            return None
        found[setting] = _read_tls_file(setting, path, files, user)
    if not found:
        return None
    # the time of a mounted file needs its content, and a private key stays where it is
    times = [files.written_at(Path(file.path)) for setting, file in found.items() if setting != KEY]
    return replace(parse_tls_files(config, found), user=user, written_at=max(filter(None, times), default=None))


def _read_tls_file(setting: str, path: Path, files: FileSystem, user: int | None) -> RawFile:
    entry = files.entry(files.resolve(path)) if user else None
    is_denied = entry is not None and cannot_read(user, entry.user, entry.mode)
    if setting == KEY:
        content = files.read_key(path, _LIMIT)
    else:
        found = files.read_file(path, _LIMIT)
        content = found.value if isinstance(found, Seen) else None
    if content is None:
        return RawFile(str(path), Condition.ABSENT if _is_absent(path, files) else Condition.UNKNOWN, is_denied)
    return RawFile(str(path), content, is_denied)


def _tls_problems(block: Map, locate: Locate, files: FileSystem, user: int | None) -> Iterator[Problem]:
    certificate = None
    for setting in FILE_SETTINGS:
        value = block.get(setting)
        path = _path(value, locate)
        if path is None or value is None:
            continue
        file = _read_tls_file(setting, path, files, user)
        if file.content is Condition.ABSENT:
            yield Problem(value.position, f"{setting}: {path} does not exist")
        elif file.is_denied:
            yield Problem(value.position, f"{setting}: the user that runs Symphony cannot read {path}")
        elif isinstance(file.content, Condition):
            continue
        elif setting != KEY and not has_certificate(file.content):
            yield Problem(value.position, f"{setting}: {path} contains no certificate")
        elif setting == CERTIFICATE:
            certificate = file.content
        elif setting == KEY and certificate and (flaw := pair_flaw(certificate, file.content)):
            yield Problem(value.position, f"tls: {flaw}")


def _path(value: Value | None, locate: Locate) -> Path | None:
    text = value.value if isinstance(value, Scalar) else None
    return locate(text) if isinstance(text, str) and text else None


def _is_absent(path: Path, files: FileSystem) -> bool:
    """Tell whether nothing is at a path, and not only hidden from this user."""
    if files.exists(path):
        return False
    parent = path.parent
    found = files.list_directory(parent, 1_000_000)
    return isinstance(found, Seen) or (found.is_absence and (parent == path or _is_absent(parent, files)))
