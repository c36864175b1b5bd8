"""The one maker of TLS contexts, so that every connection accepts the same certificates on every version of Python."""

import ssl
from pathlib import Path

UNKNOWN_ISSUER = frozenset({2, 18, 19, 20, 21})
"""OpenSSL's codes for a certificate that no trusted CA signed (x509_vfy.h)."""


def client_context(authority: Path | None = None, *, trusts_system: bool = False) -> ssl.SSLContext:
    """Return a context that verifies as Go's clients do. Raises ``OSError`` if ``authority`` has no certificate.

    The default context of Python 3.13 is stricter: it rejects a CA made with plain ``openssl req -x509``.
    """
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    # a trusted certificate need not be a root
    context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
    if trusts_system:
        context.load_default_certs()
    if authority is not None:
        context.load_verify_locations(authority)
    return context
