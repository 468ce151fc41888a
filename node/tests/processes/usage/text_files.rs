//! Tests that a file as editors save it is read like a clean one, and that any other is rejected with its line and the
//! cause.

use serde_json::Value;

use crate::shared::http::request;
use crate::support::{Reply, Spec, TempDir, keygen, run, wait_value};

const SETTINGS: &str = "# It's \"ours\".\nname = \"a\"\nseeds = ['10.0.0.1:1', \"10.0.0.2:1\"]\n\n[[namespaces]]\nname = 'n'\nprefix = 'n:'\n";

fn utf16(text: &str, unit: fn(u16) -> [u8; 2]) -> Vec<u8> {
    text.encode_utf16().flat_map(unit).collect()
}

fn printed(dir: &TempDir, settings: &[u8]) -> Result<Value, String> {
    std::fs::write(dir.path().join("rumour.toml"), settings).expect("the directory takes files");
    let output = run(dir.path(), &["config", "print", "--json"]);
    serde_json::from_slice(&output.stdout).map_err(|_| String::from_utf8_lossy(&output.stderr).into_owned())
}

#[test]
fn saved_settings_mean_the_same_and_quoted_text_is_kept() {
    let dir = TempDir::new();
    let clean = Ok(printed(&dir, SETTINGS.as_bytes()).unwrap());
    let marked = format!("\u{FEFF}{SETTINGS}");
    for variant in [
        SETTINGS.replace('\n', "\r\n").into_bytes(),
        marked.clone().into_bytes(),
        utf16(&marked, u16::to_le_bytes),
        utf16(&marked, u16::to_be_bytes),
    ] {
        assert_eq!(printed(&dir, &variant), clean, "{}", variant.escape_ascii());
    }
    let odd = "a\u{A0}\u{200B}\u{201C}#";
    for (quoted, meant) in [
        (format!("'{odd}\\'"), format!("{odd}\\")),
        (format!("\"\\\"{odd}\""), format!("\"{odd}")),
        (format!("\"\"\"\n\"{odd}\"\"\"\""), format!("\"{odd}\"")),
        (format!("'''{odd}'{odd}'''"), format!("{odd}'{odd}")),
    ] {
        let text = SETTINGS.replace("'n:'", &format!("{quoted} # \u{201C}"));
        assert_eq!(printed(&dir, text.as_bytes()).unwrap()["namespaces"][0]["prefix"], meant);
    }
}

#[test]
fn keywords_in_settings_may_be_capitalised_and_names_keep_their_case() {
    let dir = TempDir::new();
    let text = "replicas = 'ALL'\nzone = 'West'\n[[namespaces]]\nName = 'n'\nPREFIX = 'N:'\n";
    let settings = printed(&dir, text.as_bytes()).unwrap();
    let values =
        [&settings["replicas"]["value"], &settings["zone"]["value"], &settings["namespaces"][0]["prefix"]];
    assert_eq!(values, ["ALL", "West", "N:"]);
}

