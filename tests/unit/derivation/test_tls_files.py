"""The TLS files that a node gets from its peers, on real files."""

import asyncio
import os
import shutil
import subprocess
from contextlib import nullcontext
from pathlib import Path

import pytest
import trustme
from msgspec.structs import replace

from symphony_doctor.changes.derivation.tls_files import CertificateNeeded, ConfiguredNode, tls_copies
from symphony_doctor.changes.nodes.files import install
from symphony_doctor.changes.nodes.shell import NodeShell
from symphony_doctor.formats.certificates import MISMATCH, pair_flaw
from symphony_doctor.sources.node.directory import NodeDirectory
from symphony_doctor.sources.remote.script import DEFINE_PUBLIC_KEY

from .tls_faults import AUTHORITY, FAULTS, HOSTS, write_pair

CONFIG = 'tls { cert_file: "tls/cert", key_file: "tls/key", ca_file: "tls/ca" }\ncluster { port: 6222 }\n'


def nodes_with(root, pairs):
    nodes = []
    for host, pair in zip(HOSTS, pairs, strict=True):
        name = host.partition(".")[0]
        (root / name / "tls").mkdir(parents=True)
        write_pair(root / name / "tls", pair)
        AUTHORITY.cert_pem.write_to_path(root / name / "tls/ca")
        nodes.append(ConfiguredNode(name, NodeShell(name, NodeDirectory(root / name), os.environ, ""), CONFIG, host))
    return nodes


def repair(node, *peers):
    copies = asyncio.run(tls_copies(node, peers))
    for copy in copies:
        asyncio.run(install(node.shell, copy, f"{copy.path}.kept"))
    return [Path(copy.path).name for copy in copies]


def files_in(folder):
    return [((folder / name).read_bytes(), (folder / name).stat().st_mode) for name in ("cert", "key", "ca")]


@pytest.mark.parametrize("fault", FAULTS)
def test_a_shared_pair_is_copied_with_its_mode(tmp_path, fault):
    nodes = nodes_with(tmp_path, [AUTHORITY.issue_cert(*HOSTS)] * 3)
    FAULTS[fault](tmp_path / "node1/tls")
    repair(*nodes)
    assert files_in(tmp_path / "node1/tls") == files_in(tmp_path / "node2/tls")
    assert (tmp_path / "node1/tls/cert.kept").exists() == (fault != "blank")


@pytest.mark.parametrize("fault", FAULTS)
def test_the_key_of_one_host_is_not_copied_even_if_it_would_work(tmp_path, fault):
    nodes = nodes_with(tmp_path, [AUTHORITY.issue_cert(*HOSTS) for _ in HOSTS])
    FAULTS[fault](tmp_path / "node1/tls")
    with pytest.raises(CertificateNeeded, match=r"valid for node1\.test.*node1/tls/cert.*node1/tls/key"):
        repair(*nodes)


def test_a_shared_pair_for_other_hosts_is_not_copied(tmp_path):
    nodes = nodes_with(tmp_path, [AUTHORITY.issue_cert(*HOSTS[1:])] * 3)
    shutil.rmtree(tmp_path / "node1/tls")
    with pytest.raises(CertificateNeeded, match="Issue a certificate for node1"):
        repair(*nodes)


@pytest.mark.parametrize(
    ("names", "is_shared"),
    [(HOSTS, True), (("*.test", "10.0.0.1", "10.0.0.2", "10.0.0.3"), True), (("*.test", "10.0.0.2"), False)],
)
def test_the_last_certificate_is_copied_only_if_it_is_for_several_machines(tmp_path, names, is_shared):
    node, survivor, _ = nodes_with(tmp_path, [AUTHORITY.issue_cert(*names)] * 3)
    shutil.rmtree(tmp_path / "node1/tls")
    with nullcontext() if is_shared else pytest.raises(CertificateNeeded):
        assert "key" in repair(node, survivor)


def test_a_complete_renewal_of_one_node_stays(tmp_path):
    shared = AUTHORITY.issue_cert(*HOSTS)
    assert repair(*nodes_with(tmp_path, [AUTHORITY.issue_cert(HOSTS[0]), shared, shared])) == []


@pytest.mark.parametrize(
    "content", [AUTHORITY.cert_pem.bytes()[:200], trustme.CA().cert_pem.bytes()], ids=["cut", "other"]
)
def test_the_ca_file_is_copied_alone(tmp_path, content):
    nodes = nodes_with(tmp_path, map(AUTHORITY.issue_cert, HOSTS))
    (tmp_path / "node1/tls/ca").write_bytes(content)
    assert repair(*nodes) == ["ca"]


@pytest.mark.skipif(os.geteuid() != 0, reason="only root changes an owner")
def test_a_key_of_root_goes_to_the_user_of_the_server(tmp_path):
    node, *peers = nodes_with(tmp_path, map(AUTHORITY.issue_cert, HOSTS))
    before = files_in(tmp_path / "node1/tls")
    assert "key" in repair(replace(node, user=990), *peers)
    assert files_in(tmp_path / "node1/tls") == before
    assert (tmp_path / "node1/tls/key").stat().st_uid == 990


def test_no_file_behind_a_link_out_of_the_node_is_replaced(tmp_path):
    nodes = nodes_with(tmp_path, map(AUTHORITY.issue_cert, HOSTS))
    (tmp_path / "unrelated").write_text("other content")
    (tmp_path / "node1/tls/ca").unlink()
    (tmp_path / "node1/tls/ca").symlink_to(tmp_path / "unrelated")
    with pytest.raises(CertificateNeeded, match="leads out of"):
        repair(*nodes)


@pytest.mark.skipif(not shutil.which("openssl"), reason="needs openssl")
@pytest.mark.parametrize(
    ("fault", "flaw"), [("expired", None), ("old key", MISMATCH), ("cut key", "key_file contains no private key")]
)
def test_another_host_sends_only_the_public_key(tmp_path, fault, flaw):
    write_pair(tmp_path, AUTHORITY.issue_cert(*HOSTS))
    FAULTS[fault](tmp_path)
    sent = subprocess.check_output(["/bin/sh", "-c", f"{DEFINE_PUBLIC_KEY}; public_key key"], cwd=tmp_path)
    assert b"PRIVATE" not in sent
    assert pair_flaw((tmp_path / "cert").read_bytes(), sent) == flaw
