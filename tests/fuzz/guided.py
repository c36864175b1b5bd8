"""Spoil what a reader reads wherever that makes it take another way: coverage-guided, by atheris.

    .venv/bin/pip install atheris
    .venv/bin/python -m tests.fuzz.guided symphony-config --seconds 300

It ends at the first input that breaks the reader's promise, with a traceback, and keeps that input in the folder of
``--keep``. What was found belongs into tests/fuzz/found/READER, where every run of the tests tries it.
"""

from __future__ import annotations

import argparse
import importlib
import sys
import tempfile
from collections.abc import Mapping
from pathlib import Path
from random import Random
from typing import TYPE_CHECKING, Any, Final

if TYPE_CHECKING:
    from .reader import Reader

_FOLLOWED: Final = ["symphony_doctor", "crossplane", "yaml", "dotenv", "tomllib", "shlex", "tarfile", "urllib"]
"""Packages whose ways are seen."""

_SECONDS_EACH: Final = 60
_MEGABYTES: Final = 2048


def main() -> None:
    """Run one reader."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("reader")
    parser.add_argument("--seconds", type=int, default=300)
    parser.add_argument("--longest", type=int, default=20_000, help="bytes of one input")
    parser.add_argument("--keep", type=Path, default=Path.cwd(), help="where inputs that break it are kept")
    asked = parser.parse_args()
    # the installed package goes first: in the tree checks/ is not yet symphony_doctor.checks
    sys.path.append(sys.path.pop(0))
    # no dependency: who fuzzes installs it
    atheris = importlib.import_module("atheris")
    with atheris.instrument_imports(include=_FOLLOWED):
        from .readers import ALL
    _fuzz(atheris, ALL, asked)


def _fuzz(atheris: Any, readers: Mapping[str, Reader], asked: argparse.Namespace) -> None:
    from . import samples
    from .spoiling import spoil

    if asked.reader not in readers:
        raise SystemExit(f"no reader {asked.reader!r}: expected one of {', '.join(readers)}")
    reader = readers[asked.reader]

    def mutate(data: bytes, most: int, seed: int) -> bytes:
        mutated: bytes = spoil(Random(seed), data)[:most] if seed % 2 else atheris.Mutate(data, most)
        return mutated

    with tempfile.TemporaryDirectory(prefix="fuzz-corpus-") as corpus:
        for number, sample in enumerate((*reader.samples(), *samples.files(samples.FOUND / asked.reader))):
            (Path(corpus) / str(number)).write_bytes(sample)
        options = (
            f"-max_total_time={asked.seconds}", f"-max_len={asked.longest}", f"-timeout={_SECONDS_EACH}",
            f"-rss_limit_mb={_MEGABYTES}", f"-artifact_prefix={asked.keep}/", "-print_final_stats=1", "-verbosity=1",
        )  # fmt: skip
        atheris.Setup([sys.argv[0], *options, corpus], reader.keeps_its_promise, custom_mutator=mutate)
        atheris.Fuzz()


if __name__ == "__main__":
    main()
