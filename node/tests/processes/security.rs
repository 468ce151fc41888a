//! Tests of TLS, users, tokens and limits on the client ports, and of rotating the cluster key at runtime.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::process::{Command, Output};
use std::time::Duration;

use crate::authority::Authority;
use crate::shared::http::request;
use crate::support::{
    Client, Node, PATIENCE, Reply, Spec, TempDir, assert_contains, cluster, eventually, finish, local,
    one_line, run_line, wait_value,
};

const USERS: &str = "# The application.\r\nuser app on >sesame ~app:* +@all -@admin -flushall\r\nuser operator on >master ~* &* +@all\r\n";
const DENIED_KEY: &str = "No permissions to access a key";

fn program(dir: &TempDir, name: &str, args: &str) -> String {
    let mut command = Command::new(name);
    command.args(args.split(' ')).current_dir(dir.path());
    let Output { stdout, stderr, .. } = finish(command, name);
    String::from_utf8_lossy(&[stdout, stderr].concat()).into_owned()
}

/// Returns the authority `ours` and the spec of a node whose Redis port uses its certificate for `localhost`.
fn encrypted(dir: &TempDir) -> (Authority, Spec) {
    let ours = Authority::new(dir, "ours");
    ours.issue(dir, "localhost");
    dir.write("users.acl", USERS);
    let spec = Spec::keyed(dir, "a")
        .with("--redis-cert-file", "localhost.ours.pem")
        .with("--redis-cert-key-file", "localhost.ours.key")
        .with("--redis-users-file", "users.acl");
    (ours, spec)
}

#[test]
#[ignore = "needs redis-cli and redis-py"]
fn tls_clients_authenticate_and_get_redis_acl_errors() {
    let dir = TempDir::new();
    let node = encrypted(&dir).1.serve();
    let port = node.spec.redis();
    let cli = |words: &str| {
        program(&dir, "redis-cli", &format!("-p {port} --tls --cacert ours.pem --no-auth-warning {words}"))
    };
    assert_eq!(cli("--user app --pass sesame SET app:1 v"), "OK\n");
    assert!(
        cli("--user app --pass sesame FLUSHALL")
            .starts_with("NOPERM User app has no permissions to run the 'flushall' command")
    );
    assert!(cli("GET app:1").starts_with("NOAUTH"));

    dir.write("client.py", &format!(
        "import redis\nr = redis.Redis('localhost', {port}, username='app', password='sesame', ssl=True, ssl_ca_certs='ours.pem')\n\
         print(r.get('app:1'))\ntry: r.get('other')\nexcept redis.exceptions.NoPermissionError as error: print(error)\n\
         r.connection_pool.get_connection()._sock.unwrap()\n"
    ));
    assert_eq!(program(&dir, "python3", "client.py"), format!("b'v'\n{DENIED_KEY}\n"));

    let root_cert = std::fs::read(dir.path().join("ours.pem")).ok();
    let url = format!("rediss://app:sesame@localhost:{port}");
    let client =
        redis_rs::Client::build_with_tls(url, redis_rs::TlsCertificates { client_tls: None, root_cert });
    let mut client = client.unwrap().get_connection().unwrap();
    // Send more data than the socket buffers hold, in both directions.
    let (long, mut pipeline) = (vec![7_u8; 3_000_000], redis_rs::pipe());
    (0..20).for_each(|_| _ = pipeline.set("app:long", &long).ignore().get("app:long"));
    assert!(pipeline.query::<Vec<Vec<u8>>>(&mut client).unwrap() == vec![long; 20]);
    let denied = redis_rs::cmd("GET").arg("other").exec(&mut client).unwrap_err();
    assert_eq!((denied.code(), denied.detail()), (Some("NOPERM"), Some(DENIED_KEY)));
    assert_eq!(node.refused("redis_denied"), 3);

    dir.write("password", "sesame\n");
    let bench = format!(
        "bench --redis localhost:{port} --redis-ca-file ours.pem --redis-user app --redis-password-file password --keys 10 --time 100ms"
    );
    let bench = |prefix: &str| run_line(&dir, &format!("{bench} --prefix {prefix}"));
    assert!(bench("app:").status.success());
    assert!(one_line(&bench("other:"), 1).contains(DENIED_KEY));
    assert!(!node.log().contains("sesame") && !node.status().to_string().contains("sesame"));
}

