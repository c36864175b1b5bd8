"""What systemd reports of a unit decides CF016. A script prints its answers, in the form that systemd 252 has.

``tests/hosts/test_units.py`` makes these faults with the real systemd.
"""

from __future__ import annotations

import asyncio
import os
from pathlib import Path

import pytest
from msgspec.structs import replace

from symphony_doctor.api import Seen
from symphony_doctor.diagnosis.engine.start_faults import with_start_faults
from symphony_doctor.model.command import Operation
from symphony_doctor.safety.gate import Gate
from symphony_doctor.safety.unit_faults import blocking_unit_fault, unit_faults
from symphony_doctor.sources.deadline import Deadline
from symphony_doctor.sources.host.instance import instance_of
from symphony_doctor.sources.host.machine import LocalMachine, RemoteMachine
from symphony_doctor.sources.node.directory import NodeDirectory
from symphony_doctor.sources.remote.files import RemoteFiles
from symphony_doctor.testing import changed, healthy
from tests.support.script_shell import Shell
from tests.support.sessions import refusal

UNIT = "/etc/systemd/system/symphony.service"
COMMAND = "/usr/bin/symphony -c /opt/symphony/nats.config"
RENAMED = "/usr/bin/symphony --name nod2 -c /opt/symphony/nats.config"
LONG_AGO = 1_000_000_000
IN_FUTURE = 4_000_000_000
SYSTEMCTL = """#!/bin/sh
cd "${0%/*}"
for name do [ ! -f "$name.shown" ] || { cat "$name.shown"; echo; }; done
"""


def shown(command, *, is_optional=False):
    ignore = "yes" if is_optional else "no"
    return f"{{ path={command.split()[0]} ; argv[]={command} ; ignore_errors={ignore} ; start_time=[n/a] ; pid=0 }}"


class Host:
    """A tree of files with a running server, whose unit was written after its start."""

    def __init__(self, root):
        self.root = root
        self.write("/bin/systemctl", SYSTEMCTL)
        self.write("/run/systemd/private", "")
        self.write("/run/systemd/system/other.service", "")
        self.write("/etc/passwd", f"symphony:x:{os.getuid()}:1::/opt/symphony:/bin/sh\n")
        self.write("/usr/bin/symphony", "\x7fELF")
        self.write("/opt/symphony/nats.config", "")
        self.write("/proc/stat", f"btime {LONG_AGO}\n")
        self.write("/proc/7/stat", f"7 (symphony) S {'0 ' * 20}\n")
        self.write("/proc/7/cgroup", "0::/system.slice/symphony.service\n")
        self.write("/proc/7/environ", "LANG=C\0")
        (root / "proc/7/cwd").symlink_to("/opt/symphony")
        (root / "proc/7/root").symlink_to(root)
        self.runs(COMMAND)
        self.has_file(f"ExecStart={COMMAND}")
        self.has_loaded()

    def write(self, path, text, mode=0o755):
        file = self.root / path.lstrip("/")
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_text(text)
        file.chmod(mode)

    def runs(self, command):
        self.write("/proc/7/cmdline", command.replace(" ", "\0"))

    def has_file(self, *lines):
        self.write(UNIT, "\n".join(("[Service]", "User=symphony", "WorkingDirectory=/opt/symphony", *lines)))

    def has_loaded(self, name="symphony.service", **properties):
        usual = {"Id": name, "LoadState": "loaded", "ActiveState": "active", "CanStart": "yes", "Result": "success"}
        if name == "symphony.service":
            usual |= {"FragmentPath": UNIT, "ExecStart": shown(COMMAND), "User": "symphony"}
            usual |= {"WorkingDirectory": "/opt/symphony"}
        self.write(f"/bin/{name}.shown", "".join(f"{key}={value}\n" for key, value in (usual | properties).items()))

    def instance(self):
        """Return the instance, which must be the same through the script for SSH."""
        node = NodeDirectory(self.root / "opt/symphony")

        async def remote():
            files = RemoteFiles(Shell(proc=f"{self.root}/proc"), Path("/"), "ssh://node2/")
            try:
                machine = RemoteMachine(files, self.root)
                return await files.settle(lambda: instance_of(node, machine), Deadline.after(60))
            finally:
                await files.close()

        local = instance_of(node, LocalMachine(self.root))
        assert asyncio.run(remote()) == local
        return local

    def cluster(self):
        return changed(healthy(), "node2", instance=Seen(self.instance(), "systemd"))

    def faults(self):
        cluster = self.cluster()
        return unit_faults(cluster, cluster.node("node2"))


@pytest.fixture
def host(tmp_path, monkeypatch):
    monkeypatch.setenv("PATH", f"{tmp_path}/bin:{os.environ['PATH']}")
    for kind in (LocalMachine, RemoteMachine):
        monkeypatch.setattr(kind, "sees_all_processes", lambda _: True)
    return Host(tmp_path)


@pytest.mark.parametrize(
    ("properties", "problem"),
    [
        ({"EnvironmentFiles": "/etc/absent (ignore_errors=no)"}, "has EnvironmentFile=/etc/absent, which does not"),
        ({"Group": "absent"}, "has Group=absent"),
        ({"User": "absent"}, "names the user absent"),
        ({"ExecStartPre": shown("/bin/absent")}, "has ExecStartPre=/bin/absent"),
        ({"ReadWritePaths": '/opt "/my data"'}, "has ReadWritePaths=/my data"),
        ({"WorkingDirectory": "/root"}, "works in /root"),
        ({"LoadState": "masked", "ExecStart": ""}, "is masked"),
        ({"LoadState": "bad-setting"}, "has a setting that systemd rejects"),
        ({"Requires": "sysinit.target gone.mount"}, "requires gone.mount"),
    ],
)
def test_the_gate_refuses_a_unit_that_cannot_start(host, properties, problem):
    host.has_loaded("gone.mount", LoadState="not-found", ActiveState="inactive")
    host.has_loaded(**properties)
    assert problem in refusal(Gate(with_start_faults(host.cluster())), "node2", Operation.RESTART)


