"""Bundles made apart: which secrets can be compared, and how their evidence is joined."""

from __future__ import annotations

import os
from pathlib import Path

import pytest
from msgspec.structs import replace

from symphony_doctor.common.errors import InputError
from symphony_doctor.formats.nats.nkey import NkeyKind, create_seed, encode_seed
from symphony_doctor.formats.secrets.document_texts import Form
from symphony_doctor.formats.secrets.redaction import Secrets
from symphony_doctor.model.evidence import EvidenceState, Missing
from symphony_doctor.sources.bundle import Bundle, merge_bundles
from symphony_doctor.sources.bundles.files import BundleFile
from symphony_doctor.sources.bundles.key import bundle_key, key_name
from symphony_doctor.sources.bundles.manifest import KIND, SCHEMA, Manifest, is_safe_name
from symphony_doctor.sources.bundles.write import clean, fit
from symphony_doctor.sources.observation import NodeFiles, Observation, ServerAnswers, Snapshot
from symphony_doctor.workflows.bundle import write_bundle

LOST = Missing(EvidenceState.ABSENT, "not there")
MANIFEST = Manifest(KIND, SCHEMA, "0", 1.0, "host", "key", (), ())


def bundle(name: str, *observations: Observation, at: float = 1.0, **asked: bool) -> Bundle:
    places = tuple(os.path.realpath(each.directory) for each in observations if isinstance(each, NodeFiles))
    return Bundle(
        Path(f"{name}.tar.gz"),
        replace(MANIFEST, host=name.partition("-")[0], directories=places),
        Snapshot(
            at,
            network=asked.get("network", False),
            credentials=asked.get("credentials", False),
            files=asked.get("files", True),
            observations=observations,
        ),
    )


def files(directory: str) -> NodeFiles:
    return NodeFiles(None, directory, LOST, LOST, LOST, LOST)


def test_nodes_that_share_the_operators_seed_share_the_key() -> None:
    seed = create_seed(NkeyKind.OPERATOR)
    other = create_seed(NkeyKind.OPERATOR)
    one = bundle_key([f'{{"a": "{seed}"}}'])
    two = bundle_key([f"uiport 8081 {seed}", "nothing"])
    assert one == two
    assert key_name(one) == key_name(two)
    assert bundle_key([other]) != one
    assert seed.encode() not in one


def test_without_a_seed_every_key_is_another() -> None:
    account = create_seed(NkeyKind.ACCOUNT)
    assert bundle_key([account]) != bundle_key([account])
    assert key_name(bundle_key([])) != key_name(bundle_key([]))


def test_the_same_directory_on_two_machines_is_two_nodes() -> None:
    one = bundle("n1", files("/opt/symphony"), ServerAnswers("h:1", "/opt/symphony"))
    two = bundle("n2", files("/opt/symphony"), files("/srv/other"))
    found = [getattr(each, "directory", None) for each in merge_bundles([one, two]).observations]
    assert found == [
        "n1.tar.gz#bundle:/opt/symphony",
        "n1.tar.gz#bundle:/opt/symphony",
        "n2.tar.gz#bundle:/opt/symphony",
        "/srv/other",
    ]


def test_two_bundles_of_one_node_are_refused() -> None:
    with pytest.raises(InputError, match=r"both from /opt/symphony on n1\. Use only the newer one"):
        merge_bundles([bundle("n1-old", files("/opt/symphony")), bundle("n1-new", files("/opt/symphony"), at=2.0)])


@pytest.mark.parametrize(
    ("one", "two", "expected"),
    [
        ((False, False), (False, False), (False, False)),
        ((True, False), (False, False), (True, False)),
        ((True, True), (False, False), (True, True)),
        ((True, False), (False, True), (True, False)),
    ],
)
def test_what_was_asked_for_is_what_any_of_them_asked(
    one: tuple[bool, bool], two: tuple[bool, bool], expected: tuple[bool, bool]
) -> None:
    joined = merge_bundles(
        [
            bundle("n1", network=one[0], credentials=one[1]),
            bundle("n2", network=two[0], credentials=two[1], at=5.0),
        ]
    )
    assert (joined.network, joined.credentials) == expected
    assert joined.observed_at == 5.0


