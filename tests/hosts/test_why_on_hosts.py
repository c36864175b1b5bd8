"""Root on one of three hosts starts from a complaint, and types what the screen offers."""

import asyncio

import pytest

from tests.support.how_to import Documented

from .lab import lab_of_hosts

pytestmark = pytest.mark.cluster


def test_from_the_complaint_to_the_repair(tmp_path, documented: Documented):
    subject, bucket, listen, error = sorted(documented)
    with lab_of_hosts(tmp_path) as lab:
        node1 = lab["node1"]

        def typed(command):
            done = node1.doctor(command.strip().removeprefix("symphony-doctor "))
            print(command, done.status, done.out, done.err, sep="\n")  # noqa: T201
            return done

        def follow(done):
            offer = next(each for each in done.out.splitlines() if each.lstrip().startswith("symphony-doctor "))
            with lab.following():
                return typed(f"{offer} --yes")

        lab.set_system_seed(is_there=False)
        assert "accepts a traced message" in typed("why --account symphony --bucket symphony_shares -v").out
        assert "No cause found" in typed("why --bucket symphony_shares").out
        assert "No cause found" in (blind := typed(subject)).out
        assert follow(blind).status == 0
        assert "No client or stream subscribes to orders.new" in typed(subject).out
        assert "· stream     KV_ext_jobs has 5 messages" in typed(bucket).out
        for more, lacks_evidence in (("", True), ("--ssh --timeout 15s", False)):
            stream_link = typed(f"{bucket} -v {more}").out.partition(" stream  ")[2].partition(" client  ")[0]
            assert ("skipped" in stream_link) == lacks_evidence, stream_link
        node1.write("/run/api-key.creds", lab.credentials_of("alice").read_text())
        listened = typed(listen.replace("api-key", "/run/api-key").replace("30s", "1s"))
        assert "in 1 s: no API error was reported" in listened.out

        asyncio.run(lab.break_("missing-jwt", "node1"))
        done = typed(error)
        assert (done.status, "AC001" in done.out) == (1, True)
        assert follow(done).status == 0
        assert "No cause found" in typed(error).out
