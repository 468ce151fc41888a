//! Runs the transport contract tests on several networks, and tests certificates from an operator's CA.

mod long_line;
mod memory;
mod offload;
mod own_ca;
mod slow_line;
mod udp;
