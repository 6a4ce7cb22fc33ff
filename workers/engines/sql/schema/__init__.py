"""The definitions of tables, and the statements that change them."""
