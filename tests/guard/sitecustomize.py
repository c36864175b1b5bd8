"""Python imports this module when it starts: conftest.py puts its folder on the PYTHONPATH of child processes."""

import network_guard

network_guard.install()
