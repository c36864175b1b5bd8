"""nats-py is imported without its JetStream API, and is complete for whoever uses it later."""

from __future__ import annotations

import subprocess
import sys
from importlib.metadata import version

PROGRAM = """
import sys
from symphony_doctor.sources.nats.client_import import import_client
import_client()
import nats
print(sorted({"nats.js", "nats.js.api", "importlib.metadata"} & set(sys.modules)))
print(nats.aio.client.__version__)
print(nats.js.api.Header.STATUS.value, type(nats.NATS().jetstream()).__name__, hasattr(nats, "jetstream"))
from importlib.metadata import version
print(version("nats-py"))
"""


def test_the_client_is_imported_alone_and_knows_its_version() -> None:
    done = subprocess.run([sys.executable, "-I", "-c", PROGRAM], capture_output=True, text=True, check=True)

    assert done.stdout.splitlines() == ["[]", version("nats-py"), "Status JetStreamContext False", version("nats-py")]
