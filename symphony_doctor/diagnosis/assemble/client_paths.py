"""The paths that clients take, from the connections of one run or of several bundles."""

from __future__ import annotations

from collections.abc import Iterable
from itertools import chain

from symphony_doctor.diagnosis.assemble.scope import RunScope
from symphony_doctor.model.client_path import ClientPath
from symphony_doctor.model.evidence import Evidence, Reason, Seen
from symphony_doctor.sources.observation import WalkedPaths


def client_paths(walked: Iterable[WalkedPaths], scope: RunScope) -> Evidence[tuple[ClientPath, ...]]:
    """Return one result for each path that clients take, or the reason why no path was tested.

    If several machines have tested a path, one that could connect counts, and of those one that saw a failure.
    """
    results = [observation.paths for observation in walked]
    if not any(isinstance(result, Seen) for result in results):
        return min(results, key=repr, default=scope.why(Reason.NOT_REQUESTED))
    paths = chain.from_iterable(result.value for result in results if isinstance(result, Seen))
    best_paths: dict[tuple[str, ...], ClientPath] = {}
    for path in sorted(paths, key=lambda path: (path.is_unreachable, path.failure is None, repr(path))):
        best_paths.setdefault((path.source, path.url, path.node), path)
    return Seen(tuple(best_paths[key] for key in sorted(best_paths)), "connections from the doctor's machine")
