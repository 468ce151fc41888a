//! The queues in which connections wait to run batches that would otherwise compete for one lock. In a queue only
//! the connection's task waits. The queues only save time: the locks still isolate the commands.
//!
//! Scripts run one at a time, and a pipeline of them takes long enough that a thread which waits for the execution
//! lock hands its tasks to another thread, which then waits too. That doubles the cost of a short script.
//!
//! A pipeline of writes to one sorted set holds the lock of its shard most of the time. Threads that alternate at
//! that lock spend a third of their time waiting for it, and take the set's memory from each other's caches.

use tokio::sync::{Mutex, MutexGuard};

use crate::cluster::slot::slot_of;

/// The number of bytes in which a request for a script has named its command.
const HEAD_BYTES: usize = 24;
/// The size of about eight writes to a sorted set. A shorter batch spends most of its time outside the lock.
const PIPELINE_BYTES: usize = 384;
/// The number of queues that the sorted sets share, by slot.
const SET_QUEUES: usize = 256;

#[derive(Debug)]
pub(crate) struct BatchTurns {
    scripts: Mutex<()>,
    sorted_sets: Vec<Mutex<()>>,
}

impl Default for BatchTurns {
    fn default() -> Self {
        Self { scripts: Mutex::new(()), sorted_sets: (0..SET_QUEUES).map(|_| Mutex::new(())).collect() }
    }
}

impl BatchTurns {
    /// Waits for the connection's turn if its input begins with a script, or with a pipeline of writes to one sorted
    /// set. The turn must end with the batch.
    #[inline]
    pub(crate) async fn take(&self, input: &[u8]) -> Option<MutexGuard<'_, ()>> {
        let queue = if begins_with_script(input) {
            &self.scripts
        } else {
            &self.sorted_sets[usize::from(slot_of(repeated_sorted_set(input)?)) % SET_QUEUES]
        };
        // Awaiting a free mutex can yield.
        match queue.try_lock() {
            Ok(turn) => Some(turn),
            Err(_) => Some(queue.lock().await),
        }
    }
}

/// Returns the key of the first request if it writes to a sorted set, and a request soon after it has the same
/// command and key.
fn repeated_sorted_set(input: &[u8]) -> Option<&[u8]> {
    let start = input.get(..PIPELINE_BYTES)?;
    let mut lines = start.split_inclusive(|byte| *byte == b'\n');
    let count = lines.next()?;
    let name_len = lines.next()?;
    let name = lines.next()?;
    let writes: [&[u8]; 3] = [b"zadd\r\n", b"zincrby\r\n", b"zrem\r\n"];
    if !writes.iter().any(|write| name.eq_ignore_ascii_case(write)) {
        return None;
    }
    let key_len = lines.next()?;
    let key = lines.next()?;
    let (head, rest) =
        start.split_at([count, name_len, name, key_len, key].iter().map(|line| line.len()).sum());
    key.strip_suffix(b"\r\n").filter(|_| rest.windows(head.len()).any(|next| next[0] == b'*' && next == head))
}

/// Returns whether the third line, which is the name of the command, begins like `EVAL`, `FCALL` and their variants.
#[inline]
fn begins_with_script(input: &[u8]) -> bool {
    let name = input[..input.len().min(HEAD_BYTES)].splitn(3, |byte| *byte == b'\n').nth(2);
    name.and_then(<[u8]>::first_chunk::<4>)
        .is_some_and(|start| start.eq_ignore_ascii_case(b"eval") || start.eq_ignore_ascii_case(b"fcal"))
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures_util::FutureExt;

    use super::*;

    #[tokio::test]
    async fn only_scripts_wait_for_a_running_script() {
        let turns = BatchTurns::default();
        let running = turns.take(b"*3\r\n$4\r\neval\r\n").await.expect("a turn");
        for other in ["", "*3\r\n$7\r\nEV", "*2\r\n$3\r\nGET\r\n$4\r\neval\r\n"] {
            assert!(matches!(turns.take(other.as_bytes()).now_or_never(), Some(None)), "{other}");
        }
        let mut next = pin!(turns.take(b"*10000\r\n$10\r\nEVALSHA_RO\r\n"));
        assert!(next.as_mut().now_or_never().is_none());
        drop(running);
        assert!(next.await.is_some());
    }

    #[tokio::test]
    async fn only_pipelines_of_writes_to_one_sorted_set_wait_for_each_other() {
        let request =
            |name: &str, key: char| format!("*4\r\n$4\r\n{name}\r\n$1\r\n{key}\r\n$1\r\n1\r\n$1\r\nm\r\n");
        let (turns, pipeline) = (BatchTurns::default(), request("ZADD", 'a').repeat(16));
        let running = turns.take(pipeline.as_bytes()).await.expect("a turn");
        let spread: String = ('a'..='z').map(|key| request("ZADD", key)).collect();
        for other in
            [request("ZADD", 'a').repeat(2), request("HSET", 'a').repeat(16), spread, "\n".repeat(500)]
        {
            assert!(matches!(turns.take(other.as_bytes()).now_or_never(), Some(None)), "{other}");
        }
        let other_key = request("ZADD", 'b').repeat(16);
        assert!(matches!(turns.take(other_key.as_bytes()).now_or_never(), Some(Some(_))));
        let removals = request("zrem", 'a').repeat(16);
        let mut next = pin!(turns.take(removals.as_bytes()));
        assert!(next.as_mut().now_or_never().is_none());
        drop(running);
        assert!(next.await.is_some());
    }
}
