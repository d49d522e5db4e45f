//! Long lists, a page at a time: what is printed is the same as if all of it had been put together first.

use super::output::table;
use muxd_common::input::shown;
use serde_json::Value;
use std::fmt::Write as _;

/// In the form that was asked for.
pub(super) enum Listed {
    Json(JsonList),
    Table(TableList),
}

impl Listed {
    /// An object with the list under this name.
    pub(super) fn json(name: &'static str) -> Self {
        Self::Json(JsonList { name, is_begun: false })
    }

    /// `nothing` is said of an empty list.
    pub(super) fn table(header: &[&str], nothing: &'static str) -> Self {
        let widest = header.iter().map(ToString::to_string).collect();
        Self::Table(TableList { widest, nothing, is_begun: false })
    }
}

pub(super) struct JsonList {
    name: &'static str,
    is_begun: bool,
}

impl JsonList {
    /// What the next items add.
    pub(super) fn page(&mut self, items: impl Iterator<Item = Value>) -> String {
        let mut text = String::new();
        for item in items {
            if self.is_begun {
                text.push_str(",\n");
            } else {
                text.push_str(&self.beginning());
                text.push('\n');
            }
            self.is_begun = true;
            // Line ends within texts are written as `\n`.
            let item = format!("{item:#}").replace('\n', "\n    ");
            text.push_str("    ");
            text.push_str(&shown::json(&item));
        }
        text
    }

    /// What is left to print, with what follows the list in the object.
    pub(super) fn end(self, rest: &[(&str, Value)]) -> String {
        let mut text = if self.is_begun { "\n  ]".to_owned() } else { self.beginning() + "]" };
        for (name, value) in rest {
            // Writing to a string cannot fail.
            let _ = write!(text, ",\n  \"{name}\": {value}");
        }
        text + "\n}\n"
    }

    fn beginning(&self) -> String {
        format!("{{\n  \"{}\": [", self.name)
    }
}

pub(super) struct TableList {
    /// Of each column the widest cell so far, at first its header.
    widest: Vec<String>,
    nothing: &'static str,
    is_begun: bool,
}

impl TableList {
    /// The next rows, in columns that are never narrower than those above them.
    pub(super) fn page(&mut self, rows: impl Iterator<Item = Vec<String>>) -> String {
        let rows: Vec<_> = rows.collect();
        if rows.is_empty() {
            return String::new();
        }
        let header: Vec<_> = self.widest.iter().map(String::as_str).collect();
        let text = table(&header, rows.iter().cloned());
        for row in &rows {
            for (widest, cell) in self.widest.iter_mut().zip(row) {
                let cell = shown::line(cell);
                if cell.chars().count() > widest.chars().count() {
                    *widest = cell.into_owned();
                }
            }
        }
        let is_first = !std::mem::replace(&mut self.is_begun, true);
        // Later pages get their widths from a header that nobody sees.
        if is_first {
            text
        } else {
            text.split_once('\n').map_or_else(String::new, |(_, rows)| rows.to_owned())
        }
    }

    /// What is left to print.
    pub(super) fn end(self) -> String {
        if self.is_begun { String::new() } else { format!("{}\n", self.nothing) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::muxcli::output::json;
    use serde_json::json as value;

    #[test]
    fn json_is_the_same_however_it_was_cut() {
        let items = [value!({ "a": "x\ny\u{202e}", "b": [1, { "c": [] }] }), value!({ "a": 2 }), value!(3)];
        for count in 0..=items.len() {
            let items = &items[..count];
            let whole = json(&value!({ "items": items, "next": 7 }));
            for size in 1..=3 {
                let Listed::Json(mut list) = Listed::json("items") else { unreachable!() };
                let mut text: String =
                    items.chunks(size).map(|page| list.page(page.iter().cloned())).collect();
                text.push_str(&list.page([].into_iter()));
                text.push_str(&list.end(&[("next", value!(7))]));
                assert_eq!(text, whole, "{count} items, {size} a page");
            }
        }
    }

    #[test]
    fn columns_stay_where_they_are_unless_something_is_wider() {
        let row = |cells: [&str; 2]| cells.map(ToOwned::to_owned).to_vec();
        let pages = [vec![row(["12345", "a\nb"])], vec![], vec![row(["1", "c"]), row(["1234567", "d"])]];
        let Listed::Table(mut list) = Listed::table(&["N", "WHAT"], "None.") else { unreachable!() };
        let text: String = pages.into_iter().map(|page| list.page(page.into_iter())).collect();
        assert_eq!(text, "N      WHAT\n12345  a\\nb\n1        c\n1234567  d\n");
        assert_eq!(list.end(), "");
        let Listed::Table(list) = Listed::table(&["N"], "None.") else { unreachable!() };
        assert_eq!(list.end(), "None.\n");
    }
}
