//! Refuses namespace settings that are invalid, or that conflict with each other.

use std::collections::BTreeMap;
use std::time::Duration;

use super::{DEFAULT_NAMESPACE, NamespaceSettings};
use crate::replica::loads::Breaker;

/// The maximum duration of a load. Tombstones are not collected during a load.
pub(crate) const LOAD_LIMIT: Duration = Duration::from_secs(600);
/// The maximum pause for a failing source. `STALE_WAIT_LIMIT` is the maximum time that readers wait before
/// they take a stale value.
const PAUSE_LIMIT: Duration = Duration::from_secs(3600);
const STALE_WAIT_LIMIT: Duration = Duration::from_secs(1);

/// Fails if two namespaces share a name or a prefix, or if one lacks either or has invalid rules.
pub(super) fn check(namespaces: &[NamespaceSettings]) -> Result<(), String> {
    let mut names = BTreeMap::new();
    let mut prefixes = BTreeMap::new();
    for one in namespaces {
        if one.name.is_empty() || (one.name == DEFAULT_NAMESPACE) != one.prefix.is_empty() {
            return Err(format!(
                "namespace {:?} with prefix {:?}: give it a name and a prefix, or call it {DEFAULT_NAMESPACE:?} with the prefix \"\" for \
                 all other keys",
                one.name, one.prefix
            ));
        }
        if one.load_within.is_some_and(|limit| limit.is_zero() || limit > LOAD_LIMIT) {
            return Err(format!(
                "namespace {:?}: load_within must be greater than zero and at most {LOAD_LIMIT:?}",
                one.name
            ));
        }
        let needs_loading = one.stale_for.is_some() || one.refresh_from.is_some() || one.breaker.is_some();
        if needs_loading && one.load_within.is_none() {
            return Err(format!(
                "namespace {:?}: stale_for, refresh_from and pause_after apply only to loading; set \
                 load_within as well",
                one.name
            ));
        }
        if one.refresh_from.is_some_and(|share| !(0.0..1.0).contains(&share)) {
            return Err(format!("namespace {:?}: refresh_from must be a fraction such as 0.8", one.name));
        }
        let is_pause = |breaker: Breaker| {
            breaker.failures > 0 && !breaker.pause.is_zero() && breaker.pause <= PAUSE_LIMIT
        };
        if !one.breaker.is_none_or(is_pause) {
            return Err(format!(
                "namespace {:?}: a pause must follow at least one failure, and last at most \
                 {PAUSE_LIMIT:?}",
                one.name
            ));
        }
        if one.stale_wait > STALE_WAIT_LIMIT {
            return Err(format!("namespace {:?}: stale_wait must be at most {STALE_WAIT_LIMIT:?}", one.name));
        }
        if one.ttl.is_some_and(|ttl| ttl < Duration::from_millis(1)) {
            return Err(format!(
                "namespace {:?}: ttl must be at least one millisecond; omit it if keys should not expire",
                one.name
            ));
        }
        one.check_idle()?;
        one.check_strong(namespaces)?;
        let twice = names.insert(&one.name, one).or(prefixes.insert(&one.prefix, one));
        if let Some(other) = twice {
            return Err(format!("namespaces {:?} and {:?} share a name or a prefix", other.name, one.name));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ambiguous_or_invalid_namespaces_are_refused() {
        let namespace = |name: &str, prefix: &str| NamespaceSettings::new(name, prefix);
        for wrong in [
            vec![namespace("", "a")],
            vec![namespace("a", "")],
            vec![namespace("default", "a")],
            vec![namespace("a", "a"), namespace("a", "b")],
            vec![namespace("a", "x"), namespace("b", "x")],
            vec![namespace("a", "x").ttl(Duration::from_micros(999))],
            vec![namespace("a", "x").load_within(Duration::ZERO)],
            vec![namespace("default", ""), namespace("default", "")],
        ] {
            assert!(check(&wrong).is_err(), "{wrong:?}");
        }
    }
}
