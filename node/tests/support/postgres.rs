//! A throw-away PostgreSQL server and PgBouncer on loopback, from Debian's packages or the `PATH`.

use std::net::TcpStream;
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{self, Command, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};
use std::{env, fs};

use super::eventually;
use super::process::{Process, free_ports, local};

/// The password that the server requires and that the URL contains. No error message may reveal it.
pub(crate) const PASSWORD: &str = "hush-hush";

/// A PostgreSQL server. Dropping it stops the server and removes its files. All methods block, and panic on
/// failure.
pub(crate) struct Postgres {
    programs: PathBuf,
    folder: PathBuf,
    port: u16,
    /// User and group to run as if the tests run as root, because PostgreSQL refuses to run as root.
    owner: Option<(u32, u32)>,
}

impl Postgres {
    /// Starts the server and returns once it accepts connections.
    pub(crate) fn start() -> Self {
        static STARTED: AtomicU32 = AtomicU32::new(0);
        let programs = programs().expect("these tests need PostgreSQL: apt-get install postgresql");
        let number = STARTED.fetch_add(1, Ordering::Relaxed);
        let folder = env::temp_dir().join(format!("rumour-postgres-{}-{number}", process::id()));
        fs::create_dir(&folder).expect("a new folder can be made");
        let is_root = fs::metadata(&folder).expect("it was just made").uid() == 0;
        let owner = is_root.then(|| (id_of_nobody("-u"), id_of_nobody("-g")));
        let server = Self { programs, folder, port: free_ports(1), owner };
        server.make_database();
        server.resume();
        server
    }

    pub(crate) fn url(&self) -> String {
        url_at(self.port)
    }

    /// Runs statements and returns their rows, one per line, with `|` between columns and no trailing
    /// newline.
    pub(crate) fn sql(&self, statements: &str) -> String {
        self.sql_at(&self.url(), statements)
    }

    /// Like [`Self::sql`], but for another database or through a pooler.
    pub(crate) fn sql_at(&self, url: &str, statements: &str) -> String {
        let output = run(self.command("psql").args(["-XqAtw", "-d", url, "-c", statements]));
        output.unwrap_or_else(|error| panic!("{statements}: {error}"))
    }

    /// Restarts the server with this certificate and key, and with `pg_hba.conf` replaced by `rules`.
    pub(crate) fn encrypt(&self, certificate: &str, key: &str, rules: &str) {
        self.stop();
        self.write("data/server.crt", certificate);
        self.write("data/server.key", key);
        self.write("data/pg_hba.conf", rules);
        self.write("data/postgresql.auto.conf", "ssl = on\nssl_ca_file = 'server.crt'");
        self.resume();
    }

    /// Starts PgBouncer in transaction mode, with default settings otherwise.
    pub(crate) fn pooler(&self) -> Pooler {
        let path = env::var_os("PATH").unwrap_or_default();
        let folders = env::split_paths(&path).chain(["/usr/sbin".into()]);
        let program = folders.map(|folder| folder.join("pgbouncer")).find(|program| program.exists());
        let program = program.expect("this test needs PgBouncer: apt-get install pgbouncer");
        let port = free_ports(1);
        self.write("users.txt", &format!("\"rumour\" \"{PASSWORD}\"\n"));
        let settings = format!(
            "[databases]\n* = host=127.0.0.1 port={}\n[pgbouncer]\npool_mode = transaction\n\
             listen_addr = 127.0.0.1\nlisten_port = {port}\nunix_socket_dir =\nauth_file = users.txt\n",
            self.port
        );
        self.write("pgbouncer.ini", &settings);
        let process = Process::spawn(self.command(program).arg("pgbouncer.ini").stderr(Stdio::null()));
        eventually("PgBouncer listens", || TcpStream::connect(local(port)).is_ok());
        Pooler { _process: process, port }
    }

    /// Stops the server and closes its connections. The data is kept.
    pub(crate) fn stop(&self) {
        run(self.command("pg_ctl").args(["stop", "-m", "fast"])).expect("PostgreSQL stops");
    }

    /// Restarts the server on the same port.
    pub(crate) fn resume(&self) {
        if let Err(error) = self.launch() {
            panic!("{error}\n{}", fs::read_to_string(self.folder.join("log")).unwrap_or_default());
        }
    }

    fn make_database(&self) {
        self.write("password", PASSWORD);
        // Use MD5, because SCRAM is slow by design and would exceed short timeouts in a debug build.
        let options = "-U rumour --pwfile=password -A md5 -E UTF8 --no-locale --no-sync";
        run(self.command("initdb").args(options.split(' '))).expect("initdb works");
    }

    /// Writes a file that only the server's user can read.
    fn write(&self, name: &str, text: &str) {
        let file = self.folder.join(name);
        fs::write(&file, text).expect("the folder is ours");
        fs::set_permissions(&file, fs::Permissions::from_mode(0o600)).expect("the file is ours");
        if let Some((user, group)) = self.owner {
            for path in [&self.folder, &file] {
                chown(path, Some(user), Some(group)).expect("root may give files away");
            }
        }
    }

    fn launch(&self) -> Result<String, String> {
        let options = format!("-h 127.0.0.1 -p {} -k '' -c fsync=off -c shared_buffers=16MB", self.port);
        run(self.command("pg_ctl").args(["start", "-l", "log", "-o", &options]))
    }

    fn command(&self, program: impl AsRef<Path>) -> Command {
        let mut command = Command::new(self.programs.join(program));
        // The developer's own PG* variables must not redirect the command to another server.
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

/// A PgBouncer process, which is killed on drop.
pub(crate) struct Pooler {
    _process: Process,
    port: u16,
}

impl Pooler {
    pub(crate) fn url(&self) -> String {
        url_at(self.port)
    }
}

fn url_at(port: u16) -> String {
    format!("postgres://rumour:{PASSWORD}@127.0.0.1:{port}/postgres")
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

fn run(command: &mut Command) -> Result<String, String> {
    let output = command.output().map_err(|error| format!("{}: {error}", command.get_program().display()))?;
    let text = |bytes| String::from_utf8_lossy(bytes).trim_end_matches('\n').to_owned();
    if output.status.success() { Ok(text(&output.stdout)) } else { Err(text(&output.stderr)) }
}
