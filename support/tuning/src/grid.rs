//! Grid search: visits every point of a finite space once.

use crate::description::Description;
use crate::history::History;
use crate::problem::{Place, Problem};
use crate::rng::SeededRng;
use crate::space::{Point, Space};

/// Reports the problems that prevent a grid search of the space.
pub(crate) fn check(description: &Description, space: &Space, problems: &mut Vec<Problem>) {
    for axis in space.axes.iter().filter(|axis| axis.values.len().is_none()) {
        let text = format!("grid needs a step for the double parameter {}", axis.name);
        problems.push(Problem::new(Place::Parameter(axis.name.clone()), text));
    }
    if !problems.is_empty() {
        return;
    }
    match (space.size(), description.max_trials) {
        (Some(size), Some(trials)) if trials > size => {
            let text =
                format!("Max Trial Count: {trials} > all possible search combinations: {size}");
            problems.push(Problem::new(Place::MaxTrials, text));
        }
        (None, _) => {
            let text = "the grid has more than 2^64 combinations: take larger steps";
            problems.push(Problem::new(Place::Algorithm, text));
        }
        _ => {}
    }
}

/// Returns an untried point, if there is one. Points are visited in a pseudo-random order that
/// `rng` determines.
pub(crate) fn untried(space: &Space, history: &History, rng: &mut SeededRng) -> Option<Point> {
    let size = space.size()?;
    if history.seen() as u64 >= size {
        return None;
    }
    let first = rng.below_u64(size);
    // A stride that is coprime to the size visits every point.
    let stride = (0..).map(|_| rng.below_u64(size) + 1).find(|stride| gcd(*stride, size) == 1)?;
    let mut index = first;
    loop {
        let point = space.cell(index);
        if !history.has_seen(space, &point) {
            return Some(point);
        }
        index = ((u128::from(index) + u128::from(stride)) % u128::from(size)) as u64;
    }
}

/// Returns the greatest common divisor.
fn gcd(a: u64, b: u64) -> u64 {
    if b == 0 { a } else { gcd(b, a % b) }
}
