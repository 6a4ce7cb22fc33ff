"""Access control in a worker: users, their ACL rules and passwords, and the compiled rules that C enforces."""
