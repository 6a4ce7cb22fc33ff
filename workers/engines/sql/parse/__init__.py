"""Turns the text of statements into trees."""
