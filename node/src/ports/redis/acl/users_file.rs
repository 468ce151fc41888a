//! Parses the text of a users file. Errors never quote a word, because it may be a password.

use std::collections::BTreeMap;

use super::users::{USERS_LIMIT, UsersError, name_of};
use super::{DEFAULT_USER, User};
use crate::base::text;

pub(super) fn parse(file: &str) -> Result<BTreeMap<String, User>, UsersError> {
    let mut users = BTreeMap::new();
    for (line, number) in file.lines().zip(1..) {
        let wrong = |problem: String| UsersError::Line { line: number, problem };
        let words = Vec::from_iter(line.split_ascii_whitespace());
        if words.first().is_none_or(|first| first.starts_with('#')) {
            continue;
        }
        let user = user(&words).map_err(wrong)?;
        if users.len() >= USERS_LIMIT || users.insert(user.name.clone(), user).is_some() {
            return Err(wrong(format!(
                "each user may be listed only once, and the limit is {USERS_LIMIT} users"
            )));
        }
    }
    // A file that is being written may be empty for a moment.
    if users.is_empty() {
        return Err(UsersError::File("the users file defines no user".to_owned()));
    }
    users.entry(DEFAULT_USER.to_owned()).or_insert_with(|| User::new(DEFAULT_USER));
    Ok(users)
}

fn is_password(word: &str) -> bool {
    word.starts_with(['>', '<'])
}

fn user(words: &[&str]) -> Result<User, String> {
    for (word, number) in words.iter().zip(1..) {
        // The character may or may not be intended, and a wrong guess would lock the user out or drop the
        // next rule.
        if let Some(name) = word.matches(text::is_blank).find_map(text::look_alike) {
            let otherwise = if is_password(word) {
                ", or give the password as # and its SHA-256 if the character belongs to it"
            } else {
                ""
            };
            return Err(format!("word {number} contains {name}: type it again{otherwise}"));
        }
    }
    let (name, rules) = match words {
        [first, name, rules @ ..] if first.eq_ignore_ascii_case("user") => (name_of(name.as_bytes())?, rules),
        _ => {
            let note = words.first().map_or_default(|first| text::look_alike_note(first));
            return Err(format!(
                "it should begin with `user` and a name (from a redis.conf, copy only such lines){note}"
            ));
        }
    };
    User::new(name).with(rules.iter().map(|rule| rule.as_bytes())).map_err(|(at, error)| {
        let note = match rules[at] {
            rule if rule.starts_with('#') && rule.len() < 32 => {
                "; a comment needs a line of its own".to_owned()
            }
            rule if rule.starts_with(['"', '\'']) => "; rules take no quotes".to_owned(),
            rule => text::look_alike_note(rule),
        };
        format!("word {}: {error}{note}", at + 3)
    })
}

#[cfg(test)]
mod tests {
    use super::parse;
    use crate::ports::redis::Users;

    /// Runs `ACL SETUSER` and returns whether it succeeded. Panics unless the saved users load unchanged.
    fn set_and_reload(name: &str, rules: &[impl AsRef<[u8]>]) -> bool {
        let users = Users::with_password(None);
        let is_set = users.set(name.as_bytes(), &Vec::from_iter(rules.iter().map(AsRef::as_ref))).is_ok();
        let loaded = parse(&users.lines().join("\n")).unwrap();
        let lines = loaded.values().map(|user| format!("user {} {}", user.name, user.rules()));
        assert_eq!(Vec::from_iter(lines), users.lines());
        is_set
    }

    #[test]
    fn invisible_characters_are_refused_in_names_and_patterns() {
        assert!(!set_and_reload("\u{FEFF}", &["on"]));
        assert!(!set_and_reload("a", &["~k\u{200B}*"]));
    }

    #[test]
    fn read_and_write_access_to_all_keys_replaces_other_patterns() {
        assert!(set_and_reload("a", &["%R~*", "~k", "%W~*"]));
    }

    #[test]
    fn rule_in_a_selector_cannot_end_with_a_parenthesis() {
        assert!(!set_and_reload("a", &["(~k) +get)"]));
        assert!(set_and_reload("a", &["(~(k)* +get)", "~(k)"]));
    }

    #[test]
    fn size_limit_applies_to_the_saved_rules() {
        let passwords = Vec::from_iter((0..1000).map(|number| format!(">{number}")));
        assert!(set_and_reload("a", &passwords[..900]) && !set_and_reload("a", &passwords));
    }
}
