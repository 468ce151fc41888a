//! Frees the buffers of a connection that is not [busy](crate::ports::redis::server_state::Client::note_wait).

use std::future::poll_fn;
use std::pin::Pin;

use bytes::BytesMut;
use tokio_util::sync::WaitForCancellationFuture;

use super::Connection;

impl Connection<'_> {
    /// Waits without buffers until there is something to handle, and leaves that to the caller.
    pub(super) async fn await_activity(&mut self, closed: Pin<&mut WaitForCancellationFuture<'_>>) {
        self.free_buffers();
        let stream = &self.stream;
        tokio::select! {
            biased;
            () = closed => {}
            _ = poll_fn(|context| stream.poll_read_ready(context)) => {}
            () = self.admitted.client.inbox.news() => {}
        }
        if self.input.is_empty() {
            self.input.reserve(self.read_bytes);
        }
    }

    /// Frees the buffers that are empty.
    #[cold]
    pub(super) fn free_buffers(&mut self) {
        let received = self.encryption.as_mut().map(|encryption| &mut encryption.received);
        for buffer in [&mut self.input, &mut self.output].into_iter().chain(received) {
            if buffer.is_empty() {
                *buffer = BytesMut::new();
            }
        }
        self.parser.shrink();
        self.pipeline.shrink();
        let free_bytes = self.input.capacity() - self.input.len();
        self.admitted.client.update(|details| details.input.free_bytes = free_bytes);
    }
}
