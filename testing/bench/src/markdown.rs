//! Renders Markdown tables.
//!
//! Invariant: a missing result is shown as a dash and never estimated.

/// The result of another system, and that of hstore.
pub(crate) type Pair = [Option<f64>; 2];

/// Renders a table. ` | ` separates the labels and the cells of a row. A colon after a label aligns
/// its column to the right.
pub(crate) fn table(labels: &str, rows: impl IntoIterator<Item = String>) -> String {
    let rule = |label: &str| if label.ends_with(':') { "---:" } else { "---" };
    let rules: Vec<_> = labels.split(" | ").map(rule).collect();
    let labels = labels.trim_end_matches(':').replace(": | ", " | ");
    let lines = [labels, rules.join(" | ")].into_iter().chain(rows);
    lines.fold(String::new(), |text, line| text + "| " + &line + " |\n")
}

/// A table that also prints each row as it is added, because a later measurement may fail.
pub(crate) struct LiveTable {
    pub(crate) text: String,
}

impl LiveTable {
    pub(crate) fn new(labels: &str) -> LiveTable {
        let text = table(labels, []);
        print!("{text}");
        LiveTable { text }
    }

    pub(crate) fn push(&mut self, row: &str) {
        println!("| {row} |");
        self.text.extend(["| ", row, " |\n"]);
    }
}

/// Formats a value, or a dash if it is missing.
pub(crate) fn cell(value: Option<f64>, decimals: usize) -> String {
    value.map_or_else(|| "-".to_owned(), |value| format!("{value:.decimals$}"))
}

/// Formats `hstore / other`.
pub(crate) fn ratio([other, hstore]: Pair) -> String {
    let both = hstore.zip(other.filter(|other| *other > 0.0));
    cell(both.map(|(hstore, other)| hstore / other), 2)
}

/// Formats both values and their ratio as three cells.
pub(crate) fn compared(pair: Pair, decimals: usize) -> String {
    let [other, hstore] = pair.map(|value| cell(value, decimals));
    format!("{other} | {hstore} | {}", ratio(pair))
}

/// Formats two values as one cell.
pub(crate) fn combined(values: [Option<f64>; 2], decimals: usize) -> String {
    values.map(|value| cell(value, decimals)).join(", ")
}

#[test]
fn missing_result_is_a_dash() {
    assert_eq!(compared([Some(2.0), None], 1), "2.0 | - | -");
    assert_eq!(ratio([Some(2.0), Some(3.0)]), "1.50");
}
