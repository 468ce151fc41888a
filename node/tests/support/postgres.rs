//! A throw-away PostgreSQL server on loopback, from Debian's `postgresql` package or the `PATH`.

#![allow(dead_code, reason = "each test program uses a part of it")]

use std::net::TcpListener;
use std::os::unix::fs::{MetadataExt, chown};
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::{self, Command};
use std::sync::atomic::{AtomicU32, Ordering};
use std::{env, fs};

/// It is in the URL and the server asks for it. No message may show it.
pub(crate) const PASSWORD: &str = "hush-hush";

/// Ends, with its files, when it is dropped. All methods block, and panic if they fail.
pub(crate) struct Postgres {
    programs: PathBuf,
    folder: PathBuf,
    port: u16,
    /// User and group in place of root, as whom PostgreSQL does not run.
    owner: Option<(u32, u32)>,
}

impl Postgres {
    /// Returns once the server takes connections.
    pub(crate) fn start() -> Self {
        static STARTED: AtomicU32 = AtomicU32::new(0);
        let programs = programs().expect("these tests need PostgreSQL: apt-get install postgresql");
        let number = STARTED.fetch_add(1, Ordering::Relaxed);
        let folder = env::temp_dir().join(format!("rumour-postgres-{}-{number}", process::id()));
        fs::create_dir(&folder).expect("a new folder can be made");
        let is_root = fs::metadata(&folder).expect("it was just made").uid() == 0;
        let owner = is_root.then(|| (id_of_nobody("-u"), id_of_nobody("-g")));
        let mut server = Self { programs, folder, port: free_port(), owner };
        server.make_database();
        // Another test may take the port before the server does.
        for _ in 0..3 {
            if server.launch().is_ok() {
                return server;
            }
            server.port = free_port();
        }
        server.resume();
        server
    }

    pub(crate) fn url(&self) -> String {
        format!("postgres://rumour:{PASSWORD}@127.0.0.1:{}/postgres", self.port)
    }

    /// Runs statements and returns their rows: one a line, `|` between columns, no line break at the end.
    pub(crate) fn sql(&self, statements: &str) -> String {
        let output = run(self.command("psql").args(["-XqAtw", "-d", &self.url(), "-c", statements]));
        output.unwrap_or_else(|error| panic!("{statements}: {error}"))
    }

    /// Ends the server and its connections, and keeps the data.
    pub(crate) fn stop(&self) {
        run(self.command("pg_ctl").args(["stop", "-m", "fast"])).expect("PostgreSQL stops");
    }

    /// Starts it again, on the same port.
    pub(crate) fn resume(&self) {
        if let Err(error) = self.launch() {
            panic!("{error}\n{}", fs::read_to_string(self.folder.join("log")).unwrap_or_default());
        }
    }

    fn make_database(&self) {
        let password = self.folder.join("password");
        fs::write(&password, PASSWORD).expect("the folder is ours");
        if let Some((user, group)) = self.owner {
            for path in [&self.folder, &password] {
                chown(path, Some(user), Some(group)).expect("root may give files away");
            }
        }
        // SCRAM is slow on purpose, and in a debug build too slow for short time limits.
        let options = "-U rumour --pwfile=password -A md5 -E UTF8 --no-locale --no-sync";
        run(self.command("initdb").args(options.split(' '))).expect("initdb works");
    }

    fn launch(&self) -> Result<String, String> {
        let options = format!("-h 127.0.0.1 -p {} -k '' -c fsync=off -c shared_buffers=16MB", self.port);
        run(self.command("pg_ctl").args(["start", "-l", "log", "-o", &options]))
    }

    fn command(&self, program: &str) -> Command {
        let mut command = Command::new(self.programs.join(program));
        // The developer's own PG* variables must not lead to another server.
        command
            .env_clear()
            .env("LC_ALL", "C")
            .env("PGDATA", self.folder.join("data"))
            .current_dir(&self.folder);
        if let Some((user, group)) = self.owner {
            command.uid(user).gid(group);
        }
        command
    }
}

impl Drop for Postgres {
    fn drop(&mut self) {
        let _ = run(self.command("pg_ctl").args(["stop", "-m", "immediate"]));
        let _ = fs::remove_dir_all(&self.folder);
    }
}

fn programs() -> Option<PathBuf> {
    let versions = fs::read_dir("/usr/lib/postgresql").into_iter().flatten().flatten();
    let has_server = |folder: &PathBuf| folder.join("initdb").exists();
    let newest = versions.map(|version| version.path().join("bin")).filter(has_server).max();
    newest.or_else(|| env::split_paths(&env::var_os("PATH")?).find(has_server))
}

fn id_of_nobody(which: &str) -> u32 {
    let id = run(Command::new("id").args([which, "nobody"])).expect("there is a user nobody");
    id.parse().expect("an id is a number")
}

fn free_port() -> u16 {
    TcpListener::bind("127.0.0.1:0").and_then(|socket| socket.local_addr()).expect("a port is free").port()
}

fn run(command: &mut Command) -> Result<String, String> {
    let output = command.output().map_err(|error| format!("{}: {error}", command.get_program().display()))?;
    let text = |bytes| String::from_utf8_lossy(bytes).trim_end_matches('\n').to_owned();
    if output.status.success() { Ok(text(&output.stdout)) } else { Err(text(&output.stderr)) }
}
