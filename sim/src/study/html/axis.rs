//! The time axis that the lanes and the charts share.

use std::time::Duration;

use super::markup::Markup;

pub(super) const WIDTH: f64 = 1000.0;
/// Where the plots begin and end. Labels are to their left.
pub(super) const LEFT: f64 = 100.0;
pub(super) const RIGHT: f64 = 980.0;
/// The height of the labels below a plot.
pub(super) const HEIGHT: f64 = 20.0;

const TICKS_MAX: u64 = 12;
const TICK_SECONDS: [u64; 14] = [1, 2, 5, 10, 15, 30, 60, 120, 300, 600, 900, 1800, 3600, 7200];

/// The length of the measurement.
#[derive(Clone, Copy)]
pub(super) struct Axis(pub(super) Duration);

impl Axis {
    pub(super) fn x(self, ms: u64) -> f64 {
        LEFT + (RIGHT - LEFT) * Duration::from_millis(ms).div_duration_f64(self.0).min(1.0)
    }

    /// Draws grid lines from `top` to `bottom`, with their times below.
    pub(super) fn draw(self, markup: &mut Markup, top: f64, bottom: f64) {
        let seconds = self.0.as_secs();
        let step = TICK_SECONDS.into_iter().find(|step| seconds / step <= TICKS_MAX).unwrap_or(seconds);
        for second in (0..=seconds / step).map(|tick| tick * step) {
            let x = self.x(second * 1000);
            markup.line("grid", (x, top), (x, bottom));
            let time = if step < 60 { format!("{second} s") } else { format!("{} min", second / 60) };
            markup.label("middle muted", (x, bottom + 14.0), time);
        }
    }
}

/// Formats a time since the start of the measurement.
pub(super) fn moment(ms: u64) -> String {
    format!("{:.1} s", ms as f64 / 1000.0)
}
