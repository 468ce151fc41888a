//! A contract test suite that every network beneath the transport must pass.
//!
//! Each case is a function over a [`Network`]. [`contract_cases!`](crate::contract_cases) lists all cases, so
//! that a test file picks up new ones automatically. A case panics if the contract is broken. Cases wait on
//! tokio's clock and work when it is paused.

mod exchange;
mod hostile;
mod lanes;
mod lifecycle;
mod node;
mod refusals;
mod stranger;

pub use exchange::*;
pub use hostile::*;
pub use lanes::*;
pub use lifecycle::*;
pub use refusals::*;

use crate::config::Binding;
use std::future::Future;
use std::net::SocketAddr;

/// A network to run the contract over.
pub trait Network: Send + Sync {
    /// Creates endpoint number `n`, and returns its binding and the address at which others reach it.
    ///
    /// The same `n` must always have the same address. A number is requested again only after its previous
    /// endpoint was closed, aborted or dropped.
    fn endpoint(&self, n: usize) -> impl Future<Output = (Binding, SocketAddr)> + Send;

    /// Returns the largest UDP payload in bytes that the network delivers. Unlimited by default.
    fn datagram_bytes_max(&self) -> usize {
        usize::MAX
    }

    /// Returns whether tokio's clock follows real time. A busy machine can then delay anything, so the cases check
    /// what happens and in which order, and leave tight time limits to networks with a paused clock.
    fn runs_in_real_time(&self) -> bool {
        false
    }
}

/// Calls the macro `$case` with the name of every case of the contract.
///
/// ```no_run
/// macro_rules! case {
///     ($name:ident) => {
///         #[tokio::test]
///         async fn $name() {
///             rumour_transport::contract::$name(&MyNetwork::new()).await;
///         }
///     };
/// }
/// rumour_transport::contract_cases!(case);
/// ```
#[macro_export]
macro_rules! contract_cases {
    ($case:ident) => {
        $case!(a_request_brings_a_reply);
        $case!(many_requests_run_at_once);
        $case!(a_refused_request_says_why);
        $case!(a_request_without_reply_times_out);
        $case!(a_slow_streamed_request_does_not_delay_others);
        $case!(streamed_requests_and_replies_may_be_large);
        $case!(a_streamed_request_reports_whether_it_may_have_run);
        $case!(frames_up_to_the_limit_pass);
        $case!(datagrams_grow_to_what_the_network_carries);
        $case!(gossip_passes_by_datagram_and_by_stream);
        $case!(gossip_never_waits);
        $case!(a_channel_keeps_order_both_ways);
        $case!(a_frame_given_up_is_no_end_of_stream);
        $case!(one_connection_serves_a_pair);
        $case!(dialing_each_other_at_once_leaves_one_connection);
        $case!(one_s_own_address_is_recognized);
        $case!(a_dead_peer_is_noticed_and_comes_back);
        $case!(a_restarted_peer_is_noticed_at_once);
        $case!(a_new_incarnation_replaces_the_old);
        $case!(closing_says_goodbye);
        $case!(aborting_says_nothing);
        $case!(an_address_where_nobody_listens_times_out);
        $case!(a_refused_newcomer_learns_why);
        $case!(a_twin_is_refused);
        $case!(another_cluster_s_key_is_refused);
        $case!(another_cluster_s_name_is_refused);
        $case!(another_protocol_version_is_refused);
        $case!(the_previous_protocol_version_is_spoken);
        $case!(the_retired_protocol_version_is_refused_with_upgrade_advice);
        $case!(a_foreign_protocol_is_refused);
        $case!(a_stranger_without_a_certificate_is_refused);
        $case!(a_stranger_with_a_certificate_of_its_own_is_refused);
        $case!(a_false_name_is_refused);
        $case!(a_silent_newcomer_times_out);
        $case!(a_crowd_of_newcomers_is_put_off);
        $case!(bad_greetings_are_refused);
        $case!(oversized_frames_are_refused);
        $case!(half_a_message_is_refused);
        $case!(unknown_streams_are_refused);
        $case!(channels_are_bounded);
        $case!(random_datagrams_are_dropped_and_counted);
    };
}
