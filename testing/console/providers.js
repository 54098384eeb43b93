// Real identity providers: the package oidc-provider, and OpenLDAP.
import { constants, createHmac, generateKeyPairSync, randomUUID, sign } from "node:crypto";
import { once } from "node:events";
import { readFileSync, writeFileSync } from "node:fs";
import https from "node:https";
import { join } from "node:path";
import Provider from "oidc-provider";
import { PASSWORD, certificate, privateHost, run, scratch, serve } from "./broker.js";

const KEY_TYPES = { R: ["rsa", { modulusLength: 2048 }], ES: ["ec", { namedCurve: "P-256" }], Ed: ["ed25519"] };

export function newKey(alg = "RS256") {
  return { alg, kid: randomUUID(), ...generateKeyPairSync(...(KEY_TYPES[alg.slice(0, 2)] ?? KEY_TYPES.R)) };
}

export class Issuer {
  static async start(t) {
    const files = await certificate("127.0.0.1");
    const issuer = Object.assign(new Issuer(), { ca: readFileSync(files.cert), keys: [newKey()], callback: "http://127.0.0.1/unused" });
    const server = https.createServer({ cert: issuer.ca, key: readFileSync(files.key) }, (...args) => issuer.handle(...args));
    await once(server.listen(0, "127.0.0.1"), "listening");
    t.after(() => server.close().closeAllConnections());
    issuer.url = `https://127.0.0.1:${server.address().port}`;
    issuer.settings = [`oidc.issuer=${issuer.url}`, `oidc.ca_file=${files.cert}`, "oidc.audience=packhorse"];
    return issuer.configure({});
  }

  /** Changes `keys`, `callback` or the `user` at the browser, who is in the group of the same name. */
  configure(changes) {
    Object.assign(this, changes);
    const provider = new Provider(this.url, {
      clients: [
        { client_id: "app", client_secret: PASSWORD, grant_types: ["client_credentials"], response_types: [], redirect_uris: [] },
        { client_id: "console", client_secret: PASSWORD, redirect_uris: [this.callback] },
      ],
      jwks: { keys: this.keys.map(({ alg, kid, privateKey }) => ({ alg, kid, ...privateKey.export({ format: "jwk" }) })) },
      cookies: { keys: [PASSWORD] },
      claims: { profile: ["groups"] },
      pkce: { required: () => true },
      ttl: Object.fromEntries(["AccessToken", "ClientCredentials", "Grant", "IdToken", "Interaction", "Session"].map((kind) => [kind, 900])),
      findAccount: (_, sub) => ({ accountId: sub, claims: () => ({ sub, groups: [sub] }) }),
      extraTokenClaims: () => ({ groups: ["shop"] }),
      features: {
        devInteractions: { enabled: false },
        clientCredentials: { enabled: true },
        resourceIndicators: { getResourceServerInfo: () => ({ scope: "", audience: "packhorse", accessTokenFormat: "jwt" }) },
      },
    });
    this.handle = async (request, response) => {
      if (!request.url.startsWith("/interaction/")) return provider.callback()(request, response);
      const grant = new provider.Grant({ accountId: this.user, clientId: "console" });
      grant.addOIDCScope("openid profile");
      return provider.interactionFinished(request, response, { login: { accountId: this.user }, consent: { grantId: await grant.save() } });
    };
    return this;
  }

  /** Has the provider issue a token to the client `app`. */
  async issue() {
    const options = { method: "POST", ca: this.ca, auth: `app:${PASSWORD}`, headers: { "content-type": "application/x-www-form-urlencoded" } };
    const [response] = await once(https.request(`${this.url}/token`, options).end("grant_type=client_credentials&resource=urn:broker"), "response");
    return JSON.parse(Buffer.concat(await response.toArray())).access_token;
  }

  /** Builds a token that differs from a valid one in some claims, or in parts of its key. */
  token(claims = {}, changes = {}) {
    const { privateKey: key, publicKey, ...header } = { ...this.keys[0], ...changes };
    const valid = { iss: this.url, aud: "packhorse", sub: "app", groups: ["shop"], exp: Math.ceil(Date.now() / 1000) + 900 };
    const text = [header, { ...valid, ...claims }].map((part) => Buffer.from(JSON.stringify(part)).toString("base64url")).join(".");
    if (header.alg === "none") return `${text}.`;
    if (header.alg === "HS256") return `${text}.${createHmac("sha256", publicKey.export({ format: "pem", type: "spki" })).update(text).digest("base64url")}`;
    const pss = header.alg === "PS256" && { padding: constants.RSA_PKCS1_PSS_PADDING, saltLength: 32 };
    return `${text}.${sign(header.alg === "EdDSA" ? null : "sha256", Buffer.from(text), { key, dsaEncoding: "ieee-p1363", ...pss }).toString("base64url")}`;
  }
}

/** Starts slapd, which needs TLS and takes a bind without a password as an anonymous one. */
export async function startDirectory(t) {
  const [dir, host] = [scratch(), privateHost()];
  const { cert, key } = await certificate(host);
  const person = (name) => `dn: uid=${name},o=test\nobjectClass: account\nobjectClass: simpleSecurityObject\nuid: ${name}\nuserPassword: ${name}-secret\n`;
  const group = (name, member) => `dn: cn=${name},o=test\nobjectClass: groupOfNames\ncn: ${name}\nmember: uid=${member},o=test\n`;
  const people = ["app", "operator", "outsider", "broker", "doctor"].map(person);
  const [data, config] = [join(dir, "data.ldif"), join(dir, "slapd.conf")];
  writeFileSync(data, ["dn: o=test\nobjectClass: organization\no: test\n", ...people, group("Shop", "app"), group("ops", "operator"), group("Ärzte", "doctor")].join("\n"));
  const lines = [
    ...["core", "cosine"].map((schema) => `include /etc/ldap/schema/${schema}.schema`),
    ...["allow bind_anon_dn", `TLSCertificateFile ${cert}`, `TLSCertificateKeyFile ${key}`, "security tls=1"],
    ...["database ldif", "suffix o=test", `directory ${dir}`, "access to * by dn=uid=broker,o=test read by * auth"],
  ];
  writeFileSync(config, lines.join("\n") + "\n");
  await run("/usr/sbin/slapadd", ["-f", config, "-l", data]);
  const urls = [`ldap://${host}:20389`, `ldaps://${host}:20636`];
  const server = await serve(t, "slapd", ["-d", "none", "-f", config, "-h", urls.join(" ")], /slapd starting/);
  const settings = [`ldap.ca_file=${cert}`, "ldap.base_dn=o=test", "ldap.bind_dn=uid=broker,o=test", "ldap.bind_password=broker-secret"];
  return { server, urls, settings };
}
