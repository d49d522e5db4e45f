apiVersion: v2
name: mux
description: Receives Lightning payments over several LND nodes, with a cluster of replicas that survives the loss of a zone
type: application
# A release publishes the chart under this version, so it equals appVersion and the version in Cargo.toml.
version: 0.11.0
appVersion: 0.11.0
# The chart uses lifecycle.preStop.sleep and unhealthyPodEvictionPolicy. Kubernetes 1.30 is the first version that enables both.
kubeVersion: ">=1.30.0-0"
keywords: [lightning, lnd, payments, raft]
