"""Permissions of a file with secrets on the host of a node."""

from __future__ import annotations

from msgspec import Struct


class FileAccess(Struct, frozen=True):
    """A file by its path without links. Users are numbers."""

    path: str
    mode: int
    owner: int
    is_public: bool
    """every user of the host can read the file, and can enter all directories above it"""
    server_user: int | None = None
    """the owner of the node's JetStream store; only known for a public file"""
