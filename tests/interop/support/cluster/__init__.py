"""Helpers of the cluster checks, which `ci/cluster` runs."""
