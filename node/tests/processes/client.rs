//! `rumour cli`.

use std::ffi::OsStr;
use std::fs::File;
use std::io::{BufRead, BufReader, Write};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::PermissionsExt;
use std::process::{Command, Output, Stdio};

use crate::authority::Authority;
use crate::support::{
    Node, PATIENCE, Process, Reply, Spec, TempDir, finish, one_line, rumour, run_line, wait_for,
};

fn command(node: &Node, words: &str) -> Command {
    let mut command =
        rumour(node.spec.dir.path(), &["cli", "--redis", &format!("localhost:{}", node.spec.redis())]);
    command.args(words.split_whitespace());
    command
}

fn cli(node: &Node, words: &str, input: &[u8]) -> Output {
    let path = node.spec.dir.path().join("input");
    std::fs::write(&path, input).expect("the directory takes files");
    let mut command = command(node, words);
    command.stdin(File::open(path).expect("it was written"));
    finish(command, words)
}

#[track_caller]
fn assert_prints(output: &Output, code: i32, expected: &str) {
    let printed = String::from_utf8_lossy(&output.stdout);
    assert_eq!((output.status.code(), &*printed), (Some(code), expected), "{output:?}");
}

#[test]
fn arguments_are_sent_unchanged_and_error_replies_exit_with_1() {
    let dir = TempDir::new();
    let mut node = Spec::keyed(&dir, "a").serve();
    let cli = |words| cli(&node, words, b"from\n\0input");
    assert_prints(&cli("ZADD z -1 --json -inf -- 2 -h"), 0, "3\n");
    assert_prints(&cli("ZRANGE z 0 -1"), 0, "--\n--json\n-h\n");
    let by_port = run_line(&node.spec.dir, &format!("cli -p {} GET missing", node.spec.redis()));
    assert_prints(&by_port, 0, "\n");
    assert_prints(&cli("-n 2 -x SET k"), 0, "OK\n");
    assert_prints(&cli("--database 2 GET k"), 0, "from\n\0input\n");

    let mut binary = command(&node, "SET k");
    binary.arg(OsStr::from_bytes(b"\xff\x1b[2J\xc3\xa9"));
    assert_prints(&finish(binary, "SET"), 0, "OK\n");
    assert_eq!(cli("GET k").stdout, b"\xff\x1b[2J\xc3\xa9\n");
    assert_prints(&cli("--no-raw MGET k missing"), 0, "1) \"\\xff\\x1b[2Jé\"\n2) (nil)\n");
    assert_prints(&cli("--json MGET k missing"), 0, "[{\"hex\":\"ff1b5b324ac3a9\"},null]\n");
    assert!(cli("--no-raw INFO server").stdout.starts_with(b"# Server\nredis_version:"));

    assert!(one_line(&cli("GET z"), 1).contains("WRONGTYPE"));
    assert_prints(&cli("GET z"), 1, "");
    assert_prints(&cli("--json SET k v NOW"), 1, "{\"error\":\"ERR syntax error\"}\n");
    assert!(one_line(&cli("-n 99 SET k v"), 1).contains("out of range"));
    assert!(one_line(&cli("--jsno GET k"), 2).contains("--json"));
    assert!(one_line(&cli("--timeout 50ms WAIT 1 0"), 1).contains("does not answer"));
    assert_prints(&cli("SHUTDOWN"), 0, "");
    assert!(one_line(&cli("PING"), 1).contains(&node.spec.redis().to_string()));
    node.wait_end(PATIENCE);
}

