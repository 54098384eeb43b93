"""Scripts for which the driver has installed a virtual host and users."""

import asyncio
import base64
import json
from contextlib import closing
from http.client import HTTPConnection
from typing import Any

from application import Queue
from broker import Broker
from script import Script
from wrappers import REPLY_TIMEOUT_SECONDS, Channel, Closed, Json, Login

# Each has the connection of its name. The other connections belong to the owner.
RESTRICTED_USERS = ("u", "v")
OWNER = "owner"
PASSWORD = "secret"

HTTP_HEADERS = {
    "Authorization": "Basic " + base64.b64encode(b"guest:guest").decode(),
    "Content-Type": "application/json",
}


class HostedScript(Script):
    def __init__(self, name: str, broker: Broker) -> None:
        super().__init__(name, broker)
        self.host = name
        # Names need no prefix here, and regular expressions must keep their `$`.
        self.prefix = "$"
        self.application.login_of = self.login_of

    def login_of(self, connection: str) -> Login:
        user = connection if connection in RESTRICTED_USERS else OWNER
        return Login(self.host, f"{self.host}-{user}", PASSWORD)

    async def observe(self, step: Json) -> Json:
        if "on" in step and step["on"][0] in RESTRICTED_USERS:
            try:
                await self.application.connection(step["on"][0])
            except Closed:
                return {"connection": "refused"}
        return await super().observe(step)

    async def finish(self, broker: Broker) -> Any:
        left = await super().finish(broker)

        # One change of a policy can dead-letter from several queues, in any order.
        for queue, messages in left.get("a1", {}).items():
            if queue.startswith("sink"):
                messages.sort(key=first_death_queue)

        users = [f"{self.host}-{user}" for user in (OWNER, *RESTRICTED_USERS)]
        await self.request("DELETE", f"vhosts/{self.host}")
        await self.request("POST", "users/bulk-delete", {"users": users})
        return left

    async def request(self, method: str, path: str, body: Json | None = None) -> int:
        """Calls the HTTP API as the administrator, and returns the status."""
        port = self.application.broker.http_port
        content = None if body is None else json.dumps(body)

        def call() -> int:
            connection = HTTPConnection("127.0.0.1", port, REPLY_TIMEOUT_SECONDS)
            with closing(connection):
                connection.request(method, f"/api/{path}", content, HTTP_HEADERS)
                return connection.getresponse().status

        return await asyncio.to_thread(call)

    async def do_install(self, step: Json) -> None:
        """Notes the queues to count and the times to live to wait for."""
        item = step["item"]
        arguments = item.get("arguments", {})
        definition = item.get("value", item).get("definition", {})
        self.scale_ttl(arguments.get("x-message-ttl", 0))
        self.scale_ttl(definition.get("message-ttl", 0))

        if step["list"] == "vhosts":
            self.default_queue_type = item["metadata"]["default_queue_type"]
        elif step["list"] == "queues":
            self.application.queues[item["name"]] = Queue(
                is_durable=item["durable"],
                is_quorum=self.is_quorum(arguments),
                is_auto_delete=item["auto_delete"],
                owner=None,
                expires_messages=False,
            )

    async def do_change_policy(self, step: Json) -> int:
        """Sets the step's `policy`. Without that field, deletes the named one."""
        kind = "operator-policies" if step["operator"] else "policies"
        path = f"{kind}/{self.host}/{step['name']}"
        if "policy" not in step:
            return await self.request("DELETE", path)

        definition = step["policy"]["definition"]
        if "message-ttl" in definition:
            definition["message-ttl"] = self.scale_ttl(definition["message-ttl"])
        return await self.request("PUT", path, step["policy"])

    async def do_declare_server_named(self, channel: Channel, _step: Json) -> None:
        await channel.call("queue_declare", queue="", exclusive=True)


def first_death_queue(message: Json) -> str:
    return str(message.get("headers", {}).get("x-first-death-queue", ""))
