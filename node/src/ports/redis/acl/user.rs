//! One user: passwords and permissions.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use super::permissions::{Permissions, Refusal, Request};
use crate::ports::common::SecretDigest;

/// The user of a client that names no user.
pub(crate) const DEFAULT_USER: &str = "default";
/// The maximum size of a user's rules as text, in bytes.
const RULES_BYTES_LIMIT: usize = 64 * 1024;

/// The reason that a rule was rejected, worded as in Redis.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(crate) enum RuleError {
    #[error("Syntax error")]
    Syntax,
    #[error("Unknown command or category name in ACL")]
    UnknownCommand,
    #[error(
        "The password hash must be exactly 64 characters and contain only lowercase hexadecimal characters"
    )]
    Hash,
    #[error("The password you are trying to remove from the user does not exist")]
    NoSuchPassword,
    #[error(
        "Adding a pattern after the * pattern (or the 'allkeys' flag) is not valid and does not have any effect. Try 'resetkeys' to start with an empty list of patterns"
    )]
    AfterAllKeys,
    #[error("Unmatched parenthesis in acl selector")]
    Unmatched,
    #[error("The rules of a user are limited to {RULES_BYTES_LIMIT} bytes")]
    TooMany,
    #[error(
        "rumour cannot restrict a user to some databases: write 'alldbs' instead, and restrict the user with key patterns"
    )]
    Databases,
}

/// A snapshot of a user. Changing the user creates a new snapshot.
#[derive(Debug, Clone, Default)]
pub(crate) struct User {
    pub(crate) name: String,
    pub(crate) is_on: bool,
    /// Whether any password is accepted.
    pub(crate) is_open: bool,
    pub(crate) passwords: Vec<SecretDigest>,
    pub(crate) permissions: Permissions,
    /// Additional permission sets. A request is also allowed if any one of them allows all of it.
    pub(crate) selectors: Vec<Permissions>,
    allows_all: bool,
    /// Whether clients logged in as this user must be disconnected. Shared with the user's earlier snapshots.
    is_revoked: Arc<AtomicBool>,
}

impl User {
    /// Creates a disabled user without any permissions.
    pub(crate) fn new(name: &str) -> Self {
        Self { name: name.to_owned(), ..Self::default() }
    }

