"""A campaign's child processes. None may exit unless it is told to."""

import os
import signal
import subprocess
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import TypeVar

TIMEOUT_SECONDS = 120
POLL_SECONDS = 0.1

T = TypeVar("T")

# Ends the waits of all threads, because only the main thread gets a signal.
INTERRUPTED = threading.Event()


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
                stdin=subprocess.PIPE,
                stdout=log,
                stderr=log,
                process_group=0,
            )

    def send_line(self, name: str, line: str) -> None:
        pipe = self.running[name].stdin
        assert pipe is not None
        os.write(pipe.fileno(), f"{line}\n".encode())

    def stop(self, name: str) -> None:
        self.running[name].terminate()
        try:
            code = self.running[name].wait(TIMEOUT_SECONDS)
        except subprocess.TimeoutExpired:
            raise Failure(f"{name} did not shut down") from None

        del self.running[name]
        if code != 0:
            raise Failure(f"{name} shut down with code {code}")

    def kill(self, name: str) -> None:
        """Kills a process together with its children."""
        process = self.running.pop(name)
        with suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)
        process.wait()

    def pause(self, name: str, seconds: float) -> None:
        with self.paused(name):
            INTERRUPTED.wait(seconds)

    @contextmanager
    def paused(self, name: str) -> Iterator[None]:
        process = self.running[name]
        process.send_signal(signal.SIGSTOP)
        try:
            yield
        finally:
            process.send_signal(signal.SIGCONT)

    def check(self) -> None:
        if INTERRUPTED.is_set():
            raise Failure("interrupted")
        for name, process in list(self.running.items()):
            if process.poll() is not None:
                raise Failure(f"{name} exited with code {process.returncode}")

    def wait_until(self, what: str, holds: Callable[[], bool]) -> None:
        self.wait_for(what, lambda: holds() or None)

    def wait_for(self, what: str, probe: Callable[[], T | None]) -> T:
        """Polls until the probe returns a value."""
        deadline = time.monotonic() + TIMEOUT_SECONDS
        while time.monotonic() < deadline:
            self.check()
            value = probe()
            if value is not None:
                return value
            time.sleep(POLL_SECONDS)
        raise Failure(f"timed out waiting until {what}")

    def close(self) -> None:
        for name in reversed(list(self.running)):
            self.kill(name)
