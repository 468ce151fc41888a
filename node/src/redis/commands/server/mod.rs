//! Commands about the server.

pub(crate) mod acl;
pub(crate) mod command;
pub(crate) mod config;
pub(crate) mod dbsize;
pub(crate) mod diagnostics;
pub(crate) mod flush;
pub(crate) mod info;
pub(crate) mod namespace;
pub(crate) mod save;
pub(crate) mod slowlog;
pub(crate) mod time;
