"""A PostgreSQL server, which starts on first use."""

import os
import shutil
import subprocess
import tempfile
import threading
from pathlib import Path

from cluster import Port
from processes import Failure

from .conditions import build_slow_flush


def find_programs() -> Path:
    found = sorted(Path("/usr/lib/postgresql").glob("*/bin/initdb"))
    initdb = found[-1] if found else shutil.which("initdb")
    if initdb is None:
        raise Failure("initdb is missing: install PostgreSQL's server programs")
    return Path(initdb).resolve().parent


class Postgres:
    def __init__(self) -> None:
        self.port = Port()
        self.url = f"postgres://postgres@{self.port.address}"
        self.lock = threading.Lock()
        self.is_running = False
        self.directory = tempfile.mkdtemp(prefix="packhorse-ledger-postgres-")
        # The server refuses to run as root.
        self.user = "nobody" if os.geteuid() == 0 else None
        self.variables: dict[str, str] = {}

    def create_database(self, name: str) -> str:
        """Returns the URL of a new database."""
        with self.lock:
            if not self.is_running:
                self.start()
        self.run("createdb", "--maintenance-db", self.url, name)
        return f"{self.url}/{name}"

    def drop_database(self, name: str) -> None:
        self.run("dropdb", "--maintenance-db", self.url, "--force", "--if-exists", name)

    def start(self) -> None:
        if self.user:
            shutil.chown(self.directory, self.user)
        self.run("initdb", "--no-sync", "--no-locale", "-EUTF8", "-Upostgres", "data")

        options = f"-h 127.0.0.1 -p {self.port.number} -k {self.directory} -N 500"
        self.run("pg_ctl", "start", "-Ddata", "--log=log", "--options", options)
        self.is_running = True

    def delay_flushes(self, flush_ms: int) -> None:
        """Restarts the server on a slow disk, which slows the commits of all databases."""
        library = build_slow_flush(Path(self.directory), flush_ms)
        self.variables = {"LD_PRELOAD": str(library)}
        self.run("pg_ctl", "restart", "-Ddata", "--log=log")

    def run(self, program: str, *arguments: str) -> None:
        result = subprocess.run(
            [find_programs() / program, *arguments],
            cwd=self.directory,
            user=self.user,
            env=self.variables,
            capture_output=True,
            text=True,
        )
        if result.returncode != 0:
            raise Failure(f"{program} failed: {result.stderr}")

    def close(self) -> None:
        if self.is_running:
            self.run("pg_ctl", "stop", "-Ddata", "--mode=immediate")
        shutil.rmtree(self.directory)
