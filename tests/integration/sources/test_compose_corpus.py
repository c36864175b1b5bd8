"""Compose projects as people write them: the doctor sees in them what `docker compose config` makes of them.

``config.json`` in each folder of ``fixtures/compose`` is what the real program printed, with ``/project`` in place of
the folder. To add a project, write its files and run this module with ``RECORD=1`` and the program.
"""

from __future__ import annotations

import json
import os
import shutil
import subprocess
from collections.abc import Mapping
from pathlib import Path

import pytest

from symphony_doctor.sources.discovery import program as programs
from symphony_doctor.sources.discovery.compose import find_docker
from symphony_doctor.sources.discovery.docker import Docker, docker_of
from symphony_doctor.sources.discovery.search import FoundNode

PROJECTS = Path(__file__).parents[3] / "fixtures" / "compose"
NAMES = sorted(each.name for each in PROJECTS.iterdir())
NO_DOCKER = Docker(None, {})
VARIABLES = {"HOME": "/home/operator"}
PLUGIN = shutil.which("docker-compose", path=f"{os.environ.get('COMPOSE_PROGRAMS', '')}:{os.environ['PATH']}")


def seen(found: FoundNode) -> Mapping[str, object]:
    """Return all that the doctor knows of a node from a Compose file."""
    container = found.node.container
    assert container is not None
    return {
        "files": (found.node.nats_config, found.node.symphony_config),
        "names": container.names,
        "mounts": {str(each.target): each.source for each in container.mounts},
        "ports": sorted(container.ports),
        "own network": container.own_network,
        # a variable that is not set is empty for the program, and for the doctor unknown: a shell may set it
        "environment": {name: value for name, value in container.environment.items() if value},
    }


def nodes(project: Path, docker: Docker = NO_DOCKER) -> dict[str, Mapping[str, object]]:
    search = find_docker(Path("/"), project, "", VARIABLES, docker)
    return {str(each.node.service).rpartition(" ")[2]: seen(each) for each in search.found}


@pytest.fixture
def docker(tmp_path: Path) -> Docker:
    """The real docker program with the real plugin."""
    if PLUGIN is None or shutil.which("docker") is None:
        pytest.skip("docker or docker-compose is not installed (COMPOSE_PROGRAMS)")
    plugins = tmp_path / "docker" / "cli-plugins"
    plugins.mkdir(parents=True)
    (plugins / "docker-compose").symlink_to(PLUGIN)
    return docker_of({**VARIABLES, "PATH": os.environ["PATH"], "DOCKER_CONFIG": str(plugins.parent)})


@pytest.mark.parametrize("name", NAMES)
def test_files_are_read_as_compose_reads_them(name: str, tmp_path: Path) -> None:
    project = PROJECTS / name
    ours = nodes(project)
    recorded = (project / "config.json").read_text()
    (tmp_path / "compose.yaml").write_text(recorded.replace("/project", str(project)))
    theirs = nodes(tmp_path)
    assert ours
    assert ours == theirs


@pytest.mark.parametrize("name", NAMES)
def test_the_real_program_leads_to_the_same_nodes(name: str, docker: Docker) -> None:
    project = PROJECTS / name
    assert docker.program is not None
    done = subprocess.run(
        [docker.program, "compose", "--profile", "*", "config", "--format", "json"],
        cwd=project,
        env=dict(docker.environment),
        capture_output=True,
        text=True,
        check=True,
    )
    printed = done.stdout.replace(str(project), "/project")
    if os.environ.get("RECORD"):
        (project / "config.json").write_text(f"{printed.strip()}\n")
    recorded = json.loads((project / "config.json").read_text())
    now = json.loads(printed)
    for key in ("image", "volumes", "ports", "environment", "configs", "secrets"):
        assert {service: each.get(key) for service, each in now["services"].items()} == {
            service: each.get(key) for service, each in recorded["services"].items()
        }
    assert nodes(project, docker) == nodes(project)


@pytest.mark.parametrize(
    ("script", "words"),
    [
        ("echo \"docker: 'compose' is not a docker command.\" >&2; exit 1", "docker compose failed with status 1"),
        ("echo 'unknown flag: --format' >&2; exit 125", "docker compose failed with status 125"),
        ("echo 'services: ['", "docker compose config returned no project"),
        ("echo '{}'", "docker compose config returned no project"),
        ("sleep 600 & sleep 600", "docker compose did not respond within 0.5 s"),
    ],
    ids=["no plugin", "old version", "no YAML", "no services", "hangs"],
)
def test_without_a_usable_program_files_are_read(
    script: str, words: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Only what the files do not tell themselves is reported as lost."""
    monkeypatch.setattr(programs, "SECONDS", 0.5)
    file = tmp_path / "docker"
    file.write_text(f"#!/bin/sh\n{script}\n")
    file.chmod(0o755)
    docker = docker_of({"PATH": f"{tmp_path}:{os.environ['PATH']}"})
    project = tmp_path / "project"
    shutil.copytree(PROJECTS / "nested-include", project)
    whole = find_docker(Path("/"), project, "", {}, docker)
    assert (len(whole.found), whole.notices) == (2, [])
    (project / "stacks/monitoring/compose.yml").unlink()
    partly = find_docker(Path("/"), project, "", {}, docker)
    assert len(partly.found) == 2
    assert partly.notices == [f"files that {project}/compose.yaml includes or extends were not read ({words})"]
