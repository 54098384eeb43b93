//! URLs, environment variables and password files.

use super::*;

fn parse_in(url: &str, environment: &[(&str, &str)]) -> Result<Settings, Error> {
    Settings::parse(url, &|name| {
        environment
            .iter()
            .find(|(key, _)| *key == name)
            .map(|(_, value)| (*value).into())
    })
}

fn parse(url: &str) -> Result<Settings, Error> {
    parse_in(
        url,
        &[
            ("PGHOST", "envhost"),
            ("PGPORT", "7"),
            ("PGUSER", "envuser"),
            ("PGPASSWORD", "envpass"),
        ],
    )
}

#[test]
fn the_url_takes_precedence_over_the_environment() {
    for (url, shown, password) in [
        ("postgres://", "envuser@envhost:7/envuser", "envpass"),
        (" POSTGRESQL://u:p%40%20@h:1/d\n", "u@h:1/d", "p@ "),
        (
            "postgres://u:a@b/c?d#e:f%@h/d?sslmode=disable",
            "u@h:7/d",
            "a@b/c?d#e:f%",
        ),
        (
            "postgres://u@a:1,[::1]:2,c/d",
            "u@a:1,[::1]:2,c:5432/d",
            "envpass",
        ),
        (
            "postgres://u:a=b@h/d%3D1?options=-c%20a=b",
            "u@h:7/d=1",
            "a=b",
        ),
        (
            "postgres:///d?host=/run/pg&port=9",
            "envuser@%2Frun%2Fpg:9/d",
            "envpass",
        ),
        (
            "jdbc:postgresql://h/d?user=me@example&password=a@b",
            "me@example@h:7/d",
            "a@b",
        ),
    ] {
        let database = parse(url).unwrap();
        assert_eq!(database.to_string(), format!("postgres://{shown}"));
        assert_eq!(database.options.get("password"), Some(password));
    }
}

#[test]
fn only_remote_hosts_are_verified_by_default() {
    use TlsMode::{Disable, Prefer, VerifyFull};
    let database = parse("postgres://localhost,127.0.0.2,[::1],%2Ftmp,db,192.0.2.1").unwrap();
    let modes: Vec<_> = database.hosts.iter().map(|host| host.tls).collect();
    assert_eq!(
        modes,
        [Prefer, Prefer, Prefer, Disable, VerifyFull, VerifyFull]
    );
}

#[test]
fn errors_state_the_rule_and_hide_the_password() {
    for (url, rule) in [
        ("mysql://u:hunter2@h", "must look like"),
        ("postgres://u:hunter2/d", "port must be"),
        ("postgres://u:hunter2@[::1/d", "IPv6"),
        ("postgres://u:hunter2%ff@h", "%25"),
        ("postgres://h?pasword=x@hunter2", "\"pasword\" is unknown"),
        ("postgres://h?password=a&hunter2", "%26"),
        (
            "postgres://h?sslmode=require?password=hunter2",
            "verify-full",
        ),
        ("postgres://u@h/d&password=hunter2", "misplaced"),
        ("postgres://u@h/d;pwd=hunter2", "misplaced"),
        ("postgres://h/d?user=u;password=hunter2", "misplaced"),
        ("postgres://u@h:1/d&password=a@hunter2", "misplaced"),
        (
            "postgres://h/d?sslrootcert=ca.pem;Password=hunter2",
            "misplaced",
        ),
        ("postgres://h?port=1,2", "2 ports for 1 hosts"),
    ] {
        let error = parse(url).err().unwrap();
        assert!(
            error.exit_code() == 64 && error.text.contains(rule) && !error.text.contains("hunter2"),
            "{error}"
        );
    }
}

#[test]
fn the_first_matching_line_of_a_password_file_wins() {
    let file =
        "#*:*:*:*:comment\r\n*:*\r\nh:2:*:*:other\r\n\\:\\:1:*:d:u:a\\:b\\\\\r\n*:*:*:u:last";
    assert_eq!(
        passfile::find(file, ["::1", "1", "d", "u"]).unwrap(),
        "a:b\\"
    );
    assert_eq!(passfile::find(file, ["h", "1", "d", "u"]).unwrap(), "last");
    assert_eq!(passfile::find(file, ["h", "1", "d", "v"]), None);
}

