"""Mirrors and the archive: both read the cluster's logs as one stream. See docs/internals/mirror.md."""
