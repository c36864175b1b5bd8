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

from symphony_doctor.formats.position import NOT_JSON
from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.evidence import Evidence, Missing, Reason, Seen
from symphony_doctor.model.probe import OidcProvider, ProbeStep
from symphony_doctor.probe.client import StepError
from symphony_doctor.sources.channel import describe_tls_error
from symphony_doctor.sources.deadline import Deadline, connection_failure, run_in_thread
from symphony_doctor.sources.http_client import MAX_REDIRECTS, REDIRECTS, NotHttpError, Response, get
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
    """Fetch the document of each issuer in the nodes' symphony.config. ``authority`` is trusted beside the system's."""
    found: dict[str, OidcProvider] = {}
    configs = {node.name: node.symphony_config for node in cluster.nodes if isinstance(node.symphony_config, Seen)}
    for name, config in configs.items():
        oidc = config.value.oidc
        if (issuer := oidc.issuer_url) is not None and oidc.issuer is not None and "@" not in urlsplit(issuer).netloc:
            known = found.get(issuer) or OidcProvider(issuer, issuer.rstrip("/") + WELL_KNOWN, oidc.issuer.where, ())
            found[issuer] = replace(known, nodes=(*known.nodes, name))
    if not found:
        return Missing.of(Reason.NOT_GIVEN, detail="OIDC issuer in symphony.config" if configs else "symphony.config")
    providers = await asyncio.gather(*(discover(each, authority, seconds) for each in found.values()))
    return Seen(tuple(providers), ", ".join(each.url for each in providers))


async def discover(provider: OidcProvider, authority: Path | None, seconds: float) -> OidcProvider:
    """Return the provider with its document, or with the reason why there is none."""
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
        return replace(provider, fetch=_failure(error, urlsplit(provider.url).netloc), is_untrusted=is_untrusted)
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


def _failure(error: Exception, where: str) -> ProbeStep:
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
    first = urlsplit(url)

    def returned(what: str, *, is_fault: bool = True) -> StepError:
        return StepError(Missing.of(Reason.UNEXPECTED_RESPONSE, first.netloc, what), is_fault=is_fault)

    for _ in range(MAX_REDIRECTS + 1):
        response = await _get(urlsplit(url), authority, deadline)
        status = response.status
        location = response.headers.get("location")
        if status not in REDIRECTS or not location:
            break
        url = urljoin(url, location)
        if (target := urlsplit(url)).hostname != first.hostname or target.scheme not in {first.scheme, "https"}:
            place = f"{target.scheme}://{target.hostname}"[:100]
            raise returned(f"a redirect to {place}, which the doctor does not follow", is_fault=False)
    else:
        raise returned(f"more than {MAX_REDIRECTS} redirects")
    if status == HTTPStatus.NOT_FOUND:
        raise _NotFoundError(Missing.of(Reason.UNEXPECTED_RESPONSE, first.netloc, "HTTP 404"), is_fault=True)
    if status != HTTPStatus.OK:
        raise returned(f"HTTP {status}", is_fault=status not in _ACCESS_STATUSES)
    if len(response.body) > LARGEST_DOCUMENT:
        too_large = Missing.of(Reason.TOO_LARGE, "the discovery document", f"more than {LARGEST_DOCUMENT // 1024} KiB")
        raise StepError(too_large, is_fault=False)
    try:
        return msgspec.json.decode(response.body, type=_Document)
    except NOT_JSON:
        raise returned("a page that is not a discovery document") from None


async def _get(url: SplitResult, authority: Path | None, deadline: Deadline) -> Response:
    tls = None
    if url.scheme == "https":
        # reading the system's CAs must not delay the other steps, which are timed
        tls = await run_in_thread(partial(client_context, authority, trusts_system=True), deadline)
    port = url.port or (443 if tls else 80)
    path = f"{url.path}?{url.query}" if url.query else url.path
    return await get(url.hostname or "", port, path, deadline, most=LARGEST_DOCUMENT + 1, tls=tls)
