//! Asks a primary how many members hold its writes, for `WAIT` after a routed write.

use serde::{Deserialize, Serialize};

use crate::cluster::slot_set::SlotSet;
use crate::protocols::peers::{Rpc, VERSION_6};

/// The recipient replies once `members` other members hold its writes to `slots`, or after `patience_ms`.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct AwaitHolders {
    pub(crate) members: u32,
    pub(crate) patience_ms: u16,
    pub(crate) slots: SlotSet,
}

impl Rpc for AwaitHolders {
    const KIND: u8 = 47;
    const SINCE: u16 = VERSION_6;
    type Reply = u32;
}
