//! Formats tables for a terminal.

/// Lines with the header first; each column is as wide as its widest cell, two spaces apart. Cells are untrusted, so control characters are
/// shown as `\u{fffd}`.
pub fn table<const N: usize>(header: [&str; N], rows: impl Iterator<Item = [String; N]>) -> String {
    let rows: Vec<[String; N]> = std::iter::once(header.map(str::to_owned)).chain(rows.map(|row| row.map(printable))).collect();
    let mut text = String::new();
    for row in &rows {
        let cells = row.iter().enumerate().map(|(at, cell)| {
            let width = rows.iter().map(|row| row[at].chars().count()).max().unwrap_or(0);
            format!("{cell:width$}")
        });
        let line: Vec<String> = cells.collect();
        text.push_str(line.join("  ").trim_end());
        text.push('\n');
    }
    text
}

fn printable(cell: String) -> String {
    if cell.chars().any(char::is_control) { cell.replace(char::is_control, "\u{fffd}") } else { cell }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_cell_steers_the_terminal() {
        let rows = [["evil\u{1b}]0;owned\u{7}".to_owned(), "1".to_owned()]];
        assert_eq!(table(["NAME", "VALUE"], rows.into_iter()), "NAME            VALUE\nevil\u{fffd}]0;owned\u{fffd}  1\n");
    }
}
