//! The arguments of a request, as spans of its bytes: nothing is copied or allocated per argument.

use bytes::{Buf, BufMut, BytesMut};

/// The byte range of an argument, relative to the start of its request. A request is shorter than 4 GiB.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Span {
    pub(crate) start: u32,
    pub(crate) end: u32,
}

impl Span {
    #[expect(clippy::cast_possible_truncation, reason = "a request is far shorter than 4 GiB")]
    pub(crate) fn new(start: usize, end: usize) -> Self {
        Self { start: start as u32, end: end as u32 }
    }
}

/// The arguments of one request, the command's name first.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Args<'a> {
    request: &'a [u8],
    spans: &'a [Span],
}

impl<'a> Args<'a> {
    pub(crate) fn new(request: &'a [u8], spans: &'a [Span]) -> Self {
        Self { request, spans }
    }

    /// Returns the number of arguments, including the command name.
    pub(crate) fn len(&self) -> usize {
        self.spans.len()
    }

    pub(crate) fn get(&self, index: usize) -> Option<&'a [u8]> {
        let span = self.spans.get(index)?;
        self.request.get(span.start as usize..span.end as usize)
    }

    /// Returns the arguments after skipping `first` of them.
    pub(crate) fn without(&self, first: usize) -> Self {
        Self { spans: self.spans.get(first..).unwrap_or_default(), ..*self }
    }

    /// Returns the size of a copy of the arguments, in bytes.
    pub(crate) fn bytes(&self) -> usize {
        self.request.len() + size_of_val(self.spans)
    }

    /// Returns a copy that outlives the read buffer.
    pub(crate) fn to_owned(self) -> OwnedArgs {
        OwnedArgs { request: self.request.into(), spans: self.spans.into() }
    }

    /// Returns the argument at `index`, which the command's arity must guarantee to exist.
    pub(crate) fn at(&self, index: usize) -> &'a [u8] {
        debug_assert!(index < self.len(), "the arity in the command table does not guarantee this argument");
        self.get(index).unwrap_or_default()
    }

    /// Appends the request in the form that is sent to a primary: the number of arguments, then each with its length.
    pub(crate) fn encode(&self, out: &mut BytesMut) {
        out.put_u32(self.len() as u32);
        for word in self.from(0) {
            out.put_u32(word.len() as u32);
            out.put_slice(word);
        }
    }

    /// Returns the arguments before index `end`.
    pub(crate) fn until(&self, end: usize) -> Self {
        Self { request: self.request, spans: &self.spans[..end.min(self.spans.len())] }
    }

    /// Returns the arguments starting at `index`.
    pub(crate) fn from(&self, index: usize) -> impl Iterator<Item = &'a [u8]> + Clone + use<'a> {
        let args = *self;
        (index..args.len()).map(move |index| args.at(index))
    }
}

/// The arguments of a request that is kept for later.
#[derive(Debug)]
pub(crate) struct OwnedArgs {
    request: Box<[u8]>,
    spans: Box<[Span]>,
}

impl OwnedArgs {
    /// Builds arguments from `words`.
    pub(crate) fn of(words: &[impl AsRef<[u8]>]) -> Self {
        let mut request = Vec::new();
        let mut spans = Vec::with_capacity(words.len());
        for word in words {
            let start = request.len();
            request.extend_from_slice(word.as_ref());
            spans.push(Span::new(start, request.len()));
        }
        Self { request: request.into(), spans: spans.into() }
    }

    /// Removes an [encoded](Args::encode) request from `rest`. Returns `None` if it is malformed.
    pub(crate) fn decode(rest: &mut &[u8]) -> Option<Self> {
        let encoded = *rest;
        let count = rest.try_get_u32().ok()? as usize;
        // Each argument takes at least the bytes of its length.
        let mut spans = Vec::with_capacity(count.min(rest.len() / size_of::<u32>()));
        for _ in 0..count {
            let len = rest.try_get_u32().ok()? as usize;
            let start = encoded.len() - rest.len();
            spans.push(Span::new(start, start + rest.split_off(..len)?.len()));
        }
        Some(Self { request: encoded[..encoded.len() - rest.len()].into(), spans: spans.into() })
    }

    pub(crate) fn args(&self) -> Args<'_> {
        Args { request: &self.request, spans: &self.spans }
    }
}
