"""Scope of a run, and the reasons for evidence that is missing because of it."""

from __future__ import annotations

from msgspec import Struct

from symphony_doctor.model.evidence import Missing, Reason


class Scope(Struct, frozen=True):
    """What the run was asked to look at, for the reasons of what is missing."""

    network: bool = True
    credentials: bool = True
    files: bool = True

    @property
    def no_files(self) -> Missing:
        """Say why a node has no files."""
        return Missing.of(Reason.NO_DIRECTORY)

    @property
    def no_log(self) -> Missing:
        """Say why a node has no log."""
        return Missing.of(Reason.NOT_GIVEN, detail="log (--ssh, --node, --log)")

    @property
    def no_ui(self) -> Missing:
        """Say why a node's UI port was not asked."""
        return self._unless_offline(self.no_files)

    @property
    def no_ui_address(self) -> Missing:
        """Say why the UI port of a node whose files were given was not asked."""
        return self._unless_offline(Missing.of(Reason.UNKNOWN, detail="the host of its UI port"))

    @property
    def no_service(self) -> Missing:
        """Say why the cluster information service was not asked."""
        return self._unless_offline(
            Missing.of(Reason.NOT_GIVEN, detail="credentials of an account with access to it (a second --creds)")
        )

    @property
    def no_extensions(self) -> Missing:
        """Say why no service of an extension was asked."""
        return self._unless_offline(
            Missing.of(Reason.NOT_GIVEN, detail="extensions in the inventory, with credentials of their account")
        )

    @property
    def no_greeting(self) -> Missing:
        """Say why no connection to a node was tried."""
        return self._unless_offline(Missing.of(Reason.UNKNOWN, detail="its client address"))

    @property
    def no_answers(self) -> Missing:
        """Say why a server was not asked."""
        if not self.network:
            return Missing.of(Reason.OFFLINE)
        if not self.credentials:
            return Missing.of(Reason.NO_CREDENTIALS)
        return Missing.of(
            Reason.NO_CONNECTION, detail="its server was not asked: no known address or route leads to it"
        )

    def _unless_offline(self, missing: Missing) -> Missing:
        return missing if self.network else Missing.of(Reason.OFFLINE)
