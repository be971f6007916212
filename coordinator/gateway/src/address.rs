//! The ways in which a request names a route.

use muster_model::routes::PATH_PREFIX;

/// The header that names a route as `NAMESPACE/NAME`, for clients that can set no path.
pub(crate) const SERVICE_HEADER: &str = "muster-service";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Address<'a> {
    pub(crate) namespace: &'a str,
    pub(crate) name: &'a str,
}

/// A path and query that start with `/serving/NAMESPACE/NAME`.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Prefixed<'a> {
    pub(crate) address: Address<'a>,
    pub(crate) prefix: &'a str,
    /// What follows the prefix, starting with one slash.
    pub(crate) rest: String,
}

pub(crate) fn in_path(target: &str) -> Option<Prefixed<'_>> {
    let (namespace, tail) = target.strip_prefix(PATH_PREFIX)?.split_once('/')?;
    let (name, rest) = tail.split_at(tail.find(['/', '?']).unwrap_or(tail.len()));
    let prefix = &target[..target.len() - rest.len()];
    let rest = format!("/{}", rest.trim_start_matches('/'));
    let is_named = !namespace.is_empty() && !namespace.contains('?') && !name.is_empty();
    is_named.then_some(Prefixed { address: Address { namespace, name }, prefix, rest })
}

pub(crate) fn in_header(value: &str) -> Address<'_> {
    let (namespace, name) = value.split_once('/').unwrap_or(("default", value));
    Address { namespace, name }
}

/// Returns the routes that a lower-case host may name, as `NAME.NAMESPACE` or `NAME-NAMESPACE` in
/// any domain. Both parts may contain hyphens.
pub(crate) fn in_host(host: &str) -> impl Iterator<Item = Address<'_>> {
    let mut labels = host.split(':').next().unwrap_or_default().split('.');
    let first = labels.next().unwrap_or_default();
    let dotted = labels.next().map(|namespace| Address { namespace, name: first });
    let joined = first
        .match_indices('-')
        .map(move |(at, _)| Address { name: &first[..at], namespace: &first[at + 1..] });
    dotted.into_iter().chain(joined)
}

/// Returns the name of the service that a host of a Kubernetes cluster names within `namespace`.
pub(crate) fn in_cluster_host<'a>(host: &'a str, namespace: &str) -> Option<&'a str> {
    let Some((name, domain)) = host.split_once('.') else { return Some(host) };
    matches!(domain.strip_prefix(namespace)?, "" | ".svc" | ".svc.cluster.local").then_some(name)
}

/// Returns the model in a path of the V1 or V2 protocol.
pub(crate) fn model_in_path(path: &str) -> Option<&str> {
    let tail = path.strip_prefix("/v1/models/").or_else(|| path.strip_prefix("/v2/models/"))?;
    tail.split(['/', ':']).next().filter(|name| !name.is_empty())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    #[test]
    fn the_prefix_is_removed_from_a_path() {
        for (target, rest) in [
            ("/serving/team/iris", "/"),
            ("/serving/team/iris?a=/b", "/?a=/b"),
            ("/serving/team/iris//v1/models/iris:predict", "/v1/models/iris:predict"),
        ] {
            let address = Address { namespace: "team", name: "iris" };
            let expected = Prefixed { address, prefix: "/serving/team/iris", rest: rest.into() };
            assert_eq!(in_path(target), Some(expected));
        }
        for target in ["/serving/team", "/serving/team/", "/serving//iris", "/v1/models/iris"] {
            assert_eq!(in_path(target), None, "{target}");
        }
    }

    #[test]
    fn a_cluster_host_stays_in_its_namespace() {
        assert_eq!(in_cluster_host("sink.team.svc.cluster.local", "team"), Some("sink"));
        assert_eq!(in_cluster_host("sink", "team"), Some("sink"));
        assert_eq!(in_cluster_host("sink.team-b", "team"), None);
        assert_eq!(in_cluster_host("sink.team.example.com", "team"), None);
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn every_form_leads_back_to_its_route(
            namespace in "[a-z][a-z-]{0,6}",
            name in "[a-z][a-z-]{0,6}",
            tail in "\\PC{0,12}",
        ) {
            let address = Address { namespace: &namespace, name: &name };
            for host in [format!("{name}-{namespace}.{tail}"), format!("{name}.{namespace}:80")] {
                prop_assert!(in_host(&host).any(|found| found == address));
            }
            let target = format!("/serving/{namespace}/{name}/{tail}");
            prop_assert_eq!(in_path(&target).map(|found| found.address), Some(address));
            let path = format!("/v1/models/{name}:{tail}");
            prop_assert_eq!(model_in_path(&path), Some(&*name));
        }
    }
}
