//! Example programs are in `src/bin`. This library only makes `cargo test` compile the Rust examples of the
//! README and the guides.

#[cfg(doctest)]
#[doc = include_str!("../../README.md")]
mod readme {}

#[cfg(doctest)]
#[doc = include_str!("../../docs/caching.md")]
mod caching {}

#[cfg(doctest)]
#[doc = include_str!("../../docs/embedding.md")]
mod embedding {}

#[cfg(doctest)]
#[doc = include_str!("../../docs/locks.md")]
mod locks {}

#[cfg(doctest)]
#[doc = include_str!("../../docs/web-services.md")]
mod web_services {}
