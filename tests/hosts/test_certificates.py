"""The procedures of docs/certificates.md, on three hosts while clients write."""

import asyncio
import json
import socket
import ssl
import time
from datetime import UTC, datetime, timedelta

import pytest
import trustme

from symphony_doctor.lab import certificates
from tests.measure.following.symphony import in_use, stored
from tests.measure.remedies.contents import differing_copies
from tests.support.documented import ROOT, shell_lines

from .clients import BUCKET, restart_all
from .lab import lab_of_hosts, roots

pytestmark = pytest.mark.cluster

COMMANDS = shell_lines((ROOT / "docs/certificates.md").read_text())
WRITTEN = ("alice", f"KV_{BUCKET}")
YEAR = timedelta(days=365)


@pytest.fixture
def lab(tmp_path):
    with lab_of_hosts(tmp_path, tls=True) as started:
        yield started


def install(lab, lifetime, authority=None):
    """Install a new certificate on each node as the page does, and return the certificates by node."""
    authority = authority or certificates.authority_of(lab.root)
    expiry = datetime.now(UTC) + lifetime
    installed = {}
    for name, machine in lab.machines.items():
        issued = authority.issue_cert(*certificates.names_of(lab.node_state(name).address), not_after=expiry)
        installed[name] = issued.cert_chain_pems[0].bytes().decode()
        machine.write("./new.pem", installed[name])
        machine.write("./new-key.pem", issued.private_key_pem.bytes().decode())
        machine.sh("\n".join(command for command in COMMANDS if command.startswith("install ")))
    return installed


def start_with_certificates(lab, lifetime):
    install(lab, lifetime)
    for machine in lab.machines.values():
        machine.sh("systemctl restart symphony")
    lab.follow_services()
    asyncio.run(lab.wait_healthy())


def presented(lab):
    """Return the certificate that a client gets from each node, and has verified."""
    context = ssl.create_default_context(cafile=lab.root / "tls/ca.pem")
    by_node = {}
    for node in lab.nodes:
        with socket.create_connection((node.host, 4222), timeout=30) as plain, plain.makefile() as reader:
            greeting = json.loads(reader.readline().removeprefix("INFO "))
            with context.wrap_socket(plain, server_hostname=node.host) as secured:
                by_node[greeting["server_name"]] = ssl.DER_cert_to_PEM_cert(secured.getpeercert(binary_form=True))
    return by_node


def restart_in_turn(lab, command="symphony-doctor restart --ssh"):
    lab["node1"].sh(f"echo y | script --quiet --return --command '{command} --timeout 30s' /dev/null")


def assert_whole_after_restarts(lab, acknowledged):
    restart_all(lab)
    assert acknowledged
    assert acknowledged <= asyncio.run(stored(lab, {WRITTEN}, "node1"))
    assert asyncio.run(differing_copies(lab)) == []


def test_certificates_are_renewed_before_they_expire(lab, documented):
    start_with_certificates(lab, timedelta(days=10))
    assert {code for code, _ in roots(lab["node1"].doctor("run --ssh --json"))} == {"SV003"}
    assert "tls/server-key.pem" in lab["node1"].sh(documented.take("^grep")).out

    with in_use(lab, [WRITTEN]) as acknowledged:
        renewed = install(lab, YEAR)
        lab["node2"].sh("cd /opt/symphony/tls; cp server-key.pem.~1~ server-key.pem")
        assert ("CF001", ["node2"]) in roots(lab["node2"].doctor("run --json"))
        for machine in lab.machines.values():
            machine.sh(f"{documented.take('new.pem')}; {documented.take('new-key.pem')}")
            assert machine.doctor("run").status == 0
        restart_in_turn(lab, documented.take("restart"))
        lab["node1"].sh(f"{documented.take('--wait')} --timeout 30s")

    assert presented(lab) == renewed
    assert_whole_after_restarts(lab, acknowledged)


def test_certificates_are_renewed_after_all_have_expired(lab, documented):
    lifetime = timedelta(seconds=90)
    start_with_certificates(lab, lifetime)

    with in_use(lab, [WRITTEN]) as acknowledged:
        time.sleep(lifetime.total_seconds())
        with pytest.raises(ssl.SSLCertVerificationError, match="expired"):
            presented(lab)
        renewed = install(lab, YEAR)
        assert lab["node1"].doctor("restart --ssh --yes").status == 1
        lab["node1"].sh(documented.take("^for node"))
        lab["node1"].sh(f"{documented.take('--wait')} --timeout 30s")

    assert presented(lab) == renewed
    assert_whole_after_restarts(lab, acknowledged)


def trust(lab, *authorities):
    """Write the CA file of the nodes and of the clients."""
    for folder in (lab.root, *(node.directory for node in lab.nodes)):
        (folder / "tls/ca.pem").write_bytes(b"".join(authority.cert_pem.bytes() for authority in authorities))


def test_the_ca_is_changed_in_three_rounds(lab):
    new_authority = trustme.CA()
    trust(lab, certificates.authority_of(lab.root), new_authority)

    with in_use(lab, [WRITTEN]) as acknowledged:
        restart_in_turn(lab)
        renewed = install(lab, YEAR, new_authority)
        restart_in_turn(lab)
        trust(lab, new_authority)
        restart_in_turn(lab)

    assert presented(lab) == renewed
    assert_whole_after_restarts(lab, acknowledged)
