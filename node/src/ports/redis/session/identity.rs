//! The user that a connection is logged in as.

use std::sync::Arc;

use tokio::time::Instant;

use super::Session;
use crate::ports::redis::acl::{Denial, User, Users};

impl Session {
    /// Returns the users of the port to which the client has connected.
    pub(crate) fn users(&self) -> &Users {
        self.server.sentinel.users.as_ref().filter(|_| self.is_sentinel).unwrap_or(&self.server.users)
    }

    pub(crate) fn log_in(&mut self, user: Arc<User>) {
        self.client.update(|details| details.user = Some(Arc::clone(&user)));
        // The user may have been revoked just before this client was listed as one of its clients.
        self.closing |= user.is_revoked();
        self.user = user;
        self.authenticated = true;
    }

    /// Logs in as the default user if that is enabled and needs no password. Otherwise leaves the client
    /// unauthenticated.
    pub(super) fn log_out(&mut self) {
        let user = self.users().default_user();
        if user.is_on && user.is_open {
            return self.log_in(user);
        }
        self.client.update(|details| details.user = None);
        self.user = user;
        self.authenticated = false;
    }

    /// Applies changes to the session's user, starting with the next request.
    #[inline]
    pub(crate) fn refresh_user(&mut self) {
        let changes = self.users().changes();
        if std::mem::replace(&mut self.user_changes, changes) != changes && self.authenticated {
            match self.users().get(self.user.name.as_bytes()).filter(|_| !self.user.is_revoked()) {
                Some(user) => self.log_in(user),
                None => self.closing = true,
            }
            if !self.may_keep_subscriptions() {
                self.subscriber = None;
                self.client.kill();
            }
        }
    }

    pub(crate) fn log_denial(&self, reason: &'static str, object: &[u8], user: &[u8]) {
        let mut client = String::new();
        self.client.describe(Instant::now(), &mut client);
        let [object, user] = [object, user].map(|text| String::from_utf8_lossy(text).into_owned());
        let in_transaction = self.in_transaction;
        let at_ms = self.engine.now_ms();
        self.server.denials.lock().add(Denial {
            reason,
            object,
            user,
            client,
            in_transaction,
            at_ms,
            count: 1,
        });
    }
}
