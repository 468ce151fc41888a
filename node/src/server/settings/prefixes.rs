//! Warnings about the prefixes in a node's settings.

use super::args::RunArgs;
use crate::base::prefix;
use crate::replica::config::NamespaceSettings;

/// Returns a warning for each prefix that looks like a mistake.
pub fn warnings(args: &RunArgs) -> Vec<String> {
    args.namespaces
        .iter()
        .filter_map(NamespaceSettings::prefix_warning)
        .chain(bucket_warnings(args))
        .collect()
}

/// Returns the warning for the prefix of `rumour snapshot restore`, if it looks like a mistake.
pub fn restore_warning(prefix: &str) -> Option<String> {
    prefix::warning("the restore", prefix)
}

/// Returns the warnings for locations in S3. A node warns about its namespaces itself.
pub(super) fn bucket_warnings(args: &RunArgs) -> impl Iterator<Item = String> {
    let snapshots = args.snapshots.clone().map(|url| ("the snapshots".to_owned(), url));
    let sources = args.sources.iter().filter_map(|source| {
        Some((format!("the source of the namespace {:?}", source.namespace), source.url().ok()?))
    });
    snapshots.into_iter().chain(sources).filter_map(|(owner, url)| {
        // A query is refused elsewhere, and may contain a secret.
        let place = url.strip_prefix("s3://").filter(|place| !place.contains('?'))?;
        prefix::warning(&owner, place.split_once('/')?.1)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prefixes_in_buckets_are_checked_too() {
        let source = toml::from_str("namespace = 'images'\nurl = 's3://bucket/images/*'").unwrap();
        let snapshots = Some("s3://bucket/saved\u{A0}".to_owned());
        let messages = warnings(&RunArgs { snapshots, sources: vec![source], ..RunArgs::default() });
        let likely =
            Vec::from_iter(messages.iter().filter_map(|line| Some(line.split_once("did you mean ")?.1)));
        assert_eq!(likely, ["\"saved\"?", "\"images/\"?"]);
    }
}
