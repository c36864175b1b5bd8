"""The report of the masked secrets in a bundle, with the kind, the fingerprint and the places of each."""

from __future__ import annotations

import json
from collections import Counter
from collections.abc import Callable, Iterable
from typing import Final

from symphony_doctor.formats.secrets.find import FINGERPRINT
from symphony_doctor.sources.bundles.files import BundleFile
from symphony_doctor.sources.bundles.manifest import REDACTION

_MAX_PLACES: Final = 50
"""Places of one secret that are named; the others are counted."""


def mask_report(files: Iterable[BundleFile], kind_of: Callable[[str], str]) -> BundleFile:
    """Return the file that lists the masked secrets in the other files, by kind and place.

    ``kind_of`` returns the kind of the secret that a fingerprint stands for.

    A fingerprint is the text that replaces a secret in the bundle. Empty values are masked as "secret:empty", and are
    not listed.
    """
    secrets = [
        {
            "fingerprint": fingerprint,
            "kind": kind_of(fingerprint),
            "places": places[:_MAX_PLACES],
            "further_places": max(0, len(places) - _MAX_PLACES),
        }
        for fingerprint, places in sorted(_places_by_fingerprint(files).items())
        if fingerprint != "secret:empty"
    ]
    kind_counts = Counter(str(secret["kind"]) for secret in secrets)
    # the kinds are not keys, because `"password": 1` would itself look like a password
    by_kind = [{"kind": kind, "count": count} for kind, count in sorted(kind_counts.items())]
    document = {"secrets_by_kind": by_kind, "secrets": secrets}
    return BundleFile(REDACTION, json.dumps(document, indent=1).encode())


def _places_by_fingerprint(files: Iterable[BundleFile]) -> dict[str, list[str]]:
    """Return the lines in which each fingerprint occurs, as ``FILE:LINE``."""
    places: dict[str, list[str]] = {}
    for file in files:
        text = file.content.decode("utf-8", "replace")
        if "secret:" not in text:
            continue
        for number, line in enumerate(text.split("\n"), 1):
            for fingerprint in dict.fromkeys(FINGERPRINT.findall(line)):
                places.setdefault(fingerprint, []).append(f"{file.name}:{number}")
    return places
