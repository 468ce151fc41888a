//! Tests with the users files and configuration files of Redis and Valkey.

use super::USAGE;
use crate::support::{Reply, Spec, TempDir, assert_contains, keygen, one_line, run_line};

const CHECK: &str = "config check --name a --key-file cluster.key";
const REDIS_CONF: &str = r#"# The shop's cache, where a = b.
bind 127.0.0.1 192.0.2.7 -::1
port 6380
daemonize yes
requirepass "sesame="
user app on >sesame ~* +@all
maxmemory 1gb
MAXMEMORY 2GB
maxmemory-policy volatile-random
notify-keyspace-events "Ex"
loglevel warning
save ""
appendonly no
"#;

fn assert_users_apply(saved: &str) {
    let dir = TempDir::new();
    dir.write("users.acl", saved);
    let node = Spec::keyed(&dir, "a").with("--redis-users-file", "users.acl").serve();
    let mut client = node.client();
    assert_eq!(client.say_all(&["AUTH app sesame", "SET app:1 v"]), [Reply::ok(), Reply::ok()]);
    assert_eq!(client.say("GET shared:1"), Reply::Nil);
    assert!(client.say("SET shared:1 v").is_error("NOPERM"));
    assert!(client.say("FLUSHALL").is_error("NOPERM"));
    for user in ["commands", "subcommands", "categories"] {
        assert_eq!(client.say(&format!("AUTH {user} sesame")), Reply::ok());
        assert!(client.say("CLIENT ID").is_error("NOPERM"), "{user}");
    }
}

#[test]
fn users_that_redis_8_saved_apply() {
    assert_users_apply(include_str!("../../files/users/redis-8.8.0.acl"));
}

#[test]
fn users_that_valkey_9_saved_apply() {
    assert_users_apply(include_str!("../../files/users/valkey-9.1.0.acl"));
}

#[test]
fn restriction_to_some_databases_is_refused() {
    let dir = TempDir::new();
    keygen(&dir, "cluster.key");
    let check = |rule: &str| {
        dir.write("users.acl", &format!("user a on {rule} +@all"));
        run_line(&dir, &format!("{CHECK} --redis-users-file users.acl"))
    };
    for rule in ["db=0,1", "resetdbs", "(~* DB=2 +get)"] {
        assert_contains(&one_line(&check(rule), USAGE), &["line 1", "word 4", "some databases"]);
    }
    assert!(check("db=0,1,2,3,4,5,6,7,8,9,10,11,12,13,14,15,99").status.success());
}

#[test]
fn redis_conf_is_answered_with_settings_that_work() {
    let dir = TempDir::new();
    keygen(&dir, "cluster.key");
    let error = |text: &str| {
        dir.write("cache.conf", text);
        one_line(&run_line(&dir, "config check --config cache.conf"), USAGE)
    };
    let line = error(REDIS_CONF);
    assert_contains(&line, &["redis.conf", "`redis_password_file`", "`redis_users_file`", "`eviction`"]);
    assert!(!line.contains("sesame") && !line.contains("snapshots"), "{line}");
    assert_eq!(error(&REDIS_CONF.replace('\n', "\r\n").replace(' ', "\t")), line);

    let settings = Vec::from_iter(line.split('`').filter(|part| part.contains(" = ")));
    let expected = [
        r#"preset = "one-redis""#,
        r#"redis = "192.0.2.7:6380""#,
        r#"max_memory = "2gib""#,
        r#"notify_keyspace_events = "Ex""#,
        r#"log = "warn""#,
    ];
    assert_eq!(settings, expected);
    dir.write("rumour.toml", &settings.join("\n"));
    assert!(run_line(&dir, CHECK).status.success());

    let sentinel = error("port 26379\nsentinel monitor shop 127.0.0.1 6379 2");
    assert_contains(&sentinel, &[r#"`sentinel = "127.0.0.1:26379"`"#, "`sentinel_master`"]);
    assert_contains(&error("name = 'a'\nsentinel 'off'"), &["line 2", "expected `=`"]);
    assert_contains(&error("requirepass = 'x'"), &["did you mean `redis_password_file`"]);
}
