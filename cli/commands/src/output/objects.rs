//! Prints objects in the requested output format.

use muster_client::api;
use muster_model::ErrorCode;
use serde_json::{Value, json};

use super::streams;
use super::tables::{TableOptions, are_in_one_table, print_rows, table_of};
use crate::args::Format;
use crate::exit::Failure;
use crate::json::decode;

/// Prints objects. In table formats, each type of object gets its own table.
pub(crate) fn print_list(items: &[api::Object], options: TableOptions) -> Result<(), Failure> {
    match options.format {
        Format::Table | Format::Wide => {
            if items.is_empty() {
                streams::print_message("nothing found");
            }

            let mut tables: Vec<Vec<api::Object>> = Vec::new();
            for item in items {
                match tables.iter_mut().find(|table| are_in_one_table(&table[0], item)) {
                    Some(table) => table.push(item.clone()),
                    None => tables.push(vec![item.clone()]),
                }
            }

            for (index, table) in tables.iter().enumerate() {
                if index > 0 {
                    streams::line("");
                }
                print_rows(&table_of(table, options)?);
            }

            Ok(())
        }
        Format::Name => {
            for item in items {
                streams::line(name(item));
            }
            Ok(())
        }
        Format::Json | Format::Yaml => {
            let objects = items.iter().map(|item| decode(&item.json));
            let objects: Vec<Value> = objects.collect::<Result<_, _>>()?;
            let list = json!({"apiVersion": "v1", "kind": "List", "items": objects});
            print_value(&list, options.format)
        }
    }
}

/// Prints one object.
pub(crate) fn print_one(item: &api::Object, format: Format) -> Result<(), Failure> {
    match format {
        Format::Json | Format::Yaml => print_value(&decode(&item.json)?, format),
        _ => print_list(std::slice::from_ref(item), TableOptions::of(format)),
    }
}

/// Prints a value as YAML, or as JSON for any other format.
pub fn print_value(value: &Value, format: Format) -> Result<(), Failure> {
    streams::line(format_value(value, format)?.trim_end());
    Ok(())
}

pub(super) fn format_value(value: &Value, format: Format) -> Result<String, Failure> {
    match format {
        Format::Yaml => serde_saphyr::to_string(value).map_err(|error| {
            Failure::refused(
                ErrorCode::UNEXPECTED_MESSAGE,
                format!("cannot be written as YAML: {error}"),
            )
        }),
        _ => Ok(format!("{value:#}")),
    }
}

fn name(item: &api::Object) -> String {
    let reference = item.r#ref.clone().unwrap_or_default();
    format!("{}/{}", reference.kind.to_lowercase(), reference.name)
}
