// Installs each mode of the Helm chart, and runs the processes that it and the compose file of a replica set describe.
import assert from "node:assert/strict";
import { chownSync, copyFileSync, existsSync, readFileSync, readdirSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import test from "node:test";
import { fileURLToPath } from "node:url";
import { parse, parseAllDocuments } from "yaml";
import { Broker, PASSWORD, certificate, privateHost, run, scratch, serve, until } from "./broker.js";
import { ApiServer, Pod } from "./kubernetes.js";

const CHART = fileURLToPath(new URL("../../packaging/helm/packhorse", import.meta.url));
const read = (file) => readFileSync(file, "utf8");
const MONITOR = { enabled: true, tokenSecret: "metrics", labels: { release: "prometheus" } };
const RELEASES = {
  single: {},
  "replica-set": { mode: "replica-set", tls: { existingSecret: "tls" }, serviceMonitor: MONITOR },
  ha: { mode: "ha", postgres: { existingSecret: "db-app" }, auth: { allowPlaintext: true }, serviceMonitor: MONITOR },
  "ha-cloudnativepg": { mode: "ha", replicas: 3, postgres: { cloudNativePG: "db" }, tls: { existingSecret: "tls" }, serviceMonitor: MONITOR },
  cluster: {
    mode: "cluster",
    tls: { existingSecret: "tls", betweenNodes: true },
    settings: { "data.segment_bytes": 4194304, http: { allowed_origins: ["https://a.example", "https://b.example"] } },
    config: '[[address]]\nmatch = "orders"\nmax_messages = 5\n',
    extraSecrets: ["tls"],
  },
  "cluster-postgres": { mode: "cluster", postgres: { existingSecret: "db-app" } },
};
/** Values that the chart refuses, with what the error says. */
const CONFLICTS = {
  "mode=ha": /needs postgres/,
  "replicas=2": /got 2/,
  "tls.enabled=true": /enabled/,
  "mode=HA": /single/,
  "mode=replica-set,replicas=4": /replicas must be 3 or 5.*got 4/,
  "mode=replica-set,postgres.existingSecret=db": /postgres\.existingSecret must not be set/,
  "mode=replica-set,postgres.cloudNativePG=db": /postgres\.cloudNativePG must not be set/,
  "mode=replica-set,postgres.caSecret=db": /postgres\.caSecret must not be set/,
  "mode=replica-set,auth.previousReplicationKey=replication-secret": /must differ/,
  "mode=replica-set,tls.betweenNodes=true": /tls\.betweenNodes must not be set/,
};

async function startPostgres(t) {
  const [dir, host, debian] = [scratch(), privateHost(), "/usr/lib/postgresql"];
  const program = (name) => (existsSync(debian) ? join(debian, readdirSync(debian).at(-1), "bin", name) : name);
  const options = { cwd: dir, killSignal: "SIGQUIT", uid: process.getuid() || 65534 };
  const { cert, key } = await certificate(host);
  chownSync(dir, options.uid, -1);
  await run(program("initdb"), ["-D", dir, "-U", "app", "-A", "trust", "-E", "UTF8", "--no-locale", "--no-sync"], options);
  for (const [from, to] of [[cert, join(dir, "server.crt")], [key, join(dir, "server.key")]]) {
    copyFileSync(from, to);
    chownSync(to, options.uid, -1);
  }
  await serve(t, program("postgres"), ["-D", dir, "-h", host, "-p", "25432", "-k", dir, "-l"], /ready to accept connections/, options);
  return { uri: `postgresql://app@${host}:25432/postgres`, ca: read(cert) };
}

async function checkRelease(t, api, namespace, values) {
  const hosts = [privateHost(), privateHost(), privateHost()];
  const putSecret = (name, stringData) => api.apply({ kind: "Secret", metadata: { namespace, name }, stringData });
  let authorities = "";
  const renewCertificate = async () => {
    const { cert, key } = await certificate(...hosts);
    await putSecret("tls", { "tls.crt": read(cert), "tls.key": read(key), "ca.crt": (authorities += read(cert)) });
    return cert;
  };
  await api.apply({ kind: "Namespace", metadata: { name: namespace, labels: { "pod-security.kubernetes.io/warn": "restricted" } } });
  let caFile = await renewCertificate();
  if (values.postgres) {
    const { uri, ca } = await startPostgres(t);
    await putSecret("db-app", { uri: values.postgres.cloudNativePG ? `${uri}?sslmode=verify-full` : uri });
    await putSecret("db-ca", { "ca.crt": ca });
  }

  const file = join(scratch(), "values.json");
  writeFileSync(file, JSON.stringify(values));
  await api.helm("lint", "--strict", CHART, "-f", file);
  await api.helm("install", "shop", CHART, "-n", namespace, "-f", file);
  const auth = await api.files("Secret", namespace, "shop-packhorse");
  await api.helm("upgrade", "shop", CHART, "-n", namespace, "-f", file);
  assert.deepEqual(await api.files("Secret", namespace, "shop-packhorse"), auth);
  const objects = parseAllDocuments(await api.helm("get", "manifest", "shop", "-n", namespace)).map((document) => document.toJS());
  for (const object of objects) await api.apply(object, "&dryRun=All");

  const set = objects.find(({ kind }) => kind === "StatefulSet");
  const pods = hosts.slice(0, set.spec.replicas).map((_, index) => new Pod(api, set, hosts, index));
  const budget = objects.find(({ kind }) => kind === "PodDisruptionBudget");
  const spreadKeys = set.spec.template.spec.topologySpreadConstraints?.map(({ topologyKey }) => topologyKey);
  const headless = objects.find(({ kind, metadata }) => kind === "Service" && metadata.name === set.spec.serviceName);
  assert.equal(set.spec.podManagementPolicy, "Parallel");
  assert.equal(headless.spec.publishNotReadyAddresses, true);
  assert.equal(budget !== undefined, pods.length > 1);
  assert.deepEqual(spreadKeys, pods.length > 1 ? ["topology.kubernetes.io/zone"] : undefined);
  await Promise.all(pods.map((pod) => pod.start(t)));
  const serving = (candidates) =>
    until("a pod that serves", async () => {
      for (const pod of candidates) if (await pod.passes({ port: "http", path: "/readyz" })) return pod;
    });
  const cli = async (pod, ...args) => {
    const amqp = values.tls ? `amqps://${pod.address("auto-tls")}` : pod.address("auto");
    const env = { PACKHORSE_AMQP: amqp, PACKHORSE_CA_FILE: caFile, PACKHORSE_USER: "admin", PACKHORSE_PASSWORD: auth["admin-password"] };
    return (await run(process.env.PACKHORSE_BIN, args, { env })).stdout;
  };
  const get = (pod, path) => {
    const headers = { authorization: `Basic ${btoa(`admin:${auth["admin-password"]}`)}`, connection: "close" };
    return fetch(`http://${pod.address("http")}${path}`, { headers });
  };
  const scrape = async (pod) => (await get(pod, "/metrics?cluster=false")).text();
  const leading = () =>
    until("a leader", async () => {
      for (const pod of pods) if (/^packhorse_replica_leader 1$/m.test(await scrape(pod))) return pod;
    });
  const first = values.mode === "replica-set" ? await leading() : await serving(pods);
  await cli(first, "send", "orders", "two saddles");
  await until("the status to describe all pods", async () => {
    const { deployment } = await (await get(first, "/api/v1/status")).json();
    const up = deployment.processes.filter((process) => process.up);
    return deployment.kind === (values.mode ?? "single") && up.length === pods.length && (pods.length === 1 || deployment.tolerated_failures > 0);
  });
  const { query } = parse(read(join(CHART, "../keda.yaml"))).spec.triggers[0].metadata;
  assert.match(await scrape(first), new RegExp(`^${/\((.*)\}/.exec(query)[1]}.* 1$`, "m"));

  caFile = await renewCertificate();
  await putSecret("shop-packhorse", { "cluster-secret": "a secret that was rotated" });
  for (const pod of pods) await pod.mount();
  await until("the reloads", () => pods.every((pod) => pod.server.log.includes("a file has changed: configuration reloaded")));
  await first.server.kill();
  // A standby or a follower must take over meanwhile.
  if (!["ha", "replica-set"].includes(values.mode)) await first.start(t);
  const second = await serving(pods.length > 1 ? pods.filter((pod) => pod !== first) : pods);
  await until("the new certificate", () => cli(second, "send", "other", "text").catch(() => false));
  assert.equal(await cli(second, "receive", "orders", "--count=1", "--timeout=2m"), "two saddles\n");
  for (const pod of pods) assert.deepEqual(readdirSync(pod.server.dir), [], "nothing is written outside the volume");
}

/** Renders the chart with these further arguments, and returns its object of a kind. */
async function render(api, kind, ...args) {
  const documents = parseAllDocuments(await api.helm("template", "shop", CHART, "-n", "single", "--set=mode=cluster", ...args));
  return documents.map((document) => document.toJS()).find((object) => object.kind === kind);
}

async function checkScheduling(api) {
  const evictionPolicy = async (version) => (await render(api, "PodDisruptionBudget", `--kube-version=${version}`)).spec.unhealthyPodEvictionPolicy;
  assert.equal(await evictionPolicy("1.27.0"), "AlwaysAllow");
  assert.equal(await evictionPolicy("1.26.0"), undefined);

  const set = await render(api, "StatefulSet", "--set-json=topologySpreadConstraints=[]");
  assert.deepEqual(set.spec.template.spec.topologySpreadConstraints, []);
}

async function checkFiveMembers(api) {
  const flags = ["--set=mode=replica-set,replicas=5", "--set-string=listenAddress=[::]"];
  const { spec } = await render(api, "StatefulSet", ...flags);
  const { args } = spec.template.spec.containers[0];
  const members = [0, 1, 2, 3, 4].map((index) => `shop-packhorse-${index}=shop-packhorse-${index}.${spec.serviceName}.single.svc:5680`);
  assert.ok(args.includes(`--replicas=${members.join(",")}`), args.join(" "));
  assert.ok(args.includes("--set=replication.listen=[::]:5680"), args.join(" "));

  const budget = await render(api, "PodDisruptionBudget", ...flags);
  assert.equal(budget.spec.maxUnavailable, 1);
}

/** Follows the manual's rotation of the secret, and replaces one pod after the other as the StatefulSet would. */
async function checkRotation(t, api) {
  const namespace = "rotation";
  const name = "shop-packhorse";
  const hosts = [privateHost(), privateHost(), privateHost()];
  const helm = (command, ...args) => api.helm(command, "shop", CHART, "-n", namespace, "--set=mode=replica-set,settings.replication.time_scale=2", ...args);
  const describePods = async () => {
    const set = await api.call("GET", { apiVersion: "apps/v1", kind: "StatefulSet", metadata: { namespace, name } });
    return hosts.map((_, index) => new Pod(api, set, hosts, index));
  };

  await api.apply({ kind: "Namespace", metadata: { name: namespace } });
  await helm("install");
  const before = await api.files("Secret", namespace, name);
  const pods = await describePods();
  await Promise.all(pods.map((pod) => pod.start(t)));
  assert.equal(pods[0].container.readinessProbe.httpGet.path, "/readyz");
  assert.ok(pods[0].spec.terminationGracePeriodSeconds > 25 + pods[0].container.lifecycle.preStop.sleep.seconds);

  const cli = async (pod, ...args) => {
    const env = { PACKHORSE_AMQP: pod.address("amqp"), PACKHORSE_USER: "admin", PACKHORSE_PASSWORD: before["admin-password"] };
    return (await run(process.env.PACKHORSE_BIN, args, { env })).stdout;
  };
  const upgrade = async (values) => {
    await helm("upgrade", `--set=${values}`);
    const updated = await describePods();
    for (const index of [2, 1, 0]) {
      pods[index].server.child.kill("SIGTERM");
      await until("the shutdown", () => pods[index].server.child.exitCode !== null);
      await until("the other two to confirm", () => cli(pods[(index + 1) % 3], "send", "orders", "text").then(() => true, () => false));
      pods[index] = Object.assign(updated[index], { root: pods[index].root });
      await pods[index].start(t);
    }
  };

  await assert.rejects(helm("upgrade", "--set=auth.replicationKey=second"), ({ stderr }) => /would refuse a new secret/.test(stderr));
  await upgrade("auth.previousReplicationKey=second");
  await upgrade("auth.replicationKey=second,auth.previousReplicationKey=replication-secret");
  await upgrade("auth.replicationKey=second");

  const { second, ...kept } = await api.files("Secret", namespace, name);
  assert.deepEqual(kept, before);
  assert.notEqual(second, before["replication-secret"]);
}

async function checkProjectedToken(api) {
  const set = await render(api, "StatefulSet", "--set=serviceAccount.name=broker,serviceAccount.mountToken=true,serviceAccount.audience=vault");
  set.metadata.name = "with-token";
  await api.apply(set, "&dryRun=All");

  const { serviceAccountName, volumes, containers } = set.spec.template.spec;
  const mount = containers[0].volumeMounts.find(({ mountPath }) => mountPath === "/run/packhorse/service-account");
  const { sources } = volumes.find(({ name }) => name === mount.name).projected;
  assert.equal(serviceAccountName, "broker");
  assert.deepEqual(sources[0], { serviceAccountToken: { path: "token", audience: "vault" } });
}

/** Returns a token of the service account `app` in a namespace. */
async function serviceAccountToken(api, namespace, audiences) {
  await api.apply({ kind: "Namespace", metadata: { name: namespace } });
  await api.apply({ kind: "ServiceAccount", metadata: { namespace, name: "app" } });

  const { text } = await api.request("POST", `/api/v1/namespaces/${namespace}/serviceaccounts/app/token`, { spec: { audiences } });
  return JSON.parse(text).status.token;
}

async function checkServiceAccountLogin(t, api) {
  const dir = scratch();
  const ownToken = await serviceAccountToken(api, "shop", []);
  writeFileSync(join(dir, "token"), ownToken);
  writeFileSync(join(dir, "packhorse.toml"), '[[group]]\nname = "shop"\nrole = "viewer"\n');
  const settings = [
    `oidc.issuer=${api.url}`,
    `oidc.ca_file=${api.env.HELM_KUBECAFILE}`,
    `oidc.discovery_token_file=${dir}/token`,
    "oidc.audience=packhorse",
    "oidc.group_claims=kubernetes.io.namespace",
  ];
  const broker = await Broker.start(t, { settings, flags: [`--config=${dir}/packhorse.toml`] });
  const statusOf = async (token) => {
    const headers = { authorization: `Bearer ${token}`, connection: "close" };
    return (await fetch(`${broker.url}/api/v1/queues`, { headers })).status;
  };

  assert.equal(await statusOf(await serviceAccountToken(api, "shop", ["packhorse"])), 200, broker.server.log);
  assert.equal(await statusOf(await serviceAccountToken(api, "other", ["packhorse"])), 401);
  assert.equal(await statusOf(ownToken), 401);
}

test("the Helm chart", async (t) => {
  const api = await ApiServer.start(t);
  const schema = { openAPIV3Schema: { type: "object", "x-kubernetes-preserve-unknown-fields": true } };
  const names = { kind: "ServiceMonitor", plural: "servicemonitors" };
  await api.apply({
    apiVersion: "apiextensions.k8s.io/v1",
    kind: "CustomResourceDefinition",
    metadata: { name: "servicemonitors.monitoring.coreos.com" },
    spec: { group: "monitoring.coreos.com", scope: "Namespaced", names, versions: [{ name: "v1", served: true, storage: true, schema }] },
  });
  for (const [name, values] of Object.entries(RELEASES)) await t.test(name, (t) => checkRelease(t, api, name, values));
  await t.test("pods are spread, and unready ones can be evicted", () => checkScheduling(api));
  await t.test("a replica set can have five members, and IPv6", () => checkFiveMembers(api));
  await t.test("the secret of a replica set rotates without an outage", (t) => checkRotation(t, api));
  await t.test("a token can be projected", () => checkProjectedToken(api));
  await t.test("a service account logs in", (t) => checkServiceAccountLogin(t, api));
  for (const [value, error] of Object.entries(CONFLICTS)) {
    await assert.rejects(api.helm("template", CHART, "--set", value), ({ stderr }) => error.test(stderr));
  }
});

/** Runs a service as a process. It has a loopback address in place of its name, and a directory in place of its volume. */
async function startService(t, service, host, localize) {
  const dir = scratch();
  const config = read(join(CHART, "../../container.toml")).replaceAll("0.0.0.0", host).replace("/var/lib/packhorse", join(dir, "data"));
  const env = { PACKHORSE_CONFIG: join(dir, "packhorse.toml") };
  writeFileSync(env.PACKHORSE_CONFIG, config);
  for (const [name, value] of Object.entries(service.environment)) env[name] = localize(value);

  const published = service.ports[0].replace(/:5672$/, "");
  assert.deepEqual(service.command.slice(-2), ["--advertise", published]);
  const command = service.command.map((word) => (word === published ? `${host}:5672` : word));
  const server = await serve(t, process.env.PACKHORSE_BIN, command, /ready amqp=/, { env });
  return Object.assign(new Broker(), { server, amqp: `${host}:5672`, url: `http://${host}:8672` });
}

test("the compose file of a replica set", async (t) => {
  const { services, secrets } = parse(read(join(CHART, "../../compose.replicas.yaml")), { merge: true });
  const secretsDir = scratch();
  for (const name of Object.keys(secrets)) writeFileSync(join(secretsDir, name), name === "admin-password" ? PASSWORD : "a secret of the replica set");

  const names = Object.keys(services);
  const hosts = Object.fromEntries(names.map((name) => [name, privateHost()]));
  const localize = (text) => text.replace("/run/secrets", secretsDir).replace(/=(\w+):/g, (_, name) => `=${hosts[name]}:`);
  const members = await Promise.all(names.map((name) => startService(t, services[name], hosts[name], localize)));
  await members[0].cli("send", "orders", "two saddles");

  const { leader } = await members[0].api("GET", "/replicas");
  const [killed] = members.splice(names.indexOf(leader), 1);
  await killed.server.kill();
  await until("the take-over", () => members[0].cli("queue", "list").catch(() => false));
  assert.equal(await members[0].cli("receive", "orders", "--count=1", "--timeout=2m"), "two saddles\n");
});
