"""What a join learns from the nodes before it plans: their working directories, and a user of the system account."""

from __future__ import annotations

from collections.abc import Sequence

from msgspec import Struct
from msgspec.structs import replace

from symphony_doctor.changes.node_shell import NodeShell
from symphony_doctor.changes.repair_access import repair_access_of, system_user, with_working_directory
from symphony_doctor.changes.repair_options import RepairOptions
from symphony_doctor.model.action import RepairRefused
from symphony_doctor.secrets.redaction import Secrets
from symphony_doctor.sources.nats.credentials import Credentials, Tls
from symphony_doctor.sources.request import Request
from symphony_doctor.workflows.gather import observe


class Survey(Struct, frozen=True):
    """The nodes, and a user from a seed of the primary or why there is none. ``is_up``: the primary has a process."""

    shells: tuple[NodeShell, ...]
    system: Credentials | str
    tls: Tls
    is_up: bool


async def survey(shells: Sequence[NodeShell], tls: Tls, known: Secrets, seconds: float, *, uses_seeds: bool) -> Survey:
    """Read the files of each node, the primary first. Each is read alone: they are not one cluster yet."""
    found = []
    for shell in shells:
        request = Request(
            (shell.place,),
            network=False,
            seconds=seconds,
            environment=shell.environment,
            tls=tls,
            read_logs=False,
            uses_seeds=uses_seeds,
        )
        cluster = await observe(request, known)
        node = next((each for each in cluster.nodes if each.directory is not None), None)
        place = shell.place if node is None else with_working_directory(shell.place, node)
        found.append((replace(shell, place=place), request, cluster, node))
    _, request, cluster, primary = found[0]
    repair_access = repair_access_of(request, RepairOptions(), cluster)
    system: Credentials | str
    try:
        system = await system_user(repair_access, cluster)
    except RepairRefused as error:
        system = str(error)
    is_up = primary is not None and primary.has_process
    return Survey(tuple(each for each, *_ in found), system, repair_access.tls, is_up)
