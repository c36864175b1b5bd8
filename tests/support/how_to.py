"""Which test runs each command of the README and the manual, and the means to run it.

A test in ``RUN_BY`` gets its commands through the fixture ``documented``, and fails if it leaves one out.
tests/unit/test_how_to.py fails for a command that is neither there nor in ``NOT_RUN``.
"""

from __future__ import annotations

import os
import re
import shlex
import subprocess
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import TYPE_CHECKING

from tests.support.documented import user_commands
from tests.support.program import PROGRAM, Done, assert_clean

if TYPE_CHECKING:
    from symphony_doctor.lab.cluster import Lab

RUN_BY = {
    "unit/test_writing_a_check.py": {
        "test_the_commands_for_a_first_check": r"new ACME001|pytest rules/|--checks-dir rules",
        "test_the_commands_for_a_directory_of_checks": r"--checks-dir \./rules",
        "test_the_commands_for_a_built_in_check": r"--built-in|-m pytest tests/",
    },
    "integration/commands/test_writing_a_repair.py": {
        "test_the_example_repairs_and_undoes_as_a_package_and_as_a_directory": r"--journal lab/journal"
    },
    "hosts/test_certificates.py": {
        "test_certificates_are_renewed_before_they_expire": (
            r"cert_file|/tls/server|restart --ssh$|--fail-on warning --wait"
        ),
        "test_certificates_are_renewed_after_all_have_expired": r"^for node in |run --ssh --wait 3m",
    },
    "hosts/test_second_copies.py": {
        "test_the_rename_keeps_what_the_second_copy_has_acknowledged": r"reader/jetstream|-sd reader"
    },
    "hosts/test_restart_on_hosts.py": {
        "test_an_upgrade_runs_on_each_host_while_its_service_is_stopped": r"^symphony-doctor restart ",
    },
    "integration/commands/test_scaling_down.py": {
        "test_remove_node_leads_from_four_pods_to_three": r"remove-node symphony-3 "
    },
    "integration/sources/test_kubernetes.py": {
        "test_a_pod_without_a_shell_is_read_through_a_debug_pod": r"--debug-pods",
        "test_nodes_are_found_and_asked_through_kubectl": r"--kubernetes",
    },
    "integration/sources/test_docker.py": {"test_live_nodes_are_asked_at_their_addresses": r"docker://"},
    "integration/commands/test_join.py": {
        "test_join_keeps_all_data_and_repairs_a_split_identity": r"join n2 ",
        "test_a_finished_join_can_be_undone_with_all_that_is_new": r"join /opt/",
        "test_the_last_node_of_a_cluster_gets_new_nodes": r"join .* --replace .* --replace ",
        "test_a_node_is_replaced_and_two_are_added": r"join node1 ",
    },
    "integration/commands/test_removing_a_node.py": {
        "test_a_node_with_a_single_copy_is_removed": r"remove-node node5 "
    },
    "integration/commands/test_probe.py": {"test_an_api_key_and_one_address_reach_all_nodes": r"probe --server "},
    "integration/commands/test_probe_proxies.py": {
        "test_the_web_address_alone_leads_to_the_websocket": r"probe --url "
    },
    "integration/commands/test_lab.py": {"test_the_commands_for_a_lab_with_tls": r"lab (up|break) "},
    "integration/commands/test_every_command.py": {"test_the_commands_for_directories": r"--node (n1|node1) "},
    "integration/commands/test_backup_save.py": {
        "test_the_commands_of_the_page": r"backup (save|list|inspect|verify) /"
    },
    "hosts/test_restore_on_hosts.py": {
        "test_a_backup_and_its_passphrase_bring_the_cluster_back": r"backup (restore|diff)"
    },
    # these two need the files of a release: see packaging/README.md
    "integration/commands/test_image.py": {"test_the_image_diagnoses_a_cluster_without_privileges": r"^docker "},
    "hosts/test_installation.py": {"test_the_file_and_the_package_work_on_a_node": r"^(scp|ssh|sudo apt) "},
    "hosts/test_readme.py": {"test_the_first_run_leads_to_the_repair": r"^symphony-doctor fix --ssh --sudo$"},
    "hosts/test_why_on_hosts.py": {"test_from_the_complaint_to_the_repair": r"^symphony-doctor why "},
    "hosts/test_probe_on_hosts.py": {"test_all_nodes_are_probed_from_one_host": r"^symphony-doctor probe\b"},
    "hosts/test_documented_commands.py": {
        "test_the_service_saves_a_backup": r"^systemctl .*symphony-doctor-backup",
        "test_the_service_writes_the_metrics": r"^(cp docs/systemd|systemctl )",
        "test_every_command_succeeds_on_a_healthy_cluster": r"(^|/)symphony-doctor (?!join)",
    },
}
"""Tests by their file, each with a pattern. A command belongs to the first test whose pattern it contains."""

