use std::collections::BTreeMap;
use std::net::TcpListener;

use rumour_transport::ClusterKey;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::*;

/// A folder with a cluster key.
struct Folder(tempfile::TempDir);

impl Folder {
    fn new() -> Self {
        let folder = Self(tempfile::tempdir().unwrap());
        folder.write("key", &ClusterKey::generate().unwrap().to_string());
        folder
    }

    fn write(&self, name: &str, text: &str) -> String {
        let path = self.0.path().join(name);
        std::fs::write(&path, text).unwrap();
        path.display().to_string()
    }

    fn read(&self, host: &str, variables: &[(&str, &str)]) -> Result<Settings, NodeError> {
        let key = self.0.path().join("key").display().to_string();
        let mut all = BTreeMap::from([("RUMOUR_KEY_FILE", &key[..]), ("RUMOUR_LISTEN", "127.0.0.1:0")]);
        all.extend(variables.iter().copied());
        Ok(Settings::read(|name| all.get(name.to_str()?).map(Into::into), host.as_ref())?)
    }
}

#[tokio::test]
async fn replicas_are_named_after_their_hosts_load_and_open_no_other_port() {
    let folder = Folder::new();
    let first = folder.read("Shop_1", &[("RUMOUR_REDIS", "")]).unwrap().start().await.unwrap();
    let seeds = format!("localhost:{0},127.0.0.1:{0}", first.addr().port());
    let second = folder.read("shop-2", &[("RUMOUR_SEEDS", &seeds)]).unwrap().start().await.unwrap();
    let names = Vec::from_iter(second.members().into_iter().map(|member| member.node.to_string()));
    assert_eq!(names, ["shop-1", "shop-2"]);
    let loaded = second.cache().get_with("key", async || Ok::<_, String>("value")).await;
    assert_eq!((loaded, first.status().doors.len()), (Ok(Some("value".into())), 0));
}

#[tokio::test]
async fn variables_override_the_file_and_ports_close_with_the_node() {
    let folder = Folder::new();
    let file = "name = 'file'\nzone = 'a'\n[[namespaces]]\nname = 'default'\nprefix = ''\nttl = '1h'\n";
    let file = folder.write("rumour.toml", file);
    let variables =
        [("RUMOUR_CONFIG", &file[..]), ("RUMOUR_NAME", "variable"), ("RUMOUR_REDIS", "127.0.0.1:0")];
    let node = folder.read("host", &variables).unwrap().start().await.unwrap();
    assert_eq!(node.status().node.as_str(), "variable");
    node.cache().get_with("key", async || Ok::<_, String>("value")).await.unwrap();

    let mut client = TcpStream::connect(node.status().doors["redis"].addr.clone()).await.unwrap();
    client.write_all(b"TTL key\r\n").await.unwrap();
    let mut reply = [0; 7];
    client.read_exact(&mut reply).await.unwrap();
    assert!(reply.starts_with(b":3"), "{reply:?}");
    drop(node);
    client.read_to_end(&mut Vec::new()).await.unwrap();
}

#[tokio::test]
async fn errors_name_the_variable() {
    let folder = Folder::new();
    for (variable, value, expected) in [
        ("RUMOUR_MAX_MEMORY", "much", "RUMOUR_MAX_MEMORY is invalid: expected a number of bytes"),
        ("RUMOUR_KEY_FILE", "", "to every node with RUMOUR_KEY_FILE"),
        ("RUMOUR_REDIS", "0", "RUMOUR_REDIS \"0\": expected a port"),
        ("RUMOUR_REDIS_RATE", "0", "RUMOUR_REDIS_RATE is invalid: expected a whole number of at least 1"),
        ("RUMOUR_KEY_FILE", "cluster.key\n", "the path begins or ends with whitespace"),
        ("RUMOUR_CERT_FILE", "a.pem", "all of RUMOUR_CERT_FILE, RUMOUR_CERT_KEY_FILE and"),
    ] {
        let error = folder.read("host", &[(variable, value)]).unwrap_err().to_string();
        assert!(error.contains(expected), "{error}");
    }
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    let settings =
        folder.read("host", &[("RUMOUR_ADMIN", &taken.local_addr().unwrap().to_string())]).unwrap();
    assert!(
        matches!(settings.start().await, Err(NodeError::Config(text)) if text.contains("RUMOUR_ADMIN: cannot bind"))
    );
}

#[test]
fn every_host_name_gives_a_distinct_valid_node_name() {
    let long = "a".repeat(70);
    let hosts = ["web-1.Example.com.", "123456789012", "10.0.0.1", "", "-é-", &long, &format!("{long}b")];
    let names = std::collections::BTreeSet::from(hosts.map(name_of_host));
    assert!(names.iter().all(|name| name.parse::<NodeId>().is_ok()), "{names:?}");
    assert!(names.len() == hosts.len() && names.contains("web-1.example.com"), "{names:?}");
}

#[test]
fn sentinel_port_of_the_preset_follows_the_redis_port() {
    let folder = Folder::new();
    let sentinel = |redis, sentinel| {
        let variables =
            [("RUMOUR_PRESET", "one-redis"), ("RUMOUR_REDIS", redis), ("RUMOUR_SENTINEL", sentinel)];
        let redis = folder.read("host", &variables).map_err(|error| error.to_string())?.ports.redis;
        Ok::<_, String>(redis.and_then(|redis| redis.sentinel).map(|(addr, _)| addr.to_string()))
    };
    for (redis, given, expected) in [
        ("0.0.0.0:6379", "", Some("0.0.0.0:26379")),
        ("6380", "", Some("127.0.0.1:26380")),
        ("6380", "5000", Some("127.0.0.1:5000")),
        ("[::1]:6380", "", Some("[::1]:26380")),
        ("127.0.0.1:0", "", Some("127.0.0.1:0")),
        ("127.0.0.1:50000", "127.0.0.1:5000", Some("127.0.0.1:5000")),
        ("127.0.0.1:6379", "off", None),
        ("", "", None),
    ] {
        assert_eq!(sentinel(redis, given), Ok(expected.map(str::to_owned)), "{redis}");
    }
    assert!(sentinel("127.0.0.1:50000", "").is_err_and(|error| error.contains("RUMOUR_SENTINEL")));
}

#[test]
fn sentinel_password_settings_need_the_port_and_exclude_each_other() {
    let folder = Folder::new();
    let path = folder.write("password", "secret");
    let file = ("RUMOUR_SENTINEL_PASSWORD_FILE", path.as_str());
    let open = ("RUMOUR_SENTINEL_NO_PASSWORD", "true");
    let redis = ("RUMOUR_REDIS", "127.0.0.1:0");
    let port = ("RUMOUR_SENTINEL", "127.0.0.1:0");
    let error =
        |variables: &[(&str, &str)]| folder.read("host", variables).err().map(|error| error.to_string());
    for setting in [file, open] {
        assert!(error(&[redis, setting]).unwrap().contains("need the Sentinel port"));
        assert_eq!(error(&[redis, port, setting]), None);
    }
    assert!(error(&[redis, port, file, open]).unwrap().contains("either"));
}
