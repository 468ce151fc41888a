//! A network link between two nodes that the example can cut. A real service needs nothing like it.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use rumour::NodeBuilder;
use tokio::net::UdpSocket;

#[derive(Clone, Default)]
pub(crate) struct Link {
    is_cut: Arc<AtomicBool>,
}

impl Link {
    /// Makes a node advertise the address of a relay, so that the other node reaches it through this link.
    pub(crate) async fn attach(&self, node: NodeBuilder) -> io::Result<NodeBuilder> {
        let relay = UdpSocket::bind("127.0.0.1:0").await?;
        let unused = UdpSocket::bind("127.0.0.1:0").await?.local_addr()?;
        let node = node.listen(unused.to_string()).advertise(relay.local_addr()?.to_string());
        tokio::spawn(self.clone().relay(relay, unused));
        Ok(node)
    }

    pub(crate) fn set_cut(&self, is_cut: bool) {
        self.is_cut.store(is_cut, Ordering::SeqCst);
    }

    async fn relay(self, socket: UdpSocket, node: SocketAddr) -> io::Result<()> {
        let mut datagram = vec![0; 65_536];
        let mut peer = node;
        loop {
            let (bytes, sender) = socket.recv_from(&mut datagram).await?;
            if sender != node {
                peer = sender;
            }
            let receiver = if sender == node { peer } else { node };
            if !self.is_cut.load(Ordering::SeqCst) {
                socket.send_to(&datagram[..bytes], receiver).await?;
            }
        }
    }
}
