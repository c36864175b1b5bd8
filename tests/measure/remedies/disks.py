"""What the stores of all hosts contain. It counts where data is still at risk, and clients may see nothing."""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path

from symphony_doctor.lab import layout
from symphony_doctor.lab.cluster import Lab

from .contents import Contents, Name


def has_stream(lab: Lab, name: Name) -> bool:
    """Tell whether any disk has a copy of a stream."""
    return any((directory / "msgs").is_dir() for directory in _directories(lab, name))


def consumers(lab: Lab, streams: Mapping[Name, Contents]) -> set[tuple[Name, str]]:
    """Return the durable consumers of some streams that any disk has, each with its stream."""
    found = set()
    for name, stream in streams.items():
        for consumer in stream.consumers:
            if any((directory / "obs" / consumer / "meta.inf").is_file() for directory in _directories(lab, name)):
                found.add((name, consumer))
    return found


def lost(lab: Lab, streams: Mapping[Name, Contents], stored_consumers: set[tuple[Name, str]]) -> list[str]:
    """Say which streams, and which of the consumers that were stored earlier, are on no disk any more."""
    complaints = []
    for name, stream in streams.items():
        if not stream.is_mirror and not has_stream(lab, name):
            complaints.append(f"{' > '.join(name)}: on no disk")
    for name, consumer in sorted(stored_consumers - consumers(lab, streams)):
        complaints.append(f"{' > '.join(name)}: consumer {consumer} is on no disk")
    return complaints


def _directories(lab: Lab, name: Name) -> list[Path]:
    """Return the place of a stream's directory in the store of each host."""
    account_name, stream = name
    keys = {account.name: account.key for account in (lab.keys.identity.symphony, *lab.keys.users)}
    place = Path(layout.STORAGE, "jetstream", keys[account_name], "streams", stream)
    return [host / place for host in lab.root.iterdir() if host.is_dir()]
