//! Borderless text tables.

use comfy_table::CellAlignment;

use crate::escape;

/// A table with two spaces between columns, which are left-aligned by default.
#[derive(Clone, Debug)]
pub struct Table(comfy_table::Table);

impl Table {
    /// Creates a table with one column per header cell.
    pub fn new(header: &[impl AsRef<str>]) -> Table {
        let mut table = comfy_table::Table::new();
        table
            .load_style(comfy_table::presets::NOTHING)
            .set_header(header.iter().map(AsRef::as_ref));
        for column in table.column_iter_mut() {
            column.set_padding((0, 2));
        }
        Table(table)
    }

    /// Right-aligns the columns with these indexes.
    pub fn align_right(&mut self, indexes: &[usize]) {
        for (index, column) in self.0.column_iter_mut().enumerate() {
            if indexes.contains(&index) {
                column.set_cell_alignment(CellAlignment::Right);
            }
        }
    }

    /// Adds a row. Control characters in its cells are escaped.
    pub fn row(&mut self, cells: Vec<String>) {
        self.0.add_row(
            cells
                .into_iter()
                .map(|cell| escape::line(&cell).into_owned()),
        );
    }

    /// Renders the table without trailing spaces or a final newline.
    pub fn render(&self) -> String {
        self.0.trim_fmt()
    }

    /// Returns the display width of escaped `text`. Wide characters take two columns.
    pub fn cell_width(text: &str) -> usize {
        if text.is_ascii() {
            return text.len();
        }
        Table::new(&[text]).0.column_max_content_widths()[0].into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn columns_are_as_wide_as_their_widest_cell() {
        let mut table = Table::new(&["NAME", "ID"]);
        table.row(vec!["a-long-name".to_owned(), "1".to_owned()]);
        table.row(vec!["ü".to_owned(), String::new()]);
        assert_eq!(table.render(), "NAME         ID\na-long-name  1\nü");
    }
}
