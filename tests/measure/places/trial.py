"""One fault in one place: the findings through the container runtime, against those from the directories."""

from __future__ import annotations

import asyncio
from pathlib import Path

from symphony_doctor.lab.cluster import Lab
from tests.support.expected import EXPECTED
from tests.support.program import doctor

from .runtimes import Runtime, servers_in

_ATTEMPTS = 3
"""A broken cluster can change between two diagnoses."""


def differences(runtime: Runtime, fault: str, root: Path) -> dict[str, list[str]]:
    """Return, for each way of access, the findings that it lacks (-) or adds (+), without those of the family K8."""
    expected = EXPECTED.get(fault)
    size, tls, options = (expected.size, expected.tls, expected.options) if expected else (3, False, ())
    size = 4 if fault == "extra-replicas" else size
    with servers_in(runtime) as started:
        lab = asyncio.run(Lab.create(root, nodes=size, tls=tls))
        try:
            asyncio.run(lab.break_(fault))
            for each in started - {node.directory for node in lab.nodes}:
                runtime.remove(each)
            directories = [f"--node={each.name}={each.directory}" for each in lab.nodes]
            found = {}
            for name, access in runtime.accesses(lab).items():
                for _ in range(_ATTEMPTS):
                    here, there = (_findings(lab, runtime, *each, *options) for each in (directories, access))
                    if here == there:
                        break
                    found[name] = sorted([f"-{each}" for each in here - there] + [f"+{each}" for each in there - here])
                else:
                    continue
                assert expected is None or any(each.startswith(expected.code) for each in there), there
                found[name] = []
            return found
        finally:
            asyncio.run(lab.stop())


def _findings(lab: Lab, runtime: Runtime, *options: str) -> set[str]:
    login = [f"--creds={lab.system_credentials}", f"--creds={lab.credentials_of('symphony')}"]
    login += [f"--tlsca={lab.authority}"] if lab.authority is not None else []
    done = doctor(
        "run", "--format=json", "--timeout=10s", "--ignore=K8", *login, *options,
        environment=runtime.environment, within=200,
    )  # fmt: skip
    return {f"{each['code']} {each['severity']} {','.join(each['nodes'])}" for each in done.report["findings"]}
