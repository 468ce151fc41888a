//! The tower layers, the session store and the mounted admin routes.

mod admin;
mod client;
mod purging;
mod rate_limit;
mod revalidation;
mod sessions;
mod sharing;
mod streaming;