#[test]
fn files_from_windows_are_read_and_invalid_bytes_are_refused() {
    // Only its owner can read a temporary file, as a password file requires.
    let file = tempfile::NamedTempFile::new().unwrap();
    let path = file.path();
    let name = path.to_str().unwrap();
    let environment = |_: &str| Some(name.to_owned());
    let saved = |text: &str| {
        let marked = format!("\u{feff}{text}");
        let utf16 = Vec::from_iter(marked.encode_utf16().flat_map(u16::to_le_bytes));
        [marked.into_bytes(), utf16]
    };

    for bytes in saved("h:1:d:u:grün\r\n") {
        std::fs::write(path, bytes).unwrap();
        assert_eq!(
            passfile::lookup(path, ["h", "1", "d", "u"]).unwrap(),
            "grün"
        );
    }
    for bytes in saved("[s]\r\npassword=grün\r\n") {
        std::fs::write(path, bytes).unwrap();
        let options = service::lookup("s", &environment).unwrap();
        assert_eq!(options, [("password", "grün".to_owned())]);
    }

    std::fs::write(path, b"h:1:d:u:gr\xfcn\n").unwrap();
    assert_eq!(passfile::lookup(path, ["h", "1", "d", "u"]), None);
    let error = service::lookup("s", &environment).unwrap_err();
    assert!(
        error.contains(name) && error.contains("must be UTF-8"),
        "{error}"
    );
}

#[test]
fn ssl_true_means_what_the_driver_of_the_url_means() {
    use TlsMode::{Prefer, Require, VerifyCa, VerifyFull};
    for (url, mode) in [
        ("jdbc:postgresql://localhost/d?ssl=true", VerifyFull),
        ("JDBC:postgresql://localhost/d?user=u&ssl", VerifyFull),
        (
            "jdbc:postgresql://localhost/d?sslmode=verify-ca&ssl=true",
            VerifyCa,
        ),
        ("jdbc:postgresql://localhost/d?ssl=false", Prefer),
        ("postgres://localhost/d?ssl=true", Require),
        (
            "postgres://localhost/d?sslmode=verify-full&ssl=true",
            VerifyFull,
        ),
        ("postgres://localhost/d?requiressl=1", Require),
        ("postgres://db/d?requiressl=1", VerifyFull),
        ("postgres://localhost/d?sslrootcert=system", VerifyFull),
    ] {
        assert_eq!(parse(url).unwrap().hosts[0].tls, mode, "{url}");
    }
}

#[test]
fn an_unsupported_option_or_variable_is_refused_by_name() {
    for (option, variable, value) in [
        ("gssencmode", "PGGSSENCMODE", "require"),
        ("krbsrvname", "PGKRBSRVNAME", "postgres"),
        ("require_auth", "PGREQUIREAUTH", "scram-sha-256"),
        ("requirepeer", "PGREQUIREPEER", "postgres"),
        ("sslcertmode", "PGSSLCERTMODE", "require"),
        ("sslnegotiation", "PGSSLNEGOTIATION", "direct"),
        (
            "ssl_min_protocol_version",
            "PGSSLMINPROTOCOLVERSION",
            "TLSv1.3",
        ),
        ("load_balance_hosts", "PGLOADBALANCEHOSTS", "random"),
        ("service", "PGSERVICE", "missing"),
    ] {
        let refusal = |url: &str, environment| parse_in(url, environment).err().unwrap().text;
        assert!(
            refusal(&format!("postgres://u@h?{option}={value}"), &[]).contains(option),
            "{option}"
        );
        assert!(
            refusal("postgres://u@h", &[(variable, value)]).contains(variable),
            "{variable}"
        );
    }
    assert!(
        parse_in(
            "postgres://u@h?gssencmode=disable",
            &[("PGGSSENCMODE", "require")]
        )
        .is_ok()
    );
}

#[test]
fn a_service_ranks_between_the_url_and_the_environment() {
    let dir = tempfile::tempdir().unwrap();
    let text =
        "[other]\nport=1\n\n[shop]\n# note\nhost=db\nuser=filed\ndbname=shop\n[bad]\nhunter2=x\n";
    std::fs::write(dir.path().join("pg_service.conf"), text).unwrap();
    let directory = dir.path().to_str().unwrap();
    let environment = [
        ("PGSYSCONFDIR", directory),
        ("PGSERVICE", "shop"),
        ("PGHOST", "envhost"),
        ("PGPORT", "7"),
    ];
    assert_eq!(
        parse_in("postgres://u@", &environment).unwrap().to_string(),
        "postgres://u@db:7/shop"
    );
    let error = parse_in("postgres://?service=bad", &environment)
        .err()
        .unwrap()
        .text;
    assert!(
        error.contains("pg_service.conf: line 10") && !error.contains("hunter2"),
        "{error}"
    );
}
