"""The definitions of tables, and the keys that they own."""
