"""Responses of the HTTP endpoints of a node, and of the cluster information service."""

from __future__ import annotations

from msgspec import Struct


class UiAnswer(Struct, frozen=True):
    """The response of one endpoint of a UI port. ``status`` is ``None`` without an HTTP response.

    ``words`` describe the failure, or the state of the instance's components according to the body.
    """

    path: str
    status: int | None
    words: tuple[str, ...] = ()

    @property
    def ok(self) -> bool:
        """Tell whether the status is 200."""
        return self.status == 200  # noqa: PLR2004 - HTTP's OK


class Ui(Struct, frozen=True):
    """The responses of a node's UI port. With ``refused``, the host is up but nothing listens on the port."""

    address: str
    refused: bool
    answers: tuple[UiAnswer, ...]


class ClusterInfo(Struct, frozen=True):
    """The response of ``cirata.services.cluster.info``: the replica count that extensions receive."""

    replicas: int
