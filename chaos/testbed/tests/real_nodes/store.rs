//! The databases in which a front node can keep its payments.

use super::{free_ports, wait_until};
use mux_testbed::cluster::{Executable, Process};
use std::ffi::OsString;
use std::os::unix::fs::chown;
use std::path::PathBuf;
use std::process::Command;
use tempfile::TempDir;

/// The user as which Postgres runs if the test runs as root, which Postgres refuses.
const NOBODY: u32 = 65_534;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Store {
    Bbolt,
    Sqlite,
    Postgres,
}

impl Store {
    /// Returns LND's flags, and the server that they name. Each of these nodes gets its own database.
    pub async fn start(self, nodes: &[&str]) -> (Vec<String>, Option<Postgres>) {
        let sql = |backend: &str| vec![format!("--db.backend={backend}"), "--db.use-native-sql".to_owned()];
        match self {
            Self::Bbolt => (Vec::new(), None),
            Self::Sqlite => (sql("sqlite"), None),
            Self::Postgres => {
                let server = Postgres::start(nodes).await;
                let dsn = format!(
                    "--db.postgres.dsn=postgres://lnd@127.0.0.1:{}/{{name}}?sslmode=disable",
                    server.port
                );
                ([sql("postgres"), vec![dsn]].concat(), Some(server))
            }
        }
    }
}

/// A private Postgres server on loopback. Dropping it kills the server.
pub struct Postgres {
    port: u16,
    _process: Process,
    _dir: TempDir,
}

impl Postgres {
    async fn start(databases: &[&str]) -> Self {
        let versions = std::fs::read_dir("/usr/lib/postgresql").expect("install Debian's package postgresql");
        let programs: PathBuf = versions.map(|version| version.unwrap().path().join("bin")).max().unwrap();
        let (dir, port) = (tempfile::tempdir().unwrap(), free_ports()[0].port());
        let mut enter: Vec<OsString> = vec!["env".into()];
        if rustix::process::geteuid().is_root() {
            chown(dir.path(), Some(NOBODY), Some(NOBODY)).unwrap();
            enter = format!("setpriv --reuid={NOBODY} --regid={NOBODY} --clear-groups")
                .split(' ')
                .map(Into::into)
                .collect();
        }
        let data = dir.path().join("data").display().to_string();
        let run = |program: &str, arguments: &str| {
            let mut command = Command::new(&enter[0]);
            command.args(&enter[1..]).arg(programs.join(program)).args(arguments.split(' '));
            command.current_dir(dir.path()).output().unwrap()
        };
        let created = run("initdb", &format!("--no-sync --auth=trust --username=lnd {data}"));
        assert!(created.status.success(), "{created:?}");
        let arguments = format!("-D {data} -h 127.0.0.1 -p {port} -k {data} -N 200");
        let arguments: Vec<OsString> = arguments.split(' ').map(Into::into).collect();
        let server = Executable::at(programs.join("postgres"));
        let process = Process::start_in(&enter, "postgres", &server, &arguments, dir.path()).unwrap();
        for name in databases {
            let create = || async {
                run("createdb", &format!("-h 127.0.0.1 -p {port} -U lnd {name}"))
                    .status
                    .success()
                    .then_some(())
            };
            wait_until("Postgres has created a database", create).await;
        }
        Self { port, _process: process, _dir: dir }
    }
}
