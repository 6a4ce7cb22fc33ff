"""The node: what every process of it needs, and the control plane."""

# A Python with an OpenSSL of its own, as conda's, fails if our extension has loaded the system's older one before.
import _ssl  # noqa: F401

__version__ = "0.10.0"
