//! Parsers for sizes on the command line.

use muster_launch::bytes::{InvalidSize, Units, quantity};
use muster_model::Quantity;

/// Parses the size of a cache or a log.
pub fn disk_budget(text: &str) -> Result<u64, String> {
    // A forgotten or lower-case unit (`m` is a thousandth) would empty every cache.
    match bytes(text).map_err(|error| error.to_string())? {
        size @ 1_000_000.. => Ok(size),
        _ => Err("it is less than 1MB; write a size with its unit, such as 500MB or 200GB".into()),
    }
}

/// Parses a size such as `200GB` or `200Gi` into bytes.
pub fn bytes(text: &str) -> Result<u64, InvalidSize> {
    quantity(text, Units::Decimal)?.parse().ok().and_then(Quantity::units).ok_or(InvalidSize)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_disk_budget_needs_a_plausible_unit() {
        assert_eq!(disk_budget("500MB"), Ok(500_000_000));
        assert!(disk_budget("500m").is_err() && disk_budget("200").is_err());
    }
}
