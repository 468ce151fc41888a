//! The users of a Redis port, and the file that stores them.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};

use super::permissions::word;
use super::users_file::parse;
use super::{DEFAULT_USER, User};
use crate::base::lock_order::{Mutex, rank};
use crate::ports::redis::config::Password;

pub(super) const USERS_LIMIT: usize = 10_000;

/// Storage for users, as lines like `user app on >secret ~app:* +@all -@admin`.
pub trait UsersFile: Send + Sync + 'static {
    /// Returns the whole text of the file.
    ///
    /// # Errors
    /// Returns a description of the problem for an operator.
    fn read(&self) -> Result<String, String>;

    /// Replaces the whole text of the file atomically.
    ///
    /// # Errors
    /// Returns a description of the problem for an operator.
    fn write(&self, text: &str) -> Result<(), String>;
}

/// An error from reading, writing or changing users. The users are left unchanged, and the message contains
/// no password.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum UsersError {
    /// No users file is configured.
    #[error("This node has no users file: start it with --redis-users-file")]
    NoFile,
    /// The file cannot be read or written.
    #[error("{0}")]
    File(String),
    /// A line of the file is invalid.
    #[error("line {line} of the users file: {problem}")]
    Line {
        /// The line number, starting at 1.
        line: usize,
        /// A description of the problem.
        problem: String,
    },
}

/// The users that may use a Redis port. Clones share the same users, and changes take effect immediately.
#[derive(Clone)]
pub struct Users(Arc<Shared>);

#[derive(Default)]
struct Shared {
    by_name: Mutex<BTreeMap<String, Arc<User>>>,
    /// A counter incremented after each change, so that connections can skip the user lookup while it is
    /// unchanged.
    changes: AtomicU64,
    file: Option<Box<dyn UsersFile>>,
    /// The text of the file when it was last read or written. The lock is held during file access.
    text: Mutex<String, rank::AclText>,
}

impl std::fmt::Debug for Users {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Users").finish_non_exhaustive()
    }
}

impl Users {
    /// Creates only the user `default`, with all permissions and an optional password.
    #[must_use]
    pub fn with_password(password: Option<&Password>) -> Self {
        let mut user = User::new(DEFAULT_USER);
        user = user.clone().with(["on", "nopass", "~*", "&*", "+@all"].map(str::as_bytes)).unwrap_or(user);
        let users = Self::of(BTreeMap::from([(DEFAULT_USER.to_owned(), Arc::new(user))]), None);
        password.into_iter().for_each(|password| users.set_password(password));
        users
    }

    /// Loads the users from `file`. The user `default` is disabled unless the file enables it.
    ///
    /// # Errors
    /// See [`UsersError`].
    pub fn from_file(file: impl UsersFile) -> Result<Self, UsersError> {
        let users = Self::of(BTreeMap::new(), Some(Box::new(file)));
        users.load()?;
        Ok(users)
    }

    fn of(by_name: BTreeMap<String, Arc<User>>, file: Option<Box<dyn UsersFile>>) -> Self {
        Self(Arc::new(Shared { by_name: Mutex::new(by_name), file, ..Shared::default() }))
    }

    /// Replaces the passwords of `default`. Connected clients stay connected.
    pub fn set_password(&self, password: &Password) {
        self.change(|all| {
            if let Some(user) = all.get_mut(DEFAULT_USER).map(Arc::make_mut) {
                user.is_open = false;
                user.passwords = password.digests().to_vec();
            }
        });
    }

    /// Replaces all users with those in the file. Disconnects clients whose user was removed, or changed
    /// other than by adding a password.
    ///
    /// # Errors
    /// See [`UsersError`].
    pub fn load(&self) -> Result<(), UsersError> {
        let mut known = self.0.text.lock();
        let text = self.file()?.read().map_err(UsersError::File)?;
        let mut loaded = parse(&text)?;
        *known = text;
        self.change(|all| {
            for (name, former) in &*all {
                match loaded.get_mut(name).filter(|user| user.continues(former)) {
                    Some(user) => *user = user.clone().in_place_of(former),
                    None => former.revoke(),
                }
            }
            *all = loaded.into_iter().map(|(name, user)| (name, Arc::new(user))).collect();
        });
        Ok(())
    }

