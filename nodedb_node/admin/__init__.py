"""A node's monitoring: facts, readiness, the status document, metrics, and their HTTP endpoints."""
