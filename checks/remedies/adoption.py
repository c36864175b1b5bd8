"""The remedy for streams that the meta group does not know. It is only safe with a comparison, so it is not printed."""

from __future__ import annotations

from symphony_doctor.api import Doctor, Remedy, Risk, StreamKey, plural

from ..common.wording import listing, verb


def adopt(names: tuple[str, ...], streams: tuple[StreamKey, ...]) -> Remedy:
    """Return the remedy with which `fix` keeps the streams of the nodes ``names``, and restores them."""
    return Remedy(
        f"Save {plural(len(streams), 'stream')} of {listing(names)} in a restore point, start the cluster, and restore "
        f"{verb(len(streams), 'it', 'them')} with the consumers",
        (Doctor("fix", ("--select", "DL001,DL009", "--restart", "--system-key", "--temporary-keys")),),
        Risk.DISRUPTIVE,
        action="stream.adopt",
        # the same command continues after an interruption
        brings=("DL009",),
    )
