"""Faults of TLS: they need a lab that has it."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta
from typing import TYPE_CHECKING

from symphony_doctor.lab import certificates, layout, sample_data
from symphony_doctor.lab.faults import common
from symphony_doctor.lab.faults.common import MadeFault

if TYPE_CHECKING:
    from symphony_doctor.lab.servers import LabServers


async def route_tls_one_side(lab: LabServers, node: str | None = None) -> MadeFault:
    """Disable TLS for routes on one node."""
    name = common.victim(lab, node, least=3)
    certificates.authority_of(lab.root)
    common.edit_nats_config(lab, name, layout.tls_block("  "), "")
    await lab.restart_node(name)
    await sample_data.wait_settled(lab, common.others(lab, name))
    return MadeFault("route-tls-one-side", f"routes of {name} have no TLS", nodes=(name,), key="route TLS")


async def certificate_host(lab: LabServers, node: str | None = None, *, host: str = "node.example.com") -> MadeFault:
    """Give one node a certificate without the host name in its routes."""
    name = common.victim(lab, node, least=2)
    certificates.write_certificate(lab.root, name, (host,))
    await lab.restart_node(name)
    # it dials out by itself, and the others cannot dial it: that is how the mesh is whole again
    await sample_data.wait_healthy(lab)
    address = f"127.0.0.1:{lab.node(name).route_port}"
    return MadeFault("certificate-host", f"the certificate of {name} is for {host}", nodes=(name,), key=address)


async def certificate_expired(lab: LabServers, node: str | None = None) -> MadeFault:
    """Give one node an expired certificate."""
    name = common.victim(lab, node, least=3)
    now = datetime.now(UTC)
    certificates.write_certificate(
        lab.root, name, _names(lab, name), not_before=now - timedelta(days=90), not_after=now - timedelta(days=1)
    )
    await lab.restart_node(name)
    await sample_data.wait_settled(lab, common.others(lab, name))
    return MadeFault("certificate-expired", f"the certificate of {name} expired yesterday", nodes=(name,))


async def certificate_expiring(lab: LabServers, node: str | None = None, *, days: str = "20") -> MadeFault:
    """Give one node a certificate that expires soon."""
    name = common.victim(lab, node)
    now = datetime.now(UTC)
    certificates.write_certificate(
        lab.root,
        name,
        _names(lab, name),
        not_before=now - timedelta(days=70),
        not_after=now + timedelta(days=int(days), hours=1),
    )
    await lab.restart_node(name)
    await sample_data.wait_healthy(lab)
    return MadeFault("certificate-expiring", f"the certificate of {name} expires in {days} days", nodes=(name,))


def _names(lab: LabServers, node: str) -> tuple[str, ...]:
    return certificates.names_of(lab.node_state(node).address)
