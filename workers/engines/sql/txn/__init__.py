"""A session's transactions: what they have read, locked and written."""
