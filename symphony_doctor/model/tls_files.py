"""The certificate, the key and the CA file that the tls block of a node names."""

from __future__ import annotations

from enum import StrEnum
from typing import Final

from msgspec import Struct

from symphony_doctor.model.certificate import Certificate, RouteTrust

CERTIFICATE: Final = "cert_file"
KEY: Final = "key_file"
AUTHORITY: Final = "ca_file"
FILE_SETTINGS: Final = (CERTIFICATE, KEY, AUTHORITY)


class Condition(StrEnum):
    """The condition of a file's content."""

    INTACT = "intact"
    ABSENT = "absent"
    DAMAGED = "damaged"
    UNKNOWN = "unknown"


class TlsFile(Struct, frozen=True):
    """A file by its full path. With ``is_denied``, the user of the server cannot read it."""

    path: str
    condition: Condition
    is_denied: bool = False

    @property
    def is_lost(self) -> bool:
        """Tell whether the file is known to be absent or damaged."""
        return self.condition in {Condition.ABSENT, Condition.DAMAGED}


class TlsFiles(Struct, frozen=True):
    """The files of the client port, without any secret."""

    certificate: TlsFile
    key: TlsFile
    authority: TlsFile | None
    content: Certificate | None
    trust: RouteTrust
    """it has no signers, or accepts none, if that file is not intact"""
    is_mismatched: bool
    """the key belongs to another certificate"""
    is_for_routes: bool
    """peers verify these files, because the cluster block has no tls block"""
    user: int | None = None
    """the user that runs the server, if the diagnosis knows it"""
    written_at: float | None = None
    """when the certificate or the CA file was last written, by the clock of its host; ``None`` if unknown"""

    @property
    def by_setting(self) -> dict[str, TlsFile]:
        """Return the files by the settings that name them."""
        files = {CERTIFICATE: self.certificate, KEY: self.key}
        return files if self.authority is None else {**files, AUTHORITY: self.authority}


class TlsNode(Struct, frozen=True):
    """A node with its TLS files. ``host`` is its host in the routes of the others; empty if unknown."""

    name: str
    host: str
    files: TlsFiles
