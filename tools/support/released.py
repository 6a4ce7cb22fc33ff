"""The newest apply level that a release claims to know. Nothing may be added to it."""

RELEASED_LEVEL = 14
RELEASED_C_COMMANDS = 334  # of that level and all below
