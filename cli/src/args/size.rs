//! Parsers for sizes on the command line.

/// Parses the size of a cache or a log.
pub(crate) fn disk_budget(text: &str) -> Result<u64, String> {
    // A forgotten or lower-case unit (`m` is a thousandth) would empty every cache.
    match bytes(text)? {
        size @ 1_000_000.. => Ok(size),
        _ => Err("it is less than 1MB; write a size with its unit, such as 500MB or 200GB".into()),
    }
}

/// Parses a size in bytes: a Kubernetes quantity such as `200G` or `200Gi`, optionally followed by
/// `B`.
pub(crate) fn bytes(text: &str) -> Result<u64, String> {
    let text = text.strip_suffix('B').unwrap_or(text);
    let quantity: muster_model::Quantity =
        text.parse().map_err(|error: muster_model::QuantityError| format!("it {error}"))?;
    quantity.units().ok_or_else(|| "it is not a size".into())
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
