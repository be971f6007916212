//! Filters, sorts and paginates lists as Kubeflow Pipelines does.

use std::cmp::Ordering;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use muster_apimachinery::{ApiStatus, Query, parse_time};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::request::{Result, decode, field, text};

const DEFAULT_PAGE_SIZE: u64 = 20;
const MAX_PAGE_SIZE: u64 = 200;

/// The filter operations with their protobuf enum values.
const OPERATIONS: [(&str, i64); 8] = [
    ("EQUALS", 1),
    ("NOT_EQUALS", 2),
    ("GREATER_THAN", 3),
    ("GREATER_THAN_EQUALS", 5),
    ("LESS_THAN", 6),
    ("LESS_THAN_EQUALS", 7),
    ("IN", 8),
    ("IS_SUBSTRING", 9),
];

/// Describes the rows of a list endpoint.
pub(super) struct ListSchema {
    /// The key of the list in the response.
    pub(super) key: &'static str,
    /// The name of the id field.
    pub(super) id: &'static str,
    /// The fields by which rows can be sorted and filtered.
    pub(super) fields: &'static [&'static str],
}

/// The contents of a page token. It includes the sort order and filter, because clients may send
/// only the token.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
struct PageToken {
    sort: String,
    filter: String,
    /// The sort value of the last row on the previous page, whose id is `id`.
    value: Value,
    id: String,
}

/// Returns the page that `query` requests. `complete` adds expensive fields to the rows on that
/// page only.
pub(super) fn page(
    schema: &ListSchema,
    mut rows: Vec<Value>,
    query: &Query,
    complete: impl Fn(Value) -> Value,
) -> Result {
    let given = |name: &str| query.get(name).unwrap_or_default().to_owned();
    let token = match query.get("page_token").filter(|token| !token.is_empty()) {
        None => None,
        Some(token) => Some(read_token(token)?),
    };
    let mut sort = given("sort_by");

    let mut filter = given("filter");
    if let Some(token) = &token {
        for (name, given, in_token) in
            [("sort_by", &mut sort, &token.sort), ("filter", &mut filter, &token.filter)]
        {
            if given.is_empty() {
                given.clone_from(in_token);
            } else if given != in_token {
                let message = format!("{name} differs from the one in the page_token");
                return Err(ApiStatus::bad_request(message));
            }
        }
    }

    let (sort_field, descending) = parse_sort(schema, &sort)?;
    for predicate in predicates(&filter)? {
        let name = resolve_field(schema, &text(&predicate, "key"))?;
        let matches = matcher(&predicate)?;
        rows.retain(|row| matches(&row[name]));
    }

    let total = rows.len();
    let id = |row: &Value| text(row, schema.id);
    let order = |row: &Value, value: &Value, other: &str| {
        // `compare` truncates times to seconds, so break ties by the full text.
        let by_text = || row[sort_field].as_str().cmp(&value.as_str());
        let order = compare(&row[sort_field], value).then_with(by_text);
        let order = order.then_with(|| id(row).as_str().cmp(other));
        if descending { order.reverse() } else { order }
    };
    rows.sort_by(|a, b| order(a, &b[sort_field], &id(b)));

    if let Some(token) = &token {
        rows.retain(|row| order(row, &token.value, &token.id).is_gt());
    }

    let size = size(query)?;
    let has_more = rows.len() > size;
    rows.truncate(size);
    let mut response = json!({"total_size": total});
    if let Some(last) = rows.last()
        && has_more
    {
        let token = PageToken { sort, filter, value: last[sort_field].clone(), id: id(last) };
        let token = serde_json::to_vec(&token).unwrap_or_default();
        response["next_page_token"] = URL_SAFE_NO_PAD.encode(token).into();
    }

    if !rows.is_empty() {
        response[schema.key] = rows.into_iter().map(complete).collect();
    }
    Ok(response)
}

fn read_token(token: &str) -> Result<PageToken> {
    let bytes = URL_SAFE_NO_PAD.decode(token).ok();
    let token = bytes.and_then(|bytes| serde_json::from_slice(&bytes).ok());
    token.ok_or_else(|| ApiStatus::bad_request("the page_token was not issued by this server"))
}

/// Returns the requested page size, capped at [`MAX_PAGE_SIZE`].
fn size(query: &Query) -> Result<usize> {
    let size = match query.get("page_size").unwrap_or_default() {
        "" | "0" => DEFAULT_PAGE_SIZE,
        size => size.parse::<u64>().map_err(|_| {
            let message = format!("page_size: {size} is not a non-negative integer");
            ApiStatus::bad_request(message)
        })?,
    };
    Ok(usize::try_from(size.min(MAX_PAGE_SIZE)).unwrap_or(usize::MAX))
}

