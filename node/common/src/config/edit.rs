//! Changes single keys of a TOML document, and keeps its comments and layout.

use toml_edit::{DocumentMut, Item, TableLike, Value};

/// Sets a key in a section, such as `cluster.zones`, and adds the section if it is missing.
///
/// # Errors
/// The document has a value in place of the section.
pub fn set_key(document: &mut DocumentMut, section: &str, key: &str, mut value: Value) -> anyhow::Result<()> {
    let mut table: &mut dyn TableLike = document.as_table_mut();
    for name in section.split('.') {
        let inner = table.entry(name).or_insert_with(toml_edit::table).as_table_like_mut();
        table = inner.ok_or_else(|| anyhow::anyhow!("cannot set {section}.{key}: {name} is not a table"))?;
    }
    let item = table.entry(key).or_insert(Item::None);
    *value.decor_mut() = item.as_value().map(|old| old.decor().clone()).unwrap_or_default();
    *item = Item::Value(value);
    Ok(())
}
