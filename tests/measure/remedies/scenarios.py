"""What is tried: the faults, on which node, and which remedies that proves."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass, field, replace

from symphony_doctor.lab import buckets
from symphony_doctor.lab.cluster import Lab
from symphony_doctor.lab.faults import FAULTS

from . import contents, faults
from .contents import Name

Step = Callable[[Lab], Awaitable[object]]


@dataclass(frozen=True)
class Scenario:
    """Faults that are made one after the other in a cluster with data.

    ``remedies`` names, by check and beginning of the title, the remedy to follow where it is not the first. ``gone``
    are streams that the fault itself deletes, ``keeps`` checks whose findings nobody needs to repair here. Without
    ``single_copies`` no stream has one replica: the report is about the fault alone. ``apart`` are nodes that run
    alone before the fault, with streams of their own. ``same`` are streams that the fault makes, as copies of others.
    """

    name: str
    faults: tuple[Step, ...]
    size: int = 3
    tls: bool = False
    info: bool = False
    prepare: Step | None = None
    remedies: Mapping[str, str] = field(default_factory=dict)
    gone: frozenset[Name] = frozenset()
    keeps: frozenset[str] = frozenset()
    single_copies: bool = True
    apart: tuple[str, ...] = ()
    same: Mapping[Name, Name] = field(default_factory=dict)


def fault(name: str, node: str | None = None, **options: str) -> Step:
    """Return a fault of the lab as a step."""

    async def make(lab: Lab) -> object:
        return await lab.break_(name, node, **options)

    return make


def step(make: Callable[..., Awaitable[object]], *arguments: str) -> Step:
    """Return a step with its arguments."""
    return lambda lab: make(lab, *arguments)


_TLS = ("route-tls-one-side", "certificate-host", "certificate-expired", "certificate-expiring")
_SIZES = {"ghost-peer": 4, "replica-not-replaced": 4, "extra-replicas": 4}
_SINGLE_COPIES = frozenset(
    {
        "wizard-per-node",
        "dead-node",
        "cluster-name",
        "missing-jwt",
        "r1-bucket",
        "missing-stream-directory",
        "duplicate-server-name",
        "quorum-lost",
        "operator-differs",
        "system-account-differs",
        "jetstream-disabled",
        "port-clash",
        "dead-node-of-five",
        "jetstream-off-by-itself",
        "old-cluster-name",
    }
)
_REMEDIES = {"orphan-data": {"AC005": "the account was deleted"}}
_BY_OTHERS = {"slow-consumers": ("SV005",), "duplicate-server-name": ("DL009",)}
"""What only the owners of the clients or of a stream can repair."""
_INFO = ("extra-replicas", "resolver-interval")
_MIRRORS = frozenset(
    (user, buckets.system_stream(bucket)) for user in ("alice", "bob") for bucket in buckets.SYSTEM_BUCKETS
)
"""Each user's views of the system buckets: they are in memory, and Symphony makes them at its start."""
_GONE = {
    "replica-diverged": _MIRRORS | {("alice", "KV_ext_catalog")},
    "system-bucket-missing": frozenset({("symphony", "KV_symphony_enforcement")}),
    # under another name a server deletes what is not assigned to that
    "duplicate-server-name": frozenset({("alice", "LEGACY-node2")}),
}

_PLAIN = tuple(
    Scenario(
        name,
        (fault(name),),
        info=name in _INFO,
        size=_SIZES.get(name, 3),
        tls=name in _TLS,
        gone=_GONE.get(name, frozenset()),
        # an even number of nodes is what these faults need
        keeps=frozenset({"QU003"} if name in _SIZES else _BY_OTHERS.get(name, ())),
        remedies=_REMEDIES.get(name, {}),
    )
    for name in FAULTS
)

