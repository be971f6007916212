//! Generates the hosts file entries by which the replicas of a gang find each other.
//!
//! On Kubernetes, cluster DNS resolves these names. The v1 training operators create a Service
//! named after each pod, while MPIJob and JobSet create one named after the job. Here every replica
//! gets both kinds of names.

use muster_model::steps::SUBDOMAIN;
use muster_model::{GenerationContext, LaunchSpec, Naming, RoleNaming};

use super::mention::texts;

/// The suffixes of a Service's DNS names, shortest first. `<ns>` is replaced by the namespace.
const DOMAIN_SUFFIXES: [&str; 4] = ["", ".<ns>", ".<ns>.svc", ".<ns>.svc.cluster.local"];

/// Returns the entries for an open generation. If the generation does not list its peers, only rank
/// 0 and the replica itself, at `own_address`, are included.
pub fn hosts(spec: &LaunchSpec, own_address: &str, opened: &GenerationContext) -> String {
    let name =
        |role: &RoleNaming, index| role.naming.replica_name(&spec.job.name, &role.role, index);
    let mut text = String::new();
    if opened.peers.is_empty() {
        if let Some(first) = spec.naming.first()
            && spec.id.rank.0 != 0
        {
            write(&mut text, spec, &opened.leader_address, &name(first, 0));
        }
        write(&mut text, spec, own_address, &spec.name);
    }
    for (role, peers) in spec.naming.iter().zip(&opened.peers) {
        for (index, peer) in (0..).zip(peers) {
            write(&mut text, spec, &peer.address, &name(role, index));
        }
    }
    text
}

/// Writes the names on two lines, because some C libraries read at most 511 bytes per line.
fn write(text: &mut String, spec: &LaunchSpec, address: &str, name: &str) {
    let subdomain = spec.role.pod.annotations.get(SUBDOMAIN);
    let qualified = format!("{name}.{}", subdomain.map_or(spec.job.name.as_str(), String::as_str));
    for service in [name, &qualified] {
        text.push_str(address);
        for domain in DOMAIN_SUFFIXES {
            text.push(' ');
            text.push_str(service);
            text.push_str(&domain.replace("<ns>", spec.job.namespace.as_str()));
        }
        text.push('\n');
    }
}

/// Returns a replica name that the manifest mentions in a command, an argument or a variable. Such
/// a job depends on the names resolving.
pub fn mentioned_replica(spec: &LaunchSpec) -> Option<String> {
    let texts = texts(&spec.role.pod);
    spec.naming.iter().find_map(|role| {
        let first = role.naming.replica_name(&spec.job.name, &role.role, 0);
        texts.iter().find_map(|text| find(text, &first, role.naming))
    })
}

/// Finds a replica name with any index in `text`. `first` is the name with index 0.
fn find(text: &str, first: &str, naming: Naming) -> Option<String> {
    let stem = match naming {
        Naming::RoleAndIndex | Naming::ReplicatedJob | Naming::Index => first.strip_suffix('0')?,
        Naming::Role => return text.contains(first).then(|| first.to_owned()),
        // The replica is named after the job, and the job's name appears everywhere.
        Naming::Job => return None,
    };
    text.match_indices(stem).find_map(|(at, _)| {
        let digits = &text[at + stem.len()..];
        let end = digits.find(|c: char| !c.is_ascii_digit()).unwrap_or(digits.len());
        (end > 0).then(|| format!("{stem}{}", &digits[..end]))
    })
}

#[cfg(test)]
mod tests {
    use muster_model::{EnvSource, EnvVar, Generation, Peer, RoleName};

    use super::super::environment::tests::spec;
    use super::*;

    fn role(name: &str, naming: Naming) -> RoleNaming {
        RoleNaming { role: RoleName(name.into()), naming }
    }

    fn named() -> LaunchSpec {
        let naming =
            vec![role("Master", Naming::RoleAndIndex), role("Worker", Naming::RoleAndIndex)];
        LaunchSpec { naming, ..spec() }
    }

    fn opened(peers: Vec<Vec<Peer>>) -> GenerationContext {
        GenerationContext {
            generation: Generation(3),
            leader_address: "10.0.0.1".into(),
            store_port: None,
            free_port: None,
            peers,
        }
    }

    #[test]
    fn every_replica_has_all_of_its_names() {
        let peer = |address: &str| Peer { address: address.into(), port: None };
        let peers = vec![vec![peer("10.0.0.1")], vec![peer("fd00::2"), peer("10.0.0.3")]];
        let text = hosts(&named(), "10.0.0.3", &opened(peers));
        let lines: Vec<&str> = text.lines().collect();
        assert_eq!(lines.len(), 6);
        assert_eq!(
            lines[0],
            "10.0.0.1 mnist-master-0 mnist-master-0.default mnist-master-0.default.svc \
             mnist-master-0.default.svc.cluster.local"
        );
        assert_eq!(
            lines[3],
            "fd00::2 mnist-worker-0.mnist mnist-worker-0.mnist.default \
             mnist-worker-0.mnist.default.svc mnist-worker-0.mnist.default.svc.cluster.local"
        );
        assert!(lines[4].starts_with("10.0.0.3 mnist-worker-1 "));
    }

    #[test]
    fn rank_0_and_the_replica_itself_are_always_known() {
        let text = hosts(&named(), "10.0.0.7", &opened(Vec::new()));
        let first = |line: &str| line.split(' ').take(2).collect::<Vec<_>>().join(" ");
        let known: Vec<String> = text.lines().step_by(2).map(first).collect();
        assert_eq!(known, ["10.0.0.1 mnist-master-0", "10.0.0.7 mnist-worker-1"]);
    }

    #[test]
    fn names_in_a_manifest_are_noticed() {
        let with = |text: &str| {
            let mut spec = named();
            spec.role.pod.containers[0].args = vec![text.into()];
            mentioned_replica(&spec)
        };
        assert_eq!(with("ping mnist-worker-12.mnist:80").as_deref(), Some("mnist-worker-12"));
        assert_eq!(with("--data mnist-worker-data, mnist"), None);
        let mut spec = LaunchSpec { naming: vec![role("Launcher", Naming::Role)], ..spec() };
        assert_eq!(mentioned_replica(&spec), None);
        let source = EnvSource::Value("http://mnist-launcher:1".into());
        spec.role.pod.containers[0].env = vec![EnvVar { name: "URL".into(), source }];
        assert_eq!(mentioned_replica(&spec).as_deref(), Some("mnist-launcher"));
    }
}
