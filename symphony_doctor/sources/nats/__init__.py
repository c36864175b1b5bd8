"""Queries to running NATS servers, and the decoding of their responses."""
