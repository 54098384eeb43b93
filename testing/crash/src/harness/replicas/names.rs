//! Gives a member a resolver of its own, in which the names of the members can stop resolving.
//!
//! The member runs in a private mount namespace. There, a file of the run replaces `/etc/hosts`,
//! and is the only source of names, so that no query leaves the machine.

use super::files;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

const LOCALHOST: &str = "127.0.0.1 localhost\n";
const NAME_SOURCES: &str = "passwd: files\ngroup: files\nhosts: files\n";
/// Ends with `exec`, so that the member has the id of the process that was spawned.
const MOUNT_AND_RUN: &str = r#"mount -n --bind "$0/hosts" /etc/hosts &&
mount -n --bind "$0/nsswitch.conf" /etc/nsswitch.conf && exec "$@""#;

/// Returns the host name under which the others reach a member.
pub(super) fn host_name(member: &str) -> String {
    format!("{member}.replicas.test")
}

/// Returns whether a process can be given its own resolver, by trying it.
pub fn can_replace_resolver() -> bool {
    let dir = std::env::temp_dir().join(format!("packhorse-names-{}", std::process::id()));
    let run = |resolver: Resolver| {
        let status = resolver.wrap(&Command::new("true")).status();
        status.is_ok_and(|status| status.success())
    };

    let is_replaced = Resolver::create(&dir, &[]).is_ok_and(run);
    // At worst, this leaves two small files behind.
    let _ = fs::remove_dir_all(&dir);
    is_replaced
}

/// The files from which one member resolves names.
pub(super) struct Resolver {
    dir: PathBuf,
    /// The content of the hosts file while all names resolve.
    all_hosts: String,
}

impl Resolver {
    /// Creates the files in `dir`. The names of all `members` resolve to the loopback address.
    pub(super) fn create(dir: &Path, members: &[&str]) -> Result<Resolver, String> {
        fs::create_dir_all(dir).map_err(|error| files::describe(dir, &error))?;

        let mut all_hosts = LOCALHOST.to_owned();
        for member in members {
            all_hosts += &format!("127.0.0.1 {}\n", host_name(member));
        }

        let resolver = Resolver {
            dir: dir.to_owned(),
            all_hosts,
        };
        resolver.write("nsswitch.conf", NAME_SOURCES)?;
        resolver.restore_names()?;
        Ok(resolver)
    }

    pub(super) fn remove_names(&self) -> Result<(), String> {
        self.write("hosts", LOCALHOST)
    }

    pub(super) fn restore_names(&self) -> Result<(), String> {
        self.write("hosts", &self.all_hosts)
    }

    /// Returns a command that runs `inner` with this resolver.
    pub(super) fn wrap(&self, inner: &Command) -> Command {
        let mut command = Command::new("unshare");
        command.args(["--mount", "sh", "-c", MOUNT_AND_RUN]);
        command.arg(&self.dir).stdin(Stdio::null());
        command.arg(inner.get_program()).args(inner.get_args());

        for (name, value) in inner.get_envs() {
            match value {
                Some(value) => command.env(name, value),
                None => command.env_remove(name),
            };
        }
        command
    }

    /// Writes in place, because a bind mount would not follow a rename.
    fn write(&self, name: &str, content: &str) -> Result<(), String> {
        let path = self.dir.join(name);
        fs::write(&path, content).map_err(|error| files::describe(&path, &error))
    }
}
