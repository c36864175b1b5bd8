"""Whether a server starts with its nats.config: its settings together, and the files that it names."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Final, TypeAlias

from symphony_doctor.formats.certificates import pair_flaw
from symphony_doctor.formats.nats import config as nats_config
from symphony_doctor.formats.nats.config import Array, Map, Problem, Scalar, Value
from symphony_doctor.formats.nats.jwt import Jwt, JwtError, decode
from symphony_doctor.model.evidence import Missing, Seen
from symphony_doctor.sources.files.file_system import FileSystem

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


def file_problems(config: Map, locate: Locate, files: FileSystem, *, with_keys: bool) -> Iterator[Problem]:
    """Yield the problems with the files that a configuration names.

    ``with_keys`` opens private keys, to compare each with its certificate. A file that may not be read is not judged:
    the server may run as another user.
    """
    for block in nats_config.tls_blocks(config):
        several = block.get("certs", "certificates")
        for pair in (block, *(several.items if isinstance(several, Array) else ())):
            if isinstance(pair, Map):
                yield from _pair(pair, locate, files, with_keys=with_keys)
        yield from _authority(block.get("ca_file"), locate, files)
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


def _pair(block: Map, locate: Locate, files: FileSystem, *, with_keys: bool) -> Iterator[Problem]:
    found: list[bytes] = []
    for name in ("cert_file", "key_file"):
        value = block.get(name)
        path = _path(value, locate)
        if path is None or value is None:
            return
        if _is_absent(path, files):
            yield Problem(value.position, f"{name}: {path} does not exist")
            return
        if name == "key_file" and not with_keys:
            return
        content = files.read_file(path, _LIMIT)
        if isinstance(content, Missing):
            return
        found.append(content.value)
    flaw = pair_flaw(*found)
    key = block.get("key_file")
    if flaw is not None and key is not None:
        yield Problem(key.position, f"tls: {flaw}")


def _authority(value: Value | None, locate: Locate, files: FileSystem) -> Iterator[Problem]:
    path = _path(value, locate)
    if path is None or value is None:
        return
    if _is_absent(path, files):
        yield Problem(value.position, f"ca_file: {path} does not exist")
        return
    found = files.read_file(path, _LIMIT)
    if isinstance(found, Seen) and b"-----BEGIN CERTIFICATE-----" not in found.value:
        yield Problem(value.position, f"ca_file: {path} contains no certificate")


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
