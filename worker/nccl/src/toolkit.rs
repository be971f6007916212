//! Tells whether a build of NCCL can run on a node. If it cannot, its failure says nothing about
//! the hardware.

use std::fs::File;
use std::io::{BufRead as _, BufReader};
use std::path::Path;

/// The major and minor version of the CUDA toolkit with which NCCL was built.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Toolkit(u32, u32);

impl Toolkit {
    /// Finds it in the library's text `NCCL version 2.21.5+cuda12.4`. No function returns it.
    pub(crate) fn of(library: &Path) -> Option<Self> {
        let pieces = BufReader::new(File::open(library).ok()?).split(b'+');
        pieces.map_while(Result::ok).find_map(|piece| {
            let text = piece.strip_prefix(b"cuda")?.split(|byte| *byte == 0).next()?;
            let (major, minor) = str::from_utf8(text).ok()?.split_once('.')?;
            Some(Self(major.parse().ok()?, minor.parse().ok()?))
        })
    }

    /// `driver` is the result of `cuDriverGetVersion`.
    pub(crate) fn runs_on_driver(self, driver: u32) -> bool {
        self.0 <= driver / 1000
    }

    /// Whether NCCL's `makefiles/common.mk` compiles kernels for this compute capability.
    pub(crate) fn has_kernels_for(self, capability: (i32, i32)) -> bool {
        let oldest = if self >= Self(13, 0) { (7, 5) } else { (6, 0) };
        let newest_major = if self >= Self(12, 8) {
            12
        } else if self >= Self(11, 8) {
            9
        } else {
            8
        };
        capability >= oldest && capability.0 <= newest_major
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_build_suits_drivers_of_its_major_version_and_the_cards_of_its_time() {
        assert!(Toolkit(12, 8).runs_on_driver(12_020) && !Toolkit(13, 0).runs_on_driver(12_090));
        let volta_hopper_blackwell = [(7, 0), (9, 0), (10, 0)];
        let suits = |toolkit: Toolkit| volta_hopper_blackwell.map(|it| toolkit.has_kernels_for(it));
        assert_eq!(suits(Toolkit(11, 0)), [true, false, false]);
        assert_eq!(suits(Toolkit(12, 4)), [true, true, false]);
        assert_eq!(suits(Toolkit(13, 0)), [false, true, true]);
    }
}
