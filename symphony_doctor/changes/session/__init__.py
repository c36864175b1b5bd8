"""The session of every change to a cluster: confirm, lock, diagnose again, stop nodes, record."""
