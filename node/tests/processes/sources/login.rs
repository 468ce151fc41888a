//! Tests that parameters missing from a PostgreSQL URL come from libpq's variables and its password file.

use std::fs::{Permissions, set_permissions};
use std::os::unix::fs::PermissionsExt;

use super::*;
use crate::shared::postgres::PASSWORD;
use crate::support::Names;

#[test]
#[ignore = "needs PostgreSQL"]
fn the_password_may_come_from_a_variable_or_a_file() {
    let (dir, database) = users("");
    change_settings(&dir, &format!("rumour:{PASSWORD}@"), "");
    database.sql(r"CREATE USER app SUPERUSER PASSWORD 'a:b\c'");
    let file = dir.write(".pgpass", "# comment\n*:*:*:other:wrong\n127.0.0.1:*:postgres:app:a\\:b\\\\c\n");
    set_permissions(file, Permissions::from_mode(0o600)).unwrap();
    let spec = alone(&dir);
    for variables in [[("PGUSER", "rumour"), ("PGPASSWORD", PASSWORD)], [("PGUSER", "app"), ("HOME", ".")]] {
        let node = spec.serve_as(|command| _ = command.envs(variables));
        assert_eq!(node.say("GET user:1"), Reply::bulk("ada"));
    }
}

#[test]
#[ignore = "needs PostgreSQL"]
fn slow_answer_of_a_name_server_is_used() {
    let (dir, _database) = users("");
    change_settings(&dir, "127.0.0.1", "database.test");
    let node = Names::slow(&dir).start(&alone(&dir));
    node.wait_member(PATIENCE);
    wait_value("the row is read", || node.say("GET user:1"), |reply| *reply == Reply::bulk("ada"));
}
