//! Lists: filtered, sorted and in pages, as upstream does it.

use std::cmp::Ordering;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use muster_apimachinery::{ApiStatus, Query, parse_time};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::request::{Result, decode, field, text};

/// How many are on a page, unless a client says otherwise, and at most.
const USUAL: u64 = 20;
const MOST: u64 = 200;

/// The operations of a filter, by their numbers.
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

/// What a list is of.
pub(super) struct Listed {
    /// Its key in the answer.
    pub(super) key: &'static str,
    /// The field with the id.
    pub(super) id: &'static str,
    /// The fields by which it can be sorted and filtered.
    pub(super) fields: &'static [&'static str],
}

/// Where a page begins. A client may send it alone.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
struct Token {
    sort: String,
    filter: String,
    /// What the last one before had there, and its id.
    value: Value,
    id: String,
}

/// The page that a query asks for. `complete` adds what only those that are shown need.
pub(super) fn page(
    what: &Listed,
    mut rows: Vec<Value>,
    query: &Query,
    complete: impl Fn(Value) -> Value,
) -> Result {
    let given = |name: &str| query.get(name).unwrap_or_default().to_owned();
    let token = match query.get("page_token").filter(|token| !token.is_empty()) {
        None => None,
        Some(token) => Some(read_token(token)?),
    };
    let (mut sort, mut filter) = (given("sort_by"), given("filter"));
    if let Some(token) = &token {
        for (name, given, known) in
            [("sort_by", &mut sort, &token.sort), ("filter", &mut filter, &token.filter)]
        {
            if given.is_empty() {
                given.clone_from(known);
            } else if given != known {
                let message = format!("{name} is another one than that of the page_token");
                return Err(ApiStatus::bad_request(message));
            }
        }
    }
    let (by, descending) = sorting(what, &sort)?;
    for predicate in predicates(&filter)? {
        let name = known(what, &text(&predicate, "key"))?;
        let test = test(&predicate)?;
        rows.retain(|row| test(&row[name]));
    }
    let total = rows.len();
    let id = |row: &Value| text(row, what.id);
    let order = |row: &Value, value: &Value, other: &str| {
        // Of two times within a second, the text has the rest.
        let exactly = || row[by].as_str().cmp(&value.as_str());
        let order = compare(&row[by], value).then_with(exactly);
        let order = order.then_with(|| id(row).as_str().cmp(other));
        if descending { order.reverse() } else { order }
    };
    rows.sort_by(|a, b| order(a, &b[by], &id(b)));
    if let Some(token) = &token {
        rows.retain(|row| order(row, &token.value, &token.id).is_gt());
    }
    let size = size(query)?;
    let has_more = rows.len() > size;
    rows.truncate(size);
    let mut answer = json!({"total_size": total});
    if let Some(last) = rows.last().filter(|_| has_more) {
        let token = Token { sort, filter, value: last[by].clone(), id: id(last) };
        let token = serde_json::to_vec(&token).unwrap_or_default();
        answer["next_page_token"] = URL_SAFE_NO_PAD.encode(token).into();
    }
    if !rows.is_empty() {
        answer[what.key] = rows.into_iter().map(complete).collect();
    }
    Ok(answer)
}

fn read_token(token: &str) -> Result<Token> {
    let bytes = URL_SAFE_NO_PAD.decode(token).ok();
    let token = bytes.and_then(|bytes| serde_json::from_slice(&bytes).ok());
    token.ok_or_else(|| ApiStatus::bad_request("the page_token is none that was given out here"))
}

fn size(query: &Query) -> Result<usize> {
    let size = match query.get("page_size").unwrap_or_default() {
        "" | "0" => USUAL,
        size => size.parse::<u64>().map_err(|_| {
            let message = format!("page_size: {size} is no number of at least 0");
            ApiStatus::bad_request(message)
        })?,
    };
    Ok(usize::try_from(size.min(MOST)).unwrap_or(usize::MAX))
}

/// The field and the direction of `sort_by`.
fn sorting(what: &Listed, sort: &str) -> Result<(&'static str, bool)> {
    let lower = sort.to_lowercase();
    let mut words = lower.split_whitespace();
    let by = known(what, words.next().unwrap_or("created_at"))?;
    match (words.next(), words.next()) {
        (None | Some("asc"), None) => Ok((by, false)),
        (Some("desc"), None) => Ok((by, true)),
        _ => Err(ApiStatus::bad_request(format!(
            "sort_by: {sort:?} is no field with asc or desc behind it"
        ))),
    }
}

/// The field that a name means.
fn known(what: &Listed, name: &str) -> Result<&'static str> {
    let found = match name {
        "id" => Some(what.id),
        "name" if !what.fields.contains(&"name") => Some("display_name"),
        "status" => Some("state"),
        name => what.fields.iter().copied().chain([what.id]).find(|field| *field == name),
    };
    found.ok_or_else(|| {
        let message = format!(
            "{name:?} is no field to sort or filter by; there are {}",
            what.fields.join(", ")
        );
        ApiStatus::bad_request(message)
    })
}

