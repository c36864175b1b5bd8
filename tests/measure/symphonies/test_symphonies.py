"""The draws cover the options, and the doctor passes on two of them."""

from __future__ import annotations

import asyncio
import re
from pathlib import Path

import pytest

from symphony_doctor.lab import buckets
from symphony_doctor.lab.errors import LabError
from tests.hosts.symphonies.description import Symphony
from tests.hosts.symphonies.lab import lab_of
from tests.support import program
from tests.support.tools import ROOT

from .clients import Clients
from .draw import draw
from .options import FILE, OVERRIDDEN, PROGRAM, options_of
from .trial import try_seed


@pytest.mark.cluster
@pytest.mark.parametrize("seed", [99, 486])
def test_the_doctor_passes_on_a_generated_symphony(seed: int, tmp_path: Path) -> None:
    result = try_seed(seed, tmp_path, tmp_path / "screens", program.PROGRAM)
    assert (result.unfinished, result.failures) == ("", []), (tmp_path / "screens/screens.txt").read_text()


@pytest.mark.cluster
def test_the_clients_notice_a_lost_key(tmp_path: Path) -> None:
    async def purge() -> None:
        async with lab.client("alice") as client:
            await buckets.request(client, "STREAM.PURGE.KV_ext_jobs")

    with lab_of(Symphony(), tmp_path) as lab:
        clients = Clients(lab)
        asyncio.run(clients.work())
        asyncio.run(purge())
        with pytest.raises(LabError, match="ext_jobs of alice has lost"):
            asyncio.run(clients.work())


def test_each_option_is_drawn_from_each_of_its_sources() -> None:
    sources = {(True, False): FILE, (False, True): PROGRAM, (True, True): OVERRIDDEN}
    drawn = {
        (key, sources[key in symphony.file, key in symphony.program])
        for symphony in map(draw, range(1, 301))
        for key in symphony.file | symphony.program
    }
    assert {(option.name, source) for option in options_of(Symphony()) for source in option.sources} <= drawn


def test_the_program_has_a_field_for_each_option() -> None:
    source = (ROOT / "tests/support/symphony/options.go").read_text()
    known = set(re.findall(r'"([a-z_.]+)"', source))
    keys = {key for option in options_of(Symphony()) if option.sources.keys() != {FILE} for key in option.values[0]}
    assert {key for key in keys if not key.startswith(("resolver", "tls."))} <= known
