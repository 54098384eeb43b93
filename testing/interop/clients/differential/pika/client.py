"""Runs the scripts of the differential tests over AMQP 0-9-1.

`testing/interop/src/differential/side.rs` describes the commands.
"""

import asyncio
import json
import logging
import sys
import traceback
from typing import Any

from broker import Broker
from hosted import HostedScript
from script import Script
from wrappers import Json

SCRIPT_CLASS = HostedScript if "--own-hosts" in sys.argv else Script


async def execute(command: Json, scripts: dict[str, Script]) -> list[Any]:
    broker = await Broker.connect(command)

    tasks: list[Any] = []
    for request in command["scripts"]:
        name = request["name"]
        if command["do"] == "finish":
            tasks.append(scripts.pop(name).finish(broker))
            continue

        if name not in scripts:
            scripts[name] = SCRIPT_CLASS(name, broker)
        tasks.append(scripts[name].run(broker, request["steps"]))

    observations = await asyncio.gather(*tasks)
    await broker.close()
    return observations


async def main() -> None:
    scripts: dict[str, Script] = {}

    # The event loop keeps running between commands, so that the connections can
    # answer a broker that shuts down.
    while line := await asyncio.to_thread(sys.stdin.readline):
        answer: Json
        try:
            answer = {"observations": await execute(json.loads(line), scripts)}
        except Exception:
            answer = {"error": traceback.format_exc()}
        print(json.dumps(answer), flush=True)


if __name__ == "__main__":
    # pika logs each error that a script provokes.
    logging.disable()
    asyncio.run(main())
