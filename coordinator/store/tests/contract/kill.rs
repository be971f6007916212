//! `kill -9` in a loop, on one directory that grows.

use crate::history::History;
use crate::scratch::Scratch;
use crate::writer::{Rng, Writer, WriterOptions};

const KILL_COUNT: u64 = 30;

#[test]
fn nothing_acknowledged_is_lost_when_the_writer_is_killed_thirty_times() {
    let scratch = Scratch::on_disk();
    let mut history = History::default();
    let mut rng = Rng(1);
    let mut cuts = 0;
    for seed in 0..KILL_COUNT {
        let orders =
            WriterOptions { dir: &scratch.dir, seed, skips_sync: false, environment: Vec::new() };
        let mut writer = Writer::start(&orders);
        for _ in 0..20 + rng.below(150) {
            history.record(writer.next_event().expect("the writer goes on"));
        }
        writer.kill().into_iter().for_each(|event| history.record(event));
        let (_, recovered) = scratch.open();
        assert_eq!(history.check(&recovered), Ok(()), "loop {seed}");
        cuts += u64::from(recovered.cut.is_some());
    }
    let entries = history.acknowledged;
    println!("{KILL_COUNT} kills, {entries} entries acknowledged, {cuts} torn writes cut");
    assert!(entries > 100 * KILL_COUNT, "only {entries} entries");
}
