//! Objects as rows, for `kubectl get` and `muster get`.

use serde_json::{Value, json};

use crate::time::{age, parse_time};

/// One column of a resource's table.
#[derive(Debug, Clone, Copy)]
pub struct Column {
    /// Its header: `Access Modes`.
    pub name: &'static str,
    /// Whether only `-o wide` shows it.
    pub is_wide: bool,
    kind: &'static str,
    cell: Cell,
}

/// Where the content of a cell comes from.
#[derive(Debug, Clone, Copy)]
enum Cell {
    /// The value at a JSON pointer.
    At(&'static str),
    /// How long ago the time at a JSON pointer was.
    Since(&'static str),
    /// A value computed from the object and the current time in Unix seconds.
    Computed(fn(&Value, u64) -> Value),
}

/// How much of each object a row includes in addition to its cells.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Include {
    /// No part of the object.
    None,
    /// Only the metadata, such as name and labels.
    Metadata,
    /// The whole object.
    Object,
}

impl Column {
    /// The object's name.
    pub const NAME: Self = Self::at("Name", "/metadata/name");
    /// The time since its creation.
    pub const AGE: Self = Self::since("Age", "/metadata/creationTimestamp");

    const fn new(name: &'static str, kind: &'static str, cell: Cell) -> Self {
        Self { name, is_wide: false, kind, cell }
    }

    /// The value at a JSON pointer such as `/status/phase`; empty where there is none.
    pub const fn at(name: &'static str, pointer: &'static str) -> Self {
        Self::new(name, "string", Cell::At(pointer))
    }

    /// How long ago the time at a JSON pointer was.
    pub const fn since(name: &'static str, pointer: &'static str) -> Self {
        Self::new(name, "string", Cell::Since(pointer))
    }

    /// A string computed from the object and the current time in Unix seconds.
    pub const fn text(name: &'static str, cell: fn(&Value, u64) -> Value) -> Self {
        Self::new(name, "string", Cell::Computed(cell))
    }

    /// An integer computed from the object and the current time in Unix seconds.
    pub const fn integer(name: &'static str, cell: fn(&Value, u64) -> Value) -> Self {
        Self::new(name, "integer", Cell::Computed(cell))
    }

    /// Shows the column only with `-o wide`.
    #[must_use]
    pub const fn wide(self) -> Self {
        Self { is_wide: true, ..self }
    }

    /// The cell of an object at a time in Unix seconds.
    pub fn cell(&self, object: &Value, now: u64) -> Value {
        match self.cell {
            Cell::Computed(cell) => cell(object, now),
            Cell::At(pointer) => {
                let found = object.pointer(pointer).filter(|value| !value.is_null());
                found.cloned().unwrap_or_else(|| "".into())
            }
            Cell::Since(pointer) => {
                let then = object.pointer(pointer).and_then(Value::as_str).and_then(parse_time);
                then.map_or_else(|| "<unknown>".into(), |then| age(now.saturating_sub(then)).into())
            }
        }
    }
}

/// Renders objects of one resource as a `Table`, at a time in Unix seconds. The caller fills in the
/// list's metadata.
pub fn render_table(columns: &[Column], objects: &[&Value], now: u64, include: Include) -> Value {
    let rows: Vec<Value> =
        objects.iter().map(|object| render_row(columns, object, now, include)).collect();
    let definitions = columns.iter().map(|column| {
        json!({
            "name": column.name,
            "type": column.kind,
            "format": if column.name == "Name" { "name" } else { "" },
            "description": "",
            "priority": u8::from(column.is_wide),
        })
    });

    json!({
        "kind": "Table",
        "apiVersion": "meta.k8s.io/v1",
        "metadata": {},
        "columnDefinitions": definitions.collect::<Vec<_>>(),
        "rows": rows,
    })
}

/// Renders one row of [`render_table`].
pub fn render_row(columns: &[Column], object: &Value, now: u64, include: Include) -> Value {
    let cells: Vec<Value> = columns.iter().map(|column| column.cell(object, now)).collect();
    let mut row = json!({"cells": cells});
    match include {
        Include::None => {}
        Include::Object => row["object"] = object.clone(),
        Include::Metadata => {
            row["object"] = json!({
                "kind": "PartialObjectMetadata",
                "apiVersion": "meta.k8s.io/v1",
                "metadata": object["metadata"],
            });
        }
    }
    row
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cell_shows_what_is_there_and_is_empty_where_nothing_is() {
        let object = json!({"metadata": {"creationTimestamp": "2023-11-14T22:13:20Z"}, "n": 3});
        assert_eq!(Column::AGE.cell(&object, 1_700_000_100), "100s");
        assert_eq!(Column::AGE.cell(&json!({}), 0), "<unknown>");
        assert_eq!(Column::at("N", "/n").cell(&object, 0), 3);
        assert_eq!(Column::NAME.cell(&object, 0), "");
    }

    #[test]
    fn a_table_has_a_cell_for_each_column_and_as_much_of_the_object_as_is_wanted() {
        let columns = [Column::NAME, Column::at("Phase", "/status/phase").wide()];
        let object = json!({"metadata": {"name": "a"}, "status": {"phase": "Bound"}});
        let table = render_table(&columns, &[&object], 0, Include::Metadata);
        assert_eq!(table["rows"][0]["cells"], json!(["a", "Bound"]));
        assert_eq!(table["columnDefinitions"][1]["priority"], 1);
        assert_eq!(table["rows"][0]["object"]["metadata"]["name"], "a");
        let table = render_table(&columns, &[&object], 0, Include::None);
        assert!(table["rows"][0].get("object").is_none());
    }
}