_CATALOG = f"KV_{buckets.EXTENSION_BUCKETS[0]}"
_ALL_OF_BOB = frozenset(
    ("bob", name)
    for name in (
        contents.ORDERS,
        *(f"KV_{each}" for each in buckets.EXTENSION_BUCKETS),
        *map(buckets.system_stream, buckets.SYSTEM_BUCKETS),
    )
)
_ORDERS = {"account": "alice", "stream": contents.ORDERS}
_DATA = (
    Scenario(
        "directory-missing-on-the-leader",
        (fault("missing-stream-directory", "node2", **_ORDERS),),
        prepare=step(faults.leads, "node2"),
    ),
    Scenario(
        "only-copy-without-files",
        (fault("missing-stream-directory", "node2", account="alice", stream=f"{contents.LEGACY}-node2"),),
    ),
    Scenario("dead-leader", (fault("dead-node", "node2"),), prepare=step(faults.leads, "node2")),
    Scenario(
        "directory-missing-after-an-absence",
        (fault("missing-stream-directory", "node2", **_ORDERS),),
        prepare=step(faults.away, "node2"),
    ),
    Scenario("dead-after-an-absence", (step(faults.kill, "node2"),), prepare=step(faults.away, "node2")),
    Scenario("two-machines-replaced", (step(faults.replaced, "node1", "node2"),)),
    Scenario(
        "three-of-five-replaced",
        (step(faults.replaced, "node1", "node2", "node3"),),
        size=5,
        prepare=faults.share,
    ),
    Scenario("copy-unfinished", (step(faults.kill, "node3"), step(faults.awaits_copy, "node3"))),
    Scenario(
        "copy-completed-by-hand",
        (step(faults.kill, "node3"), step(faults.awaits_copy, "node3")),
        remedies={"DL002": "Remove the marker"},
    ),
    Scenario("started-with-marker", (step(faults.awaits_copy, "node3"),)),
    Scenario("one-machine-replaced", (step(faults.replaced, "node2"),), remedies={"DL003": "Last resort"}),
    Scenario("store-moved-on-all", (step(faults.store_moved, "node1", "node2", "node3"),)),
    Scenario("store-moved-on-one", (step(faults.store_moved, "node2"),)),
    Scenario("store-moved-on-one-and-restarted", (step(faults.store_moved_and_restarted, "node2"),)),
    Scenario("store-moved-on-two-and-restarted", (step(faults.store_moved_and_restarted, "node2", "node3"),)),
    Scenario("instance-becomes-a-cluster", (), prepare=faults.first_of_a_cluster),
    Scenario("instance-becomes-five", (), size=5, prepare=faults.first_of_a_cluster),
    Scenario("instance-and-two-wizards", (fault("wizard-per-node"),), prepare=faults.first_of_a_cluster),
    Scenario("identity-of-the-majority", (step(faults.other_identity, "node2", "node3"),)),
    Scenario("ran-alone", (), apart=("node2",), prepare=step(faults.joined_again, "node2")),
    Scenario(
        "ran-alone-on-two",
        (),
        size=5,
        apart=("node2", "node3"),
        prepare=step(faults.joined_again, "node2", "node3"),
    ),
    Scenario("name-removed", (step(faults.unnamed, "node2"),)),
    Scenario("name-changed", (step(faults.renamed, "node2"),)),
    Scenario("restored-from-different-moments", (faults.restore_copies,), prepare=faults.copy_storage),
    Scenario("restored-five-from-different-moments", (faults.restore_copies,), size=5, prepare=faults.copy_storage),
    Scenario("account-expired", (step(faults.expired, "bob"),)),
    Scenario("account-expired-and-restarted", (step(faults.expired, "bob"), step(Lab.restart_node, "node2"))),
    Scenario("account-removed", (step(faults.expired, "bob"), step(faults.removed, "bob"))),
    Scenario(
        "account-removed-and-restarted", (step(faults.expired, "bob"), step(faults.removed, "bob"), faults.restart_all)
    ),
    Scenario("account-forgotten", (step(faults.forgotten, "bob"),)),
    Scenario(
        "account-deleted",
        (step(faults.forgotten, "bob"),),
        remedies={"AC005": "the account was deleted"},
        gone=_ALL_OF_BOB,
    ),
    Scenario(
        "data-of-an-unknown-account",
        (step(faults.unknown_account, "node2"),),
        same={(faults.UNKNOWN, each): ("alice", each) for each in (_CATALOG, contents.ORDERS)},
    ),
    Scenario("removed-peer-with-data", (fault("ghost-peer"),), size=4),
    Scenario("all-down", tuple(step(faults.stop_node, name) for name in ("node1", "node2", "node3"))),
)
_TOGETHER = (
    Scenario("dead-node-and-missing-jwt", (fault("missing-jwt", "node3"), fault("dead-node", "node2"))),
    Scenario(
        "dead-node-and-missing-directory",
        (fault("missing-stream-directory", "node3", **_ORDERS), fault("dead-node", "node2")),
    ),
    Scenario(
        "directories-missing-on-two-nodes",
        (fault("missing-stream-directory", "node3", **_ORDERS), fault("missing-stream-directory", "node2", **_ORDERS)),
    ),
    Scenario(
        "cluster-name-and-missing-directory",
        (fault("missing-stream-directory", "node3", **_ORDERS), fault("cluster-name", "node2")),
    ),
    Scenario("quorum-lost-of-five", (fault("quorum-lost"),), size=5),
    Scenario("removed-from-five", (fault("ghost-peer"),), size=5, info=True, keeps=frozenset({"QU003"})),
)


