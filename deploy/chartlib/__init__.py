"""Helpers for checks that read the chart, the alert rules and the dashboards without a cluster."""
