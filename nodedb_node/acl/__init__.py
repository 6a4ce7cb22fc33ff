"""The control process's part in ACLs: opaque user records, their distribution to workers, and the log of denials."""
