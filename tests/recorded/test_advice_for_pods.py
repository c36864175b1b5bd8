"""If the nodes of any recording were pods, no remedy would need a host, or a program that an image can lack."""

from __future__ import annotations

import re

import pytest
from msgspec.structs import replace

from symphony_doctor.diagnosis.engine.diagnose import diagnose
from symphony_doctor.model.blocks import block_lines
from symphony_doctor.model.evidence import NOT_ASKED, Seen
from symphony_doctor.sources.bundle import read_bundle
from symphony_doctor.testing import installed_checks
from symphony_doctor.workflows.gather import cluster_of
from tests.support.recordings import FULLEST, recordings
from tests.unit.checks.pods import POD

RECORDINGS = [recorded for folder in ("lab", "hosts", "checks") for recorded in recordings(folder)]

FOR_HOSTS = re.compile(
    r"\b(sudo|systemctl|systemd|journalctl|ssh|LimitNOFILE|chrony|(a|no|in|the) firewalls?)\b"
    r"|/etc/(hosts|resolv|fstab)|\bjoin -"
    r"|exec .* -- (nc|vi|getent|ping|ss|ip|openssl|findmnt|curl|lsof)\b"
)
OUTSIDE_OF_PODS = ("LB", "BK", "JS021")
"""The checks of load balancers, of the doctor's backups, and of /etc/fstab, which is not read in a container."""

FILES_POD = '{"spec": {"containers": [{"volumeMounts": []}]}}'


def in_pods(cluster):
    """Return a cluster whose nodes with files are pods."""
    nodes = []
    for node in cluster.nodes:
        pod = Seen(replace(POD, name=node.name, image="symphony", files_manifest=FILES_POD), "pod")
        directory = f"k8s://prod/{node.name}/{(node.host_directory or '').lstrip('/')}"
        nodes.append(replace(node, directory=directory, pod=pod, instance=NOT_ASKED) if node.directory else node)
    return replace(cluster, nodes=tuple(nodes))


@pytest.mark.quick_cases(10)
@pytest.mark.parametrize("recorded", RECORDINGS, ids=str)
def test_no_remedy_is_for_hosts(recorded):
    names = [*recorded.record["bundles"]]
    fullest = FULLEST.get(recorded.folder.parent.name)
    advice = set()
    for name in [fullest] if fullest in names else names:
        cluster = cluster_of(read_bundle(recorded.bundle(name)).snapshot)
        if not any(node.directory for node in cluster.nodes):
            continue
        for found in diagnose(installed_checks(), in_pods(cluster)).findings:
            for remedy in () if found.code.startswith(OUTSIDE_OF_PODS) else found.finding.remedies:
                lines = (remedy.text, *block_lines(remedy.blocks))
                advice |= {f"{found.code}: {line}" for line in lines if FOR_HOSTS.search(line)}
    assert not advice, "\n".join(advice)
