"""Verifies message blocks against their checksums and the other replicas. The entry point is in ``verification``."""
