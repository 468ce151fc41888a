//! Lets another thread stop a script, as long as it has not written.

use std::sync::atomic::AtomicU8;
use std::sync::atomic::Ordering::SeqCst;

const ARMED: u8 = 0;
const DISARMED: u8 = 1;
const KILLED: u8 = 2;

/// Decides the race between a script's first write and a request to kill it.
#[derive(Debug, Default)]
pub(crate) struct KillSwitch(AtomicU8);

impl KillSwitch {
    /// Returns whether the script will stop without writing.
    pub(crate) fn kill(&self) -> bool {
        self.settle(KILLED)
    }

    /// Returns whether the script may write. It cannot be killed after that.
    pub(crate) fn disarm(&self) -> bool {
        self.settle(DISARMED)
    }

    pub(crate) fn is_killed(&self) -> bool {
        self.0.load(SeqCst) == KILLED
    }

    fn settle(&self, state: u8) -> bool {
        self.0.compare_exchange(ARMED, state, SeqCst, SeqCst).err().is_none_or(|earlier| earlier == state)
    }
}
