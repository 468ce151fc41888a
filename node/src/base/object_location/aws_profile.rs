//! Reads a profile from the shared AWS files, `~/.aws/config` and `~/.aws/credentials`.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

/// A map from names to values, for environment variables or the settings of a profile.
pub(super) type Values = BTreeMap<String, String>;

pub(super) struct Profile {
    pub(super) name: String,
    /// The profile's settings. Nested settings have dotted names, such as `s3.endpoint_url`.
    pub(super) settings: Values,
}

impl Profile {
    /// Reads the profile that `variables` select. If `is_needed` is set, a file named by a variable must be
    /// readable.
    pub(super) fn read(variables: &Values, is_needed: bool) -> Result<Self, String> {
        let chosen = ["AWS_PROFILE", "AWS_DEFAULT_PROFILE"]
            .into_iter()
            .find_map(|variable| Some((variable, variables.get(variable)?.as_str())));
        let name = chosen.map_or("default", |(_, name)| name);
        let mut searched = Vec::new();
        let mut read = |variable, default| {
            let path = expand_home(variables.get(variable).map_or(default, String::as_str), variables);
            let text = path
                .as_ref()
                .map_err(String::clone)
                .and_then(|path| fs::read(path).map_err(|error| format!("{} ({error})", path.display())));
            match (text, path) {
                (Ok(text), path) => {
                    searched.extend(path.map(|path| path.display().to_string()));
                    Ok(sections(&String::from_utf8_lossy(&text)))
                }
                (Err(problem), _) if is_needed && variables.contains_key(variable) => {
                    Err(format!("cannot read {problem}: correct or unset {variable}"))
                }
                (Err(problem), _) => {
                    searched.push(problem);
                    Ok(BTreeMap::new())
                }
            }
        };
        let mut config = read("AWS_CONFIG_FILE", "~/.aws/config")?;
        let mut credentials = read("AWS_SHARED_CREDENTIALS_FILE", "~/.aws/credentials")?;
        // Later entries take precedence.
        let found = [
            config.remove("default").filter(|_| name == "default"),
            config.remove(&format!("profile {name}")),
            credentials.remove(name),
        ];
        if let Some((variable, _)) = chosen.filter(|_| name != "default" && found.iter().all(Option::is_none))
        {
            return Err(format!(
                "there is no profile {name:?} in {}: correct or unset {variable}",
                searched.join(" or ")
            ));
        }
        let mut settings: Values = found.into_iter().flatten().flatten().collect();
        let services = settings.get("services").and_then(|name| config.remove(&format!("services {name}")));
        settings.extend(services.into_iter().flatten());
        Ok(Self { name: name.to_owned(), settings })
    }
}

/// Expands a leading `~/`, because service managers pass it on unexpanded.
fn expand_home(path: &str, variables: &Values) -> Result<PathBuf, String> {
    match (path.strip_prefix("~/"), variables.get("HOME")) {
        (Some(rest), Some(home)) => Ok(Path::new(home).join(rest)),
        (Some(_), None) => Err(format!("{path} (HOME is not set)")),
        (None, _) => Ok(path.into()),
    }
}

/// Parses the INI dialect of the AWS files. Skips unrecognised lines, which belong to other tools.
fn sections(text: &str) -> BTreeMap<String, Values> {
    let mut sections = BTreeMap::<String, Values>::new();
    // The parent is a setting without a value, such as `s3 =`, with its indentation.
    let mut section = String::new();
    let mut parent = None;
    for line in text.trim_start_matches('\u{feff}').split(['\n', '\r']) {
        let indent = line.len() - line.trim_start().len();
        let line = without_comment(line).trim();
        if let Some((name, _)) = line.strip_prefix('[').and_then(|rest| rest.split_once(']')) {
            let words = name.split_whitespace().map(|word| word.trim_matches('"'));
            section = words.collect::<Vec<_>>().join(" ");
            parent = None;
            sections.entry(section.clone()).or_default();
        } else if let (Some((key, value)), Some(settings)) =
            (line.split_once('='), sections.get_mut(&section))
        {
            let key = key.trim().to_ascii_lowercase();
            let value = value.trim().to_owned();
            parent = parent.filter(|(_, outer)| indent > *outer);
            match &parent {
                None if value.is_empty() => parent = Some((key, indent)),
                None => _ = settings.insert(key, value),
                Some((outer, _)) => _ = settings.insert(format!("{outer}.{key}"), value),
            }
        }
    }
    sections
}

/// Strips a trailing comment. A comment must start the line or follow whitespace, because a secret may
/// contain `#` and `;`.
fn without_comment(line: &str) -> &str {
    let begins_word = |at: &usize| line[..*at].chars().next_back().is_none_or(char::is_whitespace);
    &line[..line.match_indices(['#', ';']).map(|(at, _)| at).find(begins_word).unwrap_or(line.len())]
}
