"""Seeds that other users of a node's host can read."""

from __future__ import annotations

from symphony_doctor.api import (
    ByHand,
    Cluster,
    EvidenceEntry,
    FileAccess,
    Finding,
    Gap,
    Iterator,
    Kind,
    Missing,
    Node,
    Reason,
    Remedy,
    RequestEffect,
    Run,
    Seen,
    Severity,
    Subject,
    check,
    on_each,
)
from symphony_doctor.internal_api import node_finding, require, restrict_file

from ..common.wording import listing

_MODE_IS_UNKNOWN = Missing.of(Reason.UNKNOWN, detail="the mode of symphony.config on the node's host")
_MAY_BE_A_COPY = Missing.of(
    Reason.NOT_GIVEN, detail="unit or process uses the directory, so it may be a copy with other modes"
)


@check(
    "SY003",
    name="seeds-readable",
    severity=Severity.WARNING,
    needs=(Kind.SYMPHONY_CONFIG,),
    affects_requests=RequestEffect.NONE,
)
def seeds_readable(cluster: Cluster) -> Iterator[Finding | Gap]:
    """Every user of a node's host can read the seeds in symphony.config.

    What it means: with these seeds, anybody can issue credentials for the cluster, and read or change its data.

    How it is seen: symphony.config contains a seed, other users may read the file, and they may enter every directory
    above it. Only a directory that a unit, a process or a container uses counts, because a copy has other modes. Modes
    inside a container or a pod are not judged. Neither are the file's group and access control lists.

    What else it could be: a host that only administrators can log in to. Its other services can still read the file.

    By hand: remove the permissions of other users. The user that runs Symphony must still be able to read the file, or
    the next start fails. No restart is needed.

    Verify: `sudo -u nobody head -c 1 symphony.config` is denied, and the same command as Symphony's user is not.
    """
    configs = yield from require(cluster, lambda node: node.symphony_config)
    readable_files: dict[str, FileAccess] = {}
    unknown_modes: dict[str, Missing] = {}
    for node in cluster.nodes:
        if node.name not in configs or not configs[node.name].value.seeds:
            continue
        access = _access_of_installed_file(node, configs[node.name].value.access)
        if isinstance(access, Missing):
            unknown_modes[node.name] = access
        elif access.is_public:
            readable_files[node.name] = access
    # no option of the doctor would reveal these modes, so each reason is reported once, and not for each node
    yield from (Gap(None, missing) for missing in dict.fromkeys(unknown_modes.values()))
    if readable_files:
        yield node_finding(
            title=f"Every user of the host can read the seeds in symphony.config on {listing(readable_files)}",
            detail="With these seeds, anybody can issue credentials for the cluster.",
            subject=Subject("file", "symphony.config"),
            evidence=(
                EvidenceEntry(node, file.path, "no access for other users", f"mode {file.mode:04o}")
                for node, file in readable_files.items()
            ),
            remedies=_restrict(readable_files),
        )


def _access_of_installed_file(node: Node, access: FileAccess | None) -> FileAccess | Missing:
    """Return who can read a node's symphony.config, or why the file that the doctor has read does not show that.

    A publicly readable file proves nothing unless a unit, a process or a container uses its directory. The directory
    may otherwise be a copy, which has other modes than the original.
    """
    if access is None:
        return _MODE_IS_UNKNOWN
    is_installed = isinstance(node.instance, Seen) or isinstance(node.pod, Seen)
    if access.is_public and not is_installed:
        return _MAY_BE_A_COPY
    return access


def _restrict(readable_files: dict[str, FileAccess]) -> Remedy:
    """Return the remedy that makes each file private. Unless Symphony runs as root, its user must own the file."""
    steps: list[Run | ByHand] = []
    for node, access in readable_files.items():
        # Symphony may be one of the other users, as with a file of root
        if access.server_user is None:
            heading = f"Make the user that runs Symphony the owner of {access.path}, and run chmod o= on it"
            steps.append(ByHand(node=node, heading=heading))
            continue
        new_owner = None if access.server_user in {0, access.owner} else access.server_user
        steps += on_each((node,), restrict_file(access.path, new_owner))
    return Remedy(f"Remove the access of other users to symphony.config on {listing(readable_files)}", tuple(steps))
