"""The options of a repair: what the user allows, and which credentials and commands to use."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from pathlib import Path
from typing import TYPE_CHECKING

from msgspec import Struct, field

from symphony_doctor.model.report import Report, ReportedFinding
from symphony_doctor.sources.nats.credentials import Credentials

if TYPE_CHECKING:
    from symphony_doctor.formats.backup_manifest import SavedIdentity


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
    """the IDs of the selected findings; other findings of the same checks are not repaired"""
    system_key: bool = False
    """the system account may get a signing key, with one restart of a node"""
    allow_pause: bool = False
    typed: tuple[str, ...] = ()
    """the arguments of this call, which a refusal repeats with more options"""
    lasting_keys: bool = False
    """the keys that ``temporary_keys`` allows are not removed"""
    value_of: str = ""
    """the node whose values the other nodes get, where the operator must choose"""
    backup_secret: Callable[[SavedIdentity], str] | None = None
    """returns the passphrase or the private key that opens the configuration files in a backup"""

    @property
    def parameters(self) -> dict[str, str]:
        """Return the parameters that every action gets: the nodes of --lost and of --value-of, if they are set."""
        given = {"lost": ",".join(self.lost), "value_of": self.value_of}
        return {name: value for name, value in given.items() if value}

    def chooses(self, reported: ReportedFinding) -> bool:
        """Tell whether the user has chosen the repair of a finding that needs a decision.

        With --value-of NODE, a remedy must copy that node's value to the others. Only without that option is it enough
        to select the finding's ID.
        """
        if self.value_of:
            # ignore the ID here: with a misspelt node name, the repair could copy the wrong node's value
            return any(self.value_of in remedy.values_of for remedy in reported.finding.remedies)
        return reported.id in self.findings

    @property
    def why_not_chosen(self) -> str:
        """Return why the plan omits a repair that needs a decision."""
        if self.value_of:
            return f"the repair is your decision, and the doctor cannot use the value of {self.value_of} for it"
        return "the repair is your decision. To apply it, select the ID of the finding"

    @property
    def service_options(self) -> tuple[str, ...]:
        """Return the --service options that pass ``services`` to another command. An empty name means all nodes."""
        arguments: list[str] = []
        for name, command in self.services.items():
            value = f"{name}={command}" if name else command
            arguments.extend(("--service", value))
        return tuple(arguments)

    def unselected_findings(self, report: Report) -> frozenset[str]:
        """Return the IDs of the findings that were not selected, although another finding of their check was."""
        # a finding's ID begins with the code of its check and a hyphen
        selected_codes = {finding_id.partition("-")[0] for finding_id in self.findings}
        ids_of_same_checks = frozenset(finding.id for finding in report.findings if finding.code in selected_codes)
        return ids_of_same_checks - self.findings
