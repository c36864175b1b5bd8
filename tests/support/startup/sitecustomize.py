"""Python imports this module when it starts: conftest.py puts its folder on the PYTHONPATH of child processes."""

import os

import evidence_tap
import network_guard

evidence_tap.install()

# a host that a test has booted does not get the variable, and has its own network
if network_guard.VARIABLE in os.environ:
    network_guard.install()
