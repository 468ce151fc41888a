//! The TCP side: the listener and its connections.

mod connection;
mod encryption;
mod listener;
mod local;
mod port;
mod unparsed;
mod unsent;

pub use listener::{LimitsHandle, RedisDoor, RedisError, serve};
pub use local::{LocalConnection, LocalServer};
