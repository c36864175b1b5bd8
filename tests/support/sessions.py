"""Sessions of a change on clusters that are made by hand."""

from msgspec.structs import replace

from symphony_doctor.changes.session.dialogue import Dialogue
from symphony_doctor.changes.session.repair_options import RepairOptions
from symphony_doctor.changes.session.runner.checklist import Checklist
from symphony_doctor.changes.session.runner.runner import Runner
from symphony_doctor.changes.session.session import ChangeSession
from symphony_doctor.diagnosis.engine.diagnose import diagnose
from symphony_doctor.formats.secrets.redaction import Secrets
from symphony_doctor.model.evidence import Seen
from symphony_doctor.sources.request import Request
from symphony_doctor.testing import changed, healthy
from symphony_doctor.workflows.fix.steps import Repairs

NO_FINDINGS = diagnose((), healthy())


class FakeSession(ChangeSession):
    """A session that has planned with ``seen``, and gets each later diagnosis from ``look``. ``said`` is its output."""

    shells = None

    def __init__(self, folder, seen=None, look=None, *, shells=(), yes=True):
        seen = seen or (NO_FINDINGS, healthy())
        self.said = []
        self.shells = {each.name: each for each in shells}
        dialogue = Dialogue(Secrets(bytes(16)), yes, out=self.said.append, err=self.said.append)
        super().__init__(Request(), RepairOptions(journal=folder), dialogue, _Observer(look or (lambda: seen)), [None])
        self.report = seen[0]
        self.remember(seen[1])


class _Observer:
    def __init__(self, look):
        self.look = look

    async def observe(self, _):
        return self.look()[1]

    async def diagnose(self, *_):
        return self.look()


async def run_steps(change, steps):
    """Let the runner execute some steps."""
    await Runner(change.session, Checklist(change.session.dialogue)).run(change, steps)


async def carry_out(executor, plan):
    """Apply the repairs of a plan as `fix` does, and return their outcomes."""
    repairs = Repairs(plan, executor)
    await run_steps(executor.change, repairs.steps())
    return repairs.outcomes


def without(cluster, name):
    """Return a cluster in which a node is down."""
    return changed(cluster, name, running=Seen(replace(cluster.nodes[0].running.get(), up=False), ""))


def refusal(gate, name, operation):
    """Return the first objection of a gate; empty if it has none."""
    return next((each.sentence for each in gate.gate_refusals((name,), operation)), "")
