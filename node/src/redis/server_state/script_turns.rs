//! The queue in which connections wait to run their scripts.
//!
//! Scripts run one at a time, and a pipeline of them takes long enough that a thread which waits for the execution
//! lock hands its tasks to another thread, which then waits too. That doubles the cost of a short script. In this
//! queue only the connection's task waits. The queue only saves time: the execution lock still isolates scripts.

use tokio::sync::{Mutex, MutexGuard};

/// The number of bytes in which a request for a script has named its command.
const HEAD_BYTES: usize = 24;

#[derive(Debug, Default)]
pub(crate) struct ScriptTurns(Mutex<()>);

impl ScriptTurns {
    /// Waits for the connection's turn if its input begins with a script. The turn must end with the batch.
    #[inline]
    pub(crate) async fn take(&self, input: &[u8]) -> Option<MutexGuard<'_, ()>> {
        if !begins_with_script(input) {
            return None;
        }
        // Awaiting a free mutex can yield.
        match self.0.try_lock() {
            Ok(turn) => Some(turn),
            Err(_) => Some(self.0.lock().await),
        }
    }
}

/// Returns whether the third line, which is the name of the command, begins like `EVAL` and its variants.
#[inline]
fn begins_with_script(input: &[u8]) -> bool {
    let name = input[..input.len().min(HEAD_BYTES)].splitn(3, |byte| *byte == b'\n').nth(2);
    name.and_then(<[u8]>::first_chunk::<4>).is_some_and(|start| start.eq_ignore_ascii_case(b"eval"))
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures_util::FutureExt;

    use super::*;

    #[tokio::test]
    async fn only_scripts_wait_for_a_running_script() {
        let turns = ScriptTurns::default();
        let running = turns.take(b"*3\r\n$4\r\neval\r\n").await.expect("a turn");
        for other in ["", "*3\r\n$7\r\nEV", "*2\r\n$3\r\nGET\r\n$4\r\neval\r\n"] {
            assert!(matches!(turns.take(other.as_bytes()).now_or_never(), Some(None)), "{other}");
        }
        let mut next = pin!(turns.take(b"*10000\r\n$10\r\nEVALSHA_RO\r\n"));
        assert!(next.as_mut().now_or_never().is_none());
        drop(running);
        assert!(next.await.is_some());
    }
}
