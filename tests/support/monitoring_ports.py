"""A lab whose servers have monitoring ports."""

from __future__ import annotations

from symphony_doctor.lab.cluster import Lab
from symphony_doctor.lab.faults import common
from symphony_doctor.lab.ports import Reservation
from tests.measure.remedies import faults


async def open_monitoring_ports(lab: Lab) -> None:
    """Give each node a monitoring port, and restart one node after the other."""
    with Reservation(len(lab.nodes)) as reserved:
        for node, port in zip(common.names(lab), reserved.ports, strict=True):
            common.edit_nats_config(lab, node, "jetstream {", f"http: 127.0.0.1:{port}\njetstream {{")
    await faults.restart_all(lab)
