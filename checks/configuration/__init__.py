"""Checks of symphony.config and nats.config."""
