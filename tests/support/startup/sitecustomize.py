"""Python imports this module when it starts: conftest.py puts its folder on the PYTHONPATH of child processes."""

import os

import network_guard

# a host that a test has booted gets the PYTHONPATH alone, and has its own network
if network_guard.VARIABLE in os.environ:
    network_guard.install()
