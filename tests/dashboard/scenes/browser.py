"""A headless Chromium that takes screenshots, controlled with the DevTools protocol over a pipe."""

import base64
import json
import subprocess
import tempfile
import time
from pathlib import Path
from typing import Any

DESKTOP = 1280
PHONE = 390


class Browser:
    """A browser with one page. It resolves no host name."""

    def __init__(self) -> None:
        self.profile = tempfile.TemporaryDirectory(ignore_cleanup_errors=True)
        flags = [
            "--headless", "--no-sandbox", "--disable-gpu", "--no-first-run", "--hide-scrollbars", "--disable-background-networking",
            "--disable-component-update", "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1",
            f"--user-data-dir={self.profile.name}", "--remote-debugging-pipe", "about:blank",
        ]
        # The protocol uses the file descriptors 3 and 4.
        command = ["sh", "-c", 'exec chromium "$@" 3<&0 4>&1 >/dev/null', "sh", *flags]
        self.process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL, bufsize=0)
        self.received, self.last_id = b"", 0
        self.session: dict[str, str] = {}
        page = next(target for target in self.call("Target.getTargets")["targetInfos"] if target["type"] == "page")
        self.session = self.call("Target.attachToTarget", targetId=page["targetId"], flatten=True)

    def call(self, method: str, **parameters: object) -> Any:
        assert self.process.stdin and self.process.stdout
        self.last_id += 1
        self.process.stdin.write(json.dumps({"id": self.last_id, "method": method, "params": parameters, **self.session}).encode() + b"\0")
        while True:
            while b"\0" not in self.received:
                part = self.process.stdout.read(1 << 20)
                if not part:
                    raise SystemExit("chromium has ended")
                self.received += part
            text, self.received = self.received.split(b"\0", 1)
            message = json.loads(text)
            if message.get("id") == self.last_id:
                if "error" in message:
                    raise SystemExit(f"{method}: {message['error']}")
                return message["result"]

    def evaluate(self, expression: str) -> Any:
        return self.call("Runtime.evaluate", expression=expression, returnByValue=True)["result"].get("value")

    def photograph(self, url: str, file: Path, width: int, most_height: int, scheme: str = "light") -> None:
        """Saves the page from its top, in the colour scheme `light` or `dark`."""
        self.call("Emulation.setDeviceMetricsOverride", width=width, height=800, deviceScaleFactor=1.5, mobile=False)
        self.call("Emulation.setEmulatedMedia", features=[{"name": "prefers-color-scheme", "value": scheme}])
        self.evaluate("window.isOld = true")
        self.call("Page.navigate", url=url)
        deadline = time.monotonic() + 60
        while not self.evaluate("!window.isOld && document.getElementById('connection')?.textContent === 'Live'"):
            if time.monotonic() > deadline:
                raise SystemExit(f"{url} does not load")
            time.sleep(0.2)
        if self.evaluate("document.documentElement.scrollWidth") > width:
            raise SystemExit(f"{url} is wider than {width} pixels")
        height = min(most_height, self.evaluate("document.body.offsetHeight"))
        clip = {"x": 0, "y": 0, "width": width, "height": height, "scale": 1}
        file.write_bytes(base64.b64decode(self.call("Page.captureScreenshot", clip=clip, captureBeyondViewport=True)["data"]))
        print(file, flush=True)
        # An open page would go on loading itself.
        self.call("Page.navigate", url="about:blank")

    def close(self) -> None:
        self.process.terminate()
        self.process.wait()
        self.profile.cleanup()
