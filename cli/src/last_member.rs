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
    let text = config_folder().and_then(|folder| read_private(&folder.join(FILE_NAME)).ok());
    let last = text.and_then(|text| serde_json::from_str::<LastMember>(&text).ok());
    match last.filter(|last| last.server == server) {
        Some(last) => move_to_front(&last.member, server),
        None => server.to_owned(),
    }
}

fn move_to_front(member: &str, server: &str) -> String {
    let others = server.split(',').map(|address| address.trim().trim_end_matches('/'));
    let others = others.filter(|address| *address != member);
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