_FURTHER = (
    Scenario("dead-node-of-five", (fault("dead-node"),), size=5),
    Scenario("stray-file", (step(faults.stray_file, "node2"),), info=True),
    Scenario("jwt-lost-on-all", (step(faults.jwt_lost, "bob"),)),
    Scenario("jwt-of-another-operator", (faults.foreign_jwt,)),
    Scenario("system-account-changed", (faults.system_account_changed,), remedies={"ID008": "Stop "}),
    Scenario("meta-group-lost", (faults.meta_group_lost,), gone=_MIRRORS),
    Scenario(
        "meta-group-lost-with-a-node-behind",
        (faults.meta_group_lost,),
        prepare=faults.first_node_behind_in_many,
        gone=_MIRRORS,
        single_copies=False,
    ),
    Scenario(
        "meta-group-lost-with-own-consumers",
        (faults.meta_group_lost,),
        prepare=faults.with_own_consumers,
        gone=_MIRRORS,
    ),
    Scenario("store-moved-and-restarted", (faults.store_moved_and_restarted,)),
    Scenario("jetstream-off-by-itself", (step(faults.off_by_itself, "node2"),)),
    Scenario("old-cluster-name", (step(faults.old_cluster_name, "node2"),)),
    Scenario("old-server-name", (step(faults.old_server_name, "node2"),)),
    Scenario("setting-differs", (step(faults.setting_differs, "node2"),)),
    Scenario("jwt-cut-short", (step(faults.jwt_cut_short, "node2"),)),
    Scenario("wrong-route", (step(faults.wrong_route, "node2", "node3"),)),
    Scenario("without-ui", (faults.without_ui,)),
    Scenario("account-expiring", (step(faults.expiring, "bob"),)),
    Scenario("account-nearly-full", (step(faults.nearly_full, "alice"),)),
    Scenario("account-with-all-streams", (step(faults.as_many_streams_as_allowed, "bob"),)),
    Scenario("account-restored", (step(faults.restored, "bob"),)),
    Scenario(
        "deletion-missed",
        (step(faults.deletion_missed, "bob", "node3"),),
        remedies=dict.fromkeys(("AC005", "AC008"), "the account was deleted"),
        gone=_ALL_OF_BOB,
    ),
    Scenario(
        "deletion-undone",
        (step(faults.deletion_missed, "bob", "node3"),),
        remedies={"AC012": "the account is still needed"},
    ),
    Scenario("signing-key-retired", (faults.signing_key_retired,)),
    Scenario("corrupt-snapshot", (step(faults.corrupt_snapshot, "node2"),)),
    Scenario("two-corrupt-snapshots", (step(faults.corrupt_snapshot, "node2"), step(faults.corrupt_snapshot, "node3"))),
    Scenario("streams-missing-on-the-leader", (step(faults.without_streams, "node2", "alice"),)),
    Scenario("one-machine-emptied", (step(faults.emptied, "node2"),)),
    Scenario("two-machines-emptied", (step(faults.emptied, "node2", "node3"),)),
    Scenario(
        "two-machines-lost-for-good",
        (step(faults.lost_for_good, "node2", "node3"),),
        remedies={"QU001": "Force a quorum"},
    ),
)

SCENARIOS: Mapping[str, Scenario] = {each.name: each for each in (*_DATA, *_TOGETHER)} | {
    each.name: replace(each, single_copies=each.name in _SINGLE_COPIES) for each in (*_PLAIN, *_FURTHER)
}
FAST = (
    "dead-node",
    "r1-bucket",
    "missing-jwt",
    "cluster-name",
    "port-clash",
    "cluster-name-and-missing-directory",
    "streams-missing-on-the-leader",
)
"""Run with the other tests."""
