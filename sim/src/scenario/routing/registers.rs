//! Checks that routed reads, writes and conditional writes are linearizable while there is one primary.

use super::*;
use crate::check::linearizable::{Histories, Step};

const KEYS: usize = 2;

pub(super) struct Registers<'a> {
    cluster: &'a Cluster,
    fault: Disruption,
    rng: RefCell<SmallRng>,
    histories: RefCell<Histories>,
    writes: Cell<u64>,
    /// The value that each key had when it was last read or written, which conditional writes expect.
    seen: RefCell<[Option<String>; KEYS]>,
}

impl<'a> Registers<'a> {
    pub(super) fn new(cluster: &'a Cluster, fault: Disruption) -> Self {
        let rng = RefCell::new(cluster.world().rng(&format!("registers in {fault:?}")));
        Self {
            cluster,
            fault,
            rng,
            histories: RefCell::default(),
            writes: Cell::new(0),
            seen: RefCell::default(),
        }
    }

    /// Sends one random command, and records it.
    pub(super) async fn step(&self, client: &mut Client) -> Result<(), Failed> {
        let (index, kind) = {
            let mut rng = self.rng.borrow_mut();
            (rng.random_range(0..KEYS), rng.random_range(0..6))
        };
        let key = key_named(format_args!("register-{index}-{:?}", self.fault));
        let value = self.writes.replace(self.writes.get() + 1).to_string();
        let (from, called) = (self.seen.borrow()[index].clone(), self.histories.borrow_mut().now());
        let (command, to) = match (kind, &from) {
            (0 | 1, _) => {
                let read = client.call(&["GET", &key]).await?.value()?;
                self.seen.borrow_mut()[index] = read.as_deref().map(|it| String::from_utf8_lossy(it).into());
                self.histories.borrow_mut().record(&key, called, Step::Read(read), true);
                return Ok(());
            }
            (2, _) => (vec!["SET", &key, &value], Some(&value)),
            (3, Some(from)) => (vec!["DELEX", &key, "IFEQ", from], None),
            (_, Some(from)) => (vec!["SET", &key, &value, "IFEQ", from], Some(&value)),
            (_, None) => (vec!["SET", &key, &value, "NX"], Some(&value)),
        };
        let outcome = client.call(&command).await;
        let is_done = matches!(outcome, Ok(Reply::Status | Reply::Integer(1)));
        if is_done {
            self.seen.borrow_mut()[index] = to.cloned();
        }
        let bytes = |text: Option<&String>| text.cloned().map(Bytes::from);
        let step = match kind {
            2 => Step::Write(value.clone().into()),
            _ => Step::Swap { from: bytes(from.as_ref()), to: bytes(to), is_done: Some(is_done) },
        };
        // A command that was refused as unavailable must have had no effect.
        if !matches!(outcome, Err(Failed::Unavailable(_))) {
            self.histories.borrow_mut().record(&key, called, step, outcome.is_ok());
        }
        outcome.map(drop)
    }

    pub(super) fn check(&self) {
        if !self.fault.splits()
            && let Some(history) = self.histories.borrow().violation()
        {
            self.cluster.violation("routed commands are linearizable", history);
        }
    }
}
