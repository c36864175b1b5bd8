"""``timeline`` on large logs, against ``grep -c`` for the same fragments.

Run: python -m benchmarks.timeline [ROUNDS] [MEGABYTES]

The logs are those of a recorded outage, after a day of the usual lines about clients and consumers.
"""

from __future__ import annotations

import shutil
import sys
import tempfile
from datetime import UTC, datetime, timedelta
from pathlib import Path

from benchmarks._paired import alternate, memory, milliseconds, print_ratio, ratios
from symphony_doctor.formats.logs.history import FRAGMENTS

ROUNDS = 3
MEGABYTES = 1_000

_RECORDED = Path(__file__).parents[1] / "fixtures" / "outages" / "103"
_BEGIN = datetime(2026, 12, 25, 22, tzinfo=UTC)
_ACCOUNT = "A" + "B" * 55
_USUAL = (
    "[INF] 10.0.3.{0}:5{0:04} - wid:{0} - Client connection closed: Client Closed",
    f"[INF] JetStream cluster new consumer leader for '{_ACCOUNT} > KV_symphony_roles > watcher{{0}}'",
    '[INF] http request method=GET path=/api/v1/ready status=200 duration=0.{0}ms remote="10.0.3.{0}"',
    "[WRN] 10.0.3.{0}:4{0:04} - cid:{0} - Readloop processing time: 2.{0}s",
)
_IN_A_BLOCK = 250


def _write(node: Path, size: int) -> None:
    """Put so many bytes before the recorded log. One line in 1,000 is the election of a new stream."""
    recorded = (node / "nats.log").read_bytes()
    lines = [each.format(number) for number in range(_IN_A_BLOCK) for each in _USUAL]
    with (node / "nats.log").open("wb") as file:
        while file.tell() < size:
            start = f"[7] {_BEGIN + timedelta(days=file.tell() / size):%Y/%m/%d %H:%M:%S.%f} "
            lines[0] = f"[INF] JetStream cluster new stream leader for '{_ACCOUNT} > S{file.tell()}'"
            file.write("".join(f"{start}{each}\n" for each in lines).encode())
        file.write(recorded)


def main(rounds: int, megabytes: int) -> None:
    """Time both on the logs of three nodes."""
    with tempfile.TemporaryDirectory(prefix="symphony-benchmark-") as place:
        nodes = sorted(Path(shutil.copytree(_RECORDED, Path(place) / "logs")).glob("node*"))
        for node in nodes:
            _write(node, megabytes * 1_000_000 // len(nodes))
        doctor = [str(Path(sys.executable).with_name("symphony-doctor")), "timeline", "--offline"]
        doctor += [f"--since={_BEGIN.isoformat()}", *(f"--node={each}" for each in nodes)]
        grep = ["env", "LC_ALL=C", "grep", "-c", "-F", *(f"--regexp={each.decode()}" for each in FRAGMENTS)]
        seconds = alternate({"timeline": doctor, "grep": [*grep, *(f"{each}/nats.log" for each in nodes)]}, rounds)
        size = memory(doctor)
    print(f"{megabytes:,} MB of logs:")
    for name, values in seconds.items():
        print(f"  {name:<10}{milliseconds(values)}")
    print_ratio("timeline / grep -c", ratios(seconds["timeline"], seconds["grep"]), most=5)
    print_ratio("memory in MB", (size, size, size), most=150)


if __name__ == "__main__":
    numbers = [int(each) for each in sys.argv[1:]]
    main(*(numbers + [ROUNDS, MEGABYTES][len(numbers) :]))
