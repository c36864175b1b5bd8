"""Support bundles as a source: read their observations, and merge several bundles into one snapshot."""

from __future__ import annotations

import stat
from collections import Counter
from collections.abc import Callable, Iterable, Mapping
from functools import partial
from pathlib import Path
from typing import Final, TypeVar

from msgspec import Struct
from msgspec.structs import replace

from symphony_doctor.common.errors import InputError
from symphony_doctor.model.cluster import BUNDLE_SEPARATOR
from symphony_doctor.model.command import doctor_command
from symphony_doctor.model.evidence import Seen
from symphony_doctor.sources.archive import Visit, open_bundle, read_small_file
from symphony_doctor.sources.bundles.collection import COLLECTION, MAX_BYTES, Collection, read_collection
from symphony_doctor.sources.bundles.manifest import SNAPSHOT, BundleError, Manifest, check_time, read_json
from symphony_doctor.sources.files.reading import read_failure
from symphony_doctor.sources.observation import NodeFiles, Observation, PortProbe, ServerAnswers, Snapshot, UiAnswers

_Observed = TypeVar("_Observed", bound=Observation)


class Bundle(Struct, frozen=True):
    """A loaded bundle: its path, its manifest and its evidence."""

    path: Path
    manifest: Manifest
    snapshot: Snapshot


class BundleOrigin(Struct, frozen=True):
    """The machine on which the bundle at ``path`` was collected, and the call that did it."""

    path: Path
    host: str
    collection: Collection


def read_origin(path: Path) -> BundleOrigin:
    """Read where a bundle comes from, without its evidence. Raises ``InputError``."""
    try:
        manifest, content = read_small_file(path, COLLECTION, MAX_BYTES)
    except BundleError as error:
        raise InputError(f"cannot read the bundle {path}: {error}") from None
    return BundleOrigin(path, manifest.host, read_collection(content, manifest))


def read_bundle(path: Path, visit: Visit | None = None) -> Bundle:
    """Read one bundle. Raises ``InputError``, which names the file and the problem.

    ``visit`` receives every file except the manifest.
    """
    try:
        status = path.stat()
    except (OSError, ValueError) as error:
        raise InputError(f"{read_failure(error, str(path), 'a file').why}") from None
    if not stat.S_ISREG(status.st_mode):
        raise InputError(f"{path} is not a file. Expected a bundle from {doctor_command('bundle collect')}")
    try:
        manifest, snapshot = open_bundle(path, partial(_decode_snapshot, status.st_size), visit)
    except BundleError as error:
        raise InputError(f"cannot read the bundle {path}: {error}") from None
    # secrets are stored as fingerprints, which can be compared only if they were made with the same key
    observations = tuple(
        _with_fingerprint_key(observation, manifest.fingerprints) for observation in snapshot.observations
    )
    return Bundle(path, manifest, replace(snapshot, observations=observations))


_MAX_COUNTS: Final[Mapping[str, tuple[int, int]]] = {
    "NodeFiles": (30, 1_000_000),
    "ServerAnswers": (60, 1_000_000),
    "UiAnswers": (60, 1_000_000),
    "RouteProbe": (1_000, 10_000),
    "PortProbe": (500, 10_000),
    "ClientPath": (500, 10_000),
    "LoadBalancerFile": (30, 1_000_000),
    "GivenLog": (60, 1_000_000),
    "Route": (1_000, 2_000),
    "Setting": (12_000, 40),
    "AccountFile": (5_000, 40),
    "StreamDirectory": (120_000, 10),
    "StreamState": (10_000, 30),
}
"""Limits on the number of values of each type: a base count, and the bytes of bundle required per further value.

In real bundles, each value takes at least twice as many bytes, and a cluster has about five nodes. Checks compare the
values with each other. Without limits, a file of a few kilobytes could make them compare thousands of nodes.
"""


