"""Addresses that real servers advertise: for a port of another role, and for a stranger."""

import asyncio

import pytest

from symphony_doctor.lab.faults.common import edit_nats_config
from tests.support.diagnosing import Doctor, roots
from tests.support.fake_server import greeting, listening

pytestmark = pytest.mark.cluster


def advertise(lab, port):
    edit_nats_config(lab, "node3", "server_name: node3", f'server_name: node3\nclient_advertise: "127.0.0.1:{port}"')
    asyncio.run(lab.restart_node("node3"))
    asyncio.run(lab.wait_healthy())


def test_a_route_port_for_clients_is_found_also_without_the_files_of_its_node(start):
    lab = start()
    advertise(lab, lab.node("node3").route_port)
    doctor = Doctor(lab)

    for _, report in (doctor.run("both"), doctor.run("nats")):
        assert roots(report) == [("CF012", "warning", ("node3",), "node3/client_advertise")]


def test_no_login_is_sent_to_a_server_of_another_cluster(start):
    lab = start()
    received = []

    def stranger(connection):
        connection.sendall(greeting(server_name="stranger", server_id="NSTRANGER", cluster="another"))
        received.append(connection.recv(4096))

    with listening(stranger) as port:
        advertise(lab, port)
        _, report = Doctor(lab).run_with(
            "--server", lab.node("node1").client_url, "--creds", str(lab.credentials_of("alice"))
        )

    assert received, "the advertised address was tried"
    assert not any(b"CONNECT" in data for data in received)
    assert [node["name"] for node in report["cluster"]["nodes"]] == ["node1", "node2", "node3"]
