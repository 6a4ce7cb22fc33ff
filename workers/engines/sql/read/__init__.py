"""Reads and locks rows by their keys, within a transaction."""