    /// Returns the user with `rules` applied. An error includes the index of the invalid rule.
    pub(crate) fn with<'a>(
        mut self,
        rules: impl IntoIterator<Item = &'a [u8]>,
    ) -> Result<Self, (usize, RuleError)> {
        let mut rules = rules.into_iter().enumerate();
        let mut bytes = self.rules().len();
        let mut last = None;
        while let Some((at, rule)) = rules.next() {
            let mut rule = rule.to_vec();
            // A selector may be split over several arguments.
            while rule.starts_with(b"(") && !rule.ends_with(b")") {
                rule.push(b' ');
                rule.extend(rules.next().ok_or((at, RuleError::Unmatched))?.1);
            }
            bytes += rule.len() + 1;
            // Reset rules are exempt, so that a user at the limit can still be reduced.
            if bytes > RULES_BYTES_LIMIT && !rule.to_ascii_lowercase().starts_with(b"reset") {
                return Err((at, RuleError::TooMany));
            }
            self.apply(&rule).map_err(|error| (at, error))?;
            last = Some(at);
        }
        // The saved rules must pass the check above, and they are longer: a password becomes its digest.
        let saved_bytes = Self::default().rules().len() + self.rules().len() + 1;
        if let Some(at) = last.filter(|_| saved_bytes > RULES_BYTES_LIMIT) {
            return Err((at, RuleError::TooMany));
        }
        self.allows_all = self.permissions.allows_all();
        Ok(self)
    }

    fn apply(&mut self, rule: &[u8]) -> Result<(), RuleError> {
        let digest = |sign: u8, secret: &[u8]| match sign {
            b'>' | b'<' => Ok(SecretDigest::of(secret)),
            _ => hex::FromHex::from_hex(secret).map(SecretDigest).map_err(|_| RuleError::Hash),
        };
        match (rule.to_ascii_lowercase().as_slice(), rule) {
            (b"on", _) => self.is_on = true,
            (b"off", _) => self.is_on = false,
            (b"nopass", _) => {
                self.is_open = true;
                self.passwords = Vec::new();
            }
            (b"resetpass", _) => {
                self.is_open = false;
                self.passwords = Vec::new();
            }
            (b"reset", _) => *self = Self::new(&self.name).in_place_of(self),
            (b"clearselectors", _) => self.selectors.clear(),
            // The sanitize flags only affect `RESTORE`, but Redis writes one into every line.
            (b"sanitize-payload" | b"skip-sanitize-payload" | b"", _) => {}
            (_, [sign @ (b'>' | b'#'), secret @ ..]) => {
                let digest = digest(*sign, secret)?;
                self.passwords.retain(|known| *known != digest);
                self.passwords.push(digest);
                self.is_open = false;
            }
            (_, [sign @ (b'<' | b'!'), secret @ ..]) => {
                let digest = digest(*sign, secret)?;
                let at = self.passwords.iter().position(|known| *known == digest);
                self.passwords.remove(at.ok_or(RuleError::NoSuchPassword)?);
            }
            (_, [b'(', rules @ .., b')']) => {
                let mut selector = Permissions::default();
                for rule in rules.split(|byte| *byte == b' ').filter(|rule| !rule.is_empty()) {
                    // In a users file, this rule would end the selector.
                    if rule.ends_with(b")") {
                        return Err(RuleError::Unmatched);
                    }
                    selector.apply(rule)?;
                }
                self.selectors.push(selector);
            }
            _ => self.permissions.apply(rule)?,
        }
        Ok(())
    }

    pub(crate) fn accepts(&self, password: &[u8]) -> bool {
        self.is_on && (self.is_open | self.passwords.contains(&SecretDigest::of(password)))
    }

    /// Returns whether the user may do everything, so that checks can be skipped.
    #[inline]
    pub(crate) fn allows_all(&self) -> bool {
        self.allows_all
    }

    pub(crate) fn check(&self, request: &impl Request) -> Result<(), Refusal> {
        let Err(mut furthest) = self.permissions.check(request) else { return Ok(()) };
        for selector in &self.selectors {
            let Err(refusal) = selector.check(request) else { return Ok(()) };
            furthest = furthest.max(refusal);
        }
        Err(furthest)
    }

    pub(crate) fn may_subscribe(&self, name: &[u8], is_pattern: bool) -> bool {
        self.selectors.iter().chain([&self.permissions]).any(|it| it.allows_channel(name, is_pattern))
    }

    /// Returns the user's name and rules without the passwords, from which another node can
    /// [restore](Self::restored) the permissions.
    pub(crate) fn described(&self) -> (String, String) {
        (self.name.clone(), Self { passwords: Vec::new(), ..self.clone() }.rules())
    }

    pub(crate) fn restored(name: &str, rules: &str) -> Option<Self> {
        Self::new(name).with(rules.split(' ').map(str::as_bytes)).ok()
    }

    /// Returns whether one selector allows both the request and reading every key.
    pub(crate) fn may_read_all_keys(&self, request: &impl Request) -> bool {
        let mut selectors = std::iter::once(&self.permissions).chain(&self.selectors);
        selectors.any(|selector| selector.reads_all_keys() && selector.check(request).is_ok())
    }

    /// Returns the ACL rules that recreate this user, with passwords as digests.
    pub(crate) fn rules(&self) -> String {
        let mut rules = vec![if self.is_on { "on" } else { "off" }.to_owned()];
        rules.extend(self.is_open.then(|| "nopass".to_owned()));
        rules.extend(self.passwords.iter().map(|digest| format!("#{}", hex::encode(digest.0))));
        rules.push(self.permissions.rules());
        rules.extend(self.selectors.iter().map(|selector| format!("({})", selector.rules())));
        rules.join(" ")
    }

    /// Returns whether this user equals `former`, apart from added passwords.
    pub(super) fn continues(&self, former: &Self) -> bool {
        let same = |user: &Self| (user.is_on, user.is_open, user.permissions.clone(), user.selectors.clone());
        same(self) == same(former)
            && former.passwords.iter().all(|password| self.passwords.contains(password))
    }

    /// Returns this user with the revocation flag of `former`, so that it takes over the clients of `former`.
    pub(super) fn in_place_of(self, former: &Self) -> Self {
        Self { is_revoked: Arc::clone(&former.is_revoked), ..self }
    }

    pub(super) fn revoke(&self) {
        self.is_revoked.store(true, Relaxed);
    }

    pub(crate) fn is_revoked(&self) -> bool {
        self.is_revoked.load(Relaxed)
    }
}
