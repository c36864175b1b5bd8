"""CF016 and CF017 on snapshots. ``tests/hosts/test_units.py`` makes the faults on real hosts."""

from msgspec.structs import replace

from symphony_doctor.api import Seen
from symphony_doctor.diagnosis.engine.start_faults import with_start_faults
from symphony_doctor.model.command import Operation
from symphony_doctor.model.instance import Instance, Invocation, UnitStart
from symphony_doctor.remedies.managers import ServiceManager
from symphony_doctor.safety.gate import Gate
from symphony_doctor.testing import changed, healthy
from tests.support.sessions import refusal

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
    assert "Stop the server of node2" in finding.remedies[0].title
    assert "start its unit" in finding.remedies[0].title


def edited_to(directory, own_directories, store_dir="storage"):
    """Return running nodes, of which node2 has a unit that was changed to another directory with data."""
    cluster = healthy()
    for node, own in zip(cluster.nodes, own_directories, strict=True):
        running = replace(COMMAND, working_directory=own)
        start = replace(START, declared=running, running=running, data_directories=(own,))
        if node.name == "node2":
            declared = replace(running, working_directory=directory)
            start = replace(start, declared=declared, is_edited=True, data_directories=(directory, own))
        config = node.nats_config.get()
        store = replace(config.jetstream.store_dir, value=store_dir.format(node.name))
        config = replace(config, jetstream=replace(config.jetstream, store_dir=store))
        instance = Instance(f"symphony-{node.name}", is_running=True, start=start)
        cluster = changed(cluster, node.name, instance=Seen(instance, ""), nats_config=Seen(config, ""))
    return cluster


def test_a_running_server_must_not_restart_into_the_store_of_its_neighbor():
    directories = ("/srv/1", "/srv/2", "/srv/3")
    cluster = edited_to("/srv/1", directories)
    title = only("CF016", cluster).title
    assert "node2 works in /srv/1," in title
    assert title.endswith("data of node1")
    assert "with the data of node1" in refusal(Gate(with_start_faults(cluster)), "node2", Operation.RESTART)
    assert silent("CF016", edited_to("/srv/2", directories))
    assert silent("CF016", edited_to("/srv/1", directories, store_dir="/data/{}"))


def test_a_running_server_must_not_restart_into_an_old_copy():
    finding = only("CF016", edited_to("/srv/old", ["/srv/data"] * 3))
    assert "node2 works in /srv/old" in finding.title
    assert "data is in /srv/data" in finding.title


def test_a_wrong_program_does_not_explain_data_of_another_owner():
    assert "JS037" not in only("CF016", with_unit(absent_paths=(COMMAND.program,))).explains
    assert "JS037" in only("CF017", with_unit(outside_process=99)).explains


def test_a_printed_start_resets_the_start_limit_and_names_the_dependent_units():
    def printed(action, **fields):
        node = changed(healthy(), "node2", instance=Seen(Instance("symphony", **fields), "")).node("node2")
        return [" ".join(command.arguments[2:]) for command in ServiceManager().start_commands(action, node)]

    assert printed("start") == ["start symphony"]
    assert printed("start", may_hit_start_limit=True) == ["reset-failed symphony", "start symphony"]
    assert printed("start", dependent_units=("worker.service",)) == ["start symphony worker.service"]
    assert printed("restart", dependent_units=("worker.service",)) == ["restart symphony"]
