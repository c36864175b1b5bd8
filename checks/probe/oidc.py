"""The discovery document of the OIDC provider, against what Symphony requires of it."""

from __future__ import annotations

from symphony_doctor.api import (
    ByHand,
    Cluster,
    EvidenceEntry,
    Finding,
    Gap,
    Inspect,
    Iterator,
    Kind,
    OidcProvider,
    Remedy,
    RequestEffect,
    Severity,
    Subject,
    check,
)
from symphony_doctor.internal_api import node_finding

from ..common.wording import listing, verb

_SCOPES = ("openid", "profile", "email", "offline_access")
_WRONG_PATH = (
    "Correct the path in oidc.issuer on all nodes (check the realm; newer versions of Keycloak have no /auth), and "
    "restart them one by one"
)
_NO_LOGIN = "Logins to Symphony will fail."


@check("PR005", name="oidc-provider", severity=Severity.ERROR, needs=(Kind.PROBE,), affects_requests=RequestEffect.NONE)
def oidc_provider(cluster: Cluster) -> Iterator[Finding | Gap]:
    """The OIDC provider has no usable discovery document, or lacks something that Symphony requires.

    What it means: nobody can log in to the UI or with `cirata login`. API keys still work.

    How it is seen: only by `symphony-doctor probe`. It requests `/.well-known/openid-configuration` below `oidc.issuer`
    of symphony.config. The certificate must be valid, and the document must name the same issuer. Its lists must
    contain PKCE with S256, signatures with RS256, and the scopes openid, profile, email and offline_access.

    What else it could be: a provider may support a scope without listing it, and browsers may trust a CA that this
    machine does not. Both are warnings. An omitted list is not a finding. The check is skipped if the provider is
    unreachable from this machine, or redirects to another host.

    By hand: correct `oidc.issuer` on all nodes and restart them one by one, or change the provider's settings.

    Verify: `symphony-doctor probe --select PR005` passes.
    """
    providers = cluster.probe.get().providers.get()
    for provider in providers:
        failure = provider.fetch.failure
        if failure is None:
            yield from _issuer_findings(provider)
            yield from _algorithm_findings(provider)
            yield from _scope_findings(provider)
        elif not provider.fetch.is_fault:
            yield Gap(None, failure)
        elif provider.is_untrusted:
            yield _untrusted_certificate_finding(provider, failure.why)
        else:
            yield _no_document_finding(provider, failure.why)


def _untrusted_certificate_finding(provider: OidcProvider, error: str) -> Finding:
    """Return the warning that this machine does not trust the provider's certificate. Browsers may still trust it."""
    return _finding(
        provider,
        "certificate",
        title="This machine does not trust the certificate of the OIDC provider",
        detail=f"{error}. Logins will fail if the nodes or the browsers do not trust it either.",
        expected="a certificate with its whole chain, of a trusted CA",
        actual=error,
        remedies=Remedy(
            "Serve the whole chain at the provider, or install its CA certificate on the nodes",
            (ByHand(heading="If only this machine lacks the CA certificate, use --tlsca FILE"),),
        ),
        severity=Severity.WARNING,
    )


def _no_document_finding(provider: OidcProvider, error: str) -> Finding:
    """Return the finding that the provider returns no discovery document. "Not found" points to a wrong path."""
    task = _WRONG_PATH if provider.is_not_found else "Check the provider, and oidc.issuer in symphony.config"
    return _finding(
        provider,
        "document",
        title=f"The OIDC provider returns no discovery document for {provider.issuer}",
        detail=f"{error}. {_NO_LOGIN}",
        expected="a discovery document",
        actual=error,
        remedies=_at_provider(provider, task),
    )


