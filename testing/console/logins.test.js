// OIDC and LDAP logins on every protocol, with the groups of the manual.
import assert from "node:assert/strict";
import { readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import test from "node:test";
import { Broker, PASSWORD, certificate, scratch, until } from "./broker.js";
import { Console } from "./browser.js";
import { PROTOCOLS, logInEverywhere } from "./protocols.js";
import { Issuer, newKey, startDirectory } from "./providers.js";

const GROUPS = /```toml\n(\[\[group[^`]*)/.exec(readFileSync(new URL("../../docs/operations/company-logins.md", import.meta.url), "utf8"))[1];

async function start(t, settings, name) {
  const config = join(scratch(), "packhorse.toml");
  writeFileSync(config, GROUPS);
  return Object.assign(await Broker.start(t, { name, settings, flags: ["--listen-auto=127.0.0.1:0", `--config=${config}`] }), { config });
}

const get = (broker, path, authorization) => fetch(`${broker.url}/api/v1${path}`, { headers: { authorization, connection: "close" } });
const basic = (user, password) => `Basic ${btoa(`${user}:${password}`)}`;
const statusOf = async (broker, token) => (await get(broker, "/queues", `Bearer ${token}`)).status;

/** Checks that HTTP answers with `status`, and that the messaging protocols agree. Returns their sockets. */
async function expect(status, broker, user, secret, what = user) {
  const sockets = await logInEverywhere(broker.listener("auto"), user, secret);
  const http = (await get(broker, "/queues", basic(user, secret))).status;
  assert.deepEqual([http, ...sockets.map(Boolean)], [status, ...sockets.map(() => status === 200)], `${what}\n${broker.server.log}`);
  if (secret.startsWith("ey")) assert.equal(await statusOf(broker, secret), status, what);
  return sockets;
}

