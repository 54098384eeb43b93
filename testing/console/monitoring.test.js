// The metrics, dashboard and rules with a real Prometheus, and the API under schemathesis.
import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { test } from "node:test";
import { fileURLToPath } from "node:url";
import { Broker, PASSWORD, run, scratch, serve, until } from "./broker.js";

const shipped = (name) => fileURLToPath(new URL(`../../packaging/monitoring/${name}`, import.meta.url));

/** Starts a Prometheus that scrapes the brokers and evaluates the shipped rules. */
async function startPrometheus(t, brokers) {
  const config = join(scratch(), "prometheus.yml");
  const job = { job_name: "packhorse", scrape_interval: "1s", static_configs: [{ targets: brokers.map((broker) => broker.http) }] };
  writeFileSync(config, JSON.stringify({ global: { evaluation_interval: "1s" }, rule_files: [shipped("alerts.yml")], scrape_configs: [job] }));
  const flags = [`--config.file=${config}`, "--web.listen-address=127.0.0.1:0", "--storage.tsdb.path=data"];
  const { ready } = await serve(t, "prometheus", flags, /^(?=[^]*Server is ready)[^]*Listening on.*address=(\S+)/);

  const evaluate = async (query) => {
    const answer = await (await fetch(`http://${ready[1]}/api/v1/query?${new URLSearchParams({ query })}`)).json();
    assert.equal(answer.status, "success", `${query}: ${answer.error}`);
    return answer.data.result;
  };
  const returnsData = (query) => until(query, async () => (await evaluate(query)).some(({ value }) => value[1] !== "NaN"));
  return { evaluate, returnsData };
}

test("the alert rules pass their unit tests", () => run("promtool", ["test", "rules", "alerts.test.yml"]));

test("Prometheus scrapes the broker, and every dashboard query returns data", async (t) => {
  const broker = await Broker.start(t, { open: true });
  await broker.bridge("shipping", await Broker.start(t, { name: "depot", open: true }), "parcels");
  await broker.deadLetter('a "quoted" \\ name', { body: "text" });
  broker.flow("orders");
  execFileSync("promtool", ["check", "metrics"], { input: await (await fetch(`${broker.url}/metrics`)).text() });

  const members = await Broker.startReplicaSet(t, { open: true });
  const { returnsData } = await startPrometheus(t, [broker, ...members]);

  const { panels, templating } = JSON.parse(readFileSync(shipped("dashboard.json")));
  const queries = panels.flatMap((panel) => panel.targets).map((target) => target.expr);
  queries.push(...templating.list.flatMap(({ query }) => /label_values\((.*),/.exec(query)?.[1] ?? []));
  for (const query of queries) await returnsData(query.replaceAll("$__rate_interval", "1m").replace(/\$(instance|queue)/g, ".*"));
  await returnsData('ALERTS{alertname="PackhorseDeadLetters"}');
  t.diagnostic(`${queries.length} queries returned data`);
});

test("a replica set has alerts only once it loses members", async (t) => {
  const members = await Broker.startReplicaSet(t, { open: true });
  const [leader, ...followers] = members;
  for (const member of members) execFileSync("promtool", ["check", "metrics"], { input: await (await fetch(`${member.url}/metrics`)).text() });

  const { evaluate, returnsData } = await startPrometheus(t, members);
  await returnsData("count(count_over_time(packhorse_replica_leader[1m]) >= 5) == 3");
  // These depend on the machine. On a busy one, a scrape can also time out.
  const alerts = 'ALERTS{alertname!~"Packhorse(DiskFilling|MemoryHigh|SlowFlushes|Down)"}';
  await until("no alert", async () => (await evaluate(alerts)).length === 0);

  await followers[0].server.kill();
  await returnsData('ALERTS{alertname="PackhorseReplicaNoRedundancy"}');
  await returnsData(`ALERTS{alertname="PackhorseReplicaMemberDown",member="${followers[0].name}"}`);

  await leader.server.kill();
  await returnsData('ALERTS{alertname="PackhorseReplicaNoLeader"}');
});

test("schemathesis finds no server error", async (t) => {
  const broker = await Broker.start(t);
  await broker.deadLetter("orders", { body: "text" });
  await broker.cli("tx", "prepare", "7:01:01", "--send", "invoices=text");
  // Schemathesis has no encoder for JSON Lines, so imports get arbitrary text.
  const schema = JSON.stringify(await broker.api("GET", "/openapi.json")).replaceAll("application/x-ndjson", "text/plain");
  writeFileSync(join(broker.server.dir, "openapi.json"), schema);
  // The two routes that define bridges are excluded, because the broker would connect to the generated host.
  const excluded = ["PUT /api/v1/bridges/{bridge}", "POST /api/v1/definitions"].map((name) => `--exclude-name=${name}`);
  const flags = ["--checks=not_a_server_error", `--auth=admin:${PASSWORD}`, ...excluded, "--seed=1"];
  flags.push(`--max-examples=${process.env.SCHEMATHESIS_EXAMPLES ?? 100}`, "--suppress-health-check=all");
  // Generated names seldom exist, so a first pass uses a queue with a message, and deletes nothing.
  const existing = '[parameters]\n"path.name" = "DLQ"\n"path.xid" = "7:01:01"\n"path.sequence" = "1"\n';
  // Schemathesis reuses names from responses, and would change its own password.
  const otherUser = '[parameters]\n"path.user" = "guest"\n';
  for (const [config, more] of [[existing, ["--exclude-method=DELETE", "--include-path-regex=name|xid"]], [otherUser, []]]) {
    writeFileSync(join(broker.server.dir, "schemathesis.toml"), config);
    const args = ["run", "openapi.json", `--url=${broker.url}`, "--phases=examples,coverage,fuzzing", ...flags, ...more];
    const { stdout } = await run(process.env.SCHEMATHESIS, args, { cwd: broker.server.dir }).catch((error) => assert.fail(error.stdout + error.stderr));
    t.diagnostic(/\d+ generated.*/.exec(stdout)[0]);
    assert.equal((await broker.api("GET", "/status")).state, "ready");
  }
});
