"""Remedies proven by following them: word for word, on real servers with data. See ``__main__``."""
