// All protocols on one port, directly and behind HAProxy.
import assert from "node:assert/strict";
import { readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import test from "node:test";
import { Broker, PASSWORD, certificate, privateHost, scratch, serve, until } from "./broker.js";
import { PROTOCOLS, exchange, logInEverywhere } from "./protocols.js";

const GUIDE = readFileSync(new URL("../../docs/operations/listeners.md", import.meta.url), "utf8");
const CONNECT = "CONNECT\naccept-version:1.2\nhost:/\n\n\0";
const files = await certificate("127.0.0.1");
const trust = { ca: readFileSync(files.cert), checkServerIdentity: () => undefined };
const flags = ["--listen-auto=127.0.0.1:0", "--listen-auto-tls=127.0.0.1:0", `--tls-cert=${files.cert}`, `--tls-key=${files.key}`];

test("one port serves each protocol, also in TLS and WebSocket, and names others", async (t) => {
  const broker = await Broker.start(t, { flags, open: true });
  for (const address of [broker.listener("auto"), { ...broker.listener("auto_tls"), ...trust }]) {
    assert.deepEqual((await logInEverywhere(address, "guest", "guest")).map(Boolean), [true, true, true]);
    for (const [offer, first, answer] of [["amqp", "AMQP\x03\x01\0\0", "ANONYMOUS"], ["v12.stomp", CONNECT, "CONNECTED"]]) {
      const headers = `Upgrade: websocket\r\nConnection: Upgrade\r\nSec-WebSocket-Version: 13\r\nSec-WebSocket-Key: ${"A".repeat(22)}==`;
      const request = `GET / HTTP/1.1\r\nHost: localhost\r\n${headers}\r\nSec-WebSocket-Protocol: ${offer}\r\n\r\n`;
      const bytes = Buffer.concat([request, [0x82, 0x80 + first.length, 0, 0, 0, 0], first].map((part) => Buffer.from(part)));
      assert.ok(await exchange(address, bytes, (text) => text.includes(answer) || undefined), offer);
    }
  }
  await exchange(broker.listener("auto"), "\x10\x0c\0\x04MQTT\x04\x02\0\x3c\0\0", () => false);
  await broker.logs("speaks MQTT");
});

test("the automatic listener can take the AMQP port", async (t) => {
  const address = { host: privateHost(), port: 25672 };
  const both = ["--listen", "--listen-auto"].map((flag) => `${flag}=${address.host}:${address.port}`);
  await serve(t, process.env.PACKHORSE_BIN, ["serve", "--http=127.0.0.1:0", "--set=data.segment_bytes=4MiB", ...both], /ready amqp/);
  assert.deepEqual((await logInEverywhere(address, "guest", "guest")).map(Boolean), [true, true, true]);
});

test("clients behind HAProxy have their own addresses, and leave a paused broker", async (t) => {
  const broker = await Broker.start(t, { flags, settings: ["proxy.trusted=127.0.0.0/30"] });
  const sockets = [];
  for (const [scheme, option] of [["auto", "send-proxy-v2"], ["auto_tls", "send-proxy-v2"], ["auto", "send-proxy"], ["amqp", "send-proxy"]]) {
    const address = { host: privateHost(), port: 21616, localAddress: privateHost(), ...(scheme === "auto_tls" && trust) };
    const config = /```haproxy\n([^`]*)/.exec(GUIDE)[1]
      .replace("port 8672", `port ${broker.listener("http").port}`)
      .replace("10.0.0.5:61616", `${address.host}:${address.port}`)
      .replace("10.0.0.1:61616 send-proxy-v2", `127.0.0.1:${broker.listener(scheme).port} ${option}`);
    assert.doesNotMatch(config, / 10\./);
    const file = join(scratch(), "haproxy.cfg");
    writeFileSync(file, config);
    await serve(t, "haproxy", ["-db", "-n", "100", "-f", file], /^/);
    for (const logIn of scheme === "amqp" ? [PROTOCOLS.amqp] : Object.values(PROTOCOLS)) {
      const socket = await until(`${logIn.name} on ${scheme}`, () => logIn(address, "admin", PASSWORD));
      assert.ok(JSON.stringify(await broker.api("GET", "/connections")).includes(`"${address.localAddress}:${socket.localPort}"`));
      sockets.push(socket);
    }
  }
  broker.server.child.kill("SIGSTOP");
  await until("HAProxy to close the connections", () => sockets.every((socket) => socket.destroyed));
});

test("a header counts only from a trusted address, and makes no client local", async (t) => {
  const broker = await Broker.start(t, { flags, open: true, settings: ["proxy.trusted=127.0.0.2"] });
  const from = (client) => `PROXY TCP4 ${client} 127.0.0.1 1 2\r\n`;
  for (const [localAddress, header, isAccepted] of [
    ["127.0.0.2", "", true],
    ["127.0.0.2", from("127.0.0.9"), true],
    ["127.0.0.2", from("192.0.2.1"), false],
    ["127.0.0.2", "PROXY UNKNOWN\r\n", false],
    ["127.0.0.2", from("127.0.0.9").repeat(2), false],
    ["127.0.0.2", from("nowhere"), false],
    ["127.0.0.3", from("127.0.0.9"), false],
  ]) {
    const socket = await exchange({ ...broker.listener("auto"), localAddress }, header + CONNECT, (text) => text.startsWith("CONNECTED"));
    assert.equal(Boolean(socket), isAccepted, `${localAddress} ${header}`);
  }
  await broker.logs("proxy.trusted");
  await broker.logs("PROXY header is malformed");
});
