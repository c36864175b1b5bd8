"""Steps of remedies as commands for systemd, Docker Compose and Kubernetes."""
