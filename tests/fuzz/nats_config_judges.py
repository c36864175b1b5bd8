"""What the server and the doctor say of one configuration, and whether they mean the same."""

from __future__ import annotations

import hashlib
import json
import math
import os
import re
import subprocess
from collections.abc import Mapping
from dataclasses import dataclass
from datetime import datetime
from decimal import Decimal
from pathlib import Path
from typing import Final

from symphony_doctor.formats.nats import config as nats_config
from symphony_doctor.formats.position import FormatError

from .nats_config_texts import MAIN, Case

_SYNTAX: Final = re.compile(
    r"Parse error on line \d+|config is invalid \(|variable reference for '|error parsing include file '"
    r"|integer '.*' is out of the range|expected integer, but got|float '.*' is out of the range"
    r"|expected float, but got|expected Zulu formatted DateTime|expected boolean value, but got"
    r"|panic: |fatal error: ",
    re.DOTALL,
)
"""How the server begins to say that it could not read a file; what it says of options is none of these."""
_DIGEST: Final = re.compile(r"is valid \(sha256:([0-9a-f]{64})\)")
_PATIENCE: Final = 60


@dataclass(frozen=True, slots=True)
class Verdict:
    """``refusal`` is None where the file parses; ``digest`` is of all its values, where the judge tells it."""

    refusal: str | None
    digest: str | None = None


def lay_out(case: Case, folder: Path) -> None:
    """Write the files of a case into a folder."""
    for name, data in (*case.included.items(), (MAIN, case.main)):
        path = folder / name
        path.parent.mkdir(exist_ok=True)
        path.write_bytes(data)


def server_verdict(server: Path, case: Case, folder: Path) -> Verdict:
    """Ask ``nats-server -t`` of the files laid out in a folder."""
    done = subprocess.run(
        [server, "-t", "-c", MAIN],
        cwd=folder,
        env={"PATH": os.defpath, "HOME": str(folder), **case.environment},
        capture_output=True,
        check=False,
        timeout=_PATIENCE,
    )
    said = done.stderr.decode("utf-8", "replace").removeprefix(f"{server.name}: ")
    digest = _DIGEST.search(said)
    return Verdict(said.strip()[:300] if _SYNTAX.match(said) else None, digest[1] if digest else None)


def doctor_verdict(case: Case, folder: Path) -> Verdict:
    """Read the same files with the doctor's reader."""

    def read_include(path: str) -> bytes:
        return (folder / path).read_bytes()

    environment = {"PATH": os.defpath, "HOME": str(folder), **case.environment}
    try:
        read = nats_config.parse(case.main, MAIN, read_include=read_include, environment=environment)
    except FormatError as error:
        return Verdict(str(error))
    return Verdict(None, digest(read))


KNOWN: Final = {
    "a key without a value before '}'": re.compile(r"expected a value, found '}'"),
    "a size with a unit that there is not": re.compile(r"expected a 64-bit integer"),
    "a file that breaks off behind an opening quote": re.compile(
        r"expected the closing quote, found the end of the file|expected a key, or the end of its quotes"
    ),
    "a date of the year 0": re.compile(r"expected a valid date"),
    "a zero byte": re.compile(r"a zero byte: this is binary data"),
}
"""What the doctor refuses and the server takes, on purpose: docs/limits.md has the reasons."""


def known_difference(server: Verdict, doctor: Verdict) -> str | None:
    """Name the difference where it is one of those that are meant."""
    if server.refusal is not None or doctor.refusal is None:
        return None
    return next((name for name, pattern in KNOWN.items() if pattern.search(doctor.refusal)), None)


def agree(server: Verdict, doctor: Verdict) -> bool:
    """Tell whether both accept or both refuse, and the values are the same where the server tells their digest."""
    if (server.refusal is None) is not (doctor.refusal is None):
        return False
    return server.digest is None or server.digest == doctor.digest


def digest(read: nats_config.Map) -> str:
    """Return the server's own digest of a configuration: SHA-256 of its values as Go writes them in JSON."""
    return hashlib.sha256(f"{_json(read)}\n".encode()).hexdigest()


def _json(value: nats_config.Value) -> str:
    if isinstance(value, nats_config.Map):
        last: Mapping[str, nats_config.Value] = {entry.key: entry.value for entry in value.entries}
        pairs = sorted(last.items(), key=lambda pair: pair[0].encode())
        return "{" + ",".join(f"{_text(key)}:{_json(inner)}" for key, inner in pairs) + "}"
    if isinstance(value, nats_config.Array):
        return "[" + ",".join(map(_json, value.items)) + "]"
    assert isinstance(value, nats_config.Scalar)
    atom = value.value
    if isinstance(atom, datetime):
        return _text(f"{atom.year:04}-{atom:%m-%dT%H:%M:%SZ}")
    if isinstance(atom, float):
        return _float(atom)
    return _text(atom) if isinstance(atom, str) else json.dumps(atom)


def _text(text: str) -> str:
    written = json.dumps(text, ensure_ascii=False)
    for character in "<>&\u2028\u2029":
        written = written.replace(character, f"\\u{ord(character):04x}")
    return written


def _float(value: float) -> str:
    """Write a float as Go and JavaScript do: digits as few as are exact, an exponent outside 1e-6 to 1e21."""
    if value and math.isfinite(value) and not 1e-6 <= abs(value) < 1e21:
        mantissa, _, exponent = repr(value).partition("e")
        return f"{mantissa}e{exponent[0]}{exponent[1:].lstrip('0')}"
    return format(Decimal(repr(value)), "f").removesuffix(".0")
