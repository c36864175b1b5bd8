"""The cluster that a seed draws. These draws are apart from the others, which they do not shift."""

from __future__ import annotations

import re
from dataclasses import dataclass, replace
from random import Random

from tests.support.servers import BETWEEN, MIDDLE, NEWEST, OLDEST, last_patch_of, series_of

FIRST_SHAPED_SEED = 100_000
"""Earlier seeds have the plain shape, so that tests and published figures keep their meaning."""

FIRST_PATCHED_SEED = 200_000
"""From this seed on, an older series can also run its last patch release."""

KUBERNETES_SEEDS = range(400_000, 500_000)
"""These seeds, and no others, draw Kubernetes."""

HOSTS = "hosts"
ONE_HOST = "one host"
COMPOSE = "Compose"
KUBERNETES = "Kubernetes"

NO_TLS = "no TLS"
SHARED_CERTIFICATE = "one certificate"
OWN_CERTIFICATES = "a certificate for each"

DIRECTORY = "directory"
LINK = "symbolic link"
MOUNT_POINT = "mount point"
HALF_FULL = "half full disk"

NO_TROUBLE = "no trouble"
SLOW_JOURNAL = "slow journal"
FLOODED_JOURNAL = "flooded journal"
BUSY = "busy processors"
KILLED = "killed doctor"

ORDERED_READY = "OrderedReady"
PARALLEL = "Parallel"

PING = "/api/v1/ping"
SERVER_HEALTH = "/healthz?js-server-only=true"
JETSTREAM_ENABLED = "/healthz?js-enabled-only=true"
READY = "/api/v1/ready"
FULL_HEALTH = "/healthz"
QUORUM_PROBES = (READY, FULL_HEALTH)
"""The paths that fail until the cluster has a quorum."""

STATEFUL_SET = "symphony"

_VERSIONS = (*sorted((OLDEST, MIDDLE, *BETWEEN)), NEWEST)
_SHARE_OF_UPGRADES = 0.2
_SHARE_OF_LAST_PATCHES = 2 / 3


@dataclass(frozen=True)
class Chart:
    """The values of a Helm chart. A probe is the path that it asks, or empty."""

    policy: str = ORDERED_READY
    readiness: str = SERVER_HEALTH
    liveness: str = JETSTREAM_ENABLED
    has_shared_secret: bool = True
    """one Secret has the files of all pods; otherwise each volume has its own"""
    runs_as_root: bool = False

    @property
    def has_monitoring(self) -> bool:
        return any(path.startswith(FULL_HEALTH) for path in (self.readiness, self.liveness))

    @property
    def values(self) -> dict[str, str]:
        return {
            "policy": self.policy,
            "readiness": f"readiness by {self.readiness}",
            "liveness": f"liveness by {self.liveness}" if self.liveness else "no liveness probe",
            "files": "a shared Secret" if self.has_shared_secret else "files in each volume",
            "user": "pods of root" if self.runs_as_root else "pods of an ordinary user",
        }


@dataclass(frozen=True)
class Shape:
    """How a cluster is run. The defaults are the plain shape."""

    place: str = HOSTS
    versions: tuple[str, ...] = (NEWEST,) * 3
    """of the server on each node"""
    tls: str = NO_TLS
    store: str = DIRECTORY
    has_max_file: bool = True
    has_name_variable: bool = False
    """nats.config takes the server name from the environment of the service"""
    is_untidy: bool = False
    trouble: str = NO_TROUBLE
    chart: Chart | None = None
    """only in Kubernetes"""

    @property
    def nodes(self) -> tuple[str, ...]:
        if self.place == KUBERNETES:
            return tuple(f"{STATEFUL_SET}-{ordinal}" for ordinal in range(len(self.versions)))
        return tuple(f"node{number}" for number in range(1, len(self.versions) + 1))

    @property
    def oldest_series(self) -> str:
        return min(map(series_of, self.versions))

    @property
    def has_tls(self) -> bool:
        return self.tls != NO_TLS

    @property
    def has_shared_files(self) -> bool:
        return self.chart is not None and self.chart.has_shared_secret

    @property
    def runs_as_root(self) -> bool:
        return self.chart is not None and self.chart.runs_as_root

    @property
    def is_upgrading(self) -> bool:
        return len(set(self.versions)) > 1

    def explains(self, heading: str) -> bool:
        """Tell whether the heading of a problem is a true statement about the shape itself."""
        statements = {
            "SV001": self.is_upgrading,
            "CO005": self.is_upgrading and self.oldest_series == "2.10",
            "jetstream.max_file is not set": not self.has_max_file,
            "Reading the log of": self.trouble == SLOW_JOURNAL,
            # a mirror has what was purged from its origin, and consumers leave messages pending
            "Mirror ARCHIVE .* keeps|CO004": self.is_untidy,
            # such trials overload a small machine
            "stalled for .* SV009": self.is_untidy,
            # the cluster has one machine, and its client Service has no session affinity
            "K8003|K8006": self.place == KUBERNETES,
        }
        return any(is_true and re.search(pattern, heading) for pattern, is_true in statements.items())

    @property
    def values(self) -> dict[str, str]:
        """The value of each part, as the results are counted."""
        return {
            "size": f"{len(self.nodes)} nodes",
            "place": self.place,
            "TLS": self.tls,
            "store": self.store,
            "limit": "max_file" if self.has_max_file else "no max_file",
            "server": "two series" if self.is_upgrading else self.versions[0],
            "trouble": self.trouble,
            **(self.chart.values if self.chart else {}),
        }


