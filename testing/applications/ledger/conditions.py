"""The slow links and disks of a run."""

import subprocess
from dataclasses import dataclass
from pathlib import Path

from processes import Failure

SLOW_FLUSH_SOURCE = Path(__file__).parents[2] / "bench/slow-flush/preload.c"
PAUSE_SECONDS = 15


@dataclass(frozen=True)
class Conditions:
    # The rate of the link between the nodes, or 0 for that of loopback.
    link_mbit: int = 0
    # The delay of that link in each direction.
    delay_ms: int = 0
    # What each flush takes in addition.
    flush_ms: int = 0
    # The only node whose flushes are slow, or empty if those of all nodes are.
    slow_node: str = ""
    has_pauses: bool = False

    def __str__(self) -> str:
        words = []
        if self.link_mbit:
            words.append(f"{self.link_mbit} Mbit/s")
        if self.delay_ms:
            words.append(f"delay {self.delay_ms} ms")
        if self.flush_ms:
            place = f" on {self.slow_node}" if self.slow_node else ""
            words.append(f"flush {self.flush_ms} ms{place}")
        return ", ".join(words)

    @property
    def has_link(self) -> bool:
        return self.link_mbit > 0 or self.delay_ms > 0

    @property
    def step_ms(self) -> int:
        """Estimates the time for one durable operation on another node."""
        return self.flush_ms + 2 * self.delay_ms


def build_slow_flush(directory: Path, flush_ms: int) -> Path:
    """Returns a library for LD_PRELOAD that delays each flush."""
    library = directory / "slow-flush.so"
    command = ["cc", "-O2", "-shared", "-fPIC", f"-DDELAY_US={flush_ms * 1000}"]
    command += [str(SLOW_FLUSH_SOURCE), "-ldl", "-o", str(library)]

    result = subprocess.run(command, capture_output=True, text=True)
    if result.returncode != 0:
        raise Failure(f"cannot compile {SLOW_FLUSH_SOURCE}: {result.stderr}")
    return library
