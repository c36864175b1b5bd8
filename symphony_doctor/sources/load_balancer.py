"""Reader of load balancer configurations. It detects the format by content, and follows nginx includes."""

from __future__ import annotations

import glob
import os
import re
from collections.abc import Callable, Iterator
from itertools import islice
from pathlib import Path
from typing import Final

from symphony_doctor.formats.position import FormatError
from symphony_doctor.formats.proxies.nginx_tree import KNOWN
from symphony_doctor.formats.secrets import harmless
from symphony_doctor.model.evidence import Evidence, Missing, Reason, Seen
from symphony_doctor.model.load_balancer import Balancing, LoadBalancer
from symphony_doctor.sources.deadline import Deadline, run_in_thread
from symphony_doctor.sources.files.reading import read_text
from symphony_doctor.sources.observation import LoadBalancerFile

FILE_LIMIT: Final = 512 * 1024
"""Bytes of one file: a megabyte takes crossplane some six seconds."""

TOTAL_LIMIT: Final = 1024 * 1024
"""Bytes of a configuration with all that it includes."""

MAX_FILES: Final = 1000
"""Files that one ``include`` may name."""

_WITHOUT_FORWARDING: Final = frozenset(
    {
        "mime.types", "fastcgi_params", "fastcgi.conf", "scgi_params", "uwsgi_params", "koi-utf", "koi-win", "win-utf",
        "options-ssl-nginx.conf", "ssl-ciphers.conf", "ssl-cache.conf", "ssl-params.conf", "ssl.conf", "force-ssl.conf",
        "letsencrypt-acme-challenge.conf", "block-exploits.conf", "resolvers.conf", "ip_ranges.conf", "log.conf",
    }
)  # fmt: skip
"""Files of nginx packages, certbot and nginx-proxy-manager that forward nothing: copies often come without them."""

_USUAL_DIRECTORY: Final = re.compile(r"(?:(?:/usr/local|/opt/homebrew)?/etc/nginx|/usr/local/nginx/conf)/+(?=[^/])")
_MODULES: Final = frozenset({"modules", "modules-enabled"})
"""Directories whose files load modules, and forward nothing."""

_HEADERS: Final = b"""
proxy_set_header Host $http_host;
proxy_set_header X-Real-IP $remote_addr;
proxy_set_header X-Forwarded-For $proxy_add_x_forwarded_for;
proxy_set_header X-Forwarded-Proto $scheme;
"""
_KNOWN: Final = {
    "proxy_params": _HEADERS,
    "conf.d/include/proxy.conf": _HEADERS + b"proxy_pass $forward_scheme://$server:$port$request_uri;\n",
}
"""The relevant content of standard files of Debian and nginx-proxy-manager, used if the files are missing."""


async def collect(path: Path, fingerprint: Callable[[str], str], deadline: Deadline) -> LoadBalancerFile:
    """Read one configuration. Whatever cannot be read is missing with its reason; nothing raises."""
    try:
        content = await run_in_thread(lambda: _read(path, fingerprint), deadline)
    except TimeoutError:
        content = Missing.of(Reason.READ_TIMED_OUT, str(path))
    return LoadBalancerFile(LoadBalancer(str(path), content))


def unread(path: Path, missing: Missing) -> LoadBalancerFile:
    """Return a configuration that was not read."""
    return LoadBalancerFile(LoadBalancer(str(path), missing))


def _read(path: Path, fingerprint: Callable[[str], str]) -> Evidence[Balancing]:
    from symphony_doctor.formats.proxies import by_content  # noqa: PLC0415 - only where there is a load balancer

    found = read_text(path, FILE_LIMIT)
    if isinstance(found, Missing):
        return found

    def show(text: str) -> str:
        return harmless.shown_words(text, fingerprint)

    try:
        return Seen(by_content.parse(found.value, str(path), _Includes(path), show), str(path))
    except FormatError as error:
        return Missing.of(Reason.INVALID, str(error.position), str(error))


class _Includes:
    """A reader of the files that ``include`` names, relative to the specified file's directory or its parent.

    nginx resolves paths from the directory of nginx.conf. For a file in conf.d or sites-enabled, that is the parent.
    """

    def __init__(self, path: Path) -> None:
        self.bases = (path.parent, path.absolute().parent.parent)
        self.left = TOTAL_LIMIT

    def __call__(self, pattern: str) -> Iterator[tuple[str, bytes]]:
        """Yield each file with its content. Raises ``OSError`` with a reason in words."""
        candidates = [*self._in_copy(pattern), *(base / pattern for base in self.bases)]
        if not glob.has_magic(pattern):
            path = next((each for each in candidates if each.exists()), self.bases[0] / pattern)
            known = next((text for name, text in _KNOWN.items() if f"/{pattern}".endswith(f"/{name}")), None)
            if known is not None and not path.exists():
                yield f"{KNOWN}{pattern}", known
            elif path.exists() or path.name not in _WITHOUT_FORWARDING:
                yield str(path), self._content(path)
            return
        for each in candidates:
            names = sorted(islice(glob.iglob(str(each)), MAX_FILES + 1))  # noqa: PTH207 - as nginx does
            if len(names) > MAX_FILES:
                raise OSError(f"{pattern} matches more than {MAX_FILES:,} files")
            if names:
                for name in names:
                    yield name, self._content(Path(name))
                return
        # an empty directory includes nothing; one that is not here was not copied, or may not be read
        directories = [each.parent for each in candidates]
        if Path(pattern).parent.name not in _MODULES and not any(map(_can_list, directories)):
            raise FileNotFoundError(pattern)

    def _in_copy(self, absolute: str) -> list[Path]:
        """Return where a path below /etc/nginx is in a copy of that directory. This machine may have its own nginx."""
        usual = _USUAL_DIRECTORY.match(absolute)
        is_copy = usual is not None and not self.bases[0].absolute().is_relative_to(usual[0])
        return [self.bases[0] / absolute[usual.end() :]] if usual is not None and is_copy else []

    def _content(self, path: Path) -> bytes:
        if path.is_symlink():
            # as in sites-enabled
            path = next((each for each in self._in_copy(str(path.readlink())) if each.exists()), path)
        found = read_text(path, FILE_LIMIT)
        if isinstance(found, Missing):
            raise FileNotFoundError(found.why) if found.is_absence else OSError(found.why)
        self.left -= len(found.value)
        if self.left < 0:
            raise OSError(f"the configuration files up to {path} have more than {TOTAL_LIMIT:,} bytes")
        return found.value


def _can_list(pattern: Path) -> bool:
    """Tell whether the deepest directory of a pattern without a wildcard can be listed."""
    plain = next(each for each in (pattern, *pattern.parents) if not glob.has_magic(str(each)))
    return os.access(plain, os.R_OK | os.X_OK)