/// Parses `sort_by` into a field and whether the order is descending.
fn parse_sort(schema: &ListSchema, sort: &str) -> Result<(&'static str, bool)> {
    let lower = sort.to_lowercase();
    let mut words = lower.split_whitespace();
    let sort_field = resolve_field(schema, words.next().unwrap_or("created_at"))?;
    match (words.next(), words.next()) {
        (None | Some("asc"), None) => Ok((sort_field, false)),
        (Some("desc"), None) => Ok((sort_field, true)),
        _ => Err(ApiStatus::bad_request(format!(
            "sort_by: {sort:?} must be a field name, optionally followed by asc or desc"
        ))),
    }
}

/// Resolves a name in a filter or in `sort_by` to a field of the rows.
fn resolve_field(schema: &ListSchema, name: &str) -> Result<&'static str> {
    let resolved = match name {
        "id" => Some(schema.id),
        "name" if !schema.fields.contains(&"name") => Some("display_name"),
        "status" => Some("state"),
        name => schema.fields.iter().copied().chain([schema.id]).find(|field| *field == name),
    };
    resolved.ok_or_else(|| {
        let message = format!(
            "{name:?} is not a field to sort or filter by; valid fields are {}",
            schema.fields.join(", ")
        );
        ApiStatus::bad_request(message)
    })
}

/// Parses a filter into its predicates.
fn predicates(filter: &str) -> Result<Vec<Value>> {
    if filter.is_empty() {
        return Ok(Vec::new());
    }
    let read = |text: &str| serde_json::from_str::<Value>(text).ok();
    // Some clients percent-encode the filter twice.
    let decoded = || read(&decode(filter)?);
    let filter = read(filter).or_else(decoded);
    let filter = filter.ok_or_else(|| ApiStatus::bad_request("the filter is not valid JSON"))?;
    Ok(filter["predicates"].as_array().cloned().unwrap_or_default())
}

type Matcher = Box<dyn Fn(&Value) -> bool>;

/// Compiles a predicate into a function that tests a field's value.
fn matcher(predicate: &Value) -> Result<Matcher> {
    let operation = field(predicate, "operation");
    let operation =
        OPERATIONS.into_iter().find(|(name, number)| operation == name || operation == number);
    let Some((operation, _)) = operation else {
        let names = OPERATIONS.map(|(name, _)| name).join(", ");
        let message = format!(
            "a predicate of the filter has no valid operation; valid operations are {names}"
        );
        return Err(ApiStatus::bad_request(message));
    };

    let scalar_fields = ["string_value", "int_value", "long_value", "timestamp_value"];
    let list_fields = ["string_values", "int_values", "long_values"];
    let value =
        scalar_fields.into_iter().map(|name| field(predicate, name)).find(|value| !value.is_null());
    let values =
        list_fields.into_iter().map(|name| field(predicate, name)).find(|value| !value.is_null());
    if operation == "IN" {
        let values = values.map(|values| field(values, "values").clone());
        let values = values.and_then(|values| values.as_array().cloned()).unwrap_or_default();
        return Ok(Box::new(move |actual| {
            values.iter().any(|value| compare(actual, value).is_eq())
        }));
    }

    let Some(value) = value.cloned() else {
        return Err(ApiStatus::bad_request("a predicate of the filter has no value"));
    };

    Ok(match operation {
        "IS_SUBSTRING" => {
            let part = value.as_str().unwrap_or_default().to_owned();
            Box::new(move |actual| actual.as_str().is_some_and(|text| text.contains(&part)))
        }
        "EQUALS" => Box::new(move |actual| compare(actual, &value).is_eq()),
        "NOT_EQUALS" => Box::new(move |actual| compare(actual, &value).is_ne()),
        "GREATER_THAN" => Box::new(move |actual| compare(actual, &value).is_gt()),
        "GREATER_THAN_EQUALS" => Box::new(move |actual| compare(actual, &value).is_ge()),
        "LESS_THAN" => Box::new(move |actual| compare(actual, &value).is_lt()),
        _ => Box::new(move |actual| compare(actual, &value).is_le()),
    })
}

