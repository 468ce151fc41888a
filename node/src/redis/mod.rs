//! The Redis door: RESP2 and RESP3 over TCP, so that any Redis client can talk to a node.
//!
//! Each layer uses those before it, and none after it:
//!
//! 1. `protocol` parses requests and writes replies.
//! 2. `acl` has users, `server_state` is what all connections share, `session` what a command may use of its connection.
//! 3. `command` defines what a command is, `commands` has the handlers by group, and `command_table` lists them with arity, flags and keys.
//! 4. `execution` finds the command of each request, and sees to transactions and to keys that other nodes own.
//! 5. `server` accepts connections, reads requests and writes replies.
//!
//! What a command means for data is the engine's business: nothing here keeps, orders or replicates a value.
//! Scripts and publish/subscribe are missing.

mod acl;
mod command;
mod command_table;
mod commands;
mod config;
mod execution;
mod protocol;
mod server;
mod server_state;
mod session;

pub use acl::{Users, UsersError, UsersFile};
pub use config::{LogFilter, Password, RedisConfig};
pub(crate) use execution::Answerer;
pub use server::{LimitsHandle, RedisDoor, RedisError, serve};
pub use server_state::{RedisStats, Shutdown};
