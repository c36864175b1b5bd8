"""Builds all files of a release from the commit that is checked out, and writes them to a folder.

It needs micromamba and nfpm, and the packages of the dependency group ``release``. packaging/README.md has the steps.
"""

from __future__ import annotations

import argparse
import gzip
import hashlib
import os
import re
import shutil
import subprocess
import sys
import tarfile
import tempfile
from collections.abc import Iterator
from datetime import UTC, datetime
from pathlib import Path
from typing import TYPE_CHECKING
from uuid import NAMESPACE_URL, uuid5

sys.path.append(str(Path(__file__).parents[1]))
from tools import build_needs, executable
from tools.conda_packages import PLATFORMS
from tools.container import DOCKER_NAMES, write_root

if TYPE_CHECKING:
    from cyclonedx.model.component import Component

NAME = "symphony-doctor"
ROOT = Path(__file__).parents[1]


class Release:
    """The files of a release, built from an archive of one commit."""

    def __init__(self, work: Path) -> None:
        """Unpack the commit: what is not committed cannot be in a release."""
        self._target = work / "files"
        self._work = work
        self._source = work / "source"
        archive = work / "source.tar"
        _run("git", "archive", "--output", archive, "HEAD", cwd=ROOT)
        with tarfile.open(archive) as files:
            files.extractall(self._source, filter="data")
        self._commit, self._time = _output("git", "log", "-1", "--format=%H %ct", cwd=ROOT).split()
        found = re.search(r'__version__ = "(.+)"', (self._source / "symphony_doctor" / "__init__.py").read_text())
        assert found is not None, "symphony_doctor/__init__.py has no version"  # noqa: S101
        self.version = found[1]

    def build(self, architectures: list[str], *, with_packages: bool = True) -> Path:
        """Write all files, and their checksums last. Return their folder."""
        self._target.mkdir(parents=True)
        _run(
            sys.executable, "-m", "build", "--outdir", self._target, self._source,
            environment={"SOURCE_DATE_EPOCH": self._time},
        )  # fmt: skip
        (wheel,) = self._target.glob("*.whl")
        for architecture in architectures:
            program = self._target / f"{NAME}-linux-{architecture}"
            executable.build(wheel, program, architecture)
            if with_packages:
                self._packages(program, architecture)
            root = self._target / f"root-{DOCKER_NAMES[architecture]}.tar"
            write_root(program, architecture, root)
            (self._target / f"{NAME}-{self.version}-{architecture}.cdx.json").write_text(self._contents(architecture))
        shutil.copy(self._source / "packaging" / "container" / "Dockerfile", self._target)
        changelog = (self._source / "CHANGELOG.md").read_text()
        (self._target / "RELEASE_NOTES.md").write_text(changes(self.version, changelog))
        files = sorted(self._target.iterdir())
        sums = [f"{hashlib.sha256(each.read_bytes()).hexdigest()}  {each.name}\n" for each in files]
        (self._target / "SHA256SUMS").write_text("".join(sums))
        return self._target

    def _packages(self, program: Path, architecture: str) -> None:
        """Write the Debian and the RPM package."""
        contents = self._work / architecture
        recipe = self._source / "packaging" / "linux"
        (contents / "man").mkdir(parents=True)
        shutil.copy(program, contents / NAME)
        for page in (self._source / "docs" / "man").glob("*.1"):
            (contents / "man" / f"{page.name}.gz").write_bytes(gzip.compress(page.read_bytes(), mtime=0))
        for shell in ("bash", "zsh", "fish"):
            (contents / f"completion.{shell}").write_text(_completion(shell))
        for unit in (self._source / "docs" / "systemd").iterdir():
            (contents / unit.name).write_text(unit.read_text().replace("/opt/symphony-doctor/bin/", "/usr/bin/"))
        shutil.copy(recipe / "default", contents)
        shutil.copy(self._source / "LICENSE", contents)
        environment = {
            "ARCHITECTURE": DOCKER_NAMES[architecture], "VERSION": self.version, "SOURCE_DATE_EPOCH": self._time
        }  # fmt: skip
        for each in (*contents.rglob("*"), contents):
            # nfpm takes the modes as they are, whatever the umask of the build was
            each.chmod(0o755 if each.is_dir() else 0o644)
            os.utime(each, (int(self._time), int(self._time)))
        for kind in ("deb", "rpm"):
            _run(
                "nfpm", "package", "--config", recipe / "nfpm.yaml", "--packager", kind, "--target", self._target,
                cwd=contents, environment=environment,
            )  # fmt: skip

    def _contents(self, architecture: str) -> str:
        """List what the executable file contains, as CycloneDX."""
        # not at the top: a missing package is reported with all other needs
        from cyclonedx.model.bom import Bom  # noqa: PLC0415
        from cyclonedx.model.component import Component, ComponentType  # noqa: PLC0415
        from cyclonedx.output.json import JsonV1Dot6  # noqa: PLC0415

        own = Component(name=NAME, version=self.version, type=ComponentType.APPLICATION, bom_ref=NAME)
        # the same commit gives the same document
        serial = uuid5(NAMESPACE_URL, f"{self._commit}/{architecture}")
        bom = Bom(components=components(architecture), serial_number=serial)
        bom.metadata.timestamp = datetime.fromtimestamp(int(self._time), UTC)
        bom.metadata.component = own
        bom.register_dependency(own, bom.components)
        return str(JsonV1Dot6(bom).output_as_string(indent=2))


