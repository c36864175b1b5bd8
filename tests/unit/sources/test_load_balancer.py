"""Files of load balancers in every condition: read bounded, or missing with a reason; never waiting."""

from __future__ import annotations

import asyncio
import os
from pathlib import Path

import pytest

from symphony_doctor.model.evidence import Evidence, EvidenceState, Missing, Seen
from symphony_doctor.model.load_balancer import Balancing
from symphony_doctor.sources.deadline import Deadline
from symphony_doctor.sources.load_balancer import FILE_LIMIT, MAX_FILES, collect


def read(path: Path, seconds: float = 20.0) -> Evidence[Balancing]:
    return asyncio.run(collect(path, str, Deadline.after(seconds))).balancer.content


def missing(path: Path) -> Missing:
    found = read(path)
    assert isinstance(found, Missing)
    return found


def written(path: Path, text: str) -> Path:
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(text)
    return path


def test_the_program_is_told_by_content(tmp_path: Path) -> None:
    nginx = read(written(tmp_path / "one", "upstream a { server b:1; }"))
    haproxy = read(written(tmp_path / "two", "global\nbackend a\n server b c:1\n"))
    assert isinstance(nginx, Seen)
    assert isinstance(haproxy, Seen)
    assert (nginx.value.program, haproxy.value.program) == ("nginx", "HAProxy")


def test_labels_of_a_compose_project_come_from_all_its_files(tmp_path: Path) -> None:
    written(tmp_path / ".env", "WS_PORT=9222\n")
    written(tmp_path / "base.yaml", "services: {base: {labels: {traefik.http.routers.ws.rule: Path(`/ws`)}}}")
    override = "services: {a: {labels: ['traefik.http.services.ws.loadbalancer.server.port=${WS_PORT}']}}"
    written(tmp_path / "compose.override.yaml", override)
    found = read(written(tmp_path / "compose.yaml", "services: {a: {extends: {file: base.yaml, service: base}}}"))
    assert isinstance(found, Seen)
    (pool,) = found.value.pools
    assert (found.value.program, [each.address for each in pool.servers], len(pool.used_by)) == (
        "Traefik labels", ["a:9222"], 1,
    )  # fmt: skip
    assert "none" in missing(written(tmp_path / "other.yaml", "services: {a: {image: b}}")).why


def test_includes_are_found_beside_the_file_and_above_it(tmp_path: Path) -> None:
    written(tmp_path / "upstreams/a.conf", "upstream a { server b:1; }")
    written(tmp_path / "upstreams/b.conf", "upstream b { server b:2; }")
    for place in ("nginx.conf", "conf.d/site.conf"):
        found = read(written(tmp_path / place, "include upstreams/*.conf;\nserver { }\n"))
        assert isinstance(found, Seen)
        assert [pool.title for pool in found.value.pools] == ["upstream a", "upstream b"]


def test_an_include_that_names_nothing_is_fine_as_a_pattern_alone(tmp_path: Path) -> None:
    assert isinstance(read(written(tmp_path / "a", "include none/*.conf; http { include mime.types; }")), Seen)


def test_a_file_that_a_copy_lacks_costs_no_other(tmp_path: Path) -> None:
    """The rest counts; what that file may forward is unknown."""
    text = "http {\n  include none.conf;\n  server { location / { proxy_pass http://a; } }\n}\n"
    found = read(written(tmp_path / "nginx.conf", text))
    assert isinstance(found, Seen)
    assert [pool.title for pool in found.value.pools] == ["proxy_pass to a"]
    assert [each.why for each in found.value.undecided] == [
        f"{tmp_path / 'nginx.conf'}:2: the included file none.conf is missing"
    ]


def test_a_site_of_nginx_proxy_manager(tmp_path: Path) -> None:
    """The proxy_pass is in a file of the program that copies lack; its variables are constants of the site."""
    text = """\
server {
  set $forward_scheme http;
  set $server "node1.example.com";
  set $port 8080;
  include conf.d/include/ssl-ciphers.conf;
  location / {
    include conf.d/include/proxy.conf;
  }
}
"""
    path = written(tmp_path / "1.conf", text)
    found = read(path)
    assert isinstance(found, Seen)
    assert found.value.undecided == ()
    (pool,) = found.value.pools
    assert (pool.servers[0].host, pool.servers[0].port, pool.where) == ("node1.example.com", 8080, f"{path}:7")


def test_an_include_loop_ends(tmp_path: Path) -> None:
    path = written(tmp_path / "nginx.conf", "include nginx.conf;")
    assert "includes itself" in missing(path).why
    written(tmp_path / "a.conf", "include b.conf;")
    written(tmp_path / "b.conf", "include a.conf;")
    assert "includes itself" in missing(tmp_path / "a.conf").why


@pytest.mark.parametrize("name", ["nginx.conf", "included"])
def test_a_fifo_a_directory_and_a_huge_file_are_not_read(tmp_path: Path, name: str) -> None:
    path = tmp_path / "nginx.conf"
    if name == "included":
        written(path, "include included;")
    os.mkfifo(tmp_path / name)
    assert "is a FIFO" in missing(path).why
    (tmp_path / name).unlink()
    (tmp_path / name).mkdir()
    assert "is a directory" in missing(path).why
    (tmp_path / name).rmdir()
    with (tmp_path / name).open("wb") as file:
        file.truncate(1 << 30)
    assert f"expected at most {FILE_LIMIT:,}" in missing(path).why


def test_all_includes_together_are_bounded(tmp_path: Path) -> None:
    for number in range(3):
        written(tmp_path / f"conf.d/{number}.conf", "#" * (FILE_LIMIT - 10))
    assert "bytes" in missing(written(tmp_path / "nginx.conf", "include conf.d/*;")).why


def test_too_many_includes_are_refused(tmp_path: Path) -> None:
    for number in range(MAX_FILES + 1):
        written(tmp_path / f"conf.d/{number}.conf", "")
    assert f"more than {MAX_FILES:,} files" in missing(written(tmp_path / "nginx.conf", "include conf.d/*;")).why


def test_a_file_that_is_not_there_or_empty(tmp_path: Path) -> None:
    assert missing(tmp_path / "none").state is EvidenceState.ABSENT
    empty = missing(written(tmp_path / "empty", ""))
    assert empty.state is EvidenceState.UNREADABLE
    assert f"{tmp_path}/empty:1:1: expected an nginx or HAProxy configuration" in empty.why


def test_a_deadline_that_is_over(tmp_path: Path) -> None:
    path = written(tmp_path / "nginx.conf", "server { }")
    found = asyncio.run(collect(path, str, Deadline.after(0))).balancer.content
    assert isinstance(found, Missing)
    assert found.state is EvidenceState.TIMED_OUT
