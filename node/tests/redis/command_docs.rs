//! `COMMAND DOCS` and `HELP` describe rumour in its own words.

use std::collections::BTreeSet;

use crate::support::{Client, Door, Reply, Server};

/// Number of consecutive shared words that counts as a copied phrase.
const PHRASE_WORDS: usize = 7;

/// Collects the descriptions in a reply to `COMMAND DOCS`, and the names of commands that have subcommands.
fn collect(docs: &Reply, texts: &mut Vec<String>, containers: &mut Vec<String>) {
    for [name, fields] in docs.items().as_chunks().0 {
        for [field, value] in fields.items().as_chunks().0 {
            match field.text() {
                "summary" | "complexity" => texts.push(value.text().replace("\\'", "'")),
                "history" => {
                    texts.extend(value.items().iter().map(|entry| entry.items()[1].text().to_owned()));
                }
                "subcommands" => {
                    containers.push(name.text().to_owned());
                    collect(value, texts, &mut Vec::new());
                }
                _ => {}
            }
        }
    }
}

/// Returns all command descriptions and help lines of a server.
fn descriptions(client: &mut Client) -> Vec<String> {
    let (mut texts, mut containers) = (Vec::new(), Vec::new());
    collect(&client.say("COMMAND DOCS"), &mut texts, &mut containers);
    for container in containers {
        // Redis refuses CLUSTER HELP outside a cluster.
        let Reply::Many(_, lines) = client.say(&format!("{container} HELP")) else { continue };
        for line in lines {
            let Reply::Line(line) = line else { panic!("{container} HELP: {line:?}") };
            texts.push(line[1..].to_owned());
        }
    }
    texts
}

/// Returns the whole text and each of its phrases, lowercased and without punctuation. Returns nothing for
/// formulas and subcommand names, which are not prose.
fn phrases(text: &str) -> Vec<String> {
    let text = text.to_lowercase();
    let words: Vec<&str> =
        text.split(|c: char| !c.is_alphanumeric()).filter(|word| !word.is_empty()).collect();
    if words.iter().filter(|word| word.len() > 1 && **word != "log").count() < 3 {
        return Vec::new();
    }
    words.windows(PHRASE_WORDS).chain([&words[..]]).map(|words| words.join(" ")).collect()
}

#[test]
#[ignore = "needs redis-server"]
fn no_description_is_copied_from_redis() {
    let (door, redis) = (Door::open(), Server::redis(&[]));
    let mut real = redis.client();
    let theirs: BTreeSet<String> = descriptions(&mut real).iter().flat_map(|text| phrases(text)).collect();
    let ours = descriptions(&mut door.client());
    assert!(ours.len() > 400 && theirs.len() > 1_000);
    let copied: BTreeSet<&String> =
        ours.iter().filter(|text| phrases(text).iter().any(|phrase| theirs.contains(phrase))).collect();
    assert!(copied.is_empty(), "{copied:#?}");
}
