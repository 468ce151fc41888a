//! A start that fails for a reason other than the settings exits with code 1, so that service managers retry
//! it.

use super::*;

#[test]
fn a_missing_file_table_or_folder_is_no_usage_error() {
    let dir = TempDir::new();
    let (url, spec) = (sqlite_url(&dir), alone(&dir));
    configure(&dir, &url, &["users"], "");
    assert!(spec.fails(1).contains("path"));
    sqlite(&url, "CREATE TABLE other (key text)");
    assert!(spec.fails(1).contains("create it"));
    sqlite(&url, "CREATE TABLE users (key text, value text)");
    drop(spec.serve());

    change_settings(&dir, "table = 'users'", "");
    change_settings(&dir, &url, "cluster.key/folder");
    assert!(spec.fails(1).contains("folder"));
}

#[test]
#[ignore = "needs PostgreSQL"]
fn a_missing_role_or_database_is_no_usage_error() {
    let (dir, database) = (TempDir::new(), Postgres::start());
    let spec = alone(&dir);
    for parameter in ["user", "dbname"] {
        configure(&dir, &format!("{}?{parameter}=later", database.url()), &["users"], "");
        assert!(spec.fails(1).contains("later"));
    }
}

#[test]
fn the_unit_and_the_docker_recipe_restart_after_every_failure() {
    let read = |path| std::fs::read_to_string(format!("{}/../{path}", env!("CARGO_MANIFEST_DIR"))).unwrap();
    let unit = read("deploy/systemd/rumour.service");
    assert!(unit.contains("\nRestart=on-failure\n") && !unit.contains("\nRestartPreventExitStatus"));
    let page = read("docs/operate/deploying.md");
    assert!(page.contains("--restart unless-stopped") && page.contains("RUMOUR_STAY_AFTER_LEAVE=true"));
}

#[test]
fn a_node_that_has_left_stays_out_until_its_left_file_is_deleted() {
    let dir = TempDir::new();
    let spec = alone(&dir).with("--left-file", "left");
    let mut node = spec.serve();
    assert!(node.run(&["leave"]).status.success());
    assert_eq!(node.wait_end(PATIENCE).code(), Some(0));
    assert_eq!(spec.start().wait_end(PATIENCE).code(), Some(0));

    let mut idle = spec.start_as(|command| _ = command.env("RUMOUR_STAY_AFTER_LEAVE", "true"));
    wait_value("both starts say why", || idle.log(), |log| log.matches("delete the file").count() == 2);
    assert!(idle.ask("status").is_err() && idle.is_running());
    drop(idle);
    std::fs::remove_file(dir.path().join("left")).unwrap();
    spec.serve();
}
