//! Applies `CLIENT LIST`, `CLIENT KILL` and `CLIENT UNBLOCK` to the clients of this server, whichever node has
//! received the command.

use std::collections::BTreeSet;

use tokio::time::Instant;

use super::{Client, ServerState, Unblock};
use crate::protocols::clients::{ClientAction, ClientFilter, ClientPort, ClientReply, ClientRequest};

impl Client {
    pub(crate) fn passes(&self, filters: &[ClientFilter]) -> bool {
        filters.iter().all(|filter| match filter {
            ClientFilter::Ids(ids) => ids.contains(&self.id),
            ClientFilter::ExceptId(id) => self.id != *id,
            ClientFilter::Addr(addr) => *addr == self.peer.to_string(),
            ClientFilter::LocalAddr(addr) => *addr == self.local().to_string(),
            ClientFilter::User(name) => self.update(|details| details.user_name() == name.as_str()),
            ClientFilter::Subscribed(wanted) => self.update(|details| details.is_subscribed()) == *wanted,
            ClientFilter::Age(seconds) => self.since.elapsed().as_secs().cast_signed() >= *seconds,
        })
    }
}

impl ClientPort for ServerState {
    fn apply(&self, request: &ClientRequest) -> ClientReply {
        let (candidates, filters) = match &request.filters[..] {
            [ClientFilter::Ids(ids), rest @ ..] => {
                let mut seen = BTreeSet::new();
                let listed = ids.iter().filter_map(|id| self.clients.get(*id));
                (Vec::from_iter(listed.filter(|client| seen.insert(client.id))), rest)
            }
            filters => (self.clients.list(), filters),
        };
        let now = Instant::now();
        let mut reply = ClientReply::default();
        // To applications, the Sentinel port is another server.
        let is_chosen =
            |client: &Client| !client.update(|details| details.is_sentinel) && client.passes(filters);
        for client in candidates.iter().filter(|client| is_chosen(client)) {
            match request.action {
                ClientAction::Describe => client.describe(now, &mut reply.lines),
                ClientAction::Kill => client.kill(),
                ClientAction::Unblock { with_error } => {
                    if !client.unblock(if with_error { Unblock::Error } else { Unblock::Timeout }) {
                        continue;
                    }
                }
            }
            reply.count += 1;
        }
        reply
    }
}
