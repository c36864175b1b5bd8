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
_STANDARD_FILES: Final = {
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
    """Read and parse one load balancer configuration with its includes. Secrets in quoted text are masked."""
    from symphony_doctor.formats.proxies import by_content  # noqa: PLC0415 - only where there is a load balancer

    content = read_text(path, FILE_LIMIT)
    if isinstance(content, Missing):
        return content

    def show(text: str) -> str:
        return harmless.shown_words(text, fingerprint)

    try:
        return Seen(by_content.parse(content.value, str(path), _Includes(path), show), str(path))
    except FormatError as error:
        return Missing.of(Reason.INVALID, str(error.position), str(error))


class _Includes:
    """A reader of the files that ``include`` names, relative to the specified file's directory or its parent.

    nginx resolves paths from the directory of nginx.conf. For a file in conf.d or sites-enabled, that is the parent.
    """

    def __init__(self, path: Path) -> None:
        self.bases = (path.parent, path.absolute().parent.parent)
        self.remaining_bytes = TOTAL_LIMIT

    def __call__(self, pattern: str) -> Iterator[tuple[str, bytes]]:
        """Yield the name and the content of each file that an ``include`` names. Raises ``OSError`` with a message."""
        candidates = [*self._paths_in_copy(pattern), *(base / pattern for base in self.bases)]
        if glob.has_magic(pattern):
            yield from self._matching_files(pattern, candidates)
        else:
            yield from self._single_file(pattern, candidates)

    def _single_file(self, name: str, candidates: list[Path]) -> Iterator[tuple[str, bytes]]:
        """Yield the first of the ``candidates`` that exists, for an ``include`` without a wildcard.

        Copies of a configuration often lack the standard files of a package. Such a file is replaced by its known
        content, or omitted if it forwards nothing. Any other missing file raises ``OSError``.
        """
        path = next((candidate for candidate in candidates if candidate.exists()), self.bases[0] / name)
        standard_content = _standard_content(name)
        if standard_content is not None and not path.exists():
            yield f"{KNOWN}{name}", standard_content
        elif path.exists() or path.name not in _WITHOUT_FORWARDING:
            yield str(path), self._read_included(path)

    def _matching_files(self, pattern: str, candidates: list[Path]) -> Iterator[tuple[str, bytes]]:
        """Yield the files of the first of the ``candidates`` that matches any, for an ``include`` with a wildcard.

        An empty directory includes nothing. A directory that cannot be listed raises ``FileNotFoundError``: it was not
        copied or may not be read, so its files are unknown.

        ``candidates`` are the absolute paths that the ``pattern`` may stand for.
        """
        for candidate in candidates:
            names = sorted(islice(glob.iglob(str(candidate)), MAX_FILES + 1))  # noqa: PTH207 - as nginx does
            if len(names) > MAX_FILES:
                raise OSError(f"{pattern} matches more than {MAX_FILES:,} files")
            if names:
                for name in names:
                    yield name, self._read_included(Path(name))
                return
        # a directory of modules forwards nothing, so it does not matter if its files are unknown
        only_loads_modules = Path(pattern).parent.name in _MODULES
        if not only_loads_modules and not any(_can_list(candidate.parent) for candidate in candidates):
            raise FileNotFoundError(pattern)

    def _paths_in_copy(self, absolute: str) -> list[Path]:
        """Return where a path below /etc/nginx is in a copy of that directory. This machine may have its own nginx."""
        nginx_directory = _USUAL_DIRECTORY.match(absolute)
        if nginx_directory is None:
            return []
        is_copy = not self.bases[0].absolute().is_relative_to(nginx_directory[0])
        return [self.bases[0] / absolute[nginx_directory.end() :]] if is_copy else []

    def _read_included(self, path: Path) -> bytes:
        """Return the content of an included file, and count it against the total limit. Raises ``OSError``."""
        if path.is_symlink():
            # a link in a copy of sites-enabled still points to /etc/nginx, so look for its target in the copy
            targets = self._paths_in_copy(str(path.readlink()))
            path = next((target for target in targets if target.exists()), path)
        content = read_text(path, FILE_LIMIT)
        if isinstance(content, Missing):
            raise FileNotFoundError(content.why) if content.is_absence else OSError(content.why)
        self.remaining_bytes -= len(content.value)
        if self.remaining_bytes < 0:
            raise OSError(f"the configuration files up to {path} have more than {TOTAL_LIMIT:,} bytes")
        return content.value


def _standard_content(included: str) -> bytes | None:
    """Return the usual content of an included file of Debian or nginx-proxy-manager; ``None`` for any other file."""
    for name, content in _STANDARD_FILES.items():
        if f"/{included}".endswith(f"/{name}"):
            return content
    return None


def _can_list(pattern: Path) -> bool:
    """Tell whether the deepest directory of a pattern without a wildcard can be listed."""
    directory = next(path for path in (pattern, *pattern.parents) if not glob.has_magic(str(path)))
    return os.access(directory, os.R_OK | os.X_OK)
