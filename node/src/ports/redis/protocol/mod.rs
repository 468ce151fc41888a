//! RESP2 and RESP3: request parsing, and encoding of replies and errors. This module does not know what
//! commands do.

mod args;
mod buffer_budget;
mod command_error;
pub(crate) mod inline;
mod number;
mod parser;
mod protocol_error;
mod reply;
mod split;

#[cfg(feature = "scripts")]
pub(crate) use args::Span;
pub(crate) use args::{Args, OwnedArgs};
pub use buffer_budget::BufferLimits;
pub(crate) use buffer_budget::{BufferBudget, BufferShare, Overflow, UNCOUNTED_BYTES};
pub(crate) use command_error::{CommandError, CommandResult};
pub(crate) use number::{format_f64, parse_f64, parse_i64, parse_score_bound};
pub(crate) use parser::Parser;
pub(crate) use protocol_error::{ProtocolError, REQUEST_BYTES_LIMIT};
pub(crate) use reply::{Protocol, REPLY_BYTES_LIMIT, Reply};
pub(crate) use split::{split_reply, try_split_reply};
