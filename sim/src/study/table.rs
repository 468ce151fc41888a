//! Tables for a terminal.

use std::fmt;

/// The last line below every table of figures.
pub(super) const NOT_MODELLED: &str = "Times are virtual. CPU time is not modelled, so latencies contain only waits for the network and for timers.";

/// Rows of cells. The first row is the header. The first column is aligned left, and the others right.
pub(super) struct Table(pub(super) Vec<Vec<String>>);

impl fmt::Display for Table {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let width = |column: usize| self.0.iter().map(|row| row[column].chars().count()).max().unwrap_or(0);
        for row in &self.0 {
            for (column, cell) in row.iter().enumerate() {
                match (column, width(column)) {
                    (0, width) => write!(f, "{cell:<width$}")?,
                    (_, width) => write!(f, "  {cell:>width$}")?,
                }
            }
            writeln!(f)?;
        }
        Ok(())
    }
}
