"""The client commands that are implemented in Python, and the requests between workers that they need."""
