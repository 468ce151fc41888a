//! Tests of the memory usage of keys, clients and reads. Memory is measured for the whole process, so these
//! tests have their own binary and run one at a time.

#![cfg(feature = "redis")]
#![allow(clippy::unwrap_used, reason = "a test that cannot go on should stop there")]

use std::sync::Mutex;

mod clients;
mod collections;
mod keys;
mod lists;
mod reads;
#[path = "../support/mod.rs"]
mod shared;
#[path = "../redis/support/mod.rs"]
mod support;

/// A lock that serialises the tests.
static ALONE: Mutex<()> = Mutex::new(());
