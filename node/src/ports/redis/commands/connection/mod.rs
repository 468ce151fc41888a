//! Commands about the connection itself.

pub(crate) mod auth;
pub(crate) mod client;
pub(crate) mod consistency;
pub(crate) mod other_clients;
pub(crate) mod ping;
pub(crate) mod quit;
pub(crate) mod reply;
pub(crate) mod route;
pub(crate) mod select;
pub(crate) mod tracking;
pub(crate) mod wait;
