// The web console in a real browser. Every link and button is operated with the keyboard.
import assert from "node:assert/strict";
import { test } from "node:test";
import rhea from "rhea";
import "./administration.js";
import "./incidents.js";
import "./policies.js";
import { Broker, PASSWORD, until } from "./broker.js";
import { Console } from "./browser.js";

const XID = "7:6f72646572:01";
const SECTIONS = ["Overview", "Queues", "Topics", "Exchanges", "Forwarding", "Policies", "Dead letters", "Trace", "Transactions", "Network", "Connections", "Operations", "Settings"];

const data = (content) => rhea.message.data_section(Buffer.from(content));
const order = (id) => ({ body: JSON.stringify({ id, item: "saddle" }), application_properties: { id } });

test("a new broker needs no login, and the console reports when it is gone", async (t) => {
  const broker = await Broker.start(t, { open: true });
  const ui = await Console.open(broker);
  for (const section of [...SECTIONS, "Users"]) {
    await ui.follow(section);
    await ui.sees(section, "h1");
    await ui.inspect(`empty-${section.toLowerCase().replace(" ", "-")}`);
  }
  assert.equal((await ui.page.goto("/console/queue?name=missing")).status(), 404);
  await ui.inspect("not-found");
  await ui.follow("Overview");
  await broker.server.kill();
  await ui.sees("The broker does not answer");
  await ui.inspect("unreachable");
});

test("a follower shows the leader, each member's lag and the tolerated failures", async (t) => {
  const [leader, follower, other] = await Broker.startReplicaSet(t);
  const ui = await Console.open(follower, "admin");
  await ui.sees(`Leader ${leader.name}`, "#replicas");
  await ui.sees(new RegExp(`${other.name}\\s*follower.* behind`), "#replicas .tiles > div");
  await ui.sees(/Tolerated failures\s*1/, ".tiles > div");

  await other.server.kill();
  await ui.sees(new RegExp(`${other.name}\\s*unreachable`), "#replicas .tiles > div");
  await ui.sees(/Tolerated failures\s*0/, ".tiles > div");
  await ui.sees("replica-degraded", ".banner");
  await ui.inspect("replica-set");
  assert.match(await ui.page.locator("#health").textContent(), /Nodes up\s*2 of 3/);

  await ui.follow("Nodes up");
  await ui.sees(new RegExp(`${other.name}\\s*down`), "#processes tr");
  await ui.sees("no bridges", "#neighbors");
  await ui.inspect("replica-set-members");
});

test("a form survives a hand-over and the login after it", async (t) => {
  const [leader, follower, other] = await Broker.startReplicaSet(t);
  const ui = await Console.open(follower, "admin");
  await ui.page.goto("/console/actions/create-queue");

  await leader.cli("replica", "hand-over", "--to", other.name);
  await until("the new leader", async () => (await follower.api("GET", "/status").catch(() => undefined))?.name === other.name);
  await ui.submit("Create", { Name: "orders" });
  assert.match(await ui.page.locator("main").innerText(), /session has ended, because the leader .* has changed[^]*form has changed nothing/);
  await ui.inspect("login-after-hand-over");

  await ui.submit("Log in", { "User name": "admin", Password: PASSWORD });
  await ui.sees("entries were restored", "#restored:visible");
  await ui.submit("Create");
  assert.equal((await follower.queue("orders")).depth, 0);
});

test("without a leader, a page names the cause, and leads back to the form", async (t) => {
  const [leader, follower, other] = await Broker.startReplicaSet(t, { open: true });
  const ui = await Console.open(follower);
  await ui.page.goto("/console/actions/create-queue");

  for (const member of [leader, other]) member.server.child.kill("SIGSTOP");
  await until("the lost majority", async () => {
    const { leader, alarms } = await follower.api("GET", "/replicas");
    return !leader && alarms.some(({ code }) => code === "replica-no-majority");
  });
  await ui.submit("Create", { Name: "orders" });
  assert.match(await ui.page.locator("body").innerText(), /reaches no majority[^]*form was not confirmed/);
  assert.ok((await ui.page.request.get("/console/style.css")).ok());
  await ui.inspect("no-leader");

  // The page waits for a leader by itself.
  await ui.follow("Back to the form");
  await ui.sees("No leader", "h1");
  for (const member of [leader, other]) member.server.child.kill("SIGCONT");
  await ui.sees("entries were restored", "#restored:visible");
  assert.equal(await ui.page.getByLabel("Name", { exact: true }).inputValue(), "orders");
});

