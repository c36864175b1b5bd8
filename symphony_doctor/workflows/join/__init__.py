"""The use case of ``join``. Start with ``run``."""
