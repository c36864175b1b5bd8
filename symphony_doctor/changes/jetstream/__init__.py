"""The client for everything that changes or copies data, and the operations on streams that are built on it."""