#[test]
#[ignore = "needs redis-cli"]
fn bad_client_certificates_are_refused_and_sighup_reloads_tls() {
    let dir = TempDir::new();
    let (ours, spec) = encrypted(&dir);
    ours.issue(&dir, "good");
    ours.issue_until(&dir, "old", 2020);
    Authority::new(&dir, "theirs").issue(&dir, "good");
    let node = spec.with("--redis-ca-file", "ours.pem").serve();
    let ping = |shown: &str| {
        let words = format!(
            "-p {} --tls --cacert ours.pem --no-auth-warning --user app --pass sesame {shown}PING",
            node.spec.redis()
        );
        program(&dir, "redis-cli", &words)
    };
    // A stalled handshake must not block other clients.
    let mut silent = TcpStream::connect(node.addr()).unwrap();
    silent.write_all(b"\x16\x03\x01").unwrap();
    for shown in
        ["", "--cert old.ours.pem --key old.ours.key ", "--cert good.theirs.pem --key good.theirs.key "]
    {
        assert!(!ping(shown).contains("PONG"), "{shown}");
    }
    assert_eq!(ping("--cert good.ours.pem --key good.ours.key "), "PONG\n");
    assert!(node.refused("redis_handshakes") >= 3);

    ours.issue_until(&dir, "localhost", 2021);
    node.signal("HUP");
    let expired = "the certificate of the redis port has expired";
    wait_value("it warns", || node.status()["warnings"].to_string(), |warnings| warnings.contains(expired));
    assert!(ping("--cert good.ours.pem --key good.ours.key ").contains("certificate verify failed"));
}

#[test]
fn users_file_reload_disconnects_only_affected_clients() {
    let dir = TempDir::new();
    let file = dir.write("users.acl", USERS);
    let spec = Spec::keyed(&dir, "a").with("--redis-users-file", "users.acl");
    assert!(spec.clone().with("--redis-password-file", "users.acl").fails(2).contains("either"));
    let node = spec.serve();
    let log_in = |who: &str| node.client_with(&format!("AUTH {who}"));
    let (mut app, mut operator) = (log_in("app sesame"), log_in("operator master"));
    assert!(node.say("AUTH default any").error().starts_with("WRONGPASS"));

    dir.write("users.acl", &USERS.replace(">sesame", "sesame"));
    let refusal = operator.say("ACL LOAD").error();
    assert!(refusal.contains("line 2") && !refusal.contains("sesame"), "{refusal}");
    dir.write("users.acl", &USERS.replace(">sesame", ">sesame >second"));
    assert_eq!(operator.say("ACL LOAD"), Reply::ok());
    assert_eq!((app.say("GET app:1"), log_in("app second").say("GET app:1")), (Reply::Nil, Reply::Nil));

    // The node reloads the file automatically.
    dir.write("users.acl", &USERS.replace(">sesame", ">second"));
    assert!(app.is_closed());
    assert_eq!(operator.say("ACL SETUSER reader on >third %R~* +get (~x +set)"), Reply::ok());
    let users = operator.say("ACL LIST");
    assert_eq!((operator.say("ACL SAVE"), operator.say("ACL LOAD")), (Reply::ok(), Reply::ok()));
    assert_eq!(operator.say("ACL LIST"), users);
    assert!(!std::fs::read_to_string(file).unwrap().contains("third"));

    // The node's own `ACL SAVE` does not count as a change of the file.
    assert_eq!(operator.say("ACL DELUSER reader"), Reply::Number(1));
    node.signal("HUP");
    node.wait_log("settings were reloaded");
    std::thread::sleep(Duration::from_millis(200));
    assert!(node.say("AUTH reader third").error().starts_with("WRONGPASS"));
    for wrong in ["ACL SETUSER app -rumor.invalidate", "CONFIG SET maxclients 100000000000"] {
        operator.say(wrong).error();
    }
}