/// Compares two values as times if the first is one, otherwise as numbers or as text.
fn compare(actual: &Value, other: &Value) -> Ordering {
    let text = |value: &Value| match value {
        Value::Null => String::new(),
        Value::String(text) => text.clone(),
        other => other.to_string(),
    };
    let actual = text(actual);
    let other = text(other);
    if let Some(at) = parse_time(&actual)
        && let Some(other) = parse_time(&other).or_else(|| other.parse().ok())
    {
        return at.cmp(&other);
    }
    match (actual.parse::<f64>(), other.parse::<f64>()) {
        (Ok(a), Ok(b)) => a.total_cmp(&b),
        _ => actual.cmp(&other),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const RUNS: ListSchema =
        ListSchema { key: "runs", id: "run_id", fields: &["display_name", "created_at", "state"] };

    fn rows() -> Vec<Value> {
        let row = |number: usize| {
            json!({
                "run_id": format!("id-{number}"),
                "display_name": format!("run {}", number % 3),
                "created_at": format!("2026-01-01T00:00:{:02}Z", number / 2),
            })
        };
        (0..25).map(row).collect()
    }

    fn ids(response: &Value) -> Vec<&str> {
        let rows = response["runs"].as_array().into_iter().flatten();
        rows.filter_map(|row| row["run_id"].as_str()).collect()
    }

    fn query(pairs: &[(&str, &str)]) -> Query {
        let encode = |value: &str| {
            [("%", "%25"), ("\"", "%22"), (" ", "%20"), ("+", "%2B")]
                .iter()
                .fold(value.to_owned(), |value, (plain, encoded)| value.replace(plain, encoded))
        };
        let pairs: Vec<String> =
            pairs.iter().map(|(name, value)| format!("{name}={}", encode(value))).collect();
        Query::parse(&pairs.join("&"))
    }

    #[test]
    fn pages_follow_each_other_without_gaps() {
        for sort in ["", "created_at desc", "display_name", "ID DESC"] {
            let mut seen = Vec::new();
            let mut token = String::new();
            loop {
                let query = match &*token {
                    "" => query(&[("page_size", "7"), ("sort_by", sort)]),
                    token => query(&[("page_size", "7"), ("page_token", token)]),
                };
                let response = page(&RUNS, rows(), &query, |row| row).unwrap();
                assert_eq!(response["total_size"], 25);
                seen.extend(ids(&response).into_iter().map(str::to_owned));
                match response["next_page_token"].as_str() {
                    Some(next) => next.clone_into(&mut token),
                    None => break,
                }
            }
            let number = seen.len();
            seen.sort();
            seen.dedup();
            assert_eq!((number, seen.len()), (25, 25), "{sort}");
        }
    }

    #[test]
    fn filters_take_what_clients_send() {
        let count = |predicates: Value| {
            let filter = json!({"predicates": predicates}).to_string();
            let response = page(&RUNS, rows(), &query(&[("filter", &filter)]), |row| row);
            response.map(|response| response["total_size"].clone()).map_err(|status| status.message)
        };

        for (predicate, expected) in [
            (json!({"operation": 1, "key": "display_name", "stringValue": "run 1"}), 8),
            (json!({"operation": "EQUALS", "key": "name", "string_value": "run 1"}), 8),
            (json!({"operation": "IS_SUBSTRING", "key": "name", "string_value": "un"}), 25),
            (
                json!({"operation": "IN", "key": "id", "string_values": {"values": ["id-1", "id-2"]}}),
                2,
            ),
            (
                json!({"operation": "LESS_THAN", "key": "created_at", "string_value": "1767225602"}),
                4,
            ),
            (
                json!({"operation": 6, "key": "created_at", "timestamp_value": "2026-01-01T01:00:02+01:00"}),
                4,
            ),
        ] {
            assert_eq!(count(json!([predicate])), Ok(json!(expected)), "{predicate}");
        }

        for invalid in [
            json!({"operation": 4, "key": "name", "string_value": "x"}),
            json!({"operation": 1, "key": "color", "string_value": "x"}),
            json!({"operation": 1, "key": "name"}),
        ] {
            assert!(count(json!([invalid])).is_err(), "{invalid}");
        }
    }

    #[test]
    fn what_makes_no_sense_is_refused() {
        for pairs in [
            [("page_size", "-1")],
            [("sort_by", "color")],
            [("sort_by", "created_at up")],
            [("page_token", "x")],
            [("filter", "{")],
        ] {
            assert!(page(&RUNS, rows(), &query(&pairs), |row| row).is_err(), "{pairs:?}");
        }
    }
}
