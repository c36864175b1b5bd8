"""The content security policy of a load balancer against what Symphony's pages need."""

from __future__ import annotations

from collections.abc import Iterable
from itertools import chain

from msgspec import Struct
from msgspec.structs import replace
from symphony_doctor.api import (
    Cluster,
    ContentPolicy,
    EvidenceEntry,
    EvidenceState,
    Finding,
    Forwarding,
    Gap,
    Iterator,
    Kind,
    Layer,
    Missing,
    PolicyDirective,
    PolicyKeyword,
    PolicyScope,
    ProxyListener,
    RequestEffect,
    Seen,
    Service,
    Severity,
    Subject,
    check,
)
from symphony_doctor.internal_api import by_key, cluster_finding

from ..common.policy_sources import PolicyTarget, allows, any_of, target_of
from ..common.wording import listing
from ..load_balancer.common import SOURCE, PoolInFile, change, forwardings, pools_of


class _Need(Struct, frozen=True):
    """A source that a feature of the pages needs in a policy. ``is_met`` is ``None`` if the files do not show it.

    ``directive`` is the one that applies, which can be default-src. ``scope`` is the directive to add the source to.
    """

    feature: str
    source: str
    scope: PolicyScope
    directive: PolicyDirective
    is_met: bool | None


_EFFECTS = {
    "extension pages": "Extension pages will stay blank.",
    "the WebSocket": "The user interface will load but show no data.",
    "the login": "Logins in the browser will fail.",
}


@check(
    "LB009",
    name="lb-content-policy",
    severity=Severity.ERROR,
    needs=(Kind.LOAD_BALANCERS, Kind.LISTENERS),
    affects_requests=RequestEffect.NONE,
)
def lb_content_policy(cluster: Cluster) -> Iterator[Finding | Gap]:
    """The content security policy of a load balancer blocks extension pages, the WebSocket or the login.

    What it means: the browser refuses what the policy does not allow. Symphony's documentation requires 'unsafe-eval'
    and blob: in script-src, for extension pages. It requires wss: and the origin of the OIDC provider in connect-src.

    How it is seen: the Content-Security-Policy headers that the file adds to responses of the UI ports, read as
    Chromium reads them. A missing directive falls back to default-src. 'self' allows the WebSocket if the load balancer
    serves it under the name and port of the page. The provider is oidc.issuer of symphony.config. A file without a
    policy is not reported.

    What else it could be: another proxy in front of this one replaces the header.

    By hand: add the missing sources to the directive, and reload the load balancer. A new directive must repeat the
    sources of default-src.

    Verify: reload the page. The console of the browser shows no violation of the content security policy.
    """
    # a pool is a group of servers behind the load balancer; a forwarding is a rule that sends requests to one
    ui_pools, gaps = pools_of(cluster, Service.UI)
    websocket_pools, _ = pools_of(cluster, Service.WEBSOCKET)
    websockets = [forwarding for _, forwarding in forwardings(websocket_pools)]
    pages = _page_forwardings(ui_pools)
    if ui_pools and not pages:
        gaps.append(Gap(None, Missing(EvidenceState.ABSENT, "no server in the given files forwards HTTP to a UI port")))
    # a page that is found several times gets only one finding
    findings: dict[Subject, Finding] = {}
    for pool, page in pages:
        if isinstance(page.policies, Missing):
            gaps.append(Gap(None, page.policies))
            continue
        blocked_needs, undecided = _blocked_needs(cluster, page.policies.value, page, websockets)
        gaps += undecided
        if blocked_needs:
            finding = _blocked_finding(pool, page, blocked_needs)
            findings.setdefault(finding.subject, finding)
    yield from findings.values()
    yield from dict.fromkeys(gaps)


