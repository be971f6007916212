//! How GPUs and their MIG slices are numbered, and what NVIDIA's container toolkit calls them.

/// More than there are cards in a machine, or slices of a card.
const SLICES: u32 = 100;

/// The number of a slice: above those of all cards, and the same as long as the card is divided in the same way.
pub fn slice_number(card: u32, slice: u32) -> u32 {
    SLICES * (card + 1) + slice
}

/// What NVIDIA's container toolkit calls a GPU.
pub(crate) fn toolkit_name(index: u32) -> String {
    match index.checked_sub(SLICES) {
        Some(slice) => format!("{}:{}", slice / SLICES, slice % SLICES),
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