async function checkShopRights(broker, user, password) {
  const as = (...words) => broker.cli(...words, "--user", user, "--password", password);
  await as("send", "orders.new", "text");
  assert.equal(await as("receive", "orders.new", "--count=1"), "text\n");
  await assert.rejects(as("send", "payroll", "text"), /:app\\?" lacks/);
  await assert.rejects(as("user", "list"), /needs the role admin/);
}

test("a token is a password and a bearer token, and a flawed one is refused everywhere", async (t) => {
  const issuer = (await Issuer.start(t)).configure({ keys: ["RS256", "PS256", "ES256", "EdDSA"].map(newKey) });
  const broker = await start(t, [...issuer.settings, "oidc.group_claims=groups,realm.roles,scope"]);
  await expect(200, broker, "", await issuer.issue());
  await checkShopRights(broker, "admin", issuer.token({ padding: "x".repeat(4000) }));
  for (const key of issuer.keys) await expect(200, broker, "any", issuer.token({ padding: "x".repeat(4000) }, key), key.alg);
  for (const claims of [{ realm: { roles: ["shop"] } }, { scope: "a shop" }]) assert.equal(await statusOf(broker, issuer.token({ groups: [], ...claims })), 200);
  const now = Math.floor(Date.now() / 1000);
  const flawed = {
    expired: issuer.token({ exp: now - 1 }),
    "without expiry": issuer.token({ exp: undefined }),
    "expiry as text": issuer.token({ exp: String(now + 900) }),
    "not yet valid": issuer.token({ nbf: now + 800 }),
    "foreign issuer": issuer.token({ iss: "https://other.example" }),
    "foreign audience": issuer.token({ aud: ["other"] }),
    "without audience": issuer.token({ aud: undefined }),
    "foreign provider": await (await Issuer.start(t)).issue(),
    unsigned: issuer.token({}, { alg: "none" }),
    "signature cut off": issuer.token().replace(/[^.]*$/, ""),
    "wrongly signed": issuer.token({}, { privateKey: newKey().privateKey }),
    "signed with the public key": issuer.token({}, { alg: "HS256" }),
    "not the key's algorithm": issuer.token({}, { alg: "PS256" }),
    "without a group": issuer.token({ groups: ["other"] }),
    "without a name": issuer.token({ sub: undefined }),
  };
  for (const [what, token] of Object.entries(flawed)) await expect(401, broker, "app", token, what);
  assert.doesNotMatch(broker.server.log, /eyJ/);
});

test("another claim can name the audience, and aud then counts for nothing", async (t) => {
  const issuer = await Issuer.start(t);
  const broker = await start(t, [...issuer.settings, "oidc.audience_claim=client_id"]);

  await expect(200, broker, "app", issuer.token({ aud: undefined, client_id: "packhorse" }));
  for (const client of [undefined, "other", [], { packhorse: true }]) {
    assert.equal(await statusOf(broker, issuer.token({ client_id: client })), 401);
  }
});

test("keys rotate, and a connection lasts until its token expires or its group changes", async (t) => {
  const issuer = await Issuer.start(t);
  const broker = await start(t, issuer.settings);
  const old = await issuer.issue();
  const lasting = await expect(200, broker, "app", old);
  await expect(200, broker, "app", await issuer.configure({ keys: [newKey()] }).issue());
  await expect(401, broker, "app", old);

  const outlive = async (logIn) => {
    let exp;
    const socket = await until("a login", () => logIn(broker.listener("auto"), "app", issuer.token({ exp: (exp = Math.ceil(Date.now() / 1000) + 2) })));
    await until(`${logIn.name} to expire`, () => socket.destroyed);
    assert.ok(Date.now() > exp * 1000 - 100);
  };
  await Promise.all(Object.values(PROTOCOLS).map(outlive));

  issuer.handle = (request) => request.destroy();
  await until("the outage", async () => (await statusOf(broker, issuer.token())) === 503);
  await expect(503, broker, "app", issuer.token());
  await expect(200, broker, "admin", PASSWORD);
  await expect(200, broker, "app", issuer.configure({}).token());
  await broker.cli("config", "reload");
  assert.ok(lasting.every((socket) => !socket.destroyed));
  writeFileSync(broker.config, GROUPS.replace("send,", ""));
  await broker.cli("config", "reload");
  await until("the revocation", () => lasting.every((socket) => socket.destroyed));
});

test("the directory checks passwords and gives groups, on every node", async (t) => {
  const { server, urls, settings } = await startDirectory(t);
  const common = [...settings, "cluster.name=test", `cluster.secret=${PASSWORD.repeat(2)}`];
  const broker = await start(t, [...common, `ldap.url=${urls[0]}`], "one");
  // The first server speaks HTTP.
  const other = await start(t, [...common, `ldap.url=ldap://${broker.http},${urls[1]}`, `cluster.join=${broker.amqp}`], "two");
  const lasting = await expect(200, broker, "app", "app-secret");
  await checkShopRights(broker, "APP", "app-secret");
  for (const name of ["*", "ap*", "app)(uid=*", "app)(|(uid=app", "\\61pp", "absent"]) await expect(401, broker, name, "app-secret");
  for (const password of ["", " ", "*", "wrong"]) await expect(401, broker, "app", password, `password "${password}"`);
  await expect(401, broker, "outsider", "outsider-secret");

  await broker.cli("tx", "prepare", "7:01:01", "--send", "orders.xa=text", "--user=app", "--password=app-secret");
  const asOperator = (...words) => other.cli(...words, "--user=operator", "--password=operator-secret");
  await until("the other node's branch", async () => (await asOperator("tx", "list")).includes("7:01:01"));

  const distrusting = await start(t, [...settings.slice(1), `ldap.url=${urls[0]}`, `ldap.ca_file=${(await certificate("127.0.0.1")).cert}`]);
  await expect(503, distrusting, "app", "app-secret");
  await server.kill();
  await expect(503, broker, "app", "app-secret");
  await expect(200, broker, "admin", PASSWORD);
  assert.ok(lasting.every((socket) => !socket.destroyed));
  assert.doesNotMatch(broker.server.log, /-secret/);
});

test("a group of the directory matches as people type it", async (t) => {
  const { urls, settings } = await startDirectory(t);
  const broker = await start(t, [...settings, `ldap.url=${urls[0]}`]);

  for (const [name, status] of [["ärzte", 200], ["CN=ÄRZTE, O=test", 200], ["arzte", 401]]) {
    writeFileSync(broker.config, `[[group]]\nname = "${name}"\nrole = "viewer"\n`);
    await broker.cli("config", "reload");
    await expect(status, broker, "doctor", "doctor-secret", name);
  }
});

test("the console logs in by authorization code with PKCE", async (t) => {
  const issuer = await Issuer.start(t);
  const broker = await start(t, [...issuer.settings, "oidc.client_id=console", `oidc.client_secret=${PASSWORD}`]);
  issuer.configure({ callback: `${broker.url}/console/oidc/callback` });
  for (const [user, text] of [["ops", "oidc:ops"], ["shop", "needs the role viewer or admin"], ["outsider", "whose groups are"]]) {
    issuer.user = user;
    const ui = await Console.open(broker, null, { ignoreHTTPSErrors: true });
    await ui.page.goto("/console/queues");
    await ui.inspect("login-sso");
    await ui.follow("Use single sign-on");
    await ui.sees(text, "body");
    assert.equal(ui.page.url().endsWith("/console/queues"), user === "ops");
  }

  // A code is of no use in a browser that has not asked for it.
  issuer.user = "ops";
  const [first, second] = [await Console.open(broker, null, { ignoreHTTPSErrors: true }), await Console.open(broker)];
  const next = async (ui, url) => new URL((await ui.page.request.get(url, { maxRedirects: 0 })).headers().location, url);
  let url = new URL("/console/oidc", broker.url);
  const { searchParams: own } = await next(second, url.href);
  while (!url.href.startsWith(issuer.callback)) url = await next(first, url.href);
  await second.page.goto(url.href);
  await second.sees("not begun in this browser");
  url.searchParams.set("state", own.get("state"));
  await second.page.goto(url.href);
  await second.sees("invalid_grant");
});