    /// Returns the text of the file when it was last loaded or saved, including by a client. The text may
    /// contain passwords.
    #[must_use]
    pub fn file_text(&self) -> String {
        self.0.text.lock().clone()
    }

    pub(crate) fn save(&self) -> Result<(), UsersError> {
        let mut known = self.0.text.lock();
        let text = self.lines().join("\n") + "\n";
        self.file()?.write(&text).map_err(UsersError::File)?;
        *known = text;
        Ok(())
    }

    fn file(&self) -> Result<&dyn UsersFile, UsersError> {
        self.0.file.as_deref().ok_or(UsersError::NoFile)
    }

    fn change<R>(&self, change: impl FnOnce(&mut BTreeMap<String, Arc<User>>) -> R) -> R {
        let outcome = change(&mut self.0.by_name.lock());
        self.0.changes.fetch_add(1, SeqCst);
        outcome
    }

    #[inline]
    pub(crate) fn changes(&self) -> u64 {
        self.0.changes.load(SeqCst)
    }

    pub(crate) fn get(&self, name: &[u8]) -> Option<Arc<User>> {
        self.0.by_name.lock().get(str::from_utf8(name).ok()?).cloned()
    }

    pub(crate) fn default_user(&self) -> Arc<User> {
        self.get(DEFAULT_USER.as_bytes()).unwrap_or_else(|| Arc::new(User::new(DEFAULT_USER)))
    }

    pub(crate) fn all(&self) -> Vec<Arc<User>> {
        self.0.by_name.lock().values().cloned().collect()
    }

    pub(crate) fn lines(&self) -> Vec<String> {
        self.all().iter().map(|user| format!("user {} {}", user.name, user.rules())).collect()
    }

    /// Returns whether any user can log in without a password.
    pub(crate) fn has_open_user(&self) -> bool {
        self.0.by_name.lock().values().any(|user| user.is_on && user.is_open)
    }

    /// Returns whether a client is logged in without doing anything.
    pub(crate) fn is_default_open(&self) -> bool {
        let user = self.default_user();
        user.is_on && user.is_open
    }

    /// Returns whether a client needs a password for anything.
    pub(crate) fn protects_anything(&self) -> bool {
        !self.0.by_name.lock().values().any(|user| user.is_on && user.is_open && user.allows_all())
    }

    /// Creates or changes a user, applying either all rules or none. The error is the text of the reply.
    pub(crate) fn set(&self, name: &[u8], rules: &[&[u8]]) -> Result<(), String> {
        let name = name_of(name)?;
        self.change(|all| {
            let user = match all.get(name) {
                Some(user) => User::clone(user),
                None if all.len() < USERS_LIMIT => User::new(name),
                None => return Err(format!("The limit of {USERS_LIMIT} users is reached")),
            };
            let user = user.with(rules.iter().copied()).map_err(|(at, error)| {
                format!("Error in ACL SETUSER modifier '{}': {error}", String::from_utf8_lossy(rules[at]))
            })?;
            all.insert(name.to_owned(), Arc::new(user));
            Ok(())
        })
    }

    /// Removes a user and returns whether it existed.
    pub(crate) fn remove(&self, name: &[u8]) -> bool {
        self.change(|all| {
            str::from_utf8(name).ok().and_then(|name| all.remove(name)).map(|user| user.revoke()).is_some()
        })
    }
}

pub(super) fn name_of(name: &[u8]) -> Result<&str, String> {
    let name = str::from_utf8(name)
        .ok()
        .filter(|name| !name.is_empty() && name.len() <= 1024 && word(name.as_bytes()).is_ok());
    name.ok_or_else(|| "Usernames can't contain spaces or null characters".to_owned())
}
