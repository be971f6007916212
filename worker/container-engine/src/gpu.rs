//! How GPUs and their MIG slices are numbered, and what NVIDIA's container toolkit calls them.

use muster_host::gpus::SLICE_INDEX_BASE;

/// Returns the name of a GPU in NVIDIA's container toolkit.
pub(crate) fn toolkit_name(index: u32) -> String {
    match index.checked_sub(SLICE_INDEX_BASE) {
        Some(slice) => format!("{}:{}", slice / SLICE_INDEX_BASE, slice % SLICE_INDEX_BASE),
        None => index.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use muster_host::gpus::slice_number;

    use super::*;

    #[test]
    fn a_slice_is_named_after_its_card() {
        assert_eq!([3, slice_number(4, 1)].map(toolkit_name), ["3", "4:1"]);
    }
}
