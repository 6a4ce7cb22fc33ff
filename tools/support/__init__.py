"""Helpers that tests and tools share: local clusters, bare systems, free ports, tiny limits and a RESP client."""
