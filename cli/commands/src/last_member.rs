//! Remembers the coordinator member that responded last. The next command tries it first, so that a
//! hung member delays only one command.

use muster_trust::{read_private, write_private};
use serde::{Deserialize, Serialize};

use crate::login::config_folder;

#[derive(Serialize, Deserialize)]
struct LastMember {
    /// The members' addresses, as the user gave them.
    server: String,
    member: String,
}

const FILE_NAME: &str = "last-member.json";

/// Returns the members' addresses, with the one that responded last in front.
pub(crate) fn preferred_order(server: &str) -> String {
    if !server.contains(',') {
        return server.to_owned();
    }
    match recall(server) {
        Some(member) => move_to_front(&member, server),
        None => server.to_owned(),
    }
}

fn recall(server: &str) -> Option<String> {
    let text = read_private(&config_folder()?.join(FILE_NAME)).ok()?;
    let last = serde_json::from_str::<LastMember>(&text).ok()?;
    (last.server == server).then_some(last.member)
}

/// Returns the member that responded last, if it is not one of the addresses in `server`.
pub(crate) fn substitute(server: &str) -> Option<String> {
    recall(server).filter(|member| !split(server).any(|address| address == member.as_str()))
}

/// Makes the next command start with the addresses in `server` again.
pub(crate) fn forget_substitute(server: &str) {
    if substitute(server).is_some()
        && let Some(folder) = config_folder()
    {
        let _ = std::fs::remove_file(folder.join(FILE_NAME));
    }
}

/// Splits a list of addresses at its commas.
pub(crate) fn split(server: &str) -> impl Iterator<Item = &str> {
    server.split(',').map(|address| address.trim().trim_end_matches('/'))
}

pub(crate) fn move_to_front(member: &str, server: &str) -> String {
    let others = split(server).filter(|address| *address != member);
    std::iter::once(member).chain(others).collect::<Vec<_>>().join(",")
}

/// Records the member that responded. Errors are ignored: the next command then uses the user's
/// order.
pub(crate) fn remember(server: &str, member: &str) {
    let last = LastMember { server: server.to_owned(), member: member.to_owned() };
    if let (Some(folder), Ok(text)) = (config_folder(), serde_json::to_string(&last)) {
        let _ = write_private(&folder.join(FILE_NAME), &text);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_member_comes_first_and_once() {
        let server = "https://a:1, https://b:1/,https://c:1";
        assert_eq!(move_to_front("https://b:1", server), "https://b:1,https://a:1,https://c:1");
        assert_eq!(move_to_front("https://d:1", "https://a:1"), "https://d:1,https://a:1");
    }
}
