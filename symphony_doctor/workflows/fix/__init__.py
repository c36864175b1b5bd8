"""The use cases of ``fix``. Start with ``repair``, which follows one repair from diagnosis to verdict."""
