//! Suggests the name that an unknown name was meant to be.

use super::redis_conf;

/// Likely names that do not resemble the setting's key.
const SYNONYMS: [(&str, &str); 6] = [
    ("cluster_key", "key_file"),
    ("cluster_key_file", "key_file"),
    ("join", "seeds"),
    ("log_level", "log"),
    ("node_name", "name"),
    ("peers", "seeds"),
];
/// The endings that users add to the key of an address or a path.
const ENDINGS: [&str; 8] = ["_addr", "_address", "_host", "_port", "_url", "_dir", "_file", "_path"];

/// Returns the known word that `word` is most likely a misspelling of, if any.
pub fn closest<'a>(word: &str, known: impl IntoIterator<Item = &'a str>) -> Option<&'a str> {
    let word = word.to_lowercase();
    let rated = known.into_iter().map(|known| (strsim::normalized_damerau_levenshtein(&word, known), known));
    let (likeness, best) = rated.max_by(|one, other| one.0.total_cmp(&other.0))?;
    (likeness >= 0.5).then_some(best)
}

/// Returns the setting among `keys` that `name` most likely stands for, if any.
pub(crate) fn intended_key<'a>(name: &str, keys: &[&'a str]) -> Option<&'a str> {
    let name = name.to_lowercase().replace('-', "_");
    let synonym = SYNONYMS.iter().find(|(synonym, _)| *synonym == name).map(|(_, key)| *key);
    let stem = ENDINGS.iter().find_map(|ending| name.strip_suffix(ending)).unwrap_or(&name);
    let has_stem = |key: &&str| format!("_{key}_").contains(&format!("_{stem}_"));
    let is_stem = |key: &&str| key.trim_end_matches('s') == stem.trim_end_matches('s');
    synonym
        .or_else(|| keys.iter().copied().find(is_stem))
        .or_else(|| redis_conf::key_of(&name.replace('_', "-")))
        .or_else(|| keys.iter().copied().filter(has_stem).min_by_key(|key| key.len()))
        .or_else(|| closest(&name, keys.iter().copied()))
}
