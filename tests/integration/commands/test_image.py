"""The container image, built with a real Docker daemon from the release in the folder SYMPHONY_DOCTOR_RELEASE."""

from __future__ import annotations

import os
import shutil
from collections.abc import Callable
from pathlib import Path

import pytest

from symphony_doctor import __version__
from symphony_doctor.lab.cluster import Lab
from tests.support.containers import CAN_RUN, WHY, daemon
from tests.support.how_to import Documented

RELEASE = os.environ.get("SYMPHONY_DOCTOR_RELEASE", "")

pytestmark = [
    pytest.mark.cluster,
    pytest.mark.skipif(not CAN_RUN, reason=WHY),
    pytest.mark.skipif(not RELEASE, reason="SYMPHONY_DOCTOR_RELEASE does not name the files of a release"),
]


def test_the_image_diagnoses_a_cluster_without_privileges(
    start: Callable[..., Lab], documented: Documented, tmp_path: Path, tmp_path_factory: pytest.TempPathFactory
) -> None:
    lab = start()
    credentials = tmp_path / "system.creds"
    shutil.copy(lab.system_credentials, credentials)
    credentials.chmod(0o444)
    servers = ",".join(node.client_url for node in lab.nodes)
    # the path of a socket is short
    with daemon(tmp_path_factory.mktemp("image") / "daemon", "--bridge=none") as docker:
        names = {"dist": Path(RELEASE).resolve(), "nats://node1:4222": servers}
        image = f"symphony-doctor:{__version__}"
        documented.run("docker build", tmp_path, names=names, environment=docker.environment)
        assert "3 nodes" in documented.run("docker run", tmp_path, names=names, environment=docker.environment).out
        least = ("--read-only", "--cap-drop=ALL", "--security-opt=no-new-privileges", "--network=host")
        mount = f"{credentials}:/credentials/system.creds:ro"
        arguments = ("run", "--server", servers, "--creds", "/credentials/system.creds")
        report = docker.docker("run", "--rm", *least, "--volume", mount, image, *arguments)
        user = docker.docker("inspect", "--format", "{{.Config.User}}", image)

    assert "3 nodes, 34 streams" in report
    assert "No problem found" in report
    assert user == "65532:65532"
