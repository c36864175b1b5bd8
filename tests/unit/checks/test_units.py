"""CF016 and CF017 on snapshots. ``tests/hosts/test_units.py`` makes the faults on real hosts."""

from msgspec.structs import replace

from symphony_doctor.api import Seen
from symphony_doctor.model.instance import Instance, Invocation, UnitStart
from symphony_doctor.testing import changed, healthy

from .judging import only, silent

COMMAND = Invocation("/usr/bin/symphony", "/opt/symphony/nats.config", "/opt/symphony", "symphony")
START = UnitStart(("/etc/systemd/system/symphony.service",), "node2", COMMAND, COMMAND)


def with_unit(**fields):
    instance = Instance("symphony", is_running=True, start=replace(START, **fields))
    return changed(healthy(), "node2", instance=Seen(instance, "systemd"))


def test_a_program_that_does_not_exist_is_named():
    assert silent("CF016", with_unit())
    finding = only("CF016", with_unit(absent_paths=(COMMAND.program,)))
    assert finding.title == "The unit of node2 runs /usr/bin/symphony, which does not exist"


def test_a_server_outside_of_its_unit_is_handed_back():
    assert silent("CF017", with_unit())
    finding = only("CF017", with_unit(outside_process=99))
    assert finding.remedies[0].title.startswith("Stop the server of node2, and start its unit")