def test_what_does_not_fit_is_left_out_and_said() -> None:
    large = bytes(range(256)) * 4 + b"".join(bytes([i * 7 % 256, i % 251]) for i in range(4000))
    chosen, left_out = fit(
        [BundleFile("snapshot.json", b"x")], [BundleFile("a.txt", large), BundleFile("b.txt", b"y")], 6000
    )
    assert [each.name for each in chosen] == ["snapshot.json", "b.txt"]
    assert [(each.name, each.size, each.why) for each in left_out] == [("a.txt", len(large), "--max-size")]


def test_evidence_that_does_not_fit_is_an_error_that_says_how_much_would() -> None:
    with pytest.raises(InputError, match="the bundle needs at least"):
        fit([BundleFile("snapshot.json", bytes(range(256)) * 20)], [], 1000)


SECRET = "Tr0ub4dor&3-horse"


@pytest.mark.parametrize(
    ("name", "content", "shown"),
    [
        ("report.txt", "see {}!", "see {}!"),
        ("report.json", '{{"password": "{}", "size": 1}}', '{{"password": "{}", "size": 1}}'),
        ("report.html", "<p title='x'>{}</p>", "<p title='x'>{}</p>"),
    ],
)
def test_a_secret_that_got_past_the_redaction_is_masked_in_its_file(name: str, content: str, shown: str) -> None:
    secrets = Secrets(bytes(range(32)))
    mark = secrets.fingerprint(SECRET)
    spelt = SECRET.replace("&", "&amp;") if name.endswith("html") else SECRET
    other = BundleFile("a.txt", b"another")
    files, left_out = clean([BundleFile(name, content.format(spelt).encode(), f"/opt/{SECRET}"), other], secrets)
    assert files == [BundleFile(name, shown.format(mark).encode(), f"/opt/{mark}"), other]
    assert left_out == ()


def test_a_file_in_which_a_secret_cannot_be_masked_is_left_out_alone() -> None:
    class Stubborn(Secrets):
        """Masks nothing."""

        def clean(self, document: str, form: Form = Form.PLAIN) -> tuple[str, int]:  # noqa: ARG002 - the signature
            return document, document.count(SECRET)

    secrets = Stubborn(bytes(range(32)))
    secrets.fingerprint(SECRET)
    snapshot, other = (BundleFile(name, b"1") for name in ("snapshot.json", "a.txt"))
    files, left_out = clean([snapshot, BundleFile("b.txt", f"x {SECRET}".encode()), other], secrets)
    assert files == [snapshot, other]
    (omitted,) = left_out
    assert omitted.name == "b.txt"
    assert "could not be masked" in omitted.why


def test_a_secret_in_the_name_of_a_file_and_in_the_manifest_is_masked(tmp_path: Path) -> None:
    secrets = Secrets(bytes(range(32)))
    secrets.fingerprint("Tr0ub4dor-3-horse")
    given = [BundleFile(f"nodes/{name}/log.txt", b"x") for name in ("Tr0ub4dor-3-horse", "other-Tr0ub4dor-3-horse")]
    files, _ = clean(given, secrets)
    names = [each.name for each in files]
    assert len(set(names)) == len(names)
    assert all(map(is_safe_name, names))
    manifest = write_bundle(tmp_path / "b", replace(MANIFEST, nodes=("Tr0ub4dor-3-horse",)), files, secrets)
    assert "Tr0ub4dor" not in repr(manifest)
    assert [each.name for each in manifest.files] == names


def test_a_seed_that_nobody_registered_is_masked() -> None:
    seed = encode_seed(NkeyKind.USER, bytes(range(32)))
    files, _ = clean([BundleFile("report.json", f'{{"a": "{seed}"}}'.encode())], Secrets(bytes(range(32))))
    assert seed.encode() not in files[0].content


def test_a_bundle_is_for_its_owner_alone(tmp_path: Path) -> None:
    path = tmp_path / "b.tar.gz"
    path.touch(mode=0o644)
    write_bundle(path, MANIFEST, [BundleFile("report.txt", b"x")], Secrets(bytes(32)))
    assert path.stat().st_mode & 0o777 == 0o600
    assert [each.name for each in tmp_path.iterdir()] == ["b.tar.gz"]
