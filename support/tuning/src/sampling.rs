//! Sequential sampling of new points from a model of the space.

use crate::grid;
use crate::history::{History, Suggestion, Suggestions};
use crate::rng::SeededRng;
use crate::space::{Point, Space};

/// A model of a space that proposes one point at a time.
pub(crate) trait Propose {
    /// Returns the next point. Points proposed earlier in the batch appear in `history.running`.
    fn propose(&mut self, history: &History, rng: &mut SeededRng) -> Point;
}

/// Samples points from the parameters' prior distributions.
pub(crate) struct Random<'a>(pub(crate) &'a Space);

impl Propose for Random<'_> {
    fn propose(&mut self, _: &History, rng: &mut SeededRng) -> Point {
        self.0.draw(rng)
    }
}

/// A request for `count` trials, numbered from `first`.
pub(crate) struct Batch {
    pub(crate) seed: u64,
    pub(crate) first: u64,
    pub(crate) count: usize,
}

impl Batch {
    pub(crate) fn sample(
        self,
        space: &Space,
        mut history: History,
        mut model: impl Propose,
    ) -> Suggestions {
        let mut suggestions = Suggestions::default();
        for number in self.first..self.first + self.count as u64 {
            let mut rng = SeededRng::new(self.seed, number);
            let point = new_point(space, &mut model, &history, &mut rng);
            suggestions.trials.push(Suggestion::new(space.write(&point)));
            history.start(space, point);
        }
        suggestions
    }
}

/// Returns a point that has not been tried, unless the space is exhausted.
pub(crate) fn new_point(
    space: &Space,
    model: &mut impl Propose,
    history: &History,
    rng: &mut SeededRng,
) -> Point {
    let first = model.propose(history, rng);
    let is_new = |point: &Point| !history.has_seen(space, point);
    if is_new(&first) || space.size().is_some_and(|size| history.seen() as u64 >= size) {
        return first;
    }
    // If the model keeps proposing tried points, fall back to random points and then to the grid.
    let retried = (0..4).map(|_| model.propose(history, rng)).find(&is_new);
    let other = retried.or_else(|| (0..16).map(|_| space.draw(rng)).find(&is_new));
    other.or_else(|| grid::untried(space, history, rng)).unwrap_or(first)
}
