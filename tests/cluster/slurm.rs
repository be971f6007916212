//! `muster run` in the allocations of a real Slurm, as an ordinary user without a package index.

mod across_jobs;
mod attempts;
mod login;
mod resources;
mod sites;

#[track_caller]
fn contains(text: &str, part: &str) {
    assert!(text.contains(part), "{part:?} is missing from:\n{text}");
}
