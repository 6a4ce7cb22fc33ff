"""Drives headless Chromium through its debugging pipe."""

import base64
import json
import os
import shutil
import subprocess
from contextlib import contextmanager

import pytest

from tests.process.node import wait_for

FLAGS = ["--headless", "--disable-gpu", "--disable-quic", "--no-first-run", "--disable-background-networking"]
FLAGS += ["--disable-component-update", "--disable-sync", "--remote-debugging-pipe"]


class Tab:
    def __init__(self, process):
        self._process, self._buffer, self._number, self._session = process, b"", 0, {}
        target = self.call("Target.createTarget", url="about:blank")["targetId"]
        self._session = {"sessionId": self.call("Target.attachToTarget", targetId=target, flatten=True)["sessionId"]}

    def call(self, method, **params):
        self._number += 1
        request = {"id": self._number, "method": method, "params": params, **self._session}
        self._process.stdin.write(json.dumps(request).encode() + b"\0")
        self._process.stdin.flush()
        while True:
            while b"\0" not in self._buffer:
                data = self._process.stdout.read1()
                assert data, "the browser has ended"
                self._buffer += data
            message, _, self._buffer = self._buffer.partition(b"\0")
            if (reply := json.loads(message)).get("id") == self._number:
                return reply.get("result", {})

    def open(self, url, width=1280):
        self.call("Emulation.setDeviceMetricsOverride", width=width, height=800, deviceScaleFactor=1, mobile=False)
        self.value("window.replaced = true")  # the old page may have the same address
        self.call("Page.navigate", url=url)
        self.wait(f"!window.replaced && location.href === {json.dumps(url)} && document.readyState === 'complete'")

    def value(self, expression):
        """Evaluates a JavaScript expression. Returns None while the page is being replaced."""
        found = self.call("Runtime.evaluate", expression=expression, returnByValue=True, awaitPromise=True)
        assert "exceptionDetails" not in found, found
        return found.get("result", {}).get("value")

    def wait(self, expression):
        return wait_for(lambda: self.value(expression), expression, 90)

    def text(self, selector):
        return self.value(f"document.querySelector({json.dumps(selector)}).innerText")

    def fill(self, **values):
        """Sets the fields with these ids."""
        for name, value in values.items():
            self.value(f"document.getElementById('{name}').value = {json.dumps(value)}")
            self.value(f"document.getElementById('{name}').dispatchEvent(new Event('change'))")

    def click(self, selector, text=""):
        found = f"[...document.querySelectorAll({json.dumps(selector)})]"
        found += f".find((one) => one.innerText.startsWith({json.dumps(text)}))"
        self.wait(f"Boolean({found})")
        self.value(f"{found}.click()")

    def double_click(self, selector, between=lambda: None):
        """Sends the events of a real mouse. `between` runs after the first click."""
        box = self.value(f"document.querySelector({json.dumps(selector)}).getBoundingClientRect().toJSON()")
        place = {"x": box["x"] + box["width"] / 2, "y": box["y"] + box["height"] / 2, "button": "left"}
        for clicks in 1, 2:
            for kind in "mousePressed", "mouseReleased":
                self.call("Input.dispatchMouseEvent", type=kind, clickCount=clicks, **place)
            if clicks == 1:
                between()

    def screenshot(self, path):
        path.write_bytes(base64.b64decode(self.call("Page.captureScreenshot", captureBeyondViewport=True)["data"]))


@contextmanager
def tab(directory):
    browser = shutil.which("chromium")
    if browser is None:
        pytest.skip("chromium is not installed")
    argv = [browser, *FLAGS, f"--user-data-dir={directory}", *["--no-sandbox"] * (os.geteuid() == 0)]
    argv = ["sh", "-c", 'exec "$@" 3<&0 4>&1 </dev/null >/dev/null 2>&1', "sh", *argv]  # the pipe's descriptors
    with subprocess.Popen(argv, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
        try:
            yield Tab(process)
        finally:
            process.terminate()