#[test]
fn standard_input_is_read_as_one_command_per_line() {
    let node = Spec::keyed(&TempDir::new(), "a").serve();
    let json = |input: &[u8]| cli(&node, "--json", input);
    let windows = b"\xef\xbb\xbfSET k \"a b\\n\"\r\n\r\n  \r\nGET k\r\nSELECT 1\r\nGET k";
    assert_prints(&json(windows), 0, "\"OK\"\n\"a b\\n\"\n\"OK\"\nnull\n");
    assert_prints(&json(b"PING\nquit\nPING\n"), 0, "\"PONG\"\n");
    assert!(one_line(&json(b"\xff\xfeP\0"), 1).contains("UTF-16"));

    let unclosed = json(b"PING\nGET \"k\nPING\n");
    assert!(one_line(&unclosed, 1).contains("line 2"));
    assert_prints(&unclosed, 1, "\"PONG\"\n\"PONG\"\n");
    assert_prints(&json(b"MULTI\nSET half 1\nSET b \"\nEXEC\n"), 1, "\"OK\"\n\"QUEUED\"\n");
    assert_eq!(node.say("GET half"), Reply::Nil);

    let in_exec = cli(&node, "", b"MULTI\nINCR k\nEXEC\nPING\n");
    assert_prints(&in_exec, 1, "OK\nQUEUED\nERR value is not an integer or out of range\nPONG\n");
    assert!(one_line(&in_exec, 1).contains("line 3"));

    // Push messages must not be mistaken for replies.
    let resp3 = json(b"HSET h f v\nHELLO 3\nUNSUBSCRIBE\nCLIENT TRACKING ON\nHGETALL h\nDEL h\nECHO last\n");
    let text = String::from_utf8_lossy(&resp3.stdout);
    let replies: Vec<&str> = text.lines().skip(2).filter(|line| !line.starts_with("{\"push\"")).collect();
    assert_eq!(replies, ["\"OK\"", "{\"f\":\"v\"}", "1", "\"last\""], "{resp3:?}");
}

