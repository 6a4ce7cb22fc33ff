"""Assembles the admin page and the console, each as one HTML file with its security headers. Does I/O: it reads their
parts from this package.

Invariant: a page is static and contains no data of the node, which its script fetches. The Content Security Policy
allows only that script and style, by their hashes, and only requests to this node. It forbids turning text into markup.
"""

from __future__ import annotations

import base64
import hashlib
from functools import cache
from importlib.resources import files

PARTS = {  # each page's style and script files
    "page": (["page.css"], ["page.js"]),
    "console": (["page.css", "console.css"], ["console_views.js", "console.js"]),
}


@cache
def build_page(name: str) -> tuple[bytes, dict[str, str]]:
    """Returns a page's HTML, with its styles and scripts inlined, and its response headers."""
    here = files("nodedb_node.admin")
    parts = ([f"{name}.html"], *PARTS[name])
    text, style, script = ("".join(here.joinpath(one).read_text("utf-8") for one in some) for some in parts)
    policy = (
        "default-src 'none'",
        f"style-src {_csp_hash(style)}",
        f"script-src {_csp_hash(script)}",
        "connect-src 'self'",
        "img-src data:",
        "base-uri 'none'",
        "form-action 'none'",
        "frame-ancestors 'none'",
        "require-trusted-types-for 'script'",
        "trusted-types 'none'",
    )
    headers = {
        "content-security-policy": "; ".join(policy),
        "x-content-type-options": "nosniff",
        "referrer-policy": "no-referrer",
        "cache-control": "no-cache",
        "vary": "accept",
    }
    return text.replace("STYLE", style, 1).replace("SCRIPT", script, 1).encode(), headers


def _csp_hash(text: str) -> str:
    """Returns the Content Security Policy hash of an inline script or style."""
    return f"'sha256-{base64.b64encode(hashlib.sha256(text.encode()).digest()).decode()}'"