test("a form whose token has expired is shown again as it was typed", async (t) => {
  const broker = await Broker.start(t, { open: true });
  const ui = await Console.open(broker);
  await ui.page.goto("/console/actions/create-queue");
  await ui.page.locator("[name=csrf]").evaluate((field) => (field.value = "of an earlier process"));

  await ui.submit("Create", { Name: "orders" });
  await ui.sees("the form has expired");
  await assert.rejects(broker.queue("orders"));
  await ui.submit("Create");
  assert.equal((await broker.queue("orders")).depth, 0);
});

test("an operator logs in, finds a stuck queue and frees it", async (t) => {
  const broker = await Broker.start(t);
  broker.flow("clicks");
  await broker.send("orders", ...[1, 2, 3].map(order));
  const ui = await Console.open(broker);
  await ui.submit("Log in", { "User name": "admin", Password: "wrong" });
  await ui.sees("Wrong user name or password");
  await ui.inspect("login");
  await ui.submit("Log in", { Password: PASSWORD });
  await ui.sees(/orders\s+no consumer/);
  await ui.sees(/In [1-9]/, ".legend");
  await ui.inspect("overview");
  await ui.follow("Queues");
  await ui.inspect("queues");
  await broker.hold("orders", "billing");
  await ui.follow("orders");
  await ui.sees(/held for .* by billing/);
  await ui.inspect("queue");
  await ui.follow("Connections");
  await ui.inspect("connections");
  await ui.follow("billing");
  await ui.inspect("connection");
  await ui.follow("Close connection");
  await ui.submit("Close", { Reason: "it hangs" });
  await until("the message to return", async () => (await broker.queue("orders")).ready === 3);
});

