// A login over each messaging protocol. Each resolves to its socket if the broker accepts it, and otherwise to false.
import { randomUUID } from "node:crypto";
import net from "node:net";
import tls from "node:tls";
import rhea from "rhea";

/** `address` has the options of `net.connect`, or with `ca` those of `tls.connect`. */
const connect = (address) => (address.ca ? tls : net).connect(address).on("error", () => {});

/** Sends bytes, and waits until `judge` returns a boolean for what has arrived. */
export function exchange(address, bytes, judge) {
  const socket = Object.assign(connect(address), { received: "" });
  socket.write(bytes);
  return new Promise((resolve) => {
    socket.on("close", () => resolve(false));
    socket.on("data", (data) => {
      const verdict = judge((socket.received += data.toString("latin1")));
      if (verdict !== undefined) resolve(verdict && socket);
    });
  });
}

function amqp(address, user, password) {
  const container = rhea.create_container();
  const sasl_mechanisms = container.sasl.client_mechanisms();
  sasl_mechanisms.enable_plain(user, password);
  const connection = container.connect({
    reconnect: false,
    sasl_mechanisms,
    connection_details: () => ({ connect: (port, host, options, done) => connect(address).once("connect", done) }),
  });
  return new Promise((resolve) => {
    connection.on("connection_open", () => connection.create_session().begin());
    connection.on("session_open", () => resolve(connection.socket));
    for (const event of ["connection_error", "disconnected", "error", "protocol_error"]) container.on(event, () => resolve(false));
  });
}

function stomp(address, user, password) {
  const frame = `CONNECT\naccept-version:1.2\nhost:/\nlogin:${user}\npasscode:${password}\n\n\0`;
  return exchange(address, frame, (text) => (text.includes("\0") ? text.startsWith("CONNECTED") : undefined));
}

function openwire(address, user, password) {
  const int = (n) => [n >> 24, (n >> 16) & 255, (n >> 8) & 255, n & 255];
  const text = (value) => [1, ...int(Buffer.byteLength(value)).slice(2), ...Buffer.from(value)];
  const frame = (bytes) => [...int(bytes.length), ...bytes];
  const wireFormat = frame([1, ...Buffer.from("ActiveMQ"), ...int(12), 1, ...int(4), ...int(0)]);
  const id = text(randomUUID());
  const connectionInfo = frame([3, ...int(7), 1, 1, 120, ...id, ...id, ...text(password), ...text(user), 0, 0, 0, 0, 0, 0, 0]);
  const response = Buffer.from([...int(10), 30]).toString("latin1");
  const judge = (answer) => (answer.includes("Exception") ? false : answer.includes(response) || undefined);
  return exchange(address, Buffer.from([...wireFormat, ...connectionInfo]), judge);
}

export const PROTOCOLS = { amqp, stomp, openwire };

export const logInEverywhere = (address, user, password) => Promise.all(Object.values(PROTOCOLS).map((logIn) => logIn(address, user, password)));
