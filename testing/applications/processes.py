"""The campaign's child processes. None may exit unless it is told to."""

import os
import signal
import subprocess
import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

TIMEOUT_SECONDS = 120


class Failure(Exception):
    """The campaign cannot go on."""


class Processes:
    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.running: dict[str, subprocess.Popen[bytes]] = {}

    def start(self, name: str, command: list[str], **variables: str) -> None:
        inherited = {
            key: value
            for key, value in os.environ.items()
            if not key.startswith(("PACKHORSE_", "CELERY_"))
        }
        with open(self.directory / f"{name}.log", "ab") as log:
            self.running[name] = subprocess.Popen(
                command,
                cwd=self.directory,
                env=inherited | variables,
                stdout=log,
                stderr=log,
                process_group=0,
            )

    def stop(self, name: str) -> None:
        self.running[name].terminate()
        code = self.running[name].wait(TIMEOUT_SECONDS)
        del self.running[name]
        if code != 0:
            raise Failure(f"{name} shut down with code {code}")

    def wait_until(self, what: str, holds: Callable[[], bool]) -> None:
        deadline = time.monotonic() + TIMEOUT_SECONDS
        while time.monotonic() < deadline:
            for name, process in self.running.items():
                if process.poll() is not None:
                    raise Failure(f"{name} exited with code {process.returncode}")
            if holds():
                return
            time.sleep(0.25)
        raise Failure(f"timed out waiting until {what}")

    def close(self) -> None:
        for process in reversed(self.running.values()):
            with suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)
            process.wait()
