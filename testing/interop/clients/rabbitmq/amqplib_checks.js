// The usual patterns with amqplib's default settings.
const assert = require("node:assert/strict");
const amqp = require("amqplib");

async function main() {
  const connection = await amqp.connect(`amqp://${process.env.AMQP}`);
  const channel = await connection.createConfirmChannel();
  const next = (queue, options) => new Promise((resolve) => channel.consume(queue, resolve, options));
  const texts = async (pending) => (await Promise.all(pending)).map((message) => `${message.content}`).sort();
  await channel.prefetch(1);

  await channel.assertQueue("work");
  ["a", "b"].forEach((text) => channel.sendToQueue("work", Buffer.from(text), { persistent: true }));
  await channel.waitForConfirms();
  assert.deepEqual(await texts([next("work"), next("work")]), ["a", "b"]);

  await channel.assertExchange("news", "fanout");
  const readers = await Promise.all([1, 2].map(() => channel.assertQueue("", { exclusive: true })));
  await Promise.all(readers.map(({ queue }) => channel.bindQueue(queue, "news", "")));
  channel.publish("news", "", Buffer.from("extra"));
  assert.deepEqual(await texts(readers.map(({ queue }) => next(queue))), ["extra", "extra"]);

  const reply = next("amq.rabbitmq.reply-to", { noAck: true });
  await channel.assertQueue("rpc");
  channel.sendToQueue("rpc", Buffer.from("ah"), { replyTo: "amq.rabbitmq.reply-to" });
  const request = await next("rpc");
  channel.sendToQueue(request.properties.replyTo, Buffer.concat([request.content, request.content]));
  assert.deepEqual(await texts([reply]), ["ahah"]);

  await channel.assertQueue("job", { deadLetterExchange: "amq.direct" });
  await channel.assertQueue("wait", { deadLetterExchange: "", messageTtl: 50 });
  await channel.bindQueue("wait", "amq.direct", "job");
  channel.sendToQueue("job", Buffer.from(""));
  channel.reject(await channel.get("job"), false);
  assert.deepEqual((await next("job")).properties.headers["x-death"].map(({ reason }) => reason), ["expired", "rejected"]);

  await channel.assertExchange("later", "x-delayed-message", { arguments: { "x-delayed-type": "fanout" } });
  await channel.bindQueue((await channel.assertQueue("due")).queue, "later", "");
  const started = Date.now();
  channel.publish("later", "", Buffer.from("now"), { headers: { "x-delay": 500 } });
  assert.deepEqual(await texts([next("due")]), ["now"]);
  assert.ok(Date.now() - started > 490);
  await connection.close();
  console.log("work queue, publish/subscribe, request/reply, retry and delay");
}

main();
