//! Tests on links with high latency and heavy loss.

use super::memory::{Line, Memory};
use rumour_transport::contract;
use std::time::Duration;

/// The number of datagrams after which the largest frame is in flight and fills the window.
const IN_FULL_FLIGHT: usize = 9_000;

#[tokio::test(start_paused = true)]
async fn transfer_survives_losing_half_the_datagrams_in_flight() {
    let line = Line {
        delay: Duration::from_millis(100),
        datagram_bytes_max: 1_200,
        fails_after: IN_FULL_FLIGHT,
        ..Line::default()
    };
    contract::frames_up_to_the_limit_pass(&Memory::with(line)).await;
}
