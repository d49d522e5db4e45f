"""Runs the Helm chart on a real Kubernetes cluster. See deploy/README.md."""