#[test]
fn unusable_text_is_named_with_its_line_and_cause() {
    let dir = TempDir::new();
    let key = std::fs::read_to_string(keygen(&dir, "cluster.key")).unwrap();
    let dashed = format!("# Ours.\n{}", key.replace('-', "\u{2011}"));
    let unmarked = utf16("sesame\n", u16::to_le_bytes);
    let too_large = vec![b'#'; (16 << 20) + 1];
    let cases: [(&str, &[u8], [&str; 2]); 21] = [
        ("--config", &too_large, ["file", "16 MiB"]),
        ("--redis-users-file", &too_large, ["file", "16 MiB"]),
        ("--redis-password-file", &unmarked, ["line 1", "byte order mark"]),
        ("--config", "\nzone\u{A0}= 'sesame'".as_bytes(), ["line 2", "no-break space"]),
        ("--config", b"# Ours.\rzone = 'sesame'\r", ["line 1", "LF or CRLF"]),
        ("--redis-users-file", b"user a on\n# Ours.\ruser b >sesame\n", ["line 2", "LF or CRLF"]),
        ("--redis-users-file", "user\u{A0}a on >sesame".as_bytes(), ["line 1", "no-break space"]),
        ("--config", br#"zone = "C:\Users\sesame""#, ["line 1", "single quotes"]),
        ("--config", "\nzone = \u{201C}sesame\u{201D}".as_bytes(), ["line 2", "typographic quote"]),
        ("--config", "\nzone = \"sesame\u{201D}\n".as_bytes(), ["line 2", "typographic quote"]),
        ("--config", "\nreplicas = '3\u{200B}'".as_bytes(), ["line 2", "U+200B"]),
        ("--config", "redis_password_file = 'cluster.key\u{200B}'".as_bytes(), ["cluster.key", "U+200B"]),
        ("--config", b"\r\n\r\n# Caf\xE9\r\n", ["line 3", "save the file as UTF-8"]),
        ("--redis-users-file", b"# Users.\r\nuser a on\r\nuser b sesame\r\n", ["line 3", "word 3"]),
        ("--redis-users-file", "\nuser a on >sesame\u{A0}~*".as_bytes(), ["line 2", "no-break space"]),
        ("--redis-users-file", "user a on ~a:\u{200B}*".as_bytes(), ["line 1", "U+200B"]),
        ("--redis-users-file", "user a on +@all \u{2013}@admin".as_bytes(), ["line 1", "typographic dash"]),
        ("--redis-users-file", b"user a on # the application", ["line 1", "comment"]),
        ("--redis-password-file", b"sesame\n\xFF\xFEa\0b\0", ["line 2", "UTF-16"]),
        ("--admin-token-file", "one\r\nsesame\u{200B}two\r\n".as_bytes(), ["line 2", "U+200B"]),
        ("--key-file", dashed.as_bytes(), ["line 2", "typographic dash"]),
    ];
    let mut wrong = Vec::new();
    for (flag, contents, expected) in cases {
        std::fs::write(dir.path().join("file"), contents).unwrap();
        let mut args = vec!["config", "check", "--name", "a", flag, "file"];
        if flag != "--key-file" {
            args.extend(["--key-file", "cluster.key"]);
        }
        let said = String::from_utf8(run(dir.path(), &args).stderr).unwrap();
        if !expected.iter().all(|part| said.contains(part)) || said.contains("sesame") {
            wrong.push(format!("{flag} {}: {said}", contents[..contents.len().min(80)].escape_ascii()));
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn saved_users_and_pasted_tokens_and_keys_work() {
    let dir = TempDir::new();
    let key = std::fs::read_to_string(keygen(&dir, "cluster.key")).unwrap();
    let key = dir.write("pasted.key", &format!("# Ours.\r\n\u{201C}{}\u{201D}\u{200B}\r\n", key.trim()));
    dir.write("tokens", "\u{200B}# Ours.\n\u{2018}token\u{2019}\u{A0}\n");
    dir.write("users", "\u{FEFF}# Ours.\r\nUSER\tapp ON >s\u{201C}é ~app:* +@ALL\r\n");
    let node = Spec::new(&dir, "a", &key)
        .with("--snapshots", "snapshots")
        .with("--snapshot-key-file", "pasted.key")
        .with("--redis-users-file", "users")
        .with("--admin-token-file", "tokens")
        .with("--metrics", "OFF")
        .start();
    let ask = |line: &str| request(node.spec.admin(), line, "Host: localhost\r\nAuthorization: Bearer token");
    wait_value("it is ready", || ask("GET /readyz").ok(), |answer| matches!(answer, Some((200, _))));
    assert_eq!(ask("GET /api/v1/status").unwrap().0, 200);
    let mut client = node.client();
    assert_eq!((client.say("AUTH app s\u{201C}é"), client.say("SET app:1 v")), (Reply::ok(), Reply::ok()));
}

#[test]
fn pasted_password_keeps_what_is_between_its_quotes() {
    let dir = TempDir::new();
    let password = " open\u{A0}sesame\u{200B}";
    let text = format!("\u{FEFF}\u{200B}\u{201C}{password}\u{201D}\r\n");
    std::fs::write(dir.path().join("password"), utf16(&text, u16::to_le_bytes)).unwrap();
    let node = Spec::keyed(&dir, "a").with("--redis-password-file", "password").serve();
    assert_eq!(node.client().call(&[b"AUTH", password.as_bytes()]), Reply::ok());
    assert_ne!(node.client().call(&[b"AUTH", b"open sesame"]), Reply::ok());
}
