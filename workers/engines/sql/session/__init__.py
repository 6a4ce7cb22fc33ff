"""One client's session, with a module for each kind of statement."""
