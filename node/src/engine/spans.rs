//! Engine handles whose operations are part of a trace.

use std::sync::Arc;

use super::{Access, Engine};
use crate::base::traces::{OpenSpan, TraceParent, Tracer};

impl Engine {
    pub(crate) fn tracer(&self) -> Option<&Tracer> {
        self.inner.tracer.as_ref()
    }

    /// Returns this handle attached to the given trace, or to none.
    pub(crate) fn traced(mut self, parent: Option<TraceParent>) -> Self {
        self.trace = parent.filter(|parent| parent.is_sampled).map(Arc::new);
        self
    }

    /// Starts the span of an operation, if this handle is traced. The span is boxed because every operation
    /// reserves space for it.
    #[inline]
    pub(crate) fn span(&self, key: &[u8], access: Access) -> Option<Box<OpenSpan>> {
        let parent = **self.trace.as_ref()?;
        let writes = access == Access::Write;
        let name = if writes { "write" } else { "read" };
        Some(Box::new(self.tracer()?.operation(name, writes, Some(parent), std::iter::once(key))))
    }
}
