//! Collects the Luau source of a translated script.

use super::lexer::{Kind, Token};

/// Luau source in which every token is on its original line, so that errors name the right line.
pub(super) struct Output {
    source: Vec<u8>,
    line: usize,
    /// Text to insert at offsets of `source`. The parser learns only later that an insertion is needed.
    insertions: Vec<(usize, &'static str)>,
}

impl Output {
    pub(super) fn new() -> Self {
        Self { source: Vec::new(), line: 1, insertions: Vec::new() }
    }

    pub(super) fn offset(&self) -> usize {
        self.source.len()
    }

    /// Appends text to the current line.
    pub(super) fn text(&mut self, text: &str) {
        self.source.extend_from_slice(text.as_bytes());
    }

    pub(super) fn insert(&mut self, offset: usize, text: &'static str) {
        self.insertions.push((offset, text));
    }

    fn move_to_line(&mut self, line: usize) {
        self.source.resize(self.source.len() + line.saturating_sub(self.line), b'\n');
        self.line = self.line.max(line);
    }

    /// Appends a token. Literals are rewritten in a form that both languages read alike.
    pub(super) fn token(&mut self, token: &Token<'_>) {
        self.move_to_line(token.line);
        match &token.kind {
            Kind::Number(number) if number.is_infinite() => self.text("1e999"),
            Kind::Number(number) => self.text(&format!("{number:e}")),
            Kind::String(bytes) => self.string(bytes),
            _ => self.source.extend_from_slice(token.text),
        }
        self.source.push(b' ');
    }

    fn string(&mut self, bytes: &[u8]) {
        self.source.push(b'"');
        for &byte in bytes {
            match byte {
                b'"' | b'\\' | b'\n' | b'\r' | 0 => self.text(&format!("\\{byte:03}")),
                _ => self.source.push(byte),
            }
        }
        self.source.push(b'"');
    }

    pub(super) fn finish(mut self) -> Vec<u8> {
        self.insertions.sort_by_key(|(offset, _)| *offset);
        let mut source = Vec::with_capacity(self.source.len());
        let mut copied = 0;
        for (offset, text) in self.insertions {
            source.extend_from_slice(&self.source[copied..offset]);
            source.extend_from_slice(text.as_bytes());
            copied = offset;
        }
        source.extend_from_slice(&self.source[copied..]);
        source
    }
}
