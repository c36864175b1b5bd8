"""The content security policy of a load balancer against what Symphony's pages need."""

from __future__ import annotations

from msgspec import Struct
from msgspec.structs import replace
from symphony_doctor.api import (
    Cluster,
    ContentPolicy,
    EvidenceEntry,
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
    State,
    Subject,
    check,
)
from symphony_doctor.internal_api import by_key, cluster_finding

from ..common.policy_sources import Target, allows, any_of, target_of
from ..common.wording import listing
from ..load_balancer.common import SOURCE, PoolInFile, change, forwardings, pools_of


class _Need(Struct, frozen=True):
    """A source that pages need. ``directive`` is the one that applies, and ``scope`` the one to change."""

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
    pools, gaps = pools_of(cluster, Service.UI)
    sockets = [each for _, each in forwardings(pools_of(cluster, Service.WEBSOCKET)[0])]
    uses = [(placed, each) for placed, each in forwardings(pools) if each.layer is Layer.HTTP]
    # a policy for /api or /assets does not apply to pages
    pages = [use for use in uses if use[1].path == "/"] or uses
    if pools and not pages:
        gaps.append(Gap(None, Missing(State.ABSENT, "no server in the given files forwards HTTP to a UI port")))
    found: dict[Subject, Finding] = {}
    for placed, page in pages:
        if isinstance(page.policies, Missing):
            gaps.append(Gap(None, page.policies))
            continue
        needs = [(each, need) for each in page.policies.value for need in _needs(cluster, each, page, sockets)]
        gaps += (_undecided(policy, need) for policy, need in needs if need.is_met is None)
        if blocked := [(policy, need) for policy, need in needs if need.is_met is False]:
            finding = _finding(placed, page, blocked)
            found.setdefault(finding.subject, finding)
    yield from found.values()
    yield from dict.fromkeys(gaps)


def _needs(cluster: Cluster, policy: ContentPolicy, page: Forwarding, sockets: list[Forwarding]) -> Iterator[_Need]:
    if script := policy.directive(PolicyScope.SCRIPT):
        yield _keyword(PolicyKeyword.EVAL, script)
    element = policy.directive(PolicyScope.SCRIPT_ELEMENT, PolicyScope.SCRIPT)
    # with 'strict-dynamic', a script may load any other
    if element is not None and PolicyKeyword.STRICT_DYNAMIC not in element.keywords:
        yield _keyword(PolicyKeyword.BLOB, element)
    connect = policy.directive(PolicyScope.CONNECT)
    if connect is None:
        return
    # a load balancer without TLS usually stands behind one with TLS, so both schemes count
    schemes = ("wss",) if page.listeners and all(each.tls for each in page.listeners) else ("wss", "ws")
    targets = [target for scheme in schemes for target in _socket_targets(scheme, page, sockets)]
    is_allowed = any_of([allows(connect, each) for each in targets])
    yield _Need("the WebSocket", "wss:", PolicyScope.CONNECT, connect, is_allowed)
    configs = [node.symphony_config.value for node in cluster.nodes if isinstance(node.symphony_config, Seen)]
    if not configs:
        yield _Need("the login", "the provider in symphony.config", PolicyScope.CONNECT, connect, None)
    for issuer, origin in dict.fromkeys((each.oidc.issuer_url, each.oidc.origin) for each in configs):
        if issuer is not None and origin is not None:
            target = target_of(f"{issuer.rstrip('/')}/.well-known/openid-configuration")
            target = replace(target, is_own=_serves(cluster, page, target))
            yield _Need("the login", origin, PolicyScope.CONNECT, connect, allows(connect, target))


def _keyword(keyword: PolicyKeyword, directive: PolicyDirective) -> _Need:
    scope = PolicyScope.SCRIPT if directive.scope is PolicyScope.DEFAULT else directive.scope
    is_met = keyword in directive.keywords or (None if directive.is_partial else False)
    return _Need("extension pages", keyword.value, scope, directive, is_met)


def _socket_targets(scheme: str, page: Forwarding, sockets: list[Forwarding]) -> Iterator[Target]:
    """Yield the addresses at which a page may open the WebSocket. Ports may be published under other numbers."""
    listeners = [(each, socket.path) for socket in sockets for each in socket.listeners]
    if not listeners:
        yield Target(scheme)
    for listener, path in listeners:
        is_own = any_of([_is_same_origin(listener, each) for each in page.listeners] or [None])
        for name in listener.names or (None,):
            yield Target(scheme, None if name and "*" in name else name, listener.port, path, is_own, is_mapped=True)


def _is_same_origin(one: ProxyListener, other: ProxyListener) -> bool:
    return one.port == other.port and (not one.names or not other.names or bool({*one.names} & {*other.names}))


def _serves(cluster: Cluster, page: Forwarding, provider: Target) -> bool | None:
    """Tell whether the provider has the origin of the page, as a Keycloak behind the same load balancer can."""
    names = {name for each in page.listeners for name in each.names}
    if provider.host in names:
        return provider.port in {443, *(each.port for each in page.listeners)}
    if names and not any("*" in name for name in names):
        return False
    files = [each.content.value for each in cluster.load_balancers.get() if isinstance(each.content, Seen)]
    has_others = any(each.undecided or any(isinstance(pool.service, Missing) for pool in each.pools) for each in files)
    return None if has_others else False


def _undecided(policy: ContentPolicy, need: _Need) -> Gap:
    why = f"{policy.where}: the given files do not show whether {need.directive.scope} allows {need.source}"
    return Gap(None, Missing(State.NOT_ASKED, why, policy.where))


def _finding(placed: PoolInFile, page: Forwarding, blocked: list[tuple[ContentPolicy, _Need]]) -> Finding:
    features = list(dict.fromkeys(need.feature for _, need in blocked))
    lacking = by_key(((policy.where, need.scope, need.directive.scope), need.source) for policy, need in blocked)
    first = blocked[0][0].where
    steps = []
    for (where, scope, applied), sources in lacking.items():
        added = " ".join(dict.fromkeys(sources))
        step = f"add `{added}` to {scope}" if scope is applied else f"add {scope} with `{added}` and all of {applied}"
        steps.append(step if where == first else f"{step} at {where}")
    return cluster_finding(
        title=f"The content security policy of {page.title} blocks {listing(features)}",
        detail=" ".join(_EFFECTS[each] for each in features),
        subject=Subject("setting", f"{placed.path}: {page.title}: Content-Security-Policy"),
        evidence=(
            EvidenceEntry(SOURCE, policy.where, f"{need.source} in {need.scope}", f"not in {need.directive.scope}")
            for policy, need in blocked
        ),
        remedies=change(placed, first, "; ".join(steps)),
    )
