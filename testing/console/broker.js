// Real brokers on free ports, and the clients that put them into interesting states.
import assert from "node:assert/strict";
import { execFile, spawn } from "node:child_process";
import { randomInt } from "node:crypto";
import { once } from "node:events";
import { mkdtempSync, rmSync } from "node:fs";
import net from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { promisify } from "node:util";
import rhea from "rhea";

export const PASSWORD = "a test password";
export const DEADLINE_MS = 120_000;
export const run = promisify(execFile);

const scratches = [];
process.on("exit", () => scratches.forEach((dir) => rmSync(dir, { recursive: true, force: true, maxRetries: 5 })));

/** Polls until `condition` returns a truthy value, and returns that. */
export async function until(what, condition) {
  for (const deadline = Date.now() + DEADLINE_MS; Date.now() < deadline; await sleep(100)) {
    const value = await condition();
    if (value) return value;
  }
  assert.fail(`timed out waiting for ${what}`);
}

/** Returns a directory that is removed after all tests. */
export function scratch() {
  scratches.push(mkdtempSync(join(tmpdir(), "packhorse-console")));
  return scratches.at(-1);
}

/** Returns a loopback address that nothing else uses, for a server that cannot pick a free port. */
export const privateHost = () => `127.${randomInt(1, 255)}.${randomInt(256)}.${randomInt(1, 255)}`;

/** Makes a self-signed certificate for IP addresses, and returns the paths of its files. */
export async function certificate(...hosts) {
  const dir = scratch();
  const [cert, key] = [join(dir, "cert.pem"), join(dir, "key.pem")];
  const names = `subjectAltName=${hosts.map((host) => `IP:${host}`)}`;
  await run("openssl", ["req", "-x509", "-newkey", "rsa:2048", "-nodes", "-subj", "/CN=test", "-addext", names, "-out", cert, "-keyout", key]);
  return { cert, key };
}

/** Runs a program in a temporary directory until the test ends. Waits for its output to match `ready`. */
export async function serve(t, program, args, ready, options = {}) {
  const dir = mkdtempSync(join(tmpdir(), "packhorse-console"));
  const child = spawn(program, args, { cwd: dir, env: { PATH: `${process.env.PATH}:/usr/sbin` }, ...options });
  const closed = once(child, "close");
  const server = { dir, child, log: "", kill: () => child.kill(options.killSignal ?? "SIGKILL") && closed };
  for (const stream of [child.stdout, child.stderr]) stream.on("data", (text) => (server.log += text));
  t.after(async () => {
    await server.kill();
    rmSync(dir, { recursive: true });
  });
  server.ready = await until(`${program} to start`, () => {
    assert.equal(child.exitCode, null, server.log);
    return ready.exec(server.log);
  });
  return server;
}

export class Broker {
  /** Starts a broker, with the user `admin` unless `open` is set. */
  static async start(t, { name = "shop", open = false, settings = [], flags = [] } = {}) {
    const all = [`broker.name=${name}`, "auth.failure_delay_ms=0", "data.segment_bytes=4MiB", ...settings];
    if (!open) all.push(`auth.admin_password=${PASSWORD}`);
    const args = ["serve", "--listen=127.0.0.1:0", "--http=127.0.0.1:0", "--shards=2", ...flags, ...all.map((one) => `--set=${one}`)];
    const server = await serve(t, process.env.PACKHORSE_BIN, args, /ready amqp=(\S+) http=(\S+) .*\n/);
    const [, amqp, http] = server.ready;
    return Object.assign(new Broker(), { t, name, server, amqp, http, url: `http://${http}`, port: Number(amqp.split(":")[1]) });
  }

  /** Starts a replica set of three. Once it tolerates a failure, returns its members, the leader first. */
  static async startReplicaSet(t, { open = false } = {}) {
    const names = ["a", "b", "c"];
    const list = names.map((name) => `${name}=${privateHost()}:25680`);
    // On a busy machine, the default timeouts could cause an election that no test expects.
    const settings = [`replication.members=${list}`, "replication.secret=a secret of the replica set", "replication.log_bytes=4MiB", "replication.time_scale=3"];
    const members = await Promise.all(names.map((name) => Broker.start(t, { name, open, settings })));

    const status = await until("a healthy replica set", async () => {
      const status = await members[0].api("GET", "/replicas").catch(() => undefined);
      return status?.leader && status.tolerated_failures === 1 && status;
    });
    const [leader] = members.splice(names.indexOf(status.leader), 1);
    return [leader, ...members];
  }

