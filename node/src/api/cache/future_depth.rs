//! Checks that the public futures leave room for an application's own.
//!
//! The compiler lays out nested futures recursively, at about four levels for each `async fn`, and gives up at the
//! recursion limit of the application's crate, which is 128 by default. If this test fails, box a future on a path
//! that waits for the network anyway. It is a documentation test because incremental builds can hide the failure.
//!
//! ```no_run,standalone_crate
//! #![recursion_limit = "80"]
//!
//! use std::time::Duration;
//!
//! use rumour::locks::{Guard, Register};
//! use rumour::{Cache, List, Node, SortedSet, TypedCache};
//!
//! const fn size<A, F: Future>(_call: fn(A) -> F) -> usize {
//!     size_of::<F>()
//! }
//!
//! // Layouts are cached, so a call has to come before the calls that it contains.
//! const SIZES: &[usize] = &[
//!     size(|register: &'static Register| register.get()),
//!     size(|register: &'static Register| register.compare_and_set(0, "value")),
//!     size(|cache: &'static Cache| cache.leader("name")),
//!     size(Guard::release),
//!     size(|typed: &'static TypedCache<u64>| typed.get_or_compute("key", || async { 1 })),
//!     size(|cache: &'static Cache| cache.get_or_compute("key", || async { "value" })),
//!     size(|cache: &'static Cache| cache.get_many(["key"])),
//!     size(|list: &'static List<'static>| list.trim(..)),
//!     size(|list: &'static List<'static>| list.pop_front_timeout(Duration::MAX)),
//!     size(|set: &'static SortedSet<'static>| set.add("member", 1.0)),
//!     size(|()| Node::local()),
//!     size(Node::leave),
//! ];
//! const _: () = assert!(!SIZES.is_empty());
//! ```
