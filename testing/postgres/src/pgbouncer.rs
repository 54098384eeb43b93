//! PgBouncer in transaction mode.

use crate::sandbox::{Sandbox, find};
use crate::{PASSWORD, Postgres, TEMP, url_at};
use std::net::TcpStream;
use std::process::Child;

/// A running pooler, which stops when it is dropped.
pub struct PgBouncer {
    process: Child,
    sandbox: Sandbox,
}

impl Postgres {
    /// Starts a pooler in front of this server. Returns `None` if PgBouncer is not installed.
    pub fn pgbouncer(&self) -> Option<PgBouncer> {
        let program = find("pgbouncer")?.join("pgbouncer");
        let sandbox = Sandbox::new(TEMP.as_ref());
        sandbox.write("users", &format!("\"packhorse\" \"{PASSWORD}\"\n"));
        let settings = format!(
            "[databases]\n* = host=127.0.0.1 port={}\n[pgbouncer]\nlisten_addr = 127.0.0.1\nlisten_port = {}\n\
             unix_socket_dir =\nauth_type = scram-sha-256\nauth_file = users\npool_mode = transaction\n\
             server_round_robin = 1\nserver_login_retry = 1\nlogfile = log\n",
            self.port(),
            sandbox.port()
        );

        let process = sandbox
            .command(program)
            .arg("--quiet")
            .arg(sandbox.write("ini", &settings))
            .spawn()
            .unwrap();
        let pooler = PgBouncer { process, sandbox };
        pooler.sandbox.until("PgBouncer listens", || {
            TcpStream::connect(("127.0.0.1", pooler.sandbox.port())).is_ok()
        });
        Some(pooler)
    }
}

impl PgBouncer {
    /// Returns the URL of the database through the pooler.
    pub fn url(&self) -> String {
        url_at(&[self.sandbox.port()])
    }
}

impl Drop for PgBouncer {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}
