"""Computes changed rows and the commands that store them."""
