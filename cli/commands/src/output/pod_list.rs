//! Prints a list of pods a chunk at a time, because a small job may have gigabytes of them.

use muster_client::api;
use serde_json::{Value, json};

use super::objects::{format_value, print_list};
use super::streams;
use super::tables::{TableOptions, TextTable, print_rows, table_of};
use crate::args::Format;
use crate::exit::Failure;
use crate::json::decode;

const JSON_START: &str = "{\n  \"apiVersion\": \"v1\",\n  \"kind\": \"List\",\n  \"items\": [";
const JSON_END: &str = "  ]\n}";
const YAML_START: &str = "apiVersion: v1\nkind: List\nitems:";

/// Produces the same output as [`print_list`].
pub(crate) struct PodListPrinter {
    options: TableOptions,
    is_empty: bool,
    /// The rows so far. They are small, and the widths of the columns depend on all of them.
    table: TextTable,
    /// The last pod as JSON, which needs a comma if another one follows.
    last_json: Option<String>,
}

impl PodListPrinter {
    pub(crate) fn new(options: TableOptions) -> Self {
        Self { options, is_empty: true, table: TextTable::default(), last_json: None }
    }

    pub(crate) fn add(&mut self, pods: &[api::Object]) -> Result<(), Failure> {
        for pod in pods {
            let one = std::slice::from_ref(pod);
            match self.options.format {
                Format::Table | Format::Wide => {
                    let table = table_of(one, self.options)?;
                    self.table.header = table.header;
                    self.table.rows.extend(table.rows);
                }
                Format::Name => print_list(one, self.options)?,
                Format::Json => self.add_json(pod)?,
                Format::Yaml => self.add_yaml(pod)?,
            }
            self.is_empty = false;
        }
        Ok(())
    }

    fn add_json(&mut self, pod: &api::Object) -> Result<(), Failure> {
        let text = format_value(&decode(&pod.json)?, Format::Json)?;
        let indented = format!("    {}", text.replace('\n', "\n    "));
        match self.last_json.replace(indented) {
            Some(previous) => streams::line(previous + ","),
            None => streams::line(JSON_START),
        }
        Ok(())
    }

    fn add_yaml(&self, pod: &api::Object) -> Result<(), Failure> {
        if self.is_empty {
            streams::line(YAML_START);
        }
        // As an item of a list, the pod gets the right indentation.
        let text = format_value(&json!({"items": [decode::<Value>(&pod.json)?]}), Format::Yaml)?;
        let item = text.split_once('\n').map_or("", |(_, item)| item);
        streams::line(item.strip_suffix('\n').unwrap_or(item));
        Ok(())
    }

    pub(crate) fn finish(self) -> Result<(), Failure> {
        if self.is_empty {
            return print_list(&[], self.options);
        }
        if let Some(last) = self.last_json {
            streams::line(last);
            streams::line(JSON_END);
        }
        if !self.table.rows.is_empty() {
            print_rows(&self.table);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::output::capture;

    fn pod(name: &str) -> api::Object {
        let reference = api::Ref {
            kind: "Pod".into(),
            namespace: "lab".into(),
            name: name.into(),
            uid: String::new(),
        };
        let metadata = json!({"name": name, "annotations": {"note": "two\nlines\n"}});
        let json = json!({"metadata": metadata, "status": {"phase": "Pending"}}).to_string();
        api::Object { r#ref: Some(reference), json: json.into(), ..Default::default() }
    }

    #[test]
    fn a_list_in_chunks_is_printed_like_the_whole_list() {
        let all = ["a", "b", "a-much-longer-name"].map(pod);
        for format in [Format::Table, Format::Wide, Format::Name, Format::Json, Format::Yaml] {
            for count in 0..=all.len() {
                let options = TableOptions { format, namespaces: true, is_mixed: false };
                let in_chunks = capture(|| {
                    let mut printer = PodListPrinter::new(options);
                    for chunk in all[..count].chunks(2) {
                        printer.add(chunk).unwrap();
                    }
                    printer.finish().unwrap();
                });
                assert_eq!(in_chunks, capture(|| print_list(&all[..count], options).unwrap()));
            }
        }
    }
}
