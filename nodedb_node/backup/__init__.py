"""Online backup, verification and restore. docs/internals/formats/backup.md describes the format."""
