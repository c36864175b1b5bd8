"""Limits on the time for large and hostile input, and on the time to end after Ctrl-C.

Run: python -m benchmarks.limits

Most of this work is done by regular expressions, whose steps a test cannot count. Unlike the other benchmarks this one
fails: each limit is several times the usual figure, and far below that of work that grows with the square.
"""

from __future__ import annotations

import json
import os
import signal
import socket
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path

from symphony_doctor.formats import symphony_config
from symphony_doctor.formats.nats import nkey
from symphony_doctor.formats.secrets import find
from symphony_doctor.formats.secrets.detector import detect
from symphony_doctor.formats.secrets.redaction import Secrets
from tests.fuzz.readers import QUICK
from tests.support.secret_scan import scan

Case = tuple[str, float, Callable[[], object]]
"""A name, the most seconds of processor time, and the work."""

SIZE = 60_000
MAX_TIME = 100e-6
"""Seconds of processor time a byte; the slowest reader needs a third of it."""
INTERRUPT = 3.0
"""Seconds from Ctrl-C to the end: one, and what a busy machine takes."""
INTERRUPTS = 3

CONFIG = b'{"network":{"uiport":8080},"text":"%s"}'
MAP = b'http {\n map "%s" $c { ~(a+)+b x; default y; }\n server { location / { proxy_pass http://h:1;\n'
SLOW: dict[str, tuple[str, bytes]] = {
    "dashes": ("jwt", b"-" * SIZE),
    "dashes in credentials": ("credentials", b"-" * SIZE),
    "names of passwords": ("symphony-config", CONFIG % (b"pwd:" * (SIZE // 4))),
    "beginnings of tokens": ("symphony-config", CONFIG % (b"eyJ" * (SIZE // 3))),
    "blanks in .env": ("variables", b"A=b" + b" " * SIZE),
    "a key of many parts": ("inventory", b"a." * (SIZE // 2) + b"a = 1\n"),
    "a pattern that tries for ever": (
        "nginx",
        MAP % (b"a" * 90) + b" proxy_http_version 1.1; proxy_set_header Connection $c; } }\n}\n",
    ),
    "merges of merges": (
        "compose",
        b"x0: &x0 {a: b}\n"
        + b"".join(
            b"x%d: &x%d {<<: [%s], b%d: c}\n" % (n, n, b", ".join([b"*x%d" % (n - 1)] * 9), n) for n in range(1, 12)
        )
        + b"services: {a: *x11}\n",
    ),
}
FREE_TEXT = {
    "names": "password ",
    "names with signs": "pwd=",
    "open quotes": 'password="\\',
    "quotes": "token='",
    "backslashes": "\\",
    "options": " -p -u",
    "logins": "a:b@c:1",
    "signs": "@",
    "dollars": "$a$",
    "escapes": "\\u0070",
    "percents": "%2525",
    "tags": "<password ",
    "lists": 'passwords=["a",',
    "headers": "Authorization: x=",
    "cookies": "Cookie: a=b;",
    "runs": "aB3/" * 20 + " ",
    "ends": "password=a,b;c&",
    "many names": "".join(f"{chr(97 + n % 26)}{chr(97 + n // 26)}pass=1 " for n in range(500)),
}
DETECTED = (
    "password=",
    "a:b@c:",
    "%25",
    "\\",
    "aB3x" * 9 + " ",
    "<",
    "a=",
    " -u a",
    "$a$",
    "assword ",
    "passwordx=1a ",
)


def hostile() -> Iterator[Case]:
    """Yield input that is made to be slow."""
    for name, (reader, data) in SLOW.items():
        yield f"{reader}: {name}", MAX_TIME * SIZE, partial(QUICK[reader].keeps_its_promise, data)
    for name, part in FREE_TEXT.items():
        yield f"free text: {name}", 3, partial(find.find, part * (SIZE // len(part)))
    for part in DETECTED:
        yield f"detector: {part[:12]!r}", 2, partial(list, detect((part * (100_000 // len(part))).encode()))
    seed = nkey.encode_seed(nkey.NkeyKind.USER, bytes(range(32)))
    for letters in ("SU", "SUAA", "PA"):
        run = letters * (100_000 // len(letters))
        yield f"seeds: a run of {letters}", 1, partial(nkey.find_seeds, f"{run}{seed}{run}")
    yield "scan: many places after many lines", 5, partial(list, scan(b"\n" * 2_000_000 + b"password='p4ss'\n" * 5_000))


def large() -> Iterator[Case]:
    """Yield large input of the usual kind."""
    keys = [nkey.public_of_seed(nkey.create_seed(nkey.NkeyKind.ACCOUNT)) for _ in range(50)]
    line = '{"name":"KV_symphony","id":"%s","created":"2026-12-17T18:04:11.%06dZ"}\n'
    document = "".join(line % (keys[number % 50], number) for number in range(40_000)).encode()
    yield "detector: 5 MB", 5, partial(_finds_nothing, lambda: list(detect(document)))

    secrets = Secrets(os.urandom(32))
    for index in range(25):
        secrets.fingerprint(nkey.create_seed(nkey.NkeyKind.ACCOUNT))
        secrets.fingerprint(f'p@ss"{index}<w>&/{os.urandom(6).hex()}')
    line = json.dumps({"name": "KV_symphony", "admin": keys[0]}) + "\n"
    yield "leaks: 3 MB", 3, partial(_finds_nothing, partial(secrets.leaks, line * (3_000_000 // len(line))))

    secrets = Secrets(bytes(32))
    secrets.fingerprint("Tr0ub4dor&3")
    yield "masking: 100,000 names", 1, partial(secrets.redact, "\n".join(f"KV_ext_{at:06}" for at in range(100_000)))

    values = {f"group{one}": {f"key{two}": f"value {one} of {two}" for two in range(100)} for one in range(50)}
    values |= {"naming": {f"k{at}": "x" * 300 for at in range(5000)}}
    parse = partial(symphony_config.parse, json.dumps(values).encode(), "f", Secrets(os.urandom(32)).fingerprint)
    yield "symphony.config: 10,000 settings", 5, parse


def _finds_nothing(search: Callable[[], object]) -> None:
    assert not search()


def processor_seconds(work: Callable[[], object]) -> float:
    """Return the processor time that some work takes."""
    began = time.process_time()
    work()
    return time.process_time() - began


def interrupt_seconds() -> float:
    """Return the seconds from Ctrl-C to the end of a run that waits for a silent server."""
    program = Path(sys.executable).with_name("symphony-doctor")
    with socket.create_server(("127.0.0.1", 0)) as server:
        server.settimeout(120)
        command = [program, "run", "--server", f"127.0.0.1:{server.getsockname()[1]}", "--timeout", "50s"]
        # in the background of a shell, Ctrl-C is ignored
        heed = partial(signal.signal, signal.SIGINT, signal.SIG_DFL)
        quiet = subprocess.DEVNULL
        with subprocess.Popen(command, stdout=quiet, stderr=quiet, preexec_fn=heed) as child, server.accept()[0]:  # noqa: PLW1509 - no threads
            began = time.monotonic()
            child.send_signal(signal.SIGINT)
            assert child.wait() == 130
            return time.monotonic() - began


def main(*, is_judged: bool = True) -> None:
    """Print each figure with its limit, and fail if one is above it. On a busy machine ``is_judged`` is false."""
    figures = [(name, most, processor_seconds(work)) for name, most, work in (*hostile(), *large())]
    # other programs can only add to a time on the wall
    figures.append(("the end after Ctrl-C", INTERRUPT, min(interrupt_seconds() for _ in range(INTERRUPTS))))
    for name, most, seconds in figures:
        print(f"{name}: {seconds:.2f} s, at most {most:g} s")
    if is_judged and (slow := [name for name, most, seconds in figures if seconds >= most]):
        raise SystemExit(f"above the limit: {', '.join(slow)}")


if __name__ == "__main__":
    main()