#[test]
fn admin_port_checks_tokens_origins_and_hosts() {
    let dir = TempDir::new();
    dir.write("change", "#former\r\n\"changing\"\r\n");
    dir.write("read", "reading\nlater\n");
    let metrics = crate::support::free_ports(1);
    let node = Spec::keyed(&dir, "a")
        .with("--admin-token-file", "change")
        .with("--admin-read-token-file", "read")
        .with("--admin-hosts", "https://cache.example/")
        .with("--metrics", &local(metrics).to_string())
        .start();
    let code = |line: &str, headers: &str| request(node.spec.admin(), line, headers).map(|(code, _)| code);
    eventually("it is ready", || code("GET /readyz?caught-up", "Host: localhost") == Ok(200));
    let maintain = "PUT /api/v1/maintenance?seconds=0";
    for (line, host, token, origin, expected) in [
        ("GET /", "10.0.0.1", "", "", 200),
        ("GET /metrics", "localhost", "", "", 401),
        ("GET /api/v1/status", "localhost", "#former", "", 401),
        ("GET /api/v1/overview", "Cache.Example:1", "later", "", 200),
        ("GET /api/v1/conflicts", "localhost", "reading", "", 403),
        (maintain, "localhost", "reading", "", 403),
        (maintain, "localhost", "changing", "", 200),
        (maintain, "localhost", "changing", "\r\nOrigin: https://other.example", 403),
        ("GET /api/v1/overview", "localhost", "changing", "\r\nOrigin: null", 403),
        ("GET /api/v1/status", "other.example", "changing", "", 403),
    ] {
        let headers = format!("Host: {host}\r\nAuthorization: Bearer {token}{origin}");
        assert_eq!(code(line, &headers), Ok(expected), "{line} {headers}");
    }
    let (_, text) = request(metrics, "GET /metrics", "Host: any.example").unwrap();
    for (reason, count) in [("tokens", 4), ("origins", 2), ("hosts", 1)] {
        assert_contains(&text, &[&format!("rumour_refused_total{{reason=\"admin_{reason}\"}} {count}\n")]);
    }
    assert_eq!(request(metrics, "GET /api/v1/status", "Host: localhost").unwrap().0, 404);
    assert!(one_line(&node.run(&["status"]), 1).contains("--token-file"));
    assert!(node.run(&["status", "--token-file", "read"]).status.success());

    let (mut events, mut buffer) = (TcpStream::connect(local(node.spec.admin())).unwrap(), [0; 4096]);
    events.set_read_timeout(Some(Duration::from_millis(100))).unwrap();
    let headers = "Host: localhost\r\nAuthorization: Bearer later\r\nConnection: close";
    events.write_all(format!("GET /api/v1/events HTTP/1.1\r\n{headers}\r\n\r\n").as_bytes()).unwrap();
    eventually("the stream is open", || {
        events.read(&mut buffer).is_ok_and(|len| buffer[..len].starts_with(b"HTTP/1.1 200"))
    });
    dir.write("read", "reading\n");
    node.signal("HUP");
    eventually("the stream ends with its token", || events.read(&mut buffer).is_ok_and(|len| len == 0));
}

#[test]
fn admin_port_supports_https_with_client_certificates() {
    let dir = TempDir::new();
    let (_, spec) = encrypted(&dir);
    let spec = spec
        .with("--admin-cert-file", "localhost.ours.pem")
        .with("--admin-cert-key-file", "localhost.ours.key");
    let node = spec.with("--admin-ca-file", "ours.pem").start();
    let health = |more: &str| {
        let words = format!(
            "health --ready --admin https://localhost:{} --admin-ca-file ours.pem{more}",
            node.spec.admin()
        );
        run_line(&dir, &words)
    };
    let shown = " --client-cert-file localhost.ours.pem --client-key-file localhost.ours.key";
    wait_value("it is ready", || health(shown), |output| output.status.success());
    one_line(&health(""), 1);
}

fn connect_from(last: u8, node: &Node) -> TcpStream {
    let socket = socket2::Socket::new(socket2::Domain::IPV4, socket2::Type::STREAM, None).expect("a socket");
    socket.bind(&SocketAddr::from(([127, 0, 0, last], 0)).into()).expect("loopback has that address");
    socket.connect(&node.addr().into()).expect("the door is open");
    socket.into()
}

#[test]
fn ten_thousand_connections_of_one_address_leave_room_for_others() {
    let node = Spec::keyed(&TempDir::new(), "a").with("--redis-max-clients", "200").serve();
    let held: Vec<TcpStream> = (0..180).map(|_| connect_from(2, &node)).collect();
    for _ in held.len()..10_000 {
        let mut said = String::new();
        connect_from(2, &node).read_to_string(&mut said).unwrap();
        assert_eq!(said, "-ERR max number of clients reached\r\n");
    }
    assert_eq!(node.say("SET k v"), Reply::ok());
    assert_eq!(node.refused("redis_rejected_connections"), 9_820);
}