@pytest.mark.parametrize(
    "properties",
    [
        {},
        {"EnvironmentFiles": "/etc/absent (ignore_errors=yes)", "ExecStart": shown(f"{COMMAND} $OPTIONS")},
        {"ExecStartPre": shown("/bin/absent", is_optional=True), "ReadWritePaths": "-/absent"},
        {"DynamicUser": "yes", "User": "made", "Group": "made"},
        {"StateDirectory": "symphony", "ReadWritePaths": "/var/lib/symphony"},
        {"NeedDaemonReload": "yes"},
    ],
    ids=str,
)
def test_a_unit_that_starts_has_no_fault(host, properties):
    host.has_loaded(**properties)
    assert host.faults() == ()


def test_a_correction_counts_only_once_systemd_has_loaded_it(host):
    host.has_loaded(ExecStart=shown(RENAMED), NeedDaemonReload="yes")
    assert [fault.is_corrected for fault in host.faults()] == [True]
    assert "daemon-reload" in refusal(Gate(with_start_faults(host.cluster())), "node2", Operation.RESTART)


@pytest.mark.parametrize(
    ("drop_in", "problem"),
    [(f"ExecStart=\nExecStart={RENAMED}", "passes --name nod2"), (f"ExecStart={COMMAND}", "has a second ExecStart")],
)
def test_a_mistake_counts_before_systemd_has_noticed_it(host, drop_in, problem):
    host.write(f"{UNIT}.d/override.conf", f"[Service]\n{drop_in}")
    (fault,) = host.faults()
    assert problem in fault.problem
    assert not fault.is_corrected


def test_the_files_are_judged_if_systemd_does_not_respond(host):
    host.write("/bin/systemctl", "#!/bin/sh\necho MainPID=7")
    assert host.faults() == ()
    host.has_file(f"ExecStart={RENAMED}")
    assert "passes --name nod2" in host.faults()[0].problem


def test_the_files_tell_the_quotes_and_the_conditions(host):
    (host.root / "opt/my symphony").symlink_to("symphony")
    host.has_loaded(ExecStart=shown("/usr/bin/symphony -c /opt/my symphony/nats.config"))
    host.has_file('ExecStart=/usr/bin/symphony -c "/opt/my symphony/nats.config"', "[Unit]", "ConditionPathExists=/a")
    assert [fault.problem for fault in host.faults()] == ["has ConditionPathExists=/a, which does not exist"]


def test_export_sets_no_variable(host):
    host.write("/opt/symphony/nats.config", "server_name: $NODE")
    host.has_loaded(EnvironmentFiles="/etc/node.env (ignore_errors=no)")
    host.write("/etc/node.env", "NODE=node2")
    assert host.faults() == ()
    host.write("/etc/node.env", "export NODE=node2")
    assert "remove `export` before NODE" in host.faults()[0].correction


def test_an_option_that_gives_the_server_its_name_must_stay(host):
    host.runs(RENAMED.replace("nod2", "node2"))
    assert host.faults() == ()
    config = healthy().node("node2").nats_config.get()
    cluster = changed(host.cluster(), "node2", nats_config=Seen(replace(config, server_name=None), ""))
    assert blocking_unit_fault(cluster, cluster.node("node2")) == "the unit of node2 no longer passes --name node2"


def test_of_a_wrapper_only_the_start_by_systemd_is_judged(host):
    host.write("/usr/bin/symphony-start", "#!/bin/sh\n")
    host.has_loaded(ExecStart=shown("/usr/bin/symphony-start"), User="")
    assert host.faults() == ()
    assert not host.instance().is_program_replaced
    host.write("/usr/bin/symphony-start", "#!/bin/sh\n", 0o644)
    assert "not executable" in host.faults()[0].problem


def test_a_script_named_symphony_is_the_server_unless_it_has_started_another(host):
    host.write("/usr/bin/symphony", "#!/usr/bin/python3\n")
    assert not host.instance().start.is_partial
    host.runs(COMMAND.replace("/usr/bin", "/opt/release"))
    assert host.instance().start.is_partial


def test_an_unchanged_unit_proves_what_the_doctor_cannot_see(host):
    host.has_loaded(EnvironmentFiles="/run/secrets/made-for-each-start (ignore_errors=no)")
    assert host.faults()
    host.write("/proc/stat", f"btime {IN_FUTURE}\n")
    assert host.faults() == ()


def test_a_unit_with_another_program_has_replaced_it(host):
    assert not host.instance().is_program_replaced
    host.write("/usr/bin/symphony-2", "\x7fELF")
    host.has_loaded(ExecStart=shown(COMMAND.replace("bin/symphony", "bin/symphony-2")))
    assert host.instance().is_program_replaced


def test_a_stop_spreads_to_the_active_dependents_and_to_theirs(host):
    host.has_loaded(RequiredBy="worker.service idle.service")
    host.has_loaded("worker.service", BoundBy="helper.service", PropagatesStopTo="symphony.service")
    host.has_loaded("idle.service", ActiveState="inactive")
    host.has_loaded("helper.service")
    assert host.instance().dependent_units == ("worker.service", "helper.service")


@pytest.mark.parametrize(("interval", "expected"), [("10min", True), ("infinity", True), ("10s", False), ("0", False)])
def test_only_a_long_start_limit_outlasts_a_failure(host, interval, expected):
    host.has_loaded(ActiveState="failed", Result="exit-code", StartLimitIntervalUSec=interval)
    assert host.instance().may_hit_start_limit is expected
