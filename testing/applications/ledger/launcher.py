"""Starts producers and consumers. Those in Java share a JVM with the other runs."""

import os
import sys
import threading
from pathlib import Path

from processes import Processes

PYTHON_APPLICATIONS = Path(__file__).parent.parent / "apps" / "python"
JVM_OPTIONS = [
    "-XX:TieredStopAtLevel=1",
    "-XX:+UseSerialGC",
    "-Xms512m",
    "-Dorg.slf4j.simpleLogger.showDateTime=true",
    "-Dorg.slf4j.simpleLogger.dateTimeFormat=HH:mm:ss.SSS",
]


class Launcher:
    def __init__(self, directory: Path, rust_application: Path, log_level: str) -> None:
        self.jvms = Processes(directory)
        self.rust_application = rust_application
        self.log_level = log_level
        self.lock = threading.Lock()

    def launch(
        self, processes: Processes, runtime: str, program: str, settings: Path
    ) -> None:
        if runtime == "python":
            script = str(PYTHON_APPLICATIONS / program)
            processes.start(settings.stem, [sys.executable, script, str(settings)])
        elif runtime == "rust":
            processes.start(settings.stem, [str(self.rust_application), str(settings)])
        else:
            with self.lock:
                if runtime not in self.jvms.running:
                    self.start_jvm(runtime)
                self.jvms.check()
                self.jvms.send_line(runtime, str(settings))

    def start_jvm(self, runtime: str) -> None:
        classpath = Path(os.environ["CACHE"], runtime, "classpath").read_text().strip()
        logging = f"-Dorg.slf4j.simpleLogger.defaultLogLevel={self.log_level}"
        command = ["java", *JVM_OPTIONS, logging, "Host"]
        self.jvms.start(runtime, command, CLASSPATH=classpath)

    def close(self) -> None:
        self.jvms.close()
