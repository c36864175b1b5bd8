"""A script that travels through the input of sh."""

import shutil
import subprocess

import pytest

from symphony_doctor.sources.remote.script_input import READ_SCRIPT, script_lines

EVERY_BYTE = bytes(byte for byte in range(1, 256) if byte != ord("'"))


@pytest.fixture(params=["dash", "bash", "busybox sh"])
def run(request):
    shell = request.param.split()
    if shutil.which(shell[0]) is None:
        pytest.skip(f"there is no {shell[0]} here")
    return lambda data: subprocess.run([*shell, "-c", READ_SCRIPT], input=data, capture_output=True, check=False)


def test_the_script_gets_its_own_input_and_no_password(run):
    script = f"printf %s '{EVERY_BYTE.decode(errors='surrogateescape')}'\ncat"
    assert run(b"unread password\\\n" + script_lines(script) + b"data\n").stdout == EVERY_BYTE + b"data\n"


def test_a_script_that_is_cut_off_does_not_run(run):
    done = run(script_lines("echo /a/whole/path")[:-6])
    assert (done.returncode, done.stdout) == (1, b"")


def test_a_null_byte_is_not_dropped():
    with pytest.raises(ValueError, match="null byte"):
        script_lines("rm a\0b")