def draw_shape(seed: int) -> Shape:
    if seed < FIRST_SHAPED_SEED:
        return Shape()
    random = Random(f"shape {seed}")
    if seed in KUBERNETES_SEEDS:
        return _draw_kubernetes(seed, random)
    place = random.choice((HOSTS, HOSTS, ONE_HOST, COMPOSE))
    journal_troubles = () if place == COMPOSE else (SLOW_JOURNAL, FLOODED_JOURNAL)
    return Shape(
        place=place,
        versions=_draw_patches(seed, _draw_versions(random, size=random.choice((3, 3, 3, 5)))),
        tls=random.choice((NO_TLS, SHARED_CERTIFICATE, OWN_CERTIFICATES)),
        store=random.choice((DIRECTORY, LINK, MOUNT_POINT, HALF_FULL)),
        has_max_file=random.random() < 0.5,
        has_name_variable=random.random() < 0.25,
        is_untidy=True,
        trouble=random.choice((NO_TROUBLE, NO_TROUBLE, NO_TROUBLE, BUSY, KILLED, *journal_troubles)),
    )


def _draw_kubernetes(seed: int, random: Random) -> Shape:
    policy = random.choice((ORDERED_READY, PARALLEL))
    # with OrderedReady, the first pod would wait for a quorum for ever
    readiness = random.choice((PING, SERVER_HEALTH, *(QUORUM_PROBES if policy == PARALLEL else ())))
    chart = Chart(
        policy=policy,
        readiness=readiness,
        liveness=random.choice(("", JETSTREAM_ENABLED if readiness.startswith(FULL_HEALTH) else PING)),
        has_shared_secret=random.random() < 0.6,
        runs_as_root=random.random() < 0.25,
    )
    tls = random.choice((NO_TLS, NO_TLS, SHARED_CERTIFICATE))
    versions = _draw_patches(seed, (random.choice(_VERSIONS),) * random.choice((3, 3, 3, 3, 3, 5)))
    if policy == ORDERED_READY and series_of(versions[0]) == "2.10":
        # there, SERVER_HEALTH needs a quorum too
        chart = replace(chart, readiness=PING)
    return Shape(
        place=KUBERNETES,
        versions=versions,
        tls=tls,
        has_max_file=random.random() < 0.5,
        has_name_variable=random.random() < 0.25 or chart.has_shared_secret,
        # the clients of the untidy data verify the address of a pod, which no certificate can name
        is_untidy=random.random() < 0.5 and tls == NO_TLS,
        trouble=random.choice((NO_TROUBLE, NO_TROUBLE, NO_TROUBLE, NO_TROUBLE, KILLED)),
        chart=chart,
    )


def _draw_versions(random: Random, size: int) -> tuple[str, ...]:
    if random.random() >= _SHARE_OF_UPGRADES:
        return (random.choice(_VERSIONS),) * size
    older = random.randrange(len(_VERSIONS) - 1)
    upgraded = random.randrange(1, size)
    return (_VERSIONS[older + 1],) * upgraded + (_VERSIONS[older],) * (size - upgraded)


def _draw_patches(seed: int, versions: tuple[str, ...]) -> tuple[str, ...]:
    """Return the versions, or the last patches of their series. Another generator decides, and shifts no draw."""
    if seed < FIRST_PATCHED_SEED or Random(f"patch {seed}").random() >= _SHARE_OF_LAST_PATCHES:
        return versions
    return tuple(map(last_patch_of, versions))
