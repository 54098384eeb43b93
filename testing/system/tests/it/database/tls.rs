//! TLS to the database, with certificates that `openssl` has made.

use super::Site;
use crate::common::{packhorse, refused};
use std::process::Command;

/// Runs a script in the site's directory, and has the server use its `server.crt` and `server.key`.
fn site_with_certificate(script: &str) -> Site {
    let site = Site::new();
    let key = "key='-nodes -newkey ec -pkeyopt ec_paramgen_curve:P-256'";
    let output = Command::new("sh")
        .arg("-ec")
        .arg(format!("{key}\n{script}"))
        .current_dir(&site.dir)
        .output()
        .unwrap();
    assert!(output.status.success(), "{output:?}");
    for name in ["server.crt", "server.key"] {
        site.server.write(
            &format!("data/{name}"),
            &std::fs::read_to_string(site.dir.path().join(name)).unwrap(),
        );
    }
    site.server.set("ssl", "on");
    site
}

const VERSION_1: &str = "
    openssl req -x509 $key -subj /CN=root -keyout root.key -out root.crt
    openssl req -new $key -subj /CN=localhost -keyout server.key -out server.csr
    openssl x509 -req -in server.csr -CA root.crt -CAkey root.key -CAcreateserial -out server.crt";

const REVOKED: &str = r"
    openssl req -x509 $key -subj /CN=root -keyout root.key -out root.crt
    openssl req -new $key -subj /CN=server -keyout server.key -out server.csr
    echo subjectAltName=IP:127.0.0.1 > extensions
    openssl x509 -req -in server.csr -CA root.crt -CAkey root.key -CAcreateserial -extfile extensions -out server.crt
    printf '[ca]\ndefault_ca=d\n[d]\ndatabase=index\ncrlnumber=number\ndefault_md=sha256\ndefault_crl_days=9\n' > ca.cnf
    ca='openssl ca -config ca.cnf -cert root.crt -keyfile root.key'
    touch index; echo 01 > number; mkdir lists
    $ca -gencrl -out empty.crl; $ca -revoke server.crt; $ca -gencrl -out lists/revoked.crl; openssl rehash lists";

#[test]
#[ignore = "needs PostgreSQL and openssl"]
fn prefer_uses_tls_with_a_version_1_certificate_or_says_why_not() {
    let site = site_with_certificate(VERSION_1);
    let encrypted = "SELECT DISTINCT ssl FROM pg_stat_ssl JOIN pg_stat_activity USING (pid) WHERE usename = 'packhorse' \
                     AND state IS NOT NULL";
    for version in ["TLSv1.2", "TLSv1.3"] {
        site.server.set("ssl_max_protocol_version", version);
        let broker = site.start();
        assert_eq!(site.server.query(encrypted), ["t"], "{version}");
        broker.kill();
        site.end_lease();
    }
    // The CA file is unusable, and the ready file ends the process once it has connected.
    let mut serve = site.serve();
    serve
        .env("PGSSLROOTCERT", "server.key")
        .args(["--set", "ready.file=missing/ready.json"]);
    let log = refused(serve).1;
    assert!(
        log.contains("is not encrypted") && log.contains("found a private key but no certificate"),
        "{log}"
    );
}

#[test]
#[ignore = "needs PostgreSQL and openssl"]
fn the_certificate_is_checked_as_the_url_and_the_variables_say() {
    let site = site_with_certificate(REVOKED);
    let url = site.server.url();
    let root = ("PGSSLROOTCERT", "root.crt");
    let verified = format!("{url}?sslmode=verify-full");
    let jdbc = format!("jdbc:{url}?ssl=true");
    let jdbc = jdbc.replace("postgres:", "postgresql:");
    let service = format!(
        "[shop]\nhost=127.0.0.1\nport={}\nsslmode=verify-full\n",
        site.server.port()
    );
    std::fs::write(site.dir.path().join("services"), service).unwrap();
    let of_service = url.replace(&format!("127.0.0.1:{}", site.server.port()), "");
    // Without the service, the broker would find no server here.
    let nowhere = ("PGHOST", site.dir.path().to_str().unwrap());
    for (url, variables, expected) in [
        (&jdbc, &[root][..], ""),
        (&jdbc, &[], "not trusted"),
        (&verified, &[root, ("PGSSLCRL", "empty.crl")], ""),
        (
            &verified,
            &[root, ("PGSSLCRL", "lists/revoked.crl")],
            "is revoked",
        ),
        (&verified, &[root, ("PGSSLCRLDIR", "lists")], "is revoked"),
        (
            &verified,
            &[root, ("PGSSLCRL", "missing.crl")],
            "missing.crl",
        ),
        (
            &format!("{url}?sslmode=require"),
            &[("PGSSLCRL", "empty.crl")],
            "PGSSLCRL",
        ),
        (
            &of_service,
            &[
                root,
                nowhere,
                ("PGSERVICE", "shop"),
                ("PGSERVICEFILE", "services"),
            ],
            "",
        ),
        (&url, &[("PGTZ", "Nowhere/Land")], "TimeZone"),
    ] {
        let mut command = packhorse();
        command
            .current_dir(&site.dir)
            .env("PGCONNECT_TIMEOUT", "60")
            .envs(variables.iter().copied());
        command.args(["store", "upgrade", url]);
        let (code, error) = refused(command);
        let expected_code = if expected.is_empty() { 0 } else { 64 };
        assert!(
            code == Some(expected_code) && error.contains(expected),
            "{variables:?}: {code:?} {error}"
        );
    }
}
