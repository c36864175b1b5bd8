"""The documented OpenID Connect settings of symphony.config."""

from __future__ import annotations

from urllib.parse import urlsplit

from msgspec import Struct

from symphony_doctor.model.identity import Located


def plain_issuer(issuer: str) -> str:
    """Return an issuer in the spelling for comparisons: in lower case, without a scheme or a final slash."""
    return issuer.rpartition("://")[2].strip().rstrip("/").lower()


def _is_web_address(url: str) -> bool:
    """Tell whether a text is an HTTP or HTTPS URL with a host, a valid port if any, and no spaces or control codes."""
    try:
        parts = urlsplit(url)
        can_be_dialled = parts.scheme in {"http", "https"} and bool(parts.hostname) and parts.port != 0
    except ValueError:
        return False
    return can_be_dialled and url.isprintable() and " " not in url


class Oidc(Struct, frozen=True):
    """The ``oidc`` block. A value is ``None`` if it is not set, is masked, or has another type than documented."""

    issuer: Located[str] | None = None
    """as written; the reference expects it without a scheme"""
    client_id: Located[str] | None = None
    """``clientid``, or ``apiclientid`` as one page of the documentation calls it"""
    ui_client_id: Located[str] | None = None
    tls_skip_verify: Located[bool] | None = None
    enabled: Located[bool] | None = None

    @property
    def issuer_url(self) -> str | None:
        """Return the issuer as a URL, with ``https://`` unless it has a scheme; ``None`` if it is off or invalid."""
        is_disabled = self.enabled is not None and not self.enabled.value
        if self.issuer is None or is_disabled:
            return None
        written = self.issuer.value
        url = written if "://" in written else f"https://{written}"
        return url if _is_web_address(url) else None

    @property
    def origin(self) -> str | None:
        """Return the scheme, host and port of the provider, which browsers connect to; ``None`` without an issuer."""
        if self.issuer_url is None:
            return None
        parts = urlsplit(self.issuer_url)
        _credentials, _, host_and_port = parts.netloc.rpartition("@")
        return f"{parts.scheme}://{host_and_port.lower()}"