def _decode_snapshot(size: int, read: Callable[[int], bytes], schema: int) -> Snapshot:
    """Decode the snapshot of a bundle, within the limits for a bundle of ``size`` bytes. Raises ``BundleError``."""
    limits = {kind: base + size // bytes_per_value for kind, (base, bytes_per_value) in _MAX_COUNTS.items()}
    snapshot: Snapshot = read_json(Snapshot, read, SNAPSHOT, schema, limits)
    check_time(snapshot.observed_at)
    if snapshot.earlier is not None:
        check_time(snapshot.earlier.observed_at)
    return snapshot


def merge_bundles(bundles: Iterable[Bundle]) -> Snapshot:
    """Join the evidence of several bundles, as if one run had made it. Raises ``InputError``.

    ``network`` is set if any bundle queried the network. ``credentials`` is set if any bundle did so with credentials,
    because such a query reaches every server. The earlier sample comes from the newest bundle.

    A bundle is a file with the recorded evidence of a run. Its earlier sample is the first of two readings, which
    checks compare with the second.
    """
    bundles = tuple(bundles)
    _refuse_duplicate_nodes(bundles)
    snapshots = [bundle.snapshot for bundle in bundles]
    # nodes on different hosts often have the same directory, but the directory must identify a node
    shared = _shared_directories(snapshots)
    observations: list[Observation] = []
    for bundle in bundles:
        observations += _with_unique_directories(bundle.snapshot.observations, bundle.path, shared)

    newest = max(bundles, key=lambda bundle: bundle.snapshot.observed_at)
    earlier = newest.snapshot.earlier
    if earlier is not None:
        earlier = replace(earlier, observations=_with_unique_directories(earlier.observations, newest.path, shared))
    return Snapshot(
        observed_at=newest.snapshot.observed_at,
        network=any(snapshot.network for snapshot in snapshots),
        credentials=any(map(_has_queried_with_credentials, snapshots)),
        files=any(snapshot.files for snapshot in snapshots),
        observations=tuple(observations),
        earlier=earlier,
    )


def _has_queried_with_credentials(snapshot: Snapshot) -> bool:
    """Tell whether a run had credentials and used the network, so that its queries reached every server."""
    return snapshot.network and snapshot.credentials


def _with_unique_directories(observations: Iterable[_Observed], path: Path, shared: set[str]) -> tuple[_Observed, ...]:
    """Return the observations of the bundle at ``path``, with that path before each of the ``shared`` directories."""
    return tuple(_with_unique_directory(observation, path, shared) for observation in observations)


def _shared_directories(snapshots: Iterable[Snapshot]) -> set[str]:
    """Return the node directories that occur more than once in some snapshots."""
    counts = Counter[str]()
    for snapshot in snapshots:
        counts.update(files.directory for files in snapshot.observations if isinstance(files, NodeFiles))
    return {directory for directory, count in counts.items() if count > 1}


def _refuse_duplicate_nodes(bundles: tuple[Bundle, ...]) -> None:
    """Raise ``InputError`` if two bundles contain the same directory of the same host."""
    bundle_by_place: dict[tuple[str, str], Path] = {}
    for bundle in bundles:
        for directory in bundle.manifest.directories:
            place = (bundle.manifest.host, directory)
            if place in bundle_by_place:
                raise InputError(
                    f"--bundle: {bundle_by_place[place]} and {bundle.path} are both from {directory} on "
                    f"{bundle.manifest.host}. Use only the newer one"
                )
            bundle_by_place[place] = bundle.path


def _with_unique_directory(observation: _Observed, path: Path, shared: set[str]) -> _Observed:
    """Prefix an observation's directory with its bundle's ``path``, if it is among the ``shared`` directories.

    A directory identifies a node, so equal directories in two bundles must be told apart.
    """
    if not isinstance(observation, NodeFiles | ServerAnswers | UiAnswers | PortProbe):
        return observation
    if observation.directory not in shared:
        return observation
    return replace(observation, directory=f"{path}{BUNDLE_SEPARATOR}{observation.directory}")


def _with_fingerprint_key(observation: Observation, key: str) -> Observation:
    """Record in a node's configurations which key was used for the fingerprints of their secrets."""
    if not isinstance(observation, NodeFiles):
        return observation
    for name in ("symphony_config", "nats_config"):
        if isinstance(config := getattr(observation, name), Seen):
            observation = replace(observation, **{name: replace(config, value=replace(config.value, fingerprints=key))})
    return observation
