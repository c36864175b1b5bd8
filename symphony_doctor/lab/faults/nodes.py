"""Faults of instances that stay up: a degraded one, a reloaded one."""

from __future__ import annotations

import signal

from symphony_doctor.lab import control, helpers
from symphony_doctor.lab.errors import LabError
from symphony_doctor.lab.faults import common
from symphony_doctor.lab.faults.common import MadeFault
from symphony_doctor.lab.servers import LabServers

_WITHIN = 10.0


async def ui_degraded(lab: LabServers, name: str) -> MadeFault:
    """Make one instance report that its messaging is not healthy."""
    lab.node_state(name).degraded = True
    lab.save()

    async def complaint() -> str | None:
        status = await control.http_status(lab.node(name).ui_port, "/api/v1/health", lab.node(name).host)
        return None if status == 503 else f"{name} answers {status}"  # noqa: PLR2004 - HTTP's own number

    await control.until(complaint, within=_WITHIN)
    return MadeFault(f"{name} is degraded", nodes=(name,))


async def cluster_info(lab: LabServers, _node: str) -> MadeFault:
    """Make the cluster information service return a wrong number of replicas."""
    lab.state.reported_replicas = lab.replicas % 5 + 2
    lab.save()
    await helpers.start_service(lab)
    return MadeFault(
        f"cluster.info returns {lab.state.reported_replicas} replicas",
        nodes=common.names(lab),
        key="cirata.services.cluster.info",
    )


async def reloaded(lab: LabServers, name: str) -> MadeFault:
    """Reload one server's configuration with SIGHUP."""
    process = lab.node_state(name).process

    async def complaint() -> str | None:
        answers = await control.ping(system, "VARZ", {"server_name": name, "exact_match": True}, expect=1)
        varz = answers.get(name, {})
        # the time of loading equals that of the start until the first reload
        return None if varz.get("start") != varz.get("config_load_time") else f"{name} is not reloaded"

    if process is None or not process.send(signal.SIGHUP):
        raise LabError(f"{name} is not running")
    async with lab.system_client() as system:
        await control.until(complaint, within=_WITHIN)
    return MadeFault(f"{name} was reloaded", nodes=(name,))
