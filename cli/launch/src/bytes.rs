//! The parser for all sizes on the command line.

use muster_model::Quantity;

/// What `G` and `GB` mean. Each option follows the tool that its users know. `Gi` and `GiB` are
/// binary for all.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Units {
    /// Both are binary, as in Slurm and Docker. Those disagree on a plain number, so it is refused.
    Binary,
    /// `G` is decimal, as in a manifest. What a manifest cannot contain, such as `GB`, is binary.
    Kubernetes,
    /// Both are decimal, as for disks.
    Decimal,
}

/// A text is not a size.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("write a number with its unit, such as 16G or 500M")]
pub struct InvalidSize;

/// Converts a size into the text of a Kubernetes quantity.
///
/// # Errors
/// If the number or the unit is invalid.
pub fn quantity(text: &str, units: Units) -> Result<String, InvalidSize> {
    let literal =
        if units == Units::Decimal { text.strip_suffix('B').unwrap_or(text) } else { text };
    if units != Units::Binary && literal.parse().ok().and_then(Quantity::units).is_some() {
        return Ok(literal.to_owned());
    }

    let end = text.find(|c: char| !c.is_ascii_digit() && c != '.').unwrap_or(text.len());
    let (number, unit) = text.split_at(end);
    if !number.parse::<f64>().is_ok_and(|number| number > 0.0) {
        return Err(InvalidSize);
    }

    let unit = unit.to_ascii_uppercase();
    let suffix = if units == Units::Decimal && !unit.contains('I') { "" } else { "i" };
    match unit.trim_end_matches('B').trim_end_matches('I') {
        "K" if suffix.is_empty() => Ok(format!("{number}k")),
        prefix @ ("K" | "M" | "G" | "T") => Ok(format!("{number}{prefix}{suffix}")),
        _ => Err(InvalidSize),
    }
}

/// Like [`quantity`], but adds a mistake to `problems`.
pub(crate) fn read(
    option: &str,
    text: &str,
    units: Units,
    problems: &mut Vec<String>,
) -> Option<String> {
    quantity(text, units).map_err(|error| problems.push(format!("{option} {text}: {error}"))).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_options_take_the_same_units_and_keep_their_meaning() {
        for (text, expected) in [
            ("8Gi", ["8Gi"; 3]),
            ("1.5gib", ["1.5Gi"; 3]),
            ("8G", ["8Gi", "8G", "8G"]),
            ("8GB", ["8Gi", "8Gi", "8G"]),
            ("8kb", ["8Ki", "8Ki", "8k"]),
            ("16", ["", "16", "16"]),
            ("much", [""; 3]),
        ] {
            let all = [Units::Binary, Units::Kubernetes, Units::Decimal];
            assert_eq!(all.map(|units| quantity(text, units).unwrap_or_default()), expected);
        }
    }
}
