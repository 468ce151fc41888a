//! Only some operations are traced. Each trace must be one tree that reaches as many owners as its operation
//! needed.

use rumour::traces::{Span, SpanKind, SpanSink, TraceParent};

use crate::harness::prelude::*;

pub(super) const SCENARIO: Scenario = Scenario {
    name: "traces",
    summary: "some quorum reads and writes are traced: each trace is a tree that reaches other owners, and \
              the rest create no spans",
    evidence: &[Evidence::new("a traced operation", |report| report.figures.reads > 0)],
    ..Scenario::on(4, |world, nodes| Box::pin(script(world, nodes))).down_to(3)
};

const OPERATIONS: u128 = 40;

#[derive(Debug, Default)]
struct Collector(Mutex<Vec<Span>>);

impl SpanSink for Collector {
    fn take(&self, span: Span) {
        self.0.lock().push(span);
    }
}

async fn script(world: World, nodes: usize) -> Figures {
    let (mut rng, collector) = (world.rng("events"), Arc::new(Collector::default()));
    let cluster = draw_cluster(&world.clone().with_replicas(THREE_OWNERS), nodes);
    let sink = Arc::clone(&collector);
    cluster.add_stores(move |_, builder| builder.traces(sink.clone(), 0.0));
    start_settled(&cluster).await;
    let mut traced = Vec::new();
    for trace in 1..=OPERATIONS {
        let parent = format!("00-{trace:032x}-{:016x}-0{}", 1, rng.random_range(0..2)).parse::<TraceParent>();
        let (Ok(parent), Some(cache)) = (parent, cluster.cache(rng.random_range(0..nodes))) else { continue };
        let (cache, key, writes) =
            (cache.traced(parent).with(Consistency::Quorum), format!("key:{}", trace % 5), rng.random());
        let is_done = if writes {
            cache.set(key.clone(), issue(&cluster, &key, trace.to_string())).await.is_ok()
        } else {
            cache.get(&key).await.is_ok()
        };
        traced.extend(
            parent
                .is_sampled
                .then_some((trace, is_done.then_some(if writes { "replicate" } else { "read" }))),
        );
    }
    sleep(Duration::from_secs(6)).await;
    let spans = std::mem::take(&mut *collector.0.lock());
    for span in &spans {
        let is_parent = |other: &Span| {
            (other.context.trace_id, Some(other.context.span_id)) == (span.context.trace_id, span.parent_id)
        };
        let is_root = span.kind == SpanKind::Internal
            && traced.iter().any(|(trace, _)| *trace == span.context.trace_id);
        let rule = "every span belongs to a sampled trace";
        ensure!(&cluster, is_root || spans.iter().any(is_parent), rule, "{span:?}");
    }
    for (trace, name) in traced.iter().filter_map(|(trace, name)| Some((*trace, (*name)?))) {
        if !spans.iter().any(|span| {
            (span.context.trace_id, span.kind, span.name) == (trace, SpanKind::Server, name)
                && span.error.is_none()
        }) {
            let detail = format!("trace {trace} has no {name} at another node");
            world.violation("a trace reaches the owners", detail);
        }
    }
    Figures { reads: traced.len() as u64, ..end(&cluster).await }
}
