//! Settings that adapt QUIC to a network. They affect only what this node sends, so peers may differ.

use crate::closing_window::LiftableFactory;
use quinn::congestion::{BbrConfig, CubicConfig};
use serde::{Deserialize, Serialize};
use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

/// The algorithm that decides how fast a node sends to a peer.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum Congestion {
    /// Slows down whenever a packet is lost, like TCP on Linux.
    #[default]
    Cubic,
    /// Follows the measured bandwidth, which suits long links that lose packets at random.
    Bbr,
}

/// The error for a name that is not a [`Congestion`] controller.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("unknown congestion controller: use `cubic` or `bbr`")]
#[non_exhaustive]
pub struct UnknownCongestion;

/// The options of [`Transport::open_with`](crate::Transport::open_with).
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct NetworkOptions {
    congestion: Congestion,
    is_offload_disabled: bool,
}

impl NetworkOptions {
    /// Sets the congestion controller.
    #[must_use]
    pub fn congestion(self, congestion: Congestion) -> Self {
        Self { congestion, ..self }
    }

    /// Sets whether the kernel gets several datagrams as one, which saves CPU. Some tunnels drop such batches
    /// silently. On by default.
    #[must_use]
    pub fn segmentation_offload(self, is_enabled: bool) -> Self {
        Self { is_offload_disabled: !is_enabled, ..self }
    }

    pub(crate) fn apply(self, config: &mut quinn::TransportConfig) {
        config.enable_segmentation_offload(!self.is_offload_disabled);
        let factory = match self.congestion {
            Congestion::Cubic => LiftableFactory(Arc::new(CubicConfig::default())),
            Congestion::Bbr => LiftableFactory(Arc::new(BbrConfig::default())),
        };
        config.congestion_controller_factory(Arc::new(factory));
    }
}

impl FromStr for Congestion {
    type Err = UnknownCongestion;

    fn from_str(name: &str) -> Result<Self, Self::Err> {
        match name.to_ascii_lowercase().as_str() {
            "cubic" => Ok(Self::Cubic),
            "bbr" => Ok(Self::Bbr),
            _ => Err(UnknownCongestion),
        }
    }
}

impl fmt::Display for Congestion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Cubic => "cubic",
            Self::Bbr => "bbr",
        })
    }
}
