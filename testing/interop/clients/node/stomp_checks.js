// The steps of the STOMP rows with stompit: one JSON command per line in, one answer out.
'use strict';

const assert = require('node:assert/strict');
const { EventEmitter, on } = require('node:events');
const fs = require('node:fs');
const readline = require('node:readline');
const { promisify } = require('node:util');
const stompit = require('stompit');
const { WebSocket, createWebSocketStream } = require('ws');

const AWKWARD = 'a:b\\c\né';

function connect(job, passcode = job.password) {
  const ca = job.ca ? fs.readFileSync(job.ca) : undefined;
  const connectHeaders = { login: job.user, passcode, 'heart-beat': '600000,600000' };
  const options = { host: '127.0.0.1', port: job.port, ssl: Boolean(ca), ca, timeout: 60000, connectHeaders };
  if (job.websocket) {
    options.connect = (_, onOpen) => {
      const socket = new WebSocket(`${ca ? 'wss' : 'ws'}://127.0.0.1:${job.port}/stomp`, ['v12.stomp'], { ca });
      if (job.do !== 'receive') {
        // Browser clients expect a small frame in one text message.
        socket.on('message', (data, isBinary) => assert.ok(!isBinary && data.indexOf(0) === data.length - 1));
      }
      return createWebSocketStream(socket.once('open', onOpen));
    };
  }
  return promisify(stompit.connect)(options);
}

// Waits for the receipt of the frame that `action` sends with the given options.
function confirmed(action) {
  return new Promise((onReceipt, onError) => action({ onReceipt, onError }));
}

function disconnect(client) {
  return promisify(client.disconnect).call(client);
}

// Returns a function that checks the body of the next message, and returns the message.
function subscribe(client, headers) {
  const emitter = new EventEmitter();
  const messages = on(emitter, 'message');
  client.subscribe(headers, (error, message) => {
    assert.ifError(error);
    const chunks = [];
    message.on('data', (chunk) => chunks.push(Buffer.from(chunk)));
    message.on('end', () => emitter.emit('message', message, Buffer.concat(chunks)));
  });
  return async (expected) => {
    const [message, body] = (await messages.next()).value;
    assert.ok(body.equals(Buffer.from(expected)), JSON.stringify(message.headers));
    return message;
  };
}

function bodies(job) {
  return [...Array.from({ length: job.count }, (_, number) => `é ${number}`), Buffer.alloc(3 << 20, '00ff0a', 'hex')];
}

const steps = {
  async send(job) {
    await assert.rejects(connect(job, 'wrong'), /authentication failed/);
    const client = await connect(job);
    await Promise.all(
      bodies(job).map((body) => {
        const length = Buffer.isBuffer(body) && { 'content-length': body.length };
        const headers = { destination: `/queue/${job.name}`, note: AWKWARD, ...length };
        return confirmed((options) => client.send(headers, options).end(body));
      }),
    );
    await disconnect(client);
  },

  async receive(job) {
    const client = await connect(job);
    const expect = subscribe(client, { destination: job.name, ack: 'client-individual', 'activemq.prefetchSize': 100 });
    for (const body of bodies(job)) {
      const message = await expect(body);
      assert.equal(message.headers.note, AWKWARD);
      client.ack(message);
    }
    await disconnect(client);
  },

  async features(job) {
    const [client, server] = [await connect(job), await connect(job)];
    const expectReply = subscribe(client, { destination: '/temp-queue/replies' });
    for (const end of ['abort', 'commit']) {
      const transaction = client.begin();
      transaction.send({ destination: '/queue/requests', 'reply-to': '/temp-queue/replies' }).end(end);
      await confirmed((options) => transaction[end](options));
    }
    const request = await subscribe(server, { destination: '/queue/requests', ack: 'client' })('commit');
    server.send({ destination: request.headers['reply-to'], 'correlation-id': 'one' }).end('reply');
    assert.equal((await expectReply('reply')).headers['correlation-id'], 'one');
    server.nack(request);
    await Promise.all([client, server].map(disconnect));
  },
};

readline.createInterface({ input: process.stdin }).on('line', (line) => {
  const job = JSON.parse(line);
  steps[job.do](job).then(
    () => console.log(JSON.stringify({ ok: true })),
    (error) => console.log(JSON.stringify({ error: error.stack })),
  );
});
