"""Lost certificates and keys, on hosts whose routes use the certificate of the client port."""

import re

import pytest
import trustme

from tests.measure.following import judge
from tests.measure.following.operating import operate
from tests.measure.following.screens import Line, transcript_of
from tests.measure.following.seeded import site_of
from tests.measure.following.shapes import OWN_CERTIFICATES, SHARED_CERTIFICATE, Shape

from . import operators
from .repairing import offered_fix

pytestmark = pytest.mark.cluster


def test_blank_machines_get_no_command_before_they_have_their_certificates(tmp_path):
    lost = ["node2", "node3"]
    with site_of(Shape(tls=OWN_CERTIFICATES), tmp_path, user_accounts=2) as site, site.following():
        site.wipe(lost)
        screen = site["node1"].doctor("run --ssh").out
        assert re.search(r"Issue a certificate.* node2\.example\.com", " ".join(screen.split()), re.IGNORECASE), screen
        assert not re.search("symphony-doctor (join|fix)", screen), screen

        site.renew_certificates(lost)
        operator = operators.root(site)
        screens = transcript_of(list(operate(site, operator, Line(operator.doctor, "run --ssh"), (), 3)))
        assert judge.trouble(site, 45) == "", screens
        assert judge.tls_weaknesses(site) == set()


def test_no_restart_is_advised_for_certificates_that_no_node_trusts(tmp_path):
    """A deployment has installed them on all nodes, so no peer has a working file."""
    with site_of(Shape(tls=SHARED_CERTIFICATE), tmp_path, user_accounts=2) as site, site.following():
        foreign = site.issue_certificate("node1", trustme.CA())
        former = {name: (site.configuration_of("node1") / "tls" / name).read_bytes() for name in foreign}
        for node in site.machines:
            site.install_tls_files(node, foreign)
        (finding,) = site["node1"].doctor("run --ssh --json --timeout 30s").findings("RT007")
        (remedy,) = finding["remedies"]
        assert "former certificate" in remedy["parts"]["action"]
        assert "back on node1, node2 and node3" in remedy["parts"]["action"]
        assert remedy["changes"] == []

        for node in site.machines:
            site.install_tls_files(node, former)
        assert site["node1"].doctor("run --ssh --json --timeout 30s").findings("RT007") == []


def test_an_undo_brings_back_the_key_that_a_copy_has_replaced(tmp_path):
    with site_of(Shape(tls=SHARED_CERTIFICATE), tmp_path, user_accounts=2) as site, site.following():
        site.set_system_seed(is_there=True)
        key = site.configuration_of("node2") / "tls/server-key.pem"
        shared_key = key.read_bytes()
        other_key = site.issue_certificate("node2")[key.name]
        site.install_tls_files("node2", {key.name: other_key})

        repair = site["node1"].doctor(f"{offered_fix(site)} --yes").out
        assert key.read_bytes() == shared_key, repair
        (step,) = re.findall(r"To undo: .*fix undo (\w+)", repair)
        undo = site["node1"].doctor(f"fix undo {step} --ssh --yes").out

        assert key.read_bytes() == other_key, undo
        assert judge.tls_weaknesses(site) == set()
        assert judge.trouble(site, 45) == "", undo