def components(architecture: str) -> Iterator[Component]:
    """Yield the packages in the lock files of an architecture."""
    for match in re.finditer(r"^([\w.-]+)==(\S+)", executable.REQUIREMENTS.read_text(), re.MULTILINE):
        yield _component("pypi", match[1], match[2])
    for line in executable.lock_file(architecture).read_text().splitlines()[1:]:
        address, _, digest = line.partition("#sha256:")
        name, version, _build = address.rpartition("/")[2].removesuffix(".conda").rsplit("-", 2)
        yield _component("conda", name, version, digest)


def _component(kind: str, name: str, version: str, digest: str = "") -> Component:
    from cyclonedx.model import HashAlgorithm, HashType  # noqa: PLC0415
    from cyclonedx.model.component import Component  # noqa: PLC0415
    from packageurl import PackageURL  # noqa: PLC0415

    hashes = [HashType(alg=HashAlgorithm.SHA_256, content=digest)] if digest else None
    address = PackageURL(kind, None, name, version)
    return Component(name=name, version=version, purl=address, bom_ref=str(address), hashes=hashes)


def changes(version: str, changelog: str) -> str:
    """Return the section of a version, or the one of unreleased changes where there is none yet."""
    sections = dict(re.findall(r"^## \[?([^\]\s]+).*?\n(.*?)(?=^## |\Z)", changelog, re.MULTILINE | re.DOTALL))
    return str(sections.get(version, sections.get("Unreleased", ""))).strip() + "\n"


def foreign_files(target: Path) -> list[str]:
    """Return the names in a folder that no build has written."""
    own = re.compile(r"symphony[-_]doctor[-_].+|root-\w+\.tar|Dockerfile|RELEASE_NOTES\.md|SHA256SUMS")
    found = target.iterdir() if target.exists() else ()
    return sorted(each.name for each in found if not (each.is_file() and own.fullmatch(each.name)))


def replace_files(target: Path, built: Path) -> None:
    """Put the files of a build in the place of those of the last one."""
    target.mkdir(parents=True, exist_ok=True)
    others = foreign_files(target)
    for each in target.iterdir():
        if each.name not in others:
            each.unlink()
    for each in built.iterdir():
        shutil.move(each, target)


def _completion(shell: str) -> str:
    return _output(sys.executable, "-c", "from symphony_doctor.cli.main import main; main()", "completion", shell)


def _output(*command: str | Path, cwd: Path | None = None) -> str:
    return subprocess.run(command, check=True, stdout=subprocess.PIPE, text=True, cwd=cwd).stdout.strip() + "\n"


def _run(*command: str | Path, cwd: Path | None = None, environment: dict[str, str] | None = None) -> None:
    subprocess.run(command, check=True, cwd=cwd, env={**os.environ, **(environment or {})})


def main() -> None:
    """Build a release."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("target", type=Path, nargs="?", default=ROOT / "dist", help="the folder to write")
    parser.add_argument("--architecture", choices=PLATFORMS, action="append", help="only this one (repeatable)")
    parser.add_argument("--tag", help="fail if the tag does not name the version")
    parser.add_argument("--no-packages", action="store_true", help="leave out the Debian and RPM packages")
    options = parser.parse_args()
    target = options.target.resolve()
    if target.exists() and not target.is_dir():
        parser.error(f"{target} is not a folder")
    if others := foreign_files(target):
        parser.error(f"{target} contains {others[0]}, which is not a file of a release. Use another folder")
    programs = ("git", "micromamba", *(() if options.no_packages else ("nfpm",)))
    build_needs.require(programs, ("build", "cyclonedx", "uv", "click", "msgspec"))
    with build_needs.reported(), tempfile.TemporaryDirectory() as work:
        release = Release(Path(work))
        if options.tag and options.tag != f"v{release.version}":
            parser.error(f"tag {options.tag} does not name version {release.version}")
        target.mkdir(parents=True, exist_ok=True)
        built = release.build(options.architecture or list(PLATFORMS), with_packages=not options.no_packages)
        replace_files(target, built)


if __name__ == "__main__":
    main()