fn predicates(filter: &str) -> Result<Vec<Value>> {
    if filter.is_empty() {
        return Ok(Vec::new());
    }
    let read = |text: &str| serde_json::from_str::<Value>(text).ok();
    // Some clients encode it twice.
    let decoded = || read(&decode(filter)?);
    let filter = read(filter).or_else(decoded);
    let filter = filter.ok_or_else(|| ApiStatus::bad_request("the filter is no JSON"))?;
    Ok(filter["predicates"].as_array().cloned().unwrap_or_default())
}

type Test = Box<dyn Fn(&Value) -> bool>;

/// Whether a value is as a predicate wants it.
fn test(predicate: &Value) -> Result<Test> {
    let operation = field(predicate, "operation");
    let operation =
        OPERATIONS.into_iter().find(|(name, number)| operation == name || operation == number);
    let Some((operation, _)) = operation else {
        let names = OPERATIONS.map(|(name, _)| name).join(", ");
        let message = format!("a predicate of the filter has no operation; there are {names}");
        return Err(ApiStatus::bad_request(message));
    };
    let one = ["string_value", "int_value", "long_value", "timestamp_value"];
    let many = ["string_values", "int_values", "long_values"];
    let value = one.into_iter().map(|name| field(predicate, name)).find(|value| !value.is_null());
    let values = many.into_iter().map(|name| field(predicate, name)).find(|value| !value.is_null());
    if operation == "IN" {
        let values = values.map(|values| field(values, "values").clone());
        let values = values.and_then(|values| values.as_array().cloned()).unwrap_or_default();
        return Ok(Box::new(move |found| values.iter().any(|one| compare(found, one).is_eq())));
    }
    let Some(value) = value.cloned() else {
        return Err(ApiStatus::bad_request("a predicate of the filter has no value"));
    };
    Ok(match operation {
        "IS_SUBSTRING" => {
            let part = value.as_str().unwrap_or_default().to_owned();
            Box::new(move |found| found.as_str().is_some_and(|text| text.contains(&part)))
        }
        "EQUALS" => Box::new(move |found| compare(found, &value).is_eq()),
        "NOT_EQUALS" => Box::new(move |found| compare(found, &value).is_ne()),
        "GREATER_THAN" => Box::new(move |found| compare(found, &value).is_gt()),
        "GREATER_THAN_EQUALS" => Box::new(move |found| compare(found, &value).is_ge()),
        "LESS_THAN" => Box::new(move |found| compare(found, &value).is_lt()),
        _ => Box::new(move |found| compare(found, &value).is_le()),
    })
}

/// Compares values: as times, if the first is one, as numbers, or as text.
fn compare(found: &Value, other: &Value) -> Ordering {
    let text = |value: &Value| match value {
        Value::Null => String::new(),
        Value::String(text) => text.clone(),
        other => other.to_string(),
    };
    let (found, other) = (text(found), text(other));
    if let Some(at) = parse_time(&found)
        && let Some(other) = parse_time(&other).or_else(|| other.parse().ok())
    {
        return at.cmp(&other);
    }
    match (found.parse::<f64>(), other.parse::<f64>()) {
        (Ok(a), Ok(b)) => a.total_cmp(&b),
        _ => found.cmp(&other),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const WHAT: Listed =
        Listed { key: "runs", id: "run_id", fields: &["display_name", "created_at", "state"] };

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

    fn ids(answer: &Value) -> Vec<&str> {
        let rows = answer["runs"].as_array().into_iter().flatten();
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
            let (mut seen, mut token) = (Vec::new(), String::new());
            loop {
                let query = match &*token {
                    "" => query(&[("page_size", "7"), ("sort_by", sort)]),
                    token => query(&[("page_size", "7"), ("page_token", token)]),
                };
                let answer = page(&WHAT, rows(), &query, |row| row).unwrap();
                assert_eq!(answer["total_size"], 25);
                seen.extend(ids(&answer).into_iter().map(str::to_owned));
                match answer["next_page_token"].as_str() {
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
            let answer = page(&WHAT, rows(), &query(&[("filter", &filter)]), |row| row);
            answer.map(|answer| answer["total_size"].clone()).map_err(|status| status.message)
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
        for wrong in [
            json!({"operation": 4, "key": "name", "string_value": "x"}),
            json!({"operation": 1, "key": "color", "string_value": "x"}),
            json!({"operation": 1, "key": "name"}),
        ] {
            assert!(count(json!([wrong])).is_err(), "{wrong}");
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
            assert!(page(&WHAT, rows(), &query(&pairs), |row| row).is_err(), "{pairs:?}");
        }
    }
}
