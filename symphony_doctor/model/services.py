"""Responses of the HTTP endpoints of a node, of the cluster information service, and of extensions."""

from __future__ import annotations

from msgspec import Struct

from symphony_doctor.model.evidence import Evidence, Missing
from symphony_doctor.model.names import format_address
from symphony_doctor.model.server import Greeting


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


class ClusterInfo(Struct, frozen=True):
    """The response of ``cirata.services.cluster.info``: the replica count that extensions receive."""

    replicas: int


class Extension(Struct, frozen=True):
    """A service that the inventory expects. ``failure`` is why it did not respond to a ping; ``None`` if it did."""

    name: str
    failure: Missing | None = None
    credentials: tuple[str, ...] = ()
    """the names of the credentials that it was asked with"""
