"""Faults of TLS: they need a lab that has it."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta

from symphony_doctor.lab import certificates, layout, sample_data
from symphony_doctor.lab.faults import common
from symphony_doctor.lab.faults.common import MadeFault
from symphony_doctor.lab.servers import LabServers


async def route_tls_one_side(lab: LabServers, name: str) -> MadeFault:
    """Disable TLS for routes on one node."""
    certificates.authority_of(lab.root)
    common.edit_nats_config(lab, name, layout.tls_block("  "), "")
    await lab.restart_node(name)
    await sample_data.wait_settled(lab, common.others(lab, name))
    return MadeFault(f"routes of {name} have no TLS", nodes=(name,), key="route TLS")


async def certificate_host(lab: LabServers, name: str, *, host: str = "node.example.com") -> MadeFault:
    """Give one node a certificate without the host name in its routes."""
    certificates.write_certificate(lab.root, name, (host,))
    await lab.restart_node(name)
    # it dials out by itself, and the others cannot dial it: that is how the mesh is whole again
    await sample_data.wait_healthy(lab)
    address = f"127.0.0.1:{lab.node(name).route_port}"
    return MadeFault(f"the certificate of {name} is for {host}", nodes=(name,), key=address)


async def certificate_expired(lab: LabServers, name: str) -> MadeFault:
    """Give one node an expired certificate."""
    await _restart_with_certificate(lab, name, timedelta(days=90), timedelta(days=-1))
    await sample_data.wait_settled(lab, common.others(lab, name))
    return MadeFault(f"the certificate of {name} expired yesterday", nodes=(name,))


async def certificate_expiring(lab: LabServers, name: str, *, days: str = "20") -> MadeFault:
    """Give one node a certificate that expires soon."""
    await _restart_with_certificate(lab, name, timedelta(days=70), timedelta(days=int(days), hours=1))
    await sample_data.wait_healthy(lab)
    return MadeFault(f"the certificate of {name} expires in {days} days", nodes=(name,))


async def _restart_with_certificate(lab: LabServers, name: str, age: timedelta, left: timedelta) -> None:
    now = datetime.now(UTC)
    names = certificates.names_of(lab.node_state(name).address)
    certificates.write_certificate(lab.root, name, names, not_before=now - age, not_after=now + left)
    await lab.restart_node(name)
