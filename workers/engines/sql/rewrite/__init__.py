"""Rewrites duckdb's trees, mostly so that they mean what they do in PostgreSQL."""
