//! The TCP side: the listener and its connections.

mod connection;
mod encryption;
mod listener;
mod unsent;

pub use listener::{LimitsHandle, RedisDoor, RedisError, serve};
