//! Users and their permissions, in the syntax of Redis' access control lists.

mod log;
mod permissions;
mod user;
mod users;
mod users_file;

pub(crate) use log::{Denial, DenialLog};
pub(crate) use permissions::{CATEGORIES, KeyAccess, Refusal, Request};
pub(crate) use user::{DEFAULT_USER, RuleError, User};
pub use users::{Users, UsersError, UsersFile};
