//! TLS between a connection's socket and its buffers. Replies are encrypted before they wait for the socket.

use std::io::{self, ErrorKind, Read, Write};

use bytes::{Buf, BufMut, BytesMut};
use rustls::ServerConnection;

/// The most that one record of TLS holds.
const RECORD_BYTES: usize = 16 * 1024;

/// A connection whose handshake is done.
pub(super) struct Encryption {
    session: ServerConnection,
    /// What the socket has given.
    pub(super) received: BytesMut,
    /// The client has said that it sends no more.
    pub(super) has_ended: bool,
}

impl Encryption {
    pub(super) fn new(session: ServerConnection) -> Box<Self> {
        Box::new(Self { session, received: BytesMut::new(), has_ended: false })
    }

    /// Adds to `input` what has arrived whole, also together with the handshake.
    pub(super) fn decrypt(&mut self, input: &mut BytesMut) -> io::Result<()> {
        loop {
            let state = self
                .session
                .process_new_packets()
                .map_err(|error| io::Error::new(ErrorKind::InvalidData, error))?;
            self.has_ended = state.peer_has_closed();
            let start = input.len();
            input.resize(start + state.plaintext_bytes_to_read(), 0);
            self.session.reader().read_exact(&mut input[start..])?;
            if self.received.is_empty() || self.session.read_tls(&mut (&mut self.received).reader())? == 0 {
                self.received.clear();
                return Ok(());
            }
        }
    }

    /// Replaces replies by their records, followed by the end of the session if they are the last.
    pub(super) fn encrypt(&mut self, output: &mut BytesMut, is_last: bool) -> io::Result<()> {
        let mut records = BytesMut::with_capacity(output.len() + output.len() / 512 + 64).writer();
        for plain in output.chunks(RECORD_BYTES) {
            self.session.writer().write_all(plain)?;
            self.write_records(&mut records)?;
        }
        if is_last {
            self.session.send_close_notify();
        }
        self.write_records(&mut records)?;
        *output = records.into_inner();
        Ok(())
    }

    fn write_records(&mut self, records: &mut impl Write) -> io::Result<()> {
        while self.session.wants_write() {
            self.session.write_tls(records)?;
        }
        Ok(())
    }
}
