//! URLs, environment variables and password files.

use super::*;

fn parse(url: &str) -> Result<Database, Error> {
    let environment = [("PGHOST", "envhost"), ("PGPORT", "7"), ("PGUSER", "envuser"), ("PGPASSWORD", "envpass")];
    Database::parse_with(url, |name| environment.iter().find(|(key, _)| *key == name).map(|(_, value)| (*value).into()))
}

#[test]
fn the_url_takes_precedence_over_the_environment() {
    for (url, shown, password) in [
        ("postgres://", "envuser@envhost:7/envuser", "envpass"),
        (" POSTGRESQL://u:p%40%20@h:1/d\n", "u@h:1/d", "p@ "),
        ("postgres://u:a@b/c?d#e:f%@h/d?sslmode=disable", "u@h:7/d", "a@b/c?d#e:f%"),
        ("postgres://u@a:1,[::1]:2,c/d", "u@a:1,[::1]:2,c:5432/d", "envpass"),
        ("postgres://u:a=b@h/d%3D1?options=-c%20a=b", "u@h:7/d=1", "a=b"),
        ("postgres:///d?host=/run/pg&port=9", "envuser@%2Frun%2Fpg:9/d", "envpass"),
        ("jdbc:postgresql://h/d?user=me@example&password=a@b", "me@example@h:7/d", "a@b"),
    ] {
        let database = parse(url).unwrap();
        assert_eq!(format!("{database:?}"), format!("postgres://{shown}"));
        assert_eq!(database.0.options.get("password"), Some(password));
    }
}

#[test]
fn only_remote_hosts_are_verified_by_default() {
    use TlsMode::{Disable, Prefer, VerifyFull};
    let database = parse("postgres://localhost,127.0.0.2,[::1],%2Ftmp,db,192.0.2.1").unwrap();
    let modes: Vec<_> = database.0.hosts.iter().map(|host| host.tls).collect();
    assert_eq!(modes, [Prefer, Prefer, Prefer, Disable, VerifyFull, VerifyFull]);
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
        ("postgres://h?sslmode=require?password=hunter2", "verify-full"),
        ("postgres://u@h/d&password=hunter2", "misplaced"),
        ("postgres://u@h/d;pwd=hunter2", "misplaced"),
        ("postgres://h/d?user=u;password=hunter2", "misplaced"),
        ("postgres://u@h:1/d&password=a@hunter2", "misplaced"),
        ("postgres://h/d?sslrootcert=ca.pem;Password=hunter2", "misplaced"),
        ("postgres://h?port=1,2", "2 ports for 1 hosts"),
    ] {
        let error = parse(url).unwrap_err();
        assert!(error.exit_code() == 64 && error.text.contains(rule) && !error.text.contains("hunter2"), "{error}");
    }
}

#[test]
fn the_first_matching_line_of_a_password_file_wins() {
    let file = "\u{feff}#*:*:*:*:comment\r\n*:*\r\nh:2:*:*:other\r\n\\:\\:1:*:d:u:a\\:b\\\\\r\n*:*:*:u:last";
    assert_eq!(passfile::find(file, ["::1", "1", "d", "u"]).unwrap(), "a:b\\");
    assert_eq!(passfile::find(file, ["h", "1", "d", "u"]).unwrap(), "last");
    assert_eq!(passfile::find(file, ["h", "1", "d", "v"]), None);
}
