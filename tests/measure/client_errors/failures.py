"""The failures, and the judgement of a recorded output."""

from __future__ import annotations

import json
import re
from dataclasses import dataclass
from pathlib import Path

from msgspec.structs import asdict

from symphony_doctor.diagnosis.why.complaint import Complaint
from symphony_doctor.diagnosis.why.pasted_error import complaint_of
from symphony_doctor.formats.nats.known_errors import known_error

RECORDED = Path(__file__).parents[3] / "fixtures" / "client-errors"


@dataclass(frozen=True)
class Failure:
    """``like`` is a text of the right entry in errors.toml. ``names`` are those that the request really has."""

    action: str
    name: str
    like: str
    names: tuple[str, ...] = ()
    user: str = "owner"
    server: str = "plain"


FAILURES = {
    "timeout": Failure("request", "mute", "timeout", ("subject mute",)),
    "no-responders": Failure("request", "billing.create", "no responders", ("subject billing.create",)),
    "no-stream": Failure("store", "nowhere.new", "no response from stream", ("subject nowhere.new",)),
    "stream-not-found": Failure("stream", "ORDRES", "stream not found", ("stream ORDRES",)),
    "consumer-not-found": Failure("fetch", "wroker", "consumer not found", ("stream ORDERS", "consumer wroker")),
    "bucket-not-found": Failure("bucket", "jbos", "bucket not found", ("bucket jbos", "stream KV_jbos")),
    "key-not-found": Failure("key", "absent", "key not found", ("bucket jobs", "stream KV_jobs", "key absent")),
    "stream-full": Failure("store", "full", "maximum messages exceeded", ("subject full",)),
    "message-too-large": Failure("store", "small", "message size exceeds maximum", ("subject small",)),
    "too-many-streams": Failure("create", "MORE", "maximum number of streams", ("stream MORE",)),
    "stream-exists": Failure("create", "ORDERS", "stream name already in use", ("stream ORDERS",), "unlimited"),
    "max-batch": Failure("fetch", "worker", "Exceeded MaxRequestBatch", ("stream ORDERS", "consumer worker")),
    "max-payload": Failure("large", "orders.new", "maximum payload", ("subject orders.new",)),
    "no-jetstream": Failure("stream", "ORDERS", "10039", ("stream ORDERS",), "core"),
    "permission": Failure("request", "orders.vip", "permissions violation", ("subject orders.vip",), "narrow"),
    "authorization": Failure("request", "mute", "authorization violation", user="expired"),
    "connection-refused": Failure("request", "mute", "connection refused", server="stopped"),
    "unknown-ca": Failure("request", "mute", "x509", server="tls"),
}

SILENT = {
    ("java", "max-batch"),
    ("javascript-2", "max-batch"),
    ("python", "max-batch"),
    ("javascript-3", "key-not-found"),
}
"""The library reports no error at all."""

HIDDEN = {
    ("java", "no-responders"): "java.util.concurrent.CancellationException",
    ("java", "no-stream"): "no responders",
    ("javascript-2", "no-stream"): "no responders",
    ("javascript-3", "no-stream"): "no responders",
}
"""The text of the right entry where the library reports another error than the server (model-labelled)."""

COPIES = {
    "as it is": str,
    "from Windows": lambda text: text.replace("\n", "\r\n"),
    "from the journal": lambda text: "".join(f"Jan 02 03:04:05 host app[7]: {line}\n" for line in text.splitlines()),
    "from a JSON log": lambda text: json.dumps({"level": "error", "stack": text}),
    "from a chat": lambda text: "\n".join(line.strip() for line in text.splitlines()),
    "without quotes": lambda text: " ".join(text.split()),
}
"""The ways in which an output changes before it is pasted."""


def recordings() -> dict[tuple[str, str, str], str]:
    """Return each output by client, failure and style."""
    found = {}
    for file in sorted(RECORDED.glob("*.txt")):
        _, *parts = re.split(r"(?m)^=== (\S+) (\S+)\n", file.read_text("utf-8"))
        for failure, style, output in zip(parts[::3], parts[1::3], parts[2::3], strict=True):
            found[file.stem, failure, style] = output
    return found


def mistakes(client: str, failure: str, output: str) -> list[str]:
    """Return what `why` gets wrong about an output: the error, or a name."""
    expected = FAILURES[failure]
    complaint = complaint_of(output, Complaint())
    found = []
    right = known_error(HIDDEN.get((client, failure), expected.like))
    if right is None or known_error(complaint.error) is not right:
        found.append(f"error: {complaint.error}")
    names = asdict(complaint.with_names_in(complaint.error))
    taken = {f"{kind} {name}" for kind, name in names.items() if name and kind != "error"}
    found += [f"false name: {name}" for name in sorted(taken - set(expected.names))]
    return found
