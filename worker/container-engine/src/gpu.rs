//! How GPUs and their MIG slices are numbered, and what NVIDIA's container toolkit calls them.

/// Larger than the number of cards in a host and of slices in a card.
const SLICE_INDEX_BASE: u32 = 100;

/// Returns the index of a MIG slice. It is above all card indices, and stable as long as the card's
/// partitioning is.
pub fn slice_number(card: u32, slice: u32) -> u32 {
    SLICE_INDEX_BASE * (card + 1) + slice
}

/// Returns the name of a GPU in NVIDIA's container toolkit.
pub(crate) fn toolkit_name(index: u32) -> String {
    match index.checked_sub(SLICE_INDEX_BASE) {
        Some(slice) => format!("{}:{}", slice / SLICE_INDEX_BASE, slice % SLICE_INDEX_BASE),
        None => index.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slice_is_named_after_its_card() {
        assert_eq!([3, slice_number(4, 1)].map(toolkit_name), ["3", "4:1"]);
    }
}