#[test]
fn monitor_and_subscribe_print_until_the_pipe_or_the_connection_closes() {
    let mut node = Spec::keyed(&TempDir::new(), "a").serve();
    let start = |words| {
        let mut child = command(&node, words).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn();
        let lines = child.as_mut().ok().and_then(|child| child.stdout.take()).expect("it starts");
        (child.expect("it starts"), BufReader::new(lines).lines().map_while(Result::ok))
    };
    let (mut monitor, mut lines) = start("MONITOR");
    assert_eq!(lines.next().as_deref(), Some("OK"));
    let mut client = node.client();
    client.say("SET k v");
    assert!(lines.any(|line| line.ends_with(r#""SET" "k" "v""#)));
    drop(lines);
    wait_for("the monitor ends", PATIENCE, || {
        client.say("GET k");
        monitor.try_wait().expect("it can be asked").ok_or("it runs".to_owned())
    });
    let output = monitor.wait_with_output().expect("it has ended");
    assert_eq!((output.status.code(), &output.stderr[..]), (Some(0), &b""[..]));

    let (subscriber, mut lines) = start("--json SUBSCRIBE __redis__:invalidate");
    assert_eq!(lines.next().as_deref(), Some(r#"["subscribe","__redis__:invalidate",1]"#));
    node.kill();
    assert!(one_line(&subscriber.wait_with_output().expect("it ends"), 1).contains("lost the connection"));
}

#[test]
fn cli_supports_tls_client_certificates_and_users() {
    let dir = TempDir::new();
    let authority = Authority::new(&dir, "ours");
    authority.issue(&dir, "localhost");
    authority.issue(&dir, "app");
    dir.write("users.acl", "user app on >sesame ~* +@all\n");
    dir.write("password", "sesame\n");
    let node = Spec::keyed(&dir, "a")
        .with("--redis-cert-file", "localhost.ours.pem")
        .with("--redis-cert-key-file", "localhost.ours.key")
        .with("--redis-ca-file", "ours.pem")
        .with("--redis-users-file", "users.acl")
        .serve();
    let whoami = |flags: &[&str]| cli(&node, &format!("{} ACL WHOAMI", flags.join(" ")), b"");
    let tls = "--redis-ca-file ours.pem";
    let certificate = "--client-cert-file app.ours.pem --client-key-file app.ours.key";
    let user = "--redis-user app --redis-password-file password";
    assert_prints(&whoami(&[tls, certificate, user]), 0, "app\n");
    assert!(one_line(&whoami(&[tls, certificate]), 1).contains("--redis-password-file"));
    assert!(one_line(&whoami(&[tls, user]), 1).contains("--client-cert-file"));
    assert!(one_line(&whoami(&[user]), 1).contains("--redis-ca-file"));
}

/// The interactive prompt, running in a pseudo-terminal.
struct Terminal<'a> {
    dir: &'a TempDir,
    script: Process,
    /// How much of the screen has been matched.
    seen: usize,
}

impl<'a> Terminal<'a> {
    fn open(dir: &'a TempDir, port: u16) -> Self {
        let line = format!("exec '{}' cli --redis localhost:{port}", env!("CARGO_BIN_EXE_rumour"));
        let mut script = Command::new("script");
        script.args(["-qfec", &line, "/dev/null"]).env("HOME", dir.path()).env("TERM", "xterm");
        script.stdin(Stdio::piped()).stdout(File::create(dir.path().join("screen")).expect("a file"));
        let mut terminal = Self { dir, script: Process::spawn(&mut script), seen: 0 };
        terminal.press("", &["> "]);
        terminal
    }

    #[track_caller]
    fn press(&mut self, keys: &str, expected: &[&str]) {
        self.script.0.stdin.as_mut().expect("a pipe").write_all(keys.as_bytes()).expect("it reads");
        for text in expected {
            self.seen += wait_for(text, PATIENCE, || {
                let screen = std::fs::read_to_string(self.dir.path().join("screen")).expect("text");
                let new = &screen[self.seen..];
                new.find(text).map(|at| at + text.len()).ok_or(format!("{new:?}"))
            });
        }
    }
}

#[test]
#[ignore = "needs the script program of util-linux"]
fn prompt_completes_hides_passwords_and_restores_state_on_reconnect() {
    let dir = TempDir::new();
    dir.write("users.acl", "user default on nopass ~* +@all\nuser app on >sesame ~* +@all\n");
    let node = Spec::keyed(&dir, "a").with("--redis-users-file", "users.acl").serve();
    let disconnect = || {
        let mut operator = node.client();
        assert_eq!(operator.say("CLIENT KILL USER app"), Reply::Number(1));
        // The socket closes after that reply, and the prompt reconnects only if it is closed before a command.
        wait_for("only the operator is connected", PATIENCE, || match operator.say("INFO clients") {
            Reply::Bulk(info) if String::from_utf8_lossy(&info).contains("connected_clients:1\r") => Ok(()),
            other => Err(format!("{other:?}")),
        });
    };
    let mut terminal = Terminal::open(&dir, node.spec.redis());
    terminal.press("AUHT app sesame\r", &["(error)", "> "]);
    terminal.press("AUTH app sesame\rPING\r", &["OK", "PONG", "app@localhost", "> "]);
    terminal.press("sele\t3\r", &["OK", "[3]> "]);
    disconnect();
    terminal.press("CLIENT INF\t\r", &["db=3", "user=app", "[3]> "]);

    terminal.press("MULTI\r", &["(TX)> "]);
    disconnect();
    terminal.press("SET k v\r", &["transaction", "> "]);
    terminal.press("DISCARD\r", &["OK", "[3]> "]);
    terminal.press("MONITOR\r", &["Ctrl-C"]);
    terminal.press("\x03", &["[3]> "]);
    terminal.press("GET k\r", &["(nil)", "[3]> "]);

    let path = dir.path().join(".rumour_history");
    let history = std::fs::read_to_string(&path).expect("the history was saved");
    assert!(history.contains("select 3") && !history.contains("sesame"), "{history}");
    assert_eq!(path.metadata().expect("it exists").permissions().mode() & 0o777, 0o600);
}
