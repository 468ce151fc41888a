//! Makes the operating system's random bytes a function of the seed.
//!
//! `RandomState`, `rand::rng()` and quinn all draw from libc's `getrandom`. On Linux, this library defines that symbol
//! itself. The definition answers from a seeded stream on threads that called [`seed_thread`], and asks the kernel on
//! every other thread, so the rest of the program is unaffected.
//!
//! ring calls the kernel directly and bypasses the hook. With Ed25519 keys, that affects the content of the
//! ciphertext, but never its length or timing.

#![cfg_attr(
    target_os = "linux",
    expect(unsafe_code, reason = "replacing a C symbol requires unsafe code; all of it is in this file")
)]

use std::cell::{Cell, RefCell};
use std::hash::BuildHasher;

use rand::TryRng;
use rand::rngs::{SmallRng, SysRng};

thread_local! {
    static STREAM: RefCell<Option<SmallRng>> = const { RefCell::new(None) };
    static SERVED: Cell<u64> = const { Cell::new(0) };
}

/// The reason why a thread's randomness does not depend on its seed alone.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum EntropyError {
    /// The hook was not called on this thread, so runs on it would not be reproducible.
    #[error(
        "random numbers of `{source_name}` do not follow the seed, so this run could not be repeated; \
         the simulator needs Linux, and no other library in the program may replace `getrandom`"
    )]
    NoHook {
        /// The first source of randomness that bypassed the hook.
        source_name: &'static str,
    },
    /// The operating system is not Linux, so there is no hook.
    #[error(
        "the simulator needs Linux, because only there can it make every random number follow the seed; \
         run it in a Linux container or virtual machine"
    )]
    UnsupportedSystem,
}

/// Makes this thread's random bytes a function of `seed`, for the rest of the thread's life.
///
/// Call it on a fresh thread. Values drawn earlier are unaffected, and a thread keeps the key of its first
/// `RandomState`.
pub fn seed_thread(seed: u64) {
    STREAM.set(Some(crate::seed::stream(seed, "entropy")));
}

/// Checks that the hook is installed and that this thread draws from it.
///
/// # Errors
/// [`EntropyError::NoHook`] when the thread was not seeded or has drawn its map keys before, or the platform resolves
/// `getrandom` in another way. [`EntropyError::UnsupportedSystem`] on systems other than Linux.
pub fn check() -> Result<(), EntropyError> {
    if cfg!(not(target_os = "linux")) {
        return Err(EntropyError::UnsupportedSystem);
    }
    let served = SERVED.get();
    std::hash::RandomState::new().hash_one(0_u8);
    if SERVED.get() == served {
        return Err(EntropyError::NoHook { source_name: "std::hash::RandomState" });
    }
    let served = SERVED.get();
    if SysRng.try_next_u64().is_err() || SERVED.get() == served {
        return Err(EntropyError::NoHook { source_name: "rand::rngs::SysRng" });
    }
    Ok(())
}

/// Replaces libc's function of the same name, signature and contract.
///
/// # Safety
/// `buffer` must be valid for writes of `length` bytes, or `length` must be 0.
#[cfg(target_os = "linux")]
#[unsafe(no_mangle)]
unsafe extern "C" fn getrandom(buffer: *mut u8, length: usize, flags: libc::c_uint) -> isize {
    use rand::Rng;

    let served = STREAM.try_with(|stream| {
        let mut stream = stream.try_borrow_mut().ok()?;
        let stream = stream.as_mut()?;
        // Callers pass a length of zero to probe whether the call exists. The pointer may then dangle.
        if length > 0 {
            // SAFETY: the caller guarantees `length` writable bytes at `buffer`. They may be uninitialised,
            // so they are zeroed before the slice is created.
            let bytes = unsafe {
                std::ptr::write_bytes(buffer, 0, length);
                std::slice::from_raw_parts_mut(buffer, length)
            };
            stream.fill_bytes(bytes);
            SERVED.set(SERVED.get() + 1);
        }
        isize::try_from(length).ok()
    });
    match served {
        Ok(Some(length)) => length,
        // SAFETY: the same arguments go to the system call that the replaced symbol would have made.
        _ => unsafe { libc::syscall(libc::SYS_getrandom, buffer, length, flags) as isize },
    }
}