def _issuer_findings(provider: OidcProvider) -> Iterator[Finding]:
    """Yield a finding if the discovery document names another issuer than symphony.config.

    OpenID Connect demands identical strings. Whether Symphony tolerates a slash at the end is not documented, so that
    difference is a warning.
    """
    reported = provider.reported_issuer or ""
    if reported == provider.issuer:
        return
    differs_by_slash = reported.rstrip("/") == provider.issuer.rstrip("/")
    yield _finding(
        provider,
        "issuer",
        title=f"The OIDC provider reports the issuer {reported}; expected {provider.issuer}",
        detail="Logins can fail: the two differ by a slash at the end." if differs_by_slash else _NO_LOGIN,
        expected=provider.issuer,
        actual=reported,
        remedies=_issuer_remedies(provider, reported),
        severity=Severity.WARNING if differs_by_slash else None,
    )


def _algorithm_findings(provider: OidcProvider) -> Iterator[Finding]:
    """Yield a finding for each algorithm that Symphony requires and the provider does not list.

    If the discovery document omits a list, nothing is known.
    """
    requirements = (
        ("PKCE with", "S256", provider.challenge_methods),
        ("signatures with", "RS256", provider.signing_algorithms),
    )
    for purpose, required, offered in requirements:
        if offered is None or required in offered:
            continue
        yield _finding(
            provider,
            required,
            title=f"The OIDC provider does not offer {purpose} {required}",
            detail=f"Symphony requires it. {_NO_LOGIN}",
            expected=required,
            actual=listing(offered) if offered else "nothing",
            remedies=_at_provider(provider, f"Enable {purpose} {required} at the provider"),
        )


def _scope_findings(provider: OidcProvider) -> Iterator[Finding]:
    """Yield a warning if the provider's list of scopes lacks one that Symphony requires. It may still support it."""
    if provider.scopes is None:
        return
    missing = [scope for scope in _SCOPES if scope not in provider.scopes]
    if not missing:
        return
    scopes = f"{verb(len(missing), 'scope', 'scopes')} {listing(missing)}"
    yield _finding(
        provider,
        "scopes",
        title=f"The OIDC provider does not list the {scopes}",
        detail=f"Symphony requires {listing(_SCOPES)}. Logins will fail if the provider rejects one of them.",
        expected=listing(_SCOPES),
        actual=listing(provider.scopes) if provider.scopes else "nothing",
        remedies=_at_provider(provider, f"Enable the {scopes} at the provider, for both clients of Symphony"),
        severity=Severity.WARNING,
    )


def _issuer_remedies(provider: OidcProvider, reported: str) -> tuple[Remedy, ...]:
    """Return the remedies for a provider that reports another issuer than the configured one.

    If only the path differs, Symphony should adopt the reported issuer. Another host may not be reachable, while the
    configured one works. The provider should then be corrected first.
    """
    value = reported.removeprefix("https://")
    adopt = f"Set oidc.issuer in symphony.config to {value} on all nodes, and restart them one by one"
    has_same_scheme_and_host = provider.issuer.split("/")[:3] == reported.split("/")[:3]
    if has_same_scheme_and_host:
        return (_at_provider(provider, adopt),)
    correct_provider = (
        f"Set the provider's public URL to {provider.issuer}, or let its proxy pass Host with the port and "
        "X-Forwarded-Proto"
    )
    condition = "users reach the provider at the reported address"
    return _at_provider(provider, correct_provider), Remedy(adopt, (), condition=condition)


def _at_provider(provider: OidcProvider, title: str) -> Remedy:
    """Return a remedy with the command that shows the provider's discovery document."""
    return Remedy(title, (Inspect(("curl", "-si", provider.url)),))


def _finding(
    provider: OidcProvider,
    aspect: str,
    *,
    title: str,
    detail: str,
    expected: str,
    actual: str,
    remedies: Remedy | tuple[Remedy, ...],
    severity: Severity | None = None,
) -> Finding:
    """Return a finding on the nodes that use a provider. ``aspect`` gives each kind of fault its own finding ID."""
    return node_finding(
        title=title,
        detail=detail,
        subject=Subject("setting", f"{provider.issuer} {aspect}"),
        nodes=provider.nodes,
        evidence=EvidenceEntry(provider.url, provider.where, expected, actual),
        remedies=remedies,
        severity=severity,
    )
