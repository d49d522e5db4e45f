"""A Kubernetes cluster with real kubelets, in Linux namespaces on this machine."""