def _blocked_needs(
    cluster: Cluster, policies: Iterable[ContentPolicy], page: Forwarding, websockets: list[Forwarding]
) -> tuple[list[tuple[ContentPolicy, _Need]], list[Gap]]:
    """Return the needs of a page that its policies block, each with the policy that blocks it, and the gaps.

    A need is a source that the browser must be allowed to use: for scripts, the WebSocket or the login. There is a gap
    for each need of which the files do not show whether a policy allows it.
    """
    blocked: list[tuple[ContentPolicy, _Need]] = []
    gaps: list[Gap] = []
    for policy in policies:
        for need in _needs(cluster, policy, page, websockets):
            if need.is_met is None:
                gaps.append(_undecided_gap(policy, need))
            elif not need.is_met:
                blocked.append((policy, need))
    return blocked, gaps


def _page_forwardings(ui_pools: list[PoolInFile]) -> list[tuple[PoolInFile, Forwarding]]:
    """Return the places in the files that forward requests for pages to the UI ports, each with its pool."""
    over_http = [(pool, forwarding) for pool, forwarding in forwardings(ui_pools) if forwarding.layer is Layer.HTTP]
    # a policy for /api or /assets does not apply to pages
    for_root = [(pool, forwarding) for pool, forwarding in over_http if forwarding.path == "/"]
    return for_root or over_http


def _needs(cluster: Cluster, policy: ContentPolicy, page: Forwarding, websockets: list[Forwarding]) -> Iterator[_Need]:
    """Yield what the pages need from the directives that a policy has: for scripts, the WebSocket and the login."""
    if script := policy.directive(PolicyScope.SCRIPT):
        yield _keyword_need(PolicyKeyword.EVAL, script)
    element = policy.directive(PolicyScope.SCRIPT_ELEMENT, PolicyScope.SCRIPT)
    # with 'strict-dynamic', a script may load any other
    if element is not None and PolicyKeyword.STRICT_DYNAMIC not in element.keywords:
        yield _keyword_need(PolicyKeyword.BLOB, element)
    connect = policy.directive(PolicyScope.CONNECT)
    if connect is not None:
        yield _websocket_need(connect, page, websockets)
        yield from _login_needs(cluster, connect, page)


def _websocket_need(connect: PolicyDirective, page: Forwarding, websockets: list[Forwarding]) -> _Need:
    """Return the need of a page to open the WebSocket. It is met if ``connect`` allows one of its addresses."""
    # a load balancer without TLS usually stands behind one with TLS, so both schemes count
    has_only_tls = bool(page.listeners) and all(listener.tls for listener in page.listeners)
    schemes = ("wss",) if has_only_tls else ("wss", "ws")
    answers: list[bool | None] = []
    for scheme in schemes:
        answers += (allows(connect, target) for target in _socket_targets(scheme, page, websockets))
    return _Need("the WebSocket", "wss:", PolicyScope.CONNECT, connect, any_of(answers))


def _login_needs(cluster: Cluster, connect: PolicyDirective, page: Forwarding) -> Iterator[_Need]:
    """Yield the need of a page to reach each OIDC provider of the nodes. Without their files, it is undecided."""
    configs = [node.symphony_config.value for node in cluster.nodes if isinstance(node.symphony_config, Seen)]
    if not configs:
        yield _Need("the login", "the provider in symphony.config", PolicyScope.CONNECT, connect, None)
    for issuer, origin in dict.fromkeys((config.oidc.issuer_url, config.oidc.origin) for config in configs):
        if issuer is not None and origin is not None:
            target = target_of(f"{issuer.rstrip('/')}/.well-known/openid-configuration")
            target = replace(target, is_own=_has_origin_of_page(cluster, page, target))
            yield _Need("the login", origin, PolicyScope.CONNECT, connect, allows(connect, target))


def _keyword_need(keyword: PolicyKeyword, directive: PolicyDirective) -> _Need:
    scope = PolicyScope.SCRIPT if directive.scope is PolicyScope.DEFAULT else directive.scope
    is_met = keyword in directive.keywords or (None if directive.is_partial else False)
    return _Need("extension pages", keyword.value, scope, directive, is_met)


