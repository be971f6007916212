//! The ports of a restarted gang. They follow from the job and the generation, so that the standbys
//! on all nodes know them in advance. If a port is taken, another is used and the start is cold.

use muster_model::{Generation, GenerationContext, Rank, Uid};
use sha2::{Digest as _, Sha256};

/// The range lies below Linux's default range of ephemeral ports.
const FIRST_PORT: u32 = 20_768;
const PORT_COUNT: u32 = 12_000;

#[derive(Debug, Clone, Copy)]
pub(crate) enum PortUse {
    Store,
    /// The port that the program of this replica binds.
    Program(Rank),
}

pub(crate) fn preferred_port(job: &Uid, generation: Generation, port_use: PortUse) -> u16 {
    let digest = Sha256::digest(format!("{job} {generation}"));
    let first = u32::from(u16::from_be_bytes([digest[0], digest[1]]));
    let offset = match port_use {
        PortUse::Store => 0,
        PortUse::Program(rank) => 1 + rank.0 % PORT_COUNT,
    };
    u16::try_from(FIRST_PORT + (first + offset) % PORT_COUNT).expect("the range fits")
}

/// Returns the context of the generation after `current`, if the gang keeps its nodes.
pub(crate) fn next_context(job: &Uid, current: &GenerationContext) -> GenerationContext {
    let mut next = current.clone();
    next.generation = Generation(current.generation.0 + 1);
    let generation = next.generation;
    let replace = |port: &mut Option<u16>, port_use| {
        if port.is_some() {
            *port = Some(preferred_port(job, generation, port_use));
        }
    };

    replace(&mut next.store_port, PortUse::Store);
    replace(&mut next.free_port, PortUse::Program(Rank(0)));
    for (rank, peer) in (0..).zip(next.peers.iter_mut().flatten()) {
        replace(&mut peer.port, PortUse::Program(Rank(rank)));
    }
    next
}

#[cfg(test)]
mod tests {
    use muster_model::Peer;

    use super::*;

    #[test]
    fn the_expected_ports_are_those_that_each_rank_prefers() {
        let job = Uid("uid".into());
        let peer = Peer { address: "10.0.0.1".into(), port: Some(1) };
        let current = GenerationContext {
            generation: Generation(4),
            free_port: Some(1),
            peers: vec![vec![peer.clone()], vec![peer; 2]],
            ..GenerationContext::default()
        };

        let next = next_context(&job, &current);

        let of_rank =
            |rank| Some(preferred_port(&job, Generation(5), PortUse::Program(Rank(rank))));
        let ports: Vec<_> = next.peers.iter().flatten().map(|peer| peer.port).collect();
        assert_eq!(ports, [0, 1, 2].map(of_rank));
        assert_eq!([next.store_port, next.free_port], [None, of_rank(0)]);
        assert_ne!(next_context(&job, &next).free_port, next.free_port);
    }
}
