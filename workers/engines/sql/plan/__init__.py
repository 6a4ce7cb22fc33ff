"""Decides which rows a query reads, and where its parts run."""