def _socket_targets(scheme: str, page: Forwarding, websockets: list[Forwarding]) -> Iterator[PolicyTarget]:
    """Yield the addresses at which a page may open the WebSocket. Ports may be published under other numbers."""
    if not any(websocket.listeners for websocket in websockets):
        yield PolicyTarget(scheme)
    for websocket in websockets:
        for listener in websocket.listeners:
            origin_matches = [_is_same_origin(listener, page_listener) for page_listener in page.listeners]
            is_own = any(origin_matches) if origin_matches else None
            for name in listener.names or (None,):
                host = None if name and "*" in name else name
                yield PolicyTarget(scheme, host, listener.port, websocket.path, is_own, is_mapped=True)


def _is_same_origin(listener: ProxyListener, other: ProxyListener) -> bool:
    return listener.port == other.port and (
        not listener.names or not other.names or bool({*listener.names} & {*other.names})
    )


def _has_origin_of_page(cluster: Cluster, page: Forwarding, provider: PolicyTarget) -> bool | None:
    """Tell whether the OIDC provider has the origin of the page, as a Keycloak behind the same load balancer can.

    Return ``None`` if the page may be served under any name, and the load balancer also forwards to something unknown.
    """
    page_hosts = set(chain.from_iterable(listener.names for listener in page.listeners))
    if provider.host in page_hosts:
        return provider.port in {443, *(listener.port for listener in page.listeners)}
    are_hosts_exact = bool(page_hosts) and not any("*" in host for host in page_hosts)
    if are_hosts_exact:
        return False
    # the page may be served under any name, so the provider could be one of the load balancer's unknown targets
    return None if _forwards_to_unknown_target(cluster) else False


def _forwards_to_unknown_target(cluster: Cluster) -> bool:
    """Tell whether some load balancer forwards to a target that is not known to be a service of the nodes."""
    for balancer in cluster.load_balancers.get():
        if isinstance(balancer.content, Seen):
            balancing = balancer.content.value
            if balancing.undecided or any(isinstance(pool.service, Missing) for pool in balancing.pools):
                return True
    return False


def _undecided_gap(policy: ContentPolicy, need: _Need) -> Gap:
    why = f"{policy.where}: the given files do not show whether {need.directive.scope} allows {need.source}"
    return Gap(None, Missing(EvidenceState.NOT_ASKED, why, policy.where))


def _blocked_finding(pool: PoolInFile, page: Forwarding, blocked: list[tuple[ContentPolicy, _Need]]) -> Finding:
    """Return the finding for the needs that the policies of a page block, with one instruction for each directive.

    A need is a source that a feature requires. Its ``scope`` is the directive that should list the source, such as
    script-src. Its ``directive`` is the one that applies now, which is default-src if the policy lacks the other.
    """
    features = list(dict.fromkeys(need.feature for _, need in blocked))
    sources_by_directive = by_key(
        ((policy.where, need.scope, need.directive.scope), need.source) for policy, need in blocked
    )
    first_policy, _ = blocked[0]
    instructions = []
    for (where, scope, applied_scope), sources in sources_by_directive.items():
        added = " ".join(dict.fromkeys(sources))
        if scope is applied_scope:
            instruction = f"add `{added}` to {scope}"
        else:
            # a new directive replaces its fallback, so it must repeat those sources
            instruction = f"add {scope} with `{added}` and all of {applied_scope}"
        instructions.append(instruction if where == first_policy.where else f"{instruction} at {where}")
    return cluster_finding(
        title=f"The content security policy of {page.title} blocks {listing(features)}",
        detail=" ".join(_EFFECTS[feature] for feature in features),
        subject=Subject("setting", f"{pool.path}: {page.title}: Content-Security-Policy"),
        evidence=(
            EvidenceEntry(SOURCE, policy.where, f"{need.source} in {need.scope}", f"not in {need.directive.scope}")
            for policy, need in blocked
        ),
        remedies=change(pool, first_policy.where, "; ".join(instructions)),
    )
