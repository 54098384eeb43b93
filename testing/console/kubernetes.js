// A real API server, and processes in place of the pods that it has no node for.
import assert from "node:assert/strict";
import { once } from "node:events";
import { mkdirSync, readFileSync, renameSync, writeFileSync } from "node:fs";
import https from "node:https";
import { join } from "node:path";
import { certificate, privateHost, run, scratch, serve, until } from "./broker.js";

const tool = (name) => join(process.env.KUBERNETES_BIN, name);

export class ApiServer {
  static async start(t) {
    const [host, dir] = [privateHost(), scratch()];
    const [client, peer, url] = [`http://${host}:22379`, `http://${host}:22380`, `https://${host}:26443`];
    const { cert, key } = await certificate(host);
    const etcd = `--listen-client-urls=${client} --advertise-client-urls=${client} --listen-peer-urls=${peer} --initial-advertise-peer-urls=${peer}`;
    await serve(t, tool("etcd"), [...etcd.split(" "), `--initial-cluster=default=${peer}`], /ready to serve client requests/);
    writeFileSync(join(dir, "tokens"), "test,test,1,system:masters\n");
    const flags = [
      ...[`--etcd-servers=${client}`, `--bind-address=${host}`, `--advertise-address=${host}`, "--secure-port=26443", "--endpoint-reconciler-type=none"],
      ...[`--tls-cert-file=${cert}`, `--tls-private-key-file=${key}`, `--token-auth-file=${dir}/tokens`, "--disable-admission-plugins=ServiceAccount"],
      ...[`--service-account-key-file=${key}`, `--service-account-signing-key-file=${key}`, `--service-account-issuer=${url}`],
    ];
    await serve(t, tool("kube-apiserver"), flags, /Serving securely/);
    const env = { HOME: dir, HELM_KUBEAPISERVER: url, HELM_KUBECAFILE: cert, HELM_KUBETOKEN: "test" };
    const server = Object.assign(new ApiServer(), { url, ca: readFileSync(cert), env });
    await until("the API server", async () => (await server.request("GET", "/readyz")).statusCode === 200);
    return server;
  }

  async request(method, path, body) {
    const headers = { authorization: "Bearer test", "content-type": method === "PATCH" ? "application/apply-patch+yaml" : "application/json" };
    const [response] = await once(https.request(this.url + path, { method, headers, ca: this.ca }).end(JSON.stringify(body)), "response");
    return Object.assign(response, { text: Buffer.concat(await response.toArray()).toString() });
  }

  async call(method, { apiVersion = "v1", kind, metadata, ...rest }, query = "") {
    const scope = metadata.namespace ? `/namespaces/${metadata.namespace}` : "";
    const path = `/${apiVersion === "v1" ? "api" : "apis"}/${apiVersion}${scope}/${kind.toLowerCase()}s/${metadata.name}${query}`;
    const { statusCode, headers, text } = await this.request(method, path, method === "GET" ? undefined : { apiVersion, kind, metadata, ...rest });
    assert.ok(statusCode < 300 && !headers.warning, `${path}: ${headers.warning ?? text}`);
    return JSON.parse(text);
  }

  /** Applies an object. An unknown field or a warning fails. */
  apply(object, more = "") {
    return this.call("PATCH", object, `?fieldManager=test&force=true&fieldValidation=Strict${more}`);
  }

  /** Returns the files of a Secret or a ConfigMap. */
  async files(kind, namespace, name) {
    const { data } = await this.call("GET", { kind, metadata: { namespace, name } });
    return Object.fromEntries(Object.entries(data).map(([key, text]) => [key, kind === "Secret" ? atob(text) : text]));
  }

  async helm(...args) {
    return (await run(tool("helm"), args, { env: this.env })).stdout;
  }
}

/** A pod of a StatefulSet. It has a loopback address in place of its own, and its mounts are below a directory. */
export class Pod {
  constructor(api, set, hosts, index) {
    const { spec } = set.spec.template;
    Object.assign(this, { api, set, hosts, spec, container: spec.containers[0], root: scratch() });
    Object.assign(this, { host: hosts[index], name: `${set.metadata.name}-${index}` });
  }

  async mount() {
    for (const { name, mountPath } of this.container.volumeMounts) {
      mkdirSync(this.root + mountPath, { recursive: true });
      if (this.set.spec.volumeClaimTemplates?.some((claim) => claim.metadata.name === name)) continue;
      const { secret, configMap } = this.spec.volumes.find((volume) => volume.name === name);
      const files = await this.api.files(secret ? "Secret" : "ConfigMap", this.set.metadata.namespace, secret?.secretName ?? configMap.name);
      for (const { key, path = key } of secret?.items ?? Object.keys(files).map((key) => ({ key }))) {
        const file = join(this.root, mountPath, path);
        writeFileSync(`${file}.new`, files[key]);
        renameSync(`${file}.new`, file);
      }
    }
  }

  async start(t) {
    await this.mount();
    const { metadata, spec } = this.set;
    const podName = new RegExp(`${metadata.name}-(\\d+)\\.${spec.serviceName}\\.${metadata.namespace}\\.svc`, "g");
    const localize = (text) =>
      text.replace("$(POD_NAME)", this.name).replace("0.0.0.0", this.host).replace(podName, (_, index) => this.hosts[index]).replace(/(^|=)\//, `$1${this.root}/`);
    const env = Object.fromEntries(this.container.env.map(({ name, value }) => [name, localize(value ?? this.name)]));
    // The read-only root file system has no temporary directory.
    this.server = await serve(t, process.env.PACKHORSE_BIN, this.container.args.map(localize), /ready amqp=|standby http=/, { env: { ...env, TMPDIR: "/proc" } });
    for (const probe of ["startupProbe", "livenessProbe", "readinessProbe"]) await until(`${probe} of ${this.name}`, () => this.passes(this.container[probe].httpGet));
  }

  address(port) {
    return `${this.host}:${this.container.ports.find(({ name }) => name === port).containerPort}`;
  }

  async passes({ port, path }) {
    return (await fetch(`http://${this.address(port)}${path}`, { headers: { connection: "close" } })).ok;
  }
}