  /** Returns the host and port of a listener in the ready line. */
  listener(scheme) {
    const [, host, port] = new RegExp(` ${scheme}=(\\S+):(\\d+)`).exec(this.server.ready[0]);
    return { host, port: Number(port) };
  }

  logs(text) {
    return until(`the log to say ${text}`, () => this.server.log.includes(text));
  }

  async api(method, path, body) {
    const headers = { authorization: `Basic ${btoa(`admin:${PASSWORD}`)}`, "content-type": "application/json", connection: "close" };
    const response = await fetch(`${this.url}/api/v1${path}`, { method, headers, body: JSON.stringify(body) });
    const answer = await response.json();
    assert.ok(response.ok, `${method} ${path}: ${answer.detail}`);
    return answer;
  }

  async cli(...args) {
    const env = { PACKHORSE_URL: this.url, PACKHORSE_AMQP: this.amqp, PACKHORSE_USER: "admin", PACKHORSE_PASSWORD: PASSWORD };
    return (await run(process.env.PACKHORSE_BIN, args, { env })).stdout;
  }

  queue(name) {
    return this.api("GET", `/queues/${encodeURIComponent(name)}`);
  }

  /** Opens an AMQP connection, which ends with the broker. */
  connect(id) {
    const container = rhea.create_container({ id });
    for (const event of ["disconnected", "error"]) container.on(event, () => {});
    const login = { username: "admin", password: PASSWORD, properties: { product: "rhea" } };
    return container.connect({ host: "127.0.0.1", port: this.port, reconnect: false, ...login });
  }

  async send(address, ...messages) {
    this.producer ??= this.connect("storefront");
    const sender = this.producer.open_sender(address);
    let accepted = 0;
    sender.on("accepted", () => accepted++);
    for (const message of messages) sender.send({ durable: true, ...message });
    await until(`${address} to accept`, () => accepted === messages.length);
    sender.close();
  }

  /** Attaches a consumer that takes one message and does not settle it. */
  async hold(source, client) {
    const receiver = this.connect(client).open_receiver({ source, autoaccept: false, credit_window: 0 });
    receiver.add_credit(1);
    return (await once(receiver, "message", { signal: AbortSignal.timeout(DEADLINE_MS) }))[0];
  }

  /** Sends a message to an empty queue and rejects it. */
  async deadLetter(queue, message, description = "unknown currency") {
    await this.send(queue, message);
    const { delivery, connection } = await this.hold(queue, "validator");
    delivery.reject({ condition: "app:invalid", description });
    await until("the dead letter to leave", async () => (await this.queue(queue)).depth === 0);
    await until("the dead letter to arrive", async () => (await this.queue("DLQ")).staged === 0);
    connection.close();
  }

  /** Keeps messages flowing through a queue. */
  flow(queue) {
    this.connect(`${queue}-worker`).open_receiver(queue);
    const sender = this.connect(`${queue}-source`).open_sender(queue);
    const timer = setInterval(() => {
      for (let n = 4 + 3 * Math.sin(Date.now() / 4000); n > 0 && sender.sendable(); n--) sender.send({ body: "tick" });
    }, 100);
    this.t.after(() => clearInterval(timer));
  }

  /** Bridges a queue to `target` through a relay that can be cut. */
  async bridge(name, target, queue) {
    const sockets = [];
    let isCut = false;
    const relay = net.createServer((near) => {
      if (isCut) return near.destroy();
      const far = net.connect(target.port, "127.0.0.1");
      for (const [from, to] of [[near, far], [far, near]]) from.on("error", () => to.destroy()).pipe(to);
      sockets.push(near, far);
    });
    const cut = () => {
      isCut = true;
      for (const socket of sockets.splice(0)) socket.destroy();
    };
    await once(relay.listen(0, "127.0.0.1").unref(), "listening");
    this.t.after(cut);
    await this.api("PUT", `/bridges/${name}`, { peer: `amqp://127.0.0.1:${relay.address().port}`, include: [queue] });
    return { cut, heal: () => (isCut = false) };
  }
}
