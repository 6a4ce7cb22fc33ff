"""The test of churn: under steady use, nothing in a node grows. See __main__.py."""
