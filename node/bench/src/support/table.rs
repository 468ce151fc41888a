//! Tables for the terminal.

/// Prints a Markdown table whose columns are aligned. The first line holds the titles.
pub(crate) fn print_aligned(lines: &[Vec<String>]) {
    let width =
        |column: usize| lines.iter().map(|line| line[column].chars().count()).max().unwrap_or_default();
    let widths: Vec<usize> = (0..lines[0].len()).map(width).collect();
    let rule: Vec<String> = widths.iter().map(|width| "-".repeat(*width)).collect();
    for line in [&lines[0], &rule].into_iter().chain(&lines[1..]) {
        let cells: Vec<_> = line.iter().zip(&widths).map(|(cell, width)| format!("{cell:<width$}")).collect();
        println!("| {} |", cells.join(" | "));
    }
}
