"""What the doctor's TLS contexts accept does not depend on the version of Python. The handshakes are in memory."""

import contextlib
import re
import ssl
from pathlib import Path

import pytest
import trustme

import symphony_doctor
from symphony_doctor.sources.client_paths import public_context
from symphony_doctor.sources.nats.credentials import Tls
from tests.support.plain_ca import plain_ca

CONTEXTS = {
    "login": lambda file: Tls(file).context(),
    "login with the files of a node": lambda file: Tls(of_nodes=(file,)).context(),
    "public address": lambda file: public_context(Tls(file)),
}


@pytest.fixture(params=CONTEXTS)
def trusting(request, tmp_path):
    def context(authority: trustme.CA) -> ssl.SSLContext:
        authority.cert_pem.write_to_path(tmp_path / "ca.pem")
        return CONTEXTS[request.param](tmp_path / "ca.pem")

    return context


def verified_names(context: ssl.SSLContext, certificate: trustme.LeafCert) -> list[str]:
    own = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    there = ssl.MemoryBIO()
    back = ssl.MemoryBIO()
    certificate.configure_cert(own)
    client = context.wrap_bio(back, there, server_hostname="node1")
    server = own.wrap_bio(there, back, server_side=True)
    for side in (client, server) * 3:
        with contextlib.suppress(ssl.SSLWantReadError):
            side.do_handshake()
    return [name for _, name in client.getpeercert()["subjectAltName"]]


@pytest.mark.parametrize("make", [plain_ca, lambda: trustme.CA().create_child_ca()], ids=["plain", "intermediate"])
def test_a_ca_that_the_nats_cli_accepts(trusting, make) -> None:
    authority = make()
    assert verified_names(trusting(authority), authority.issue_cert("node1")) == ["node1"]


def test_another_ca_or_name_is_rejected(trusting) -> None:
    authority = plain_ca()
    context = trusting(authority)
    for certificate in (plain_ca().issue_cert("node1"), authority.issue_cert("node2")):
        with pytest.raises(ssl.SSLCertVerificationError):
            verified_names(context, certificate)


def test_a_given_ca_replaces_those_of_the_system_for_a_login(tmp_path, monkeypatch) -> None:
    system = trustme.CA()
    given = trustme.CA()
    system.cert_pem.write_to_path(tmp_path / "system.pem")
    given.cert_pem.write_to_path(file := tmp_path / "given.pem")
    monkeypatch.setenv("SSL_CERT_FILE", str(tmp_path / "system.pem"))
    for context in (Tls(of_nodes=(file,)).context(), public_context(Tls(file))):
        assert verified_names(context, system.issue_cert("node1")) == ["node1"]
    with pytest.raises(ssl.SSLCertVerificationError):
        verified_names(Tls(file).context(), system.issue_cert("node1"))


def test_one_function_makes_all_contexts() -> None:
    making = re.compile(r"SSLContext\(|create_\w+_context")
    files = Path(symphony_doctor.__file__).parent.rglob("*.py")
    assert [each.name for each in files for _ in making.findall(each.read_text())] == ["tls_context.py"]
