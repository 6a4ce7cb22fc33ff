"""The admin page without a browser: who gets it, and what its headers allow."""

import base64
import hashlib
import re

import pytest

from tests.admin.example import node
from tests.admin.test_app import asking

BROWSER = {"accept": "text/html,application/xhtml+xml,*/*;q=0.8"}


def test_a_browser_gets_the_page_and_others_the_list() -> None:
    ask = asking(node())
    shown = ask("/", headers=BROWSER)
    assert shown.headers["content-type"] == "text/html; charset=utf-8"
    assert shown.text.startswith("<!doctype html>")
    for headers in (None, {"accept": "*/*"}):
        assert ask("/", headers=headers).headers["content-type"].startswith("text/plain")


def test_the_policy_allows_the_page_s_own_script_and_style_alone() -> None:
    shown = asking(node())("/", headers=BROWSER)
    policy = dict(part.split(" ", 1) for part in shown.headers["content-security-policy"].split("; "))
    for kind in ("script", "style"):
        (inline,) = re.findall(rf"<{kind}>(.*?)</{kind}>", shown.text, re.S)
        digest = base64.b64encode(hashlib.sha256(inline.encode()).digest()).decode()
        assert policy[f"{kind}-src"] == f"'sha256-{digest}'"
    assert policy["default-src"] == policy["frame-ancestors"] == "'none'"
    assert policy["connect-src"] == "'self'"
    assert policy["require-trusted-types-for"] == "'script'" and policy["trusted-types"] == "'none'"


@pytest.mark.parametrize("word", ["innerHTML", "outerHTML", "insertAdjacentHTML", "document.write", "eval(", "https:"])
@pytest.mark.parametrize("path", ["/", "/console"])
def test_the_page_loads_nothing_and_makes_no_markup_of_text(word: str, path: str) -> None:
    assert word not in asking(node())(path, headers=BROWSER).text
