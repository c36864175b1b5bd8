"""The doctor's own entries in a store_dir, beside jetstream/: restore points, and the marker of an unfinished copy.

They are on the node, so every later command finds them, from any machine. A server ignores them.
"""

from __future__ import annotations

from typing import Final

from msgspec import Struct

UNFINISHED_COPY: Final = "unfinished-copy"
"""The file that marks a node which waits for its copy of a store, and must not start."""

POINT_PREFIX: Final = "restore-point-"
"""The start of the name of a restore point. It has the layout of a store: ``ACCOUNT/streams/NAME``."""

PARTIAL_SUFFIX: Final = ".part"
"""The end of the name of a copy that is not complete."""

COMPARED_SUFFIX: Final = ".compared"
"""The end of the name of a restore point that has only the streams of which the server has deleted data."""

SECOND_COPIES: Final = "second-copies"
"""The start of the name of a directory with streams that only their owners can merge. It has the layout of a store."""


class KeptStream(Struct, frozen=True):
    """A stream in a restore point. With ``is_lost``, the server has deleted the stream, messages or a consumer."""

    account: str
    name: str
    is_lost: bool = False

    @property
    def directory(self) -> str:
        """Return the path of the stream in a restore point or a store."""
        return f"{self.account}/streams/{self.name}"


class RestorePoint(Struct, frozen=True):
    """The stream directories that the doctor has kept before a risky start. ``streams`` is ``None`` if unreadable."""

    path: str
    streams: tuple[KeptStream, ...] | None

    @property
    def is_compared(self) -> bool:
        """Tell whether the doctor has compared it with the store, after the server's deletion of unknown streams."""
        return self.path.endswith(COMPARED_SUFFIX)


def marker_file_name(restore_point: str) -> str:
    """Return the name of the empty marker file for a restore point with this path.

    The live directory of each stream in the restore point has this file until the two are compared. A server can
    delete a stream and create it again at once. The absence of the file shows that, even in an encrypted store.
    """
    _, _, name = restore_point.rpartition("/")
    return f".{name.removesuffix(COMPARED_SUFFIX)}"
