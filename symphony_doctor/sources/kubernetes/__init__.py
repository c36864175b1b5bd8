"""Evidence from Kubernetes: pods, their files and their ports."""