#[test]
fn rate_limit_delays_only_the_offending_address() {
    let node = Spec::keyed(&TempDir::new(), "a").with("--redis-rate-per-address", "1").serve();
    let mut greedy = Client::over(connect_from(2, &node));
    greedy.send(&b"INCR n\r\n".repeat(400));
    assert_eq!(greedy.reply(), Reply::Number(1));
    greedy.send(b"SET late 1\r\n");
    node.wait_refused("redis_slowed", 1);
    assert_eq!(node.say("GET late"), Reply::Nil);
}

#[test]
fn unauthenticated_client_does_not_consume_the_global_rate() {
    let dir = TempDir::new();
    dir.write("password", "sesame");
    let spec = Spec::keyed(&dir, "a").with("--redis-password-file", "password");
    let node = spec.with("--redis-rate", "5").serve();
    let (mut stranger, mut known) = (node.client(), node.client());
    stranger.send(&b"PING\r\n".repeat(600));
    stranger.reply().error();
    assert_eq!((known.say("AUTH sesame"), known.say("GET k")), (Reply::ok(), Reply::Nil));
}

#[test]
fn killing_a_stalled_client_drops_its_pending_requests() {
    let node = Spec::keyed(&TempDir::new(), "a").serve();
    let (mut stuck, mut operator) = (node.client(), node.client());
    let Reply::Number(id) = stuck.say("CLIENT ID") else { panic!("no ID") };
    assert_eq!(stuck.call(&[b"SET", b"long", &vec![0; 4_000_000]]), Reply::ok());
    stuck.send(format!("{}SET late 1\r\n", "GET long\r\n".repeat(20)).as_bytes());
    let mut clients = || String::from_utf8(operator.say("CLIENT LIST").bytes()).unwrap();
    eventually("it is stuck", || clients().contains("cmd=get"));
    assert_eq!(node.say(&format!("CLIENT KILL ID {id}")), Reply::Number(1));
    eventually("it is gone", || !clients().contains("cmd=get"));
    assert_eq!(operator.say("GET late"), Reply::Nil);
}

#[test]
fn the_cluster_key_is_changed_while_the_cluster_runs() {
    let dir = TempDir::new();
    let nodes = cluster(&dir, 3);
    assert_eq!(nodes[0].say("SET k v"), Reply::ok());
    let old = std::fs::read_to_string(dir.path().join("cluster.key")).unwrap();
    let new = String::from_utf8(run_line(&dir, "keygen --after cluster.key").stdout).unwrap();
    for (step, keys) in [format!("{old}{new}"), format!("{new}{old}"), new].iter().enumerate() {
        dir.write("cluster.key", keys);
        for node in &nodes {
            node.signal("HUP");
            eventually("it has the keys", || node.log().matches("reloaded the cluster key").count() > step);
        }
    }
    let newcomer = Spec::new(&dir, "d", &dir.path().join("cluster.key")).seed(nodes[0].spec.peer()).serve();
    newcomer.wait_members(&["a healthy", "b healthy", "c healthy", "d healthy"], PATIENCE);
    newcomer.client().wait_reply("GET k", &Reply::bulk("v"));
    let stranger = Spec::new(&dir, "e", &dir.write("old.key", &old)).seed(nodes[0].spec.peer()).start();
    stranger.wait_status(PATIENCE, |status| status["seeds"][0]["failures"].as_u64() > Some(0));
}

/// Cluster clients send `ACL SAVE` to all nodes at once.
#[test]
fn nodes_save_a_shared_users_file_at_the_same_time() {
    const SAVES: usize = 30;
    let dir = TempDir::new();
    dir.write("users.acl", USERS);
    let nodes =
        ["a", "b"].map(|name| Spec::keyed(&dir, name).with("--redis-users-file", "users.acl").serve());
    let mut clients = nodes.each_ref().map(|node| node.client_with("AUTH operator master"));
    for client in &mut clients {
        client.send(&b"ACL SAVE\r\n".repeat(SAVES));
    }
    for client in &mut clients {
        (0..SAVES).for_each(|_| assert_eq!(client.reply(), Reply::ok()));
    }
}
