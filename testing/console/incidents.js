// A missing message, a bad deployment and a mistaken purge, each solved in the console.
import assert from "node:assert/strict";
import { test } from "node:test";
import { Broker, until } from "./broker.js";
import { Console } from "./browser.js";

const order = (id, region) => ({ message_id: `order-${id}`, correlation_id: "cart-7", body: `saddle ${id}`, application_properties: { region } });
const bodies = async (broker, queue) => (await broker.api("GET", `/queues/${queue}/messages`)).messages.map(({ body }) => body);

test("a missing order is traced, and what a bad deployment dropped is replayed", async (t) => {
  const broker = await Broker.start(t);
  await broker.api("PUT", "/queues/orders");
  const ui = await Console.open(broker, "admin");
  await ui.follow("Queues", "orders", "Retained and replay");
  await ui.act("Retention", "Save", { "Keep for": "24h" });
  await ui.sees("Retention reaches back to");

  await broker.send("orders", order(1, "eu"), order(2, "us"), order(3, "eu"));
  await broker.send("audit", order(2, "us"));
  const worker = broker.connect("billing-v2");
  worker.open_receiver({ name: "worker", source: "orders" });
  await until("the acknowledgements", async () => (await broker.queue("orders")).retained === 3);
  worker.close();

  await ui.follow("Trace");
  await ui.submit("Trace", { "Message ID or correlation ID": "order-9" });
  await ui.sees(/No message with this ID[^]*orders[^]*left since[^]*audit[^]*no retention/);
  await ui.inspect("trace-nothing");
  await ui.submit("Trace", { "Message ID or correlation ID": "order-2" });
  await ui.sees(/Acknowledged by consumer .*billing-v2.*user "admin"[^]*audit[^]*Waiting/);
  await ui.inspect("trace");
  await ui.follow("Show message");
  await ui.sees("saddle 2", "pre");

  await ui.follow("orders", "Retained and replay");
  await ui.submit("Filter", { Since: "1h", Selector: "region = 'eu'" });
  await ui.inspect("retained");
  await ui.act("Replay", "Count first");
  await ui.sees("This selects 2 messages");
  await ui.inspect("replay");
  await ui.submit("Replay", { Selector: "" });
  await until("the replay", async () => (await broker.queue("orders")).ready === 3);
  assert.deepEqual(await bodies(broker, "orders"), ["saddle 1", "saddle 2", "saddle 3"]);

  await ui.page.goto("/console/retained?name=orders");
  await ui.act("Erase", "Erase", { Selector: "region = 'us'" });
  await until("the erasure", async () => (await broker.queue("orders")).retained === 2);
});

test("a purge and a deletion are undone, unless they are permanent", async (t) => {
  const broker = await Broker.start(t);
  await broker.api("PUT", "/queues/payments", { max_messages: 77 });
  await broker.send("payments", order(1, "eu"), order(2, "eu"));
  const ui = await Console.open(broker, "admin");
  for (const [link, button] of [["Purge", "Purge"], ["Delete queue", "Delete"]]) {
    await ui.follow("Queues", "payments");
    await ui.act(link, button);
    await ui.sees(/2 messages[^]*kept until/);
    await ui.inspect(`undo-${button.toLowerCase()}`);
    await ui.act("Restore", "Restore");
    await until("the restore", async () => (await broker.queue("payments")).ready === 2);
    assert.deepEqual(await bodies(broker, "payments"), ["saddle 1", "saddle 2"]);
  }
  assert.equal((await broker.queue("payments")).settings.max_messages, 77);

  await ui.follow("Queues", "payments");
  await ui.act("Purge", "Purge", { Permanent: ["yes"] });
  assert.deepEqual((await broker.api("GET", "/restorable")).removals, []);

  for (const id of [3, 4]) {
    await broker.send("payments", order(id, "eu"));
    await ui.act("Purge", "Purge");
  }
  await ui.act("Undo only the last removal", "Restore");
  await until("the restore", async () => (await broker.queue("payments")).ready > 0);
  assert.deepEqual(await bodies(broker, "payments"), ["saddle 4"]);
});

test("one message is found by its text and replayed, and times are those of the browser", async (t) => {
  const broker = await Broker.start(t);
  await broker.api("PUT", "/queues/orders", { retain_ms: 3_600_000 });
  await broker.send("orders", order(1, "eu"), order(2, "eu"), order(3, "eu"));
  await broker.cli("receive", "orders", "--count", "3");
  const ui = await Console.open(broker, "admin", { timezoneId: "America/St_Johns" });
  await ui.sees(/\d\d:\d\d:\d\d -0[23]:30/, ".x-axis");

  await ui.follow("Queues", "orders", "Retained and replay");
  const [{ retained }] = (await broker.api("GET", "/queues/orders/retained/messages")).messages;
  const local = new Date(retained.left_ms).toLocaleString("sv", { timeZone: "America/St_Johns" });
  await ui.sees(local, "td");
  await ui.submit("Filter", { Since: "2025-07-01 14:00", Until: "2025-12-01 14:00" });
  await ui.sees("since 2025-07-01 14:00:00 -02:30 until 2025-12-01 14:00:00 -03:30");
  await ui.sees(/The period ends before .* -0[23]:30/);

  await ui.submit("Filter", { Since: local, Until: "", "Text in the body": "SADDLE 2" });
  await ui.act("Replay", "Count first");
  await ui.sees("This selects 1 message");
  await ui.submit("Count first", { Since: "", Until: `${new Date(retained.left_ms + 600_000).toLocaleString("sv", { timeZone: "America/St_Johns" })}` });
  await ui.sees("This selects 1 message");

  await ui.follow("Cancel");
  for (const [again, copies] of [["no", 1], ["no", 1], ["yes", 2]]) {
    await ui.submit("Filter", { "Text in the body": "saddle 2" });
    await ui.act("Replay message", "Replay", { "Send again": [again] });
    await ui.sees("Replayed");
    assert.deepEqual(await bodies(broker, "orders"), Array(copies).fill("saddle 2"));
  }
  await ui.inspect("retained-replayed");

  await ui.submit("Filter", { "Text in the body": "saddle 3" });
  await ui.act("Erase", "Erase");
  await until("the erasure", async () => (await broker.queue("orders")).retained === 2);
  await ui.follow("orders");
  await ui.act("Purge", "Purge");
  await ui.act("Purge", "Purge", { Permanent: ["yes"] });
  await ui.sees("Still retained from before: 4 messages");
  await ui.follow("Queues", "Deleted and purged");
  await ui.inspect("restorable");

  const plain = await Console.open(broker, "admin", { timezoneId: "America/St_Johns", javaScriptEnabled: false });
  await plain.page.goto("/console/retained?name=orders&since=2025-07-01+14:00");
  await plain.sees("since 2025-07-01 14:00:00 UTC");
});
