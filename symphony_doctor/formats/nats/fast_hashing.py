"""The checksum functions that need NumPy, which is optional and slow to import."""

from __future__ import annotations

import os

from symphony_doctor.formats.nats.message_block import Checksums, Scan


def load_numpy_functions() -> tuple[Checksums, Scan] | tuple[None, None]:
    """Return the functions that hash many records at once and that verify a block; ``None`` without NumPy."""
    # its threads for linear algebra would only take memory
    os.environ.setdefault("OPENBLAS_NUM_THREADS", "1")
    try:
        from symphony_doctor.formats.nats.block_scan import scan  # noqa: PLC0415 - NumPy is optional
        from symphony_doctor.formats.nats.highway_lanes import checksums  # noqa: PLC0415
    except (ImportError, RuntimeError):  # the second on a processor that NumPy was not built for
        return None, None
    return checksums, scan
