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

from ..common.wording import listing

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
    for provider in cluster.probe.get().providers.get():
        failure = provider.fetch.failure
        if failure is None:
            yield from _differences(provider)
        elif not provider.fetch.is_fault:
            yield Gap(None, failure)
        elif provider.is_untrusted:
            yield _finding(
                provider,
                "certificate",
                "This machine does not trust the certificate of the OIDC provider",
                f"{failure.why}. Logins will fail if the nodes or the browsers do not trust it either.",
                ("a certificate with its whole chain, of a trusted CA", failure.why),
                Remedy(
                    "Serve the whole chain at the provider, or install its CA certificate on the nodes",
                    (ByHand(heading="If only this machine lacks the CA certificate, use --tlsca FILE"),),
                ),
                Severity.WARNING,
            )
        else:
            remedy = _WRONG_PATH if provider.is_not_found else "Check the provider, and oidc.issuer in symphony.config"
            yield _finding(
                provider,
                "document",
                f"The OIDC provider returns no discovery document for {provider.issuer}",
                f"{failure.why}. {_NO_LOGIN}",
                ("a discovery document", failure.why),
                _at_provider(provider, remedy),
            )


def _differences(provider: OidcProvider) -> Iterator[Finding]:
    reported = provider.reported_issuer or ""
    if reported != provider.issuer:
        # OpenID Connect demands identical strings; whether Symphony tolerates a slash is not documented
        is_slash = reported.rstrip("/") == provider.issuer.rstrip("/")
        yield _finding(
            provider,
            "issuer",
            f"The OIDC provider reports the issuer {reported}; expected {provider.issuer}",
            "Logins can fail: the two differ by a slash at the end." if is_slash else _NO_LOGIN,
            (provider.issuer, reported),
            _issuer_remedies(provider, reported),
            Severity.WARNING if is_slash else None,
        )
    for name, required, offered in (
        ("PKCE with", "S256", provider.challenge_methods),
        ("signatures with", "RS256", provider.signing_algorithms),
    ):
        if offered is not None and required not in offered:
            yield _finding(
                provider,
                required,
                f"The OIDC provider does not offer {name} {required}",
                f"Symphony requires it. {_NO_LOGIN}",
                (required, listing(offered) if offered else "nothing"),
                _at_provider(provider, f"Enable {name} {required} at the provider"),
            )
    if provider.scopes is not None and (lacking := [each for each in _SCOPES if each not in provider.scopes]):
        scopes = f"{'scope' if len(lacking) == 1 else 'scopes'} {listing(lacking)}"
        yield _finding(
            provider,
            "scopes",
            f"The OIDC provider does not list the {scopes}",
            f"Symphony requires {listing(_SCOPES)}. Logins will fail if the provider rejects one of them.",
            (listing(_SCOPES), listing(provider.scopes) if provider.scopes else "nothing"),
            _at_provider(provider, f"Enable the {scopes} at the provider, for both clients of Symphony"),
            Severity.WARNING,
        )


def _issuer_remedies(provider: OidcProvider, reported: str) -> tuple[Remedy, ...]:
    """Return the remedies for another issuer. The configured address works, and the reported one may not."""
    value = reported.removeprefix("https://")
    adopt = f"Set oidc.issuer in symphony.config to {value} on all nodes, and restart them one by one"
    if provider.issuer.split("/")[:3] == reported.split("/")[:3]:
        return (_at_provider(provider, adopt),)
    correct = (
        f"Set the provider's public URL to {provider.issuer}, or let its proxy pass Host with the port and "
        "X-Forwarded-Proto"
    )
    condition = "users reach the provider at the reported address"
    return _at_provider(provider, correct), Remedy(adopt, (), condition=condition)


def _at_provider(provider: OidcProvider, title: str) -> Remedy:
    return Remedy(title, (Inspect(("curl", "-si", provider.url)),))


def _finding(
    provider: OidcProvider,
    aspect: str,
    title: str,
    detail: str,
    values: tuple[str, str],
    remedy: Remedy | tuple[Remedy, ...],
    severity: Severity | None = None,
) -> Finding:
    return node_finding(
        title=title,
        detail=detail,
        subject=Subject("setting", f"{provider.issuer} {aspect}"),
        nodes=provider.nodes,
        evidence=EvidenceEntry(provider.url, provider.where, *values),
        remedies=remedy,
        severity=severity,
    )
