"""Converts values between stored text, Arrow, Python and the formats of PostgreSQL."""
