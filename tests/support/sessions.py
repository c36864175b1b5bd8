"""Sessions of a change on clusters that are made by hand."""

from msgspec.structs import replace

from symphony_doctor.changes.dialogue import Dialogue
from symphony_doctor.changes.repair_options import RepairOptions
from symphony_doctor.changes.session import ChangeSession
from symphony_doctor.engine.diagnose import diagnose
from symphony_doctor.model.evidence import Seen
from symphony_doctor.secrets.redaction import Secrets
from symphony_doctor.sources.request import Request
from symphony_doctor.testing import changed, healthy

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


def without(cluster, name):
    """Return a cluster in which a node is down."""
    return changed(cluster, name, running=Seen(replace(cluster.nodes[0].running.get(), up=False), ""))


def obstacle(gate, name, operation):
    """Return the first objection of a gate; empty if it has none."""
    return next((each.sentence for each in gate.objections((name,), operation)), "")
