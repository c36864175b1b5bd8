"""Builds the steps of remedies, and renders them as commands for systemd, Docker Compose and Kubernetes."""
