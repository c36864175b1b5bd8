"""The options of a repair: what the user allows, and which credentials and commands to use."""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path
from typing import Final

from msgspec import Struct, field

from symphony_doctor.model.report import Report
from symphony_doctor.sources.nats.credentials import Credentials

DEFAULT_SERVICE: Final = "systemctl {action} symphony"
"""The default command that starts and stops a node."""


class RepairOptions(Struct, frozen=True):
    """The options of repairs. ``saved`` is the file of ``fix --report``."""

    dry_run: bool = False
    yes: bool = False
    confirmed: frozenset[str] = frozenset()
    journal: Path | None = None
    credentials: tuple[Credentials, ...] = ()
    lost: tuple[str, ...] = ()
    restart: bool = False
    services: Mapping[str, str] = field(default_factory=dict)
    """commands that start and stop nodes, by node name; the empty name is the default"""
    saved: Path | None = None
    temporary_keys: bool = False
    findings: frozenset[str] = frozenset()
    """the IDs of the only findings of their checks to repair"""
    system_key: bool = False
    """the system account may get a signing key, with one restart of a node"""
    allow_pause: bool = False
    typed: tuple[str, ...] = ()
    """the arguments of this call, which a refusal repeats with more options"""
    lasting_keys: bool = False
    """the keys that ``temporary_keys`` allows are not removed"""

    @property
    def parameters(self) -> dict[str, str]:
        """Return the parameters that every action gets."""
        return {"lost": ",".join(self.lost)} if self.lost else {}

    @property
    def service_options(self) -> tuple[str, ...]:
        """Return ``services`` as options of another command."""
        values = (f"{name}={command}" if name else command for name, command in self.services.items())
        return tuple(word for each in values for word in ("--service", each))

    def others(self, report: Report) -> frozenset[str]:
        """Return the IDs of the findings that ``findings`` excludes."""
        codes = {each.partition("-")[0] for each in self.findings}
        return frozenset(each.id for each in report.findings if each.code in codes) - self.findings
