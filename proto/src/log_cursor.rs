//! A reader's position in a log, so that it can read the log again without repeating lines.

use crate::v1::LogLine;

/// How far a log has been read.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct LogCursor {
    position: Position,
    /// The position up to which lines are skipped after a rewind.
    replay: Option<Position>,
}

/// A position in a log. Several lines can have the same time, so it also counts the lines at that
/// time.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
struct Position {
    time_ns: u64,
    lines_at_time: u64,
}

impl LogCursor {
    /// Returns whether no line has been read.
    pub fn is_at_start(&self) -> bool {
        self.position.lines_at_time == 0
    }

    /// Prepares for reading the log from its beginning again.
    pub fn rewind(&mut self) {
        self.replay = Some(self.position);
    }

    /// Removes the lines that were read before the last rewind, and moves past the others.
    pub fn advance(&mut self, lines: &mut Vec<LogLine>) {
        if let Some(replay) = &mut self.replay {
            let repeated = lines.iter().take_while(|line| replay.consume(line.time_ns)).count();
            lines.drain(..repeated);
        }
        for line in lines {
            self.replay = None;
            let Position { time_ns, lines_at_time } = self.position;
            let lines_at_time = if line.time_ns == time_ns { lines_at_time + 1 } else { 1 };
            self.position = Position { time_ns: line.time_ns, lines_at_time };
        }
    }
}

impl Position {
    /// Returns whether the next line of the log lies before this position.
    fn consume(&mut self, time_ns: u64) -> bool {
        if time_ns == self.time_ns && self.lines_at_time > 0 {
            self.lines_at_time -= 1;
            return true;
        }
        time_ns < self.time_ns
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(cursor: &mut LogCursor, times: &[u64]) -> Vec<u64> {
        let line = |time_ns: &u64| LogLine { time_ns: *time_ns, ..LogLine::default() };
        let mut lines = times.iter().map(line).collect();
        cursor.advance(&mut lines);
        lines.iter().map(|line| line.time_ns).collect()
    }

    #[test]
    fn a_rewound_log_continues_after_its_last_line() {
        let times = [1, 2, 2, 2, 5, 5];
        for before in 0..=times.len() {
            for split in 0..=times.len() {
                let mut cursor = LogCursor::default();
                assert_eq!(read(&mut cursor, &times[..before]), times[..before]);
                assert_eq!(cursor.is_at_start(), before == 0);
                cursor.rewind();
                let rest = [read(&mut cursor, &times[..split]), read(&mut cursor, &times[split..])];
                assert_eq!(rest.concat(), times[before..]);
                cursor.rewind();
                assert_eq!(read(&mut cursor, &[1, 2, 2, 2, 5, 5, 5, 9]), [5, 9]);
            }
        }
    }

    #[test]
    fn no_lines_are_lost_when_the_clock_goes_back() {
        let mut cursor = LogCursor::default();
        assert_eq!(read(&mut cursor, &[9, 3, 4]), [9, 3, 4]);
        assert_eq!(read(&mut cursor, &[2]), [2]);

        let mut cursor = LogCursor::default();
        read(&mut cursor, &[5]);
        cursor.rewind();
        assert_eq!(read(&mut cursor, &[5, 6]), [6]);
        assert_eq!(read(&mut cursor, &[3]), [3]);
    }
}
