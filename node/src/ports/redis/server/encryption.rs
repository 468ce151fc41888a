//! The TLS layer between a connection's socket and its buffers. Replies are encrypted before they are queued
//! for the socket.

use std::io::{self, ErrorKind, Read, Write};

use bytes::{Buf, BufMut, BytesMut};
use rustls::ServerConnection;

/// The maximum plaintext size of one TLS record.
const RECORD_BYTES: usize = 16 * 1024;

/// The TLS state of a connection after its handshake.
pub(super) struct Encryption {
    session: ServerConnection,
    /// The ciphertext read from the socket.
    pub(super) received: BytesMut,
    /// Whether the client has closed its side of the TLS session.
    pub(super) has_ended: bool,
}

impl Encryption {
    pub(super) fn new(session: ServerConnection) -> Box<Self> {
        Box::new(Self { session, received: BytesMut::new(), has_ended: false })
    }

    /// Decrypts all complete records into `input`, including data that arrived with the handshake.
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

    /// Replaces the replies in `output` with TLS records. If `is_last` is set, appends a `close_notify`
    /// alert.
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