test("a dead letter is edited and retried, and the rest are retried by reason", async (t) => {
  const broker = await Broker.start(t);
  await broker.deadLetter("payments", { body: data('{"currency":"EURO"}'), application_properties: { tries: 1 } });
  await broker.deadLetter("refunds", { body: data([0, 255, 65]) });
  const ui = await Console.open(broker, "admin");
  await ui.follow("Dead letters");
  await ui.sees("2 messages in DLQ");
  await ui.inspect("dead-letters");
  await ui.follow("Browse", /^#\d/);
  await ui.sees('"currency": "EURO"', "pre");
  await ui.inspect("message");
  await ui.follow("Hex");
  await ui.sees("7b 22 63", "pre");
  await ui.inspect("hex");
  await ui.follow("Edit and retry");
  await ui.submit("Retry", { Body: '{"currency":\n"EUR"}', Properties: "{" });
  await ui.sees("Properties must be JSON");
  await ui.inspect("edit");
  await ui.submit("Retry", { Properties: '{"tries": 2}' });
  await ui.sees("Retried: 1 message");
  const { message } = await broker.hold("payments", "billing");
  assert.deepEqual([String(message.body.content), message.application_properties.tries], ['{"currency":\n"EUR"}', 2]);
  await ui.follow("Dead letters", "Retry");
  await ui.submit("Retry");
  assert.deepEqual([...(await broker.hold("refunds", "accounts")).message.body.content], [0, 255, 65]);
  await ui.follow("Operations");
  await ui.sees("done");
  await ui.inspect("operations");
});

test("a branch is decided only after confirmation, and the decision is audited", async (t) => {
  const broker = await Broker.start(t);
  await broker.cli("tx", "prepare", XID, "--send", "orders=three saddles");
  await broker.cli("tx", "prepare", "7:7a:01", "--send", "parcels=one", "--send", "parcels=two");
  const ui = await Console.open(broker, "admin");
  await ui.follow("Transactions");
  await ui.inspect("transactions");
  for (const first of ["parcels", "orders"]) {
    await ui.follow("Work");
    await ui.sees(first, "#branches tr:nth-child(2)");
  }
  await ui.submit("Search", { "Search branches": "ord*" });
  await until("one branch", async () => (await ui.page.locator("#branches code").count()) === 1);
  await ui.follow("Commit");
  await ui.inspect("confirm");
  assert.equal((await broker.queue("orders")).prepared_in, 1);
  await ui.submit("Commit", { Reason: "the database committed" });
  assert.equal((await broker.hold("orders", "billing")).message.body, "three saddles");
  await until("the audit line", () => /audit: POST \S+commit.*user="admin"/.test(broker.server.log));
  await ui.follow("All branches");
  await ui.sees("admin: the database committed");
  await ui.follow("Forget");
  await ui.submit("Forget");
  await ui.sees("Branch forgotten");
});

test("the map shows a bridge stall and recover without a reload", async (t) => {
  const cluster = ["cluster.name=retail", `cluster.secret=${PASSWORD.repeat(2)}`];
  const broker = await Broker.start(t, { settings: cluster });
  await Broker.start(t, { name: "shop-2", open: true, settings: [...cluster, `cluster.join=${broker.amqp}`] });
  const depot = await Broker.start(t, { name: "depot", open: true });
  const relay = await broker.bridge("shipping", depot, "parcels");
  await broker.send("parcels", order(1));
  await until("the first transfer", async () => (await broker.queue("parcels")).depth === 0);
  const ui = await Console.open(broker, "admin");
  await ui.follow("Network");
  for (const name of ["shop-2", "shipping"]) await ui.sees(name, ".map .good");
  relay.cut();
  await broker.send("parcels", order(2), order(3));
  await ui.sees("shipping", ".map .bad");
  await ui.inspect("network-failing");
  relay.heal();
  await ui.sees(/0 waiting[^]*shipping/, ".map .good");
  await ui.sees(/parcels\s*to depot\s+up/, "#lanes");
  await until("the backlog", async () => (await depot.queue("parcels")).depth === 3);
  await ui.inspect("network");
  await ui.follow("Stop");
  await ui.submit("Stop");
  await ui.sees("stopped", ".map");
});

test("queues and topics are searched, sorted and changed without JavaScript", async (t) => {
  const broker = await Broker.start(t, { open: true });
  for (let n = 100; n <= 200; n++) await broker.api("PUT", `/queues/q${n}`);
  await broker.send("q150", ...[1, 2, 3].map(order));
  const ui = await Console.open(broker, null, { javaScriptEnabled: false });
  const names = () => ui.page.locator("td:first-child").allInnerTexts();
  await ui.follow("Queues", "Next page");
  assert.deepEqual(await names(), ["q200"]);
  await ui.follow(/^Depth/);
  await ui.submit("Search", { "Search queues": "Q15" });
  await ui.follow(/^Depth/);
  assert.deepEqual((await names()).slice(8), ["q151", "q150"]);
  await ui.follow("q150");
  await ui.act("Send a message", "Send", { Body: "stirrup", Properties: "region=eu" });
  await ui.act("Limits", "Save", { "Maximum size": "1 MiB" });
  await ui.act("Pause", "Pause");
  const { depth, settings, paused } = await broker.queue("q150");
  assert.deepEqual([depth, settings.max_bytes, paused], [4, 1 << 20, true]);
  await ui.act("Resume", "Resume");
  await ui.submit("Filter", { Selector: "region =" });
  await ui.sees("selector", "#messages [role=alert]");
  await ui.submit("Filter", { Selector: "region = 'eu'" });
  await ui.act("Move all matches", "Move", { "Target queue": "q100" });
  assert.equal((await broker.hold("q100", "billing")).message.body, "stirrup");
  await ui.follow("Queues", "q150", /^#\d/);
  await ui.act("Delete", "Delete");
  await until("the deletion", async () => (await broker.queue("q150")).depth === 2);
  await ui.follow("Queues", "q150");
  await ui.act("Purge", "Purge");
  await ui.sees("Purged: 2 messages");
  await ui.act("Delete queue", "Delete");
  await ui.act("Create a queue", "Create", { Name: ".." });
  await ui.follow("..", "Topics");
  await ui.act("Create a topic", "Create", { Name: "prices" });
  await ui.follow("prices");
  await ui.act("Delete topic", "Delete");
  await ui.sees("There are no topics");
  await ui.follow("Exchanges");
  await ui.act("Create a virtual host", "Create", { Name: "shop", "Queue limit": "5" });
  await ui.sees("vhost:shop.amq.topic");
  await ui.act("Delete", "Delete");
  await ui.act("Create an exchange", "Create", { Name: "events" });
  await ui.follow("events");
  await ui.act("Add a binding", "Bind", { Destination: "..", "Routing key": "order.new" });
  await ui.submit("Show its queues", { "Routing key": "order.new" });
  await ui.sees("reaches queue");
  await ui.act("Unbind", "Unbind");
  await ui.sees("The exchange has no bindings");
  await ui.act("Delete exchange", "Delete");
  await ui.sees("Exchange deleted");
});

test("a viewer can change nothing", async (t) => {
  const broker = await Broker.start(t);
  await broker.api("PUT", "/users/auditor", { password: PASSWORD, role: "viewer" });
  await broker.deadLetter("payments", order(1));
  await broker.cli("tx", "prepare", XID, "--send", "orders=three saddles");
  const ui = await Console.open(broker, "auditor");
  for (const link of [...SECTIONS, "Queues", "DLQ", /^#\d/]) {
    await ui.follow(link);
    assert.equal(await ui.page.locator("a[href*='/actions/'], #failure").count(), 0, String(link));
  }
  const subject = `${new URL(ui.page.url()).search}&xid=${XID}&id=1&token=t`;
  const actions = `create-queue limit-queue pause-queue resume-queue purge-queue delete-queue create-topic delete-topic
    delete-subscription send retry-message retry-messages move-messages delete-messages commit rollback forget start-bridge
    stop-bridge close-connection close-link cancel-operation reload add-user edit-user remove-user configure-queue
    create-subscription publish-to-topic publish-to-exchange create-forward delete-forward create-bridge delete-bridge
    create-token revoke-token import-definitions retain replay restore erase create-policy`;
  const form = { name: "new", to: "new", reason: "none", password: PASSWORD, topic: "t", from: "q", peer: broker.amqp, include: "q" };
  for (const action of actions.split(/\s+/)) assert.equal(await ui.post(`/console/actions/${action}${subject}`, form), 403, action);
  assert.deepEqual([(await broker.queue("DLQ")).depth, (await broker.queue("orders")).prepared_in], [1, 1]);
  await broker.api("PUT", "/users/auditor", { password: "another password" });
  await ui.follow("Queues");
  await ui.sees("Log in", "h1");
});

test("a change needs the session, its token and the console's origin", async (t) => {
  const broker = await Broker.start(t);
  await broker.send("orders", order(1));
  const ui = await Console.open(broker, "admin");
  const purge = "/console/actions/purge-queue?name=orders";
  assert.equal(await ui.post(purge, { csrf: "" }), 403);
  assert.equal(await ui.post(purge, {}, { origin: "https://other.example" }), 403);
  assert.equal(await ui.post("/api/v1/queues/orders/pause"), 401);
  assert.match((await ui.page.goto(purge)).headers()["content-security-policy"], /^default-src 'none'; script-src 'self';/);
  assert.equal((await broker.queue("orders")).depth, 1);
  await ui.follow("Users", "Add a user");
  await ui.submit("Add", { Name: "billing", Password: PASSWORD });
  await ui.inspect("users");
  // The page's own script sets the time zone.
  const cookies = (await ui.page.context().cookies()).filter(({ name }) => name !== "packhorse_zone");
  assert.deepEqual(cookies.map(({ httpOnly, sameSite }) => [httpOnly, sameSite]), [[true, "Lax"]]);
  await ui.submit("Log out");
  await ui.page.context().addCookies(cookies);
  await ui.page.goto(purge);
  await ui.submit("Log in", { "User name": "billing", Password: PASSWORD });
  await ui.sees("needs the role viewer or admin");
  await ui.submit("Log in", { "User name": "admin", Password: PASSWORD });
  await ui.sees("Purge orders?", "h1");
});

test("markup in names, properties and bodies stays text", async (t) => {
  const markup = `"'></textarea></title><mark>é&amp;%41?</mark>`;
  const broker = await Broker.start(t, { name: markup, open: true });
  const message = { body: markup, subject: markup, application_properties: { [markup]: markup } };
  await broker.deadLetter(markup, message, markup);
  await broker.send(markup, message);
  const { connection } = await broker.hold(markup, markup);
  const subscriber = connection.open_receiver({ name: "audit", source: { address: markup, capabilities: ["topic"] } });
  await until("the subscription", () => subscriber.is_open());
  const ui = await Console.open(broker);
  const walk = async (...links) => {
    for (const link of links) {
      await ui.follow(link);
      await ui.sees(markup);
      assert.equal(await ui.page.locator("mark, #failure").count(), 0, String(link));
    }
  };
  await walk("Queues", markup, "Purge", "Connections", markup, "Settings", "Topics");
  await ui.inspect("topics");
  await walk(markup);
  await ui.inspect("topic");
  await ui.follow("Exchanges");
  await ui.inspect("exchanges");
  await walk("Dead letters", "Browse", /^#\d/, "Edit and retry");
  assert.equal(await ui.page.getByLabel("Body").inputValue(), markup);
});

test("an edit keeps the bytes that it does not touch", async (t) => {
  const broker = await Broker.start(t, { open: true });
  const ui = await Console.open(broker);
  const bodies = ["MSH|a\rPID|b\r", data("MSH|a\rPID|b\r"), "\rMSH|a\r\n\0\u202e\u0085\u0096\nPID|b\r"];
  const text = (body) => String(body.content ?? body);
  for (const [n, body] of bodies.entries()) {
    await broker.deadLetter(`hl7.${n}`, { body });
    await ui.follow("Dead letters", "Browse", /^#\d/, "Edit and retry");
    await ui.submit("Retry", { Body: (await ui.page.getByLabel("Body").inputValue()).replace("|a", "|x").replace("|b", "|y") });
    const { message } = await broker.hold(`hl7.${n}`, `lab-${n}`);
    assert.equal(text(message.body), text(body).replace("|a", "|x").replace("|b", "|y"));
  }
});

test("users' text neither becomes a command nor reorders a page", async (t) => {
  const broker = await Broker.start(t, { open: true });
  const name = 'a" `packhorse queue purge all` \u202e "b';
  await broker.send(name, { body: name, application_properties: { [name]: name } });
  await broker.hold(name, name);
  const ui = await Console.open(broker);
  for (const link of ["Connections", "Queues", /queue purge all/, /^#\d/]) {
    await ui.follow(link);
    await ui.sees("\\u{202e}");
    assert.doesNotMatch((await ui.page.locator("html").innerText()) + (await ui.page.title()), /\u202e/, String(link));
  }
  const commands = () => ui.page.locator(".banner code").allInnerTexts();
  assert.match((await commands()).join(), /^packhorse link close [\d-]+$/);
  await ui.sees("queue purge all", ".banner bdi");
  await broker.api("POST", `/queues/${encodeURIComponent(name)}/pause`);
  await ui.follow(/queue purge all/);
  assert.deepEqual(await commands(), [`packhorse queue resume '${name.replace("\u202e", "\\u{202e}")}'`]);
  await ui.submit("Filter", { Selector: "`packhorse queue purge all`" });
  await ui.sees("selector", "#messages [role=alert]");
  assert.equal(await ui.page.locator("#messages [role=alert] code").count(), 0);
});

test("a binary body is listed by its size, and a time as a date", async (t) => {
  const broker = await Broker.start(t, { open: true });
  await broker.send("photos", { body: data([0x89, 0x50, 0x4e, 0x47]), creation_time: new Date("2026-01-02T03:04:05.678Z") });
  const ui = await Console.open(broker);
  await ui.follow("Queues", "photos");
  await ui.sees("binary, 4 B");
  await ui.follow(/^#\d/);
  await ui.sees(/2026-01-0[12] \d\d:\d\d:05/, 'time[datetime="2026-01-02T03:04:05.678Z"]');
});
