//! Metrics for client operations.

use prometheus_client::encoding::{EncodeLabelSet, EncodeMetric, MetricEncoder, NoLabelSet};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::registry::{Registry, Unit};

use crate::replica::report::status::{BUCKET_BOUNDS_US, Durations, Status};

type Labels = Vec<(&'static str, String)>;

/// An adapter that encodes histograms which the node has already recorded.
#[derive(Debug)]
struct Histograms<L>(Vec<(L, Durations)>);

impl<L: EncodeLabelSet> EncodeMetric for Histograms<L> {
    fn encode(&self, mut encoder: MetricEncoder<'_>) -> std::fmt::Result {
        for (labels, durations) in &self.0 {
            let bounds = BUCKET_BOUNDS_US.iter().map(|micros| *micros as f64 / 1e6).chain([f64::INFINITY]);
            let buckets: Vec<(f64, u64)> = bounds.zip(durations.buckets).collect();
            let sum = durations.sum_us as f64 / 1e6;
            encoder.encode_family(labels)?.encode_histogram::<NoLabelSet>(
                sum,
                durations.count(),
                &buckets,
                None,
            )?;
        }
        Ok(())
    }

    fn metric_type(&self) -> MetricType {
        MetricType::Histogram
    }
}

pub(super) fn register(registry: &mut Registry, status: &Status) {
    let label = |name, value: &dyn std::fmt::Debug| (name, format!("{value:?}").to_lowercase());
    let [all, failed]: [Family<Labels, Counter>; 2] = Default::default();
    let mut histograms = Vec::new();
    for operations in &status.operations {
        let group = label("group", &operations.group);
        for (level, durations) in &operations.durations {
            all.get_or_create(&vec![group.clone()]).inc_by(durations.count());
            histograms.push((vec![group.clone(), label("consistency", level)], *durations));
        }
        for (fault, count) in &operations.failed {
            failed.get_or_create(&vec![group.clone(), label("error", fault)]).inc_by(*count);
        }
    }
    registry.register("operations", "Commands received on the Redis port", all);
    registry.register("operations_failed", "Commands that returned an error, by cause", failed);
    let help = "Time from the arrival of a command to its reply";
    registry.register_with_unit("operation_duration", help, Unit::Seconds, Histograms(histograms));
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Prometheus computes no quantile of a histogram without this bucket.
    #[test]
    fn last_bucket_is_infinite() {
        let mut registry = Registry::default();
        let histogram = ([("group", "read")], Durations::default());
        registry.register("duration", "A duration", Histograms(vec![histogram]));
        let mut text = String::new();
        prometheus_client::encoding::text::encode(&mut text, &registry).unwrap();
        assert!(text.contains(r#"le="+Inf""#), "{text}");
    }
}
