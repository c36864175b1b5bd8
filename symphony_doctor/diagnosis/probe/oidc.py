"""The discovery document of the OIDC provider. It is the only request of the doctor that leaves the cluster."""

from __future__ import annotations

import asyncio
import ssl
import time
from functools import partial
from http import HTTPStatus
from pathlib import Path
from typing import Final
from urllib.parse import SplitResult, urljoin, urlsplit

import msgspec
from msgspec import Struct
from msgspec.structs import replace

from symphony_doctor.diagnosis.probe.client import StepError
from symphony_doctor.formats.position import NOT_JSON
from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.configuration import SymphonyConfig
from symphony_doctor.model.evidence import Evidence, Missing, Reason, Seen
from symphony_doctor.model.probe import OidcProvider, ProbeStep
from symphony_doctor.sources.channel import describe_tls_error
from symphony_doctor.sources.deadline import Deadline, connection_failure, run_in_thread
from symphony_doctor.sources.http_client import MAX_REDIRECTS, REDIRECTS, HttpResponse, NotHttpError, get
from symphony_doctor.sources.tls_context import UNKNOWN_ISSUER, client_context

WELL_KNOWN: Final = "/.well-known/openid-configuration"
LARGEST_DOCUMENT: Final = 256 * 1024

_ACCESS_STATUSES: Final = frozenset({401, 403, 407, 429})
"""Responses that depend on who asks."""
_EXAMPLES: Final = (".example", ".example.com", ".example.net", ".example.org")
"""Names for documentation (RFC 2606). The lab's symphony.config has one."""
_HOSTS_FILE: Final = Path("/etc/hosts")


class _Document(Struct):
    issuer: str
    code_challenge_methods_supported: tuple[str, ...] | None = None
    id_token_signing_alg_values_supported: tuple[str, ...] | None = None
    scopes_supported: tuple[str, ...] | None = None


class _NotFoundError(StepError):
    """The provider has no document at the issuer's path."""


async def discover_providers(
    cluster: Cluster, authority: Path | None, seconds: float
) -> Evidence[tuple[OidcProvider, ...]]:
    """Fetch the discovery document of each OIDC issuer in the nodes' symphony.config, once for all nodes that name it.

    ``authority`` is a CA file that is trusted beside the system's. An issuer whose URL contains credentials is
    skipped.
    """
    configs = {
        node.name: node.symphony_config.value for node in cluster.nodes if isinstance(node.symphony_config, Seen)
    }
    providers_by_issuer = _configured_providers(configs)
    if not providers_by_issuer:
        what_is_missing = "OIDC issuer in symphony.config" if configs else "symphony.config"
        return Missing.of(Reason.NOT_GIVEN, detail=what_is_missing)
    providers = await asyncio.gather(
        *(discover(provider, authority, seconds) for provider in providers_by_issuer.values())
    )
    return Seen(tuple(providers), ", ".join(provider.url for provider in providers))


def _configured_providers(configs: dict[str, SymphonyConfig]) -> dict[str, OidcProvider]:
    """Return the OIDC provider of each issuer URL in the nodes' symphony.config, with all nodes that name it.

    An issuer whose URL contains credentials is left out.
    """
    providers_by_issuer: dict[str, OidcProvider] = {}
    for node_name, config in configs.items():
        issuer = config.oidc.issuer_url
        if issuer is None or config.oidc.issuer is None:
            continue
        has_credentials = "@" in urlsplit(issuer).netloc
        if has_credentials:
            continue
        provider = providers_by_issuer.get(issuer)
        if provider is None:
            provider = OidcProvider(issuer, issuer.rstrip("/") + WELL_KNOWN, config.oidc.issuer.where, ())
        providers_by_issuer[issuer] = replace(provider, nodes=(*provider.nodes, node_name))
    return providers_by_issuer


async def discover(provider: OidcProvider, authority: Path | None, seconds: float) -> OidcProvider:
    """Fetch a provider's discovery document, and return the provider with its contents, or with the failure.

    A host name that is reserved for examples is not contacted. ``authority`` is a further CA file to trust.
    """
    host = urlsplit(provider.url).hostname or ""
    if _is_example(host):
        return replace(provider, fetch=ProbeStep(failure=Missing.of(Reason.NOT_READ, host, "is an example name")))
    deadline = Deadline.after(seconds)
    began = time.perf_counter()
    try:
        document = await _fetch(provider.url, authority, deadline)
    except StepError as error:
        return replace(provider, fetch=error.step, is_not_found=isinstance(error, _NotFoundError))
    except (OSError, ValueError, OverflowError) as error:
        is_untrusted = isinstance(error, ssl.SSLCertVerificationError) and error.verify_code in UNKNOWN_ISSUER
        return replace(
            provider, fetch=_connection_failure(error, urlsplit(provider.url).netloc), is_untrusted=is_untrusted
        )
    return replace(
        provider,
        fetch=ProbeStep(time.perf_counter() - began),
        reported_issuer=document.issuer[:300],
        challenge_methods=document.code_challenge_methods_supported,
        signing_algorithms=document.id_token_signing_alg_values_supported,
        scopes=document.scopes_supported,
    )