_VENV = "python3 -m venv .venv && .venv/bin/pip install"
_LAB = f"{_VENV} --quiet --upgrade pip && .venv/bin/pip install --quiet '.[lab]'"
_FOR_ALL_USERS = "sudo env PIPX_HOME=/opt/pipx PIPX_BIN_DIR=/usr/local/bin pipx install"
NOT_RUN = {
    "It starts the tests. .ci/run takes it from the README": (
        f"{_LAB} --group test && .venv/bin/pytest --quiet -n 3 -m quick",
    ),
    "It needs a package index. .ci/run installs the wheel and runs its demo": (
        f"{_LAB} && .venv/bin/symphony-doctor demo",
        "pip install .",
        f"{_FOR_ALL_USERS} .",
        f"{_FOR_ALL_USERS} git+URL",
        "pipx install git+URL",
        "pipx install 'symphony-doctor[lab] @ git+URL'",
    ),
    "It needs package indexes, and minutes. The release workflow builds the same files": (
        f"{_VENV} 'pip>=25.1'",
        ".venv/bin/pip install . --group release",
        ".venv/bin/python tools/release.py dist",
    ),
    "The hosts of the tests are copies of a Debian system": (
        "sudo dnf install ./dist/symphony-doctor-0.6.0-1.x86_64.rpm",
    ),
    "A sentence names the command, without its arguments": (
        "symphony-doctor join",
        "symphony-doctor join --replace",
        "symphony-doctor join --undo",
    ),
}
"""Commands that no test runs, by the reason."""

PLACEHOLDERS = {
    r"^(command_line|(\S+ ){5}root) ": "",  # what Nagios and cron have before a command
    r"symphony-bundle-\S+": "symphony-bundle-*.tar.gz",
    r"\bCODE\b": "JS001",
    r"op@(node\d)(:2222)?": r"root@\1",
}
"""What is replaced in every command. A test adds the names that only it knows, such as ports."""


def runner_of(command: str) -> str | None:
    """Return the test that must run a command."""
    if any(command in commands for commands in NOT_RUN.values()):
        return None
    tests = ((f"tests/{file}::{name}", pattern) for file, own in RUN_BY.items() for name, pattern in own.items())
    return next((test for test, pattern in tests if re.search(pattern, command)), None)


def name_directories(lab: Lab, folder: Path) -> Path:
    """Give the nodes and the credentials of a lab the names that the pages use, in a folder, and return that."""
    for number, node in enumerate(lab.nodes, 1):
        for name in (f"n{number}", f"node{number}"):
            (folder / name).symlink_to(node.directory)
    (folder / "system.creds").symlink_to(lab.system_credentials)
    return folder


class Documented:
    """The commands of one test. ``left`` are those that it has not taken yet."""

    def __init__(self, test: str) -> None:
        self._commands = [each for each in user_commands() if runner_of(each) == test]
        self.left = set(self._commands)

    def __iter__(self) -> Iterator[str]:
        """Take all commands, in the order of the pages."""
        return (self._take(each, {}) for each in self._commands)

    def take(self, pattern: str, names: Mapping[str, object] | None = None) -> str:
        """Take the one command that contains a pattern. ``names`` replace whole words of it."""
        found = [each for each in self._commands if re.search(pattern, each)]
        assert len(found) == 1, (pattern, self._commands)
        return self._take(found[0], names or {})

    def run(
        self,
        pattern: str,
        folder: Path,
        *,
        names: Mapping[str, object] | None = None,
        more: Sequence[str] = (),
        environment: Mapping[str, str] | None = None,
        status: int = 0,
    ) -> Done:
        """Run one command in a shell, with ``more`` arguments at its end, and check its exit status."""
        command = f"{self.take(pattern, names)} {shlex.join(more)}"
        own = {**os.environ, "NO_COLOR": "1", **(environment or {})}
        done = subprocess.run(
            ["/bin/sh", "-ec", command],
            cwd=folder,
            env={**own, "PATH": f"{PROGRAM.parent}:{own['PATH']}"},
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=900,
            check=False,
        )
        assert_clean(done.stdout + done.stderr)
        assert done.returncode == status, (command, done.returncode, done.stdout, done.stderr)
        return Done(done.returncode, done.stdout, done.stderr)

    def _take(self, command: str, names: Mapping[str, object]) -> str:
        self.left.discard(command)
        for placeholder, value in PLACEHOLDERS.items():
            command = re.sub(placeholder, value, command)
        if not names:
            return command
        return re.sub(rf"(?<!\S)({'|'.join(map(re.escape, names))})(?!\S)", lambda old: str(names[old[0]]), command)
