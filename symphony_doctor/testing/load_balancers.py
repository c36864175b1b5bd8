"""For tests of checks: a load balancer in front of a snapshot, by the text of its configuration."""

from __future__ import annotations

from collections.abc import Iterable, Mapping

from msgspec.structs import replace

from symphony_doctor.diagnosis.assemble import match_servers_to_nodes
from symphony_doctor.formats.proxies import by_content
from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.evidence import Missing, Seen
from symphony_doctor.model.load_balancer import LoadBalancer, Service

PAGE = """\
http {{
  upstream symphony_http {{
{ui}
  }}
  upstream symphony_ws {{
    ip_hash;
{websocket}
  }}
  server {{
    listen 443;
    server_name symphony.example.com;
    location / {{
      proxy_pass http://symphony_http;
    }}
    location /ws {{
      proxy_pass http://symphony_ws;
      proxy_http_version 1.1;
      proxy_set_header Upgrade $http_upgrade;
      proxy_set_header Connection "upgrade";
      proxy_read_timeout 1h;
    }}
  }}
}}
stream {{
  upstream nats_backend {{
{client}
  }}
  server {{
    listen 4222;
    proxy_pass nats_backend;
  }}
}}
"""


def page_examples(addresses: Mapping[Service, Iterable[str]]) -> str:
    """Return the three examples of the product's page as one nginx.conf, with these addresses in them.

    The WebSocket location also has the ``proxy_read_timeout`` that the page lacks.
    """
    lines = {}
    for service in Service:
        lines[service] = "\n".join(f"    server {address};" for address in addresses[service])
    return PAGE.format(ui=lines[Service.UI], websocket=lines[Service.WEBSOCKET], client=lines[Service.NATS])


def behind(cluster: Cluster, *configurations: str | Missing) -> Cluster:
    """Return the snapshot with load balancers in front of it, each given by the text of its configuration file.

    ``Missing`` stands for a file that could not be read.
    """
    balancers = []
    for number, text in enumerate(configurations, 1):
        path = f"proxy{number}.conf" if len(configurations) > 1 else "proxy.conf"
        if isinstance(text, Missing):
            balancers.append(LoadBalancer(path, text))
            continue
        # `str` takes the place of the function that masks secrets, so nothing is masked
        balancing = by_content.parse(text.encode(), path, _no_included_files, str)
        balancers.append(LoadBalancer(path, Seen(balancing, path)))
    matched_balancers = match_servers_to_nodes(balancers, cluster.nodes)
    return replace(cluster, load_balancers=Seen(matched_balancers, "proxy.conf"))


def _no_included_files(_pattern: object) -> tuple[()]:
    return ()