def _is_example(host: str) -> bool:
    """Tell whether a name is reserved for documentation, and this machine has no address of its own for it."""
    if not f".{host.rstrip('.')}".endswith(_EXAMPLES):
        return False
    try:
        lines = _HOSTS_FILE.read_text(encoding="utf-8", errors="replace").lower().splitlines()
    except OSError:
        return True
    return not any(host in line.partition("#")[0].split() for line in lines)


def _connection_failure(error: Exception, where: str) -> ProbeStep:
    """Return a failed request to the provider. Bad TLS, bad HTTP and a refused connection are faults; others not."""
    if isinstance(error, ssl.SSLError):
        returned = describe_tls_error(error)
    elif isinstance(error, NotHttpError):
        returned = "no valid HTTP response"
    elif isinstance(error, TimeoutError):
        return ProbeStep(failure=Missing.of(Reason.REQUEST_TIMED_OUT, where))
    else:
        missing = connection_failure(error, where)
        # the name may resolve, and the firewall be open, only for the nodes and the browsers
        return ProbeStep(failure=missing, is_fault=missing.reason is Reason.REFUSED)
    return ProbeStep(failure=Missing.of(Reason.UNEXPECTED_RESPONSE, where, returned), is_fault=True)


async def _fetch(url: str, authority: Path | None, deadline: Deadline) -> _Document:
    """Return the discovery document at a URL. Raises ``StepError`` for any other response, and network errors."""
    host = urlsplit(url).netloc
    response = await _get_with_redirects(url, authority, deadline)
    status = response.status
    if status == HTTPStatus.NOT_FOUND:
        raise _NotFoundError(Missing.of(Reason.UNEXPECTED_RESPONSE, host, "HTTP 404"), is_fault=True)
    if status != HTTPStatus.OK:
        depends_on_client = status in _ACCESS_STATUSES
        raise _unexpected_response(host, f"HTTP {status}", is_fault=not depends_on_client)
    if len(response.body) > LARGEST_DOCUMENT:
        too_large = Missing.of(Reason.TOO_LARGE, "the discovery document", f"more than {LARGEST_DOCUMENT // 1024} KiB")
        raise StepError(too_large, is_fault=False)
    try:
        return msgspec.json.decode(response.body, type=_Document)
    except NOT_JSON:
        raise _unexpected_response(host, "a page that is not a discovery document", is_fault=True) from None


async def _get_with_redirects(url: str, authority: Path | None, deadline: Deadline) -> HttpResponse:
    """Return the first response that is not a redirect.

    Raises ``StepError`` for too many redirects, and for one that leads to another host or from HTTPS to HTTP.
    """
    original = urlsplit(url)
    for _ in range(MAX_REDIRECTS + 1):
        response = await _get(urlsplit(url), authority, deadline)
        location = response.headers.get("location")
        if response.status not in REDIRECTS or not location:
            return response
        url = urljoin(url, location)
        target = urlsplit(url)
        may_follow = target.hostname == original.hostname and target.scheme in {original.scheme, "https"}
        if not may_follow:
            destination = f"{target.scheme}://{target.hostname}"[:100]
            detail = f"a redirect to {destination}, which the doctor does not follow"
            raise _unexpected_response(original.netloc, detail, is_fault=False)
    raise _unexpected_response(original.netloc, f"more than {MAX_REDIRECTS} redirects", is_fault=True)


def _unexpected_response(host: str, detail: str, *, is_fault: bool) -> StepError:
    return StepError(Missing.of(Reason.UNEXPECTED_RESPONSE, host, detail), is_fault=is_fault)


async def _get(url: SplitResult, authority: Path | None, deadline: Deadline) -> HttpResponse:
    tls = None
    if url.scheme == "https":
        # reading the system's CAs must not delay the other steps, which are timed
        tls = await run_in_thread(partial(client_context, authority, trusts_system=True), deadline)
    port = url.port or (443 if tls else 80)
    path = f"{url.path}?{url.query}" if url.query else url.path
    return await get(url.hostname or "", port, path, deadline, most=LARGEST_DOCUMENT + 1, tls=tls)
