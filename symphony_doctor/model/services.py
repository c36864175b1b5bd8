"""Responses of the HTTP endpoints of a node, of the cluster information service, and of extensions."""

from __future__ import annotations

from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from symphony_doctor.model.evidence import Evidence, EvidenceState, Missing, Reason
from symphony_doctor.model.names import format_address
from symphony_doctor.model.server import Greeting

_HEALTHY: Final = 200
_DEGRADED: Final = 503
"""The two HTTP statuses that Symphony documents. Any other can come from a login, a proxy or another version."""
_BAD_REQUEST: Final = 400


class UiAnswer(Struct, frozen=True):
    """The response of one endpoint of a UI port. ``status`` is ``None`` without an HTTP response.

    ``words`` describe the failure, or the state of the instance's components according to the body. If neither ``ok``
    nor ``has_failed`` is true, the response does not show the state of the instance.
    """

    path: str
    status: int | None
    words: tuple[str, ...] = ()
    is_other_format: bool = False
    """the response is a web page with the status 200, or is not plain HTTP"""

    @property
    def ok(self) -> bool:
        """Tell whether the endpoint reports health, with the status 200."""
        return self.status == _HEALTHY and not self.is_other_format

    @property
    def has_failed(self) -> bool:
        """Tell whether the endpoint reports a failure with the status 503, or does not respond in time."""
        return self.status in {_DEGRADED, None} and not self.is_other_format

    @property
    def why_unknown(self) -> Missing | None:
        """Return why the response shows neither health nor a failure; ``None`` if it shows one of them."""
        if self.ok or self.has_failed:
            return None
        response = f"HTTP {self.status}"
        if self.is_other_format:
            response = "something other than plain HTTP" if self.status is None else "a web page"
        if self.status == _BAD_REQUEST:
            response += " (as a port with TLS does)"
        missing = Missing.of(Reason.UNEXPECTED_RESPONSE, self.path, f"{response}, which Symphony does not document")
        # the read has not failed, so it must not change the exit status
        return replace(missing, state=EvidenceState.NOT_ASKED)


class AdvertisedAddress(Struct, frozen=True):
    """A NATS address that an instance gives to extensions, and its greeting to the doctor's machine."""

    host: str
    port: int
    greeting: Evidence[Greeting]

    @property
    def address(self) -> str:
        """Return ``host:port``."""
        return format_address(self.host, self.port)


class Ui(Struct, frozen=True):
    """The responses of a node's UI port. With ``refused``, the host is up but nothing listens on the port."""

    address: str
    refused: bool
    answers: tuple[UiAnswer, ...]
    version: str = ""
    """of Symphony; empty if unknown"""
    advertised: tuple[AdvertisedAddress, ...] = ()
    """the NATS addresses in ``/api/v1/symphonyinfo``; empty if unknown"""
    issuer: str = ""
    """the OIDC issuer in ``/api/v1/symphonyinfo``, masked like that in symphony.config; empty if unknown"""

    @property
    def works(self) -> bool | None:
        """Tell whether the instance serves users; ``None`` if nothing has failed, but a response is not documented."""
        if self.refused or any(answer.has_failed for answer in self.answers):
            return False
        return True if all(answer.ok for answer in self.answers) else None


class ClusterInfo(Struct, frozen=True):
    """The response of ``cirata.services.cluster.info``: the replica count that extensions receive."""

    replicas: int


class Extension(Struct, frozen=True):
    """A service that the inventory expects. ``failure`` is why it did not respond to a ping; ``None`` if it did."""

    name: str
    failure: Missing | None = None
    credentials: tuple[str, ...] = ()
    """the names of the credentials that it was asked with"""
