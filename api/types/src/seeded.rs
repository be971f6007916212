//! Bugs that the simulator must catch. Builds with debug assertions contain them, and only the
//! simulator turns one on.

/// Whether a seeded bug is on.
#[cfg(not(debug_assertions))]
pub const fn seeded_bug(_name: &str) -> bool {
    false
}

#[cfg(debug_assertions)]
static ENABLED_BUG: std::sync::OnceLock<String> = std::sync::OnceLock::new();

/// Whether a seeded bug is on.
#[cfg(debug_assertions)]
pub fn seeded_bug(name: &str) -> bool {
    ENABLED_BUG.get().is_some_and(|enabled| enabled == name)
}

/// Turns a seeded bug on, for as long as the process lives.
#[cfg(debug_assertions)]
pub fn seed_bug(name: &str) {
    ENABLED_BUG.get_or_init(|| name.to_owned());
}
