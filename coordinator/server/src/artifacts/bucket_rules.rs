//! Where the coordinator connects to when it reads the artifacts of a namespace.

use std::net::IpAddr;
use std::sync::Arc;

use muster_buckets::{Author, NamespaceRules, Reach};
use muster_gateway::{AllowedHost, EgressPolicy};

use crate::backup::is_backup_name;

/// The gateway's rules for addresses, except that a team's own S3 server may be private.
#[derive(Debug)]
pub(crate) struct BucketRules {
    pub(crate) allowed_hosts: Arc<[AllowedHost]>,
    pub(crate) cluster: String,
}

impl NamespaceRules for BucketRules {
    fn reach(&self, host: &str, address: IpAddr, author: Author) -> Reach {
        let permits = |is_operator| {
            EgressPolicy::new(Arc::clone(&self.allowed_hosts), is_operator).permits(host, address)
        };
        if permits(author == Author::Owner) {
            Reach::Allowed
        } else if permits(true) {
            Reach::OnlyStorage
        } else {
            Reach::Forbidden
        }
    }

    fn is_reserved(&self, name: &str) -> bool {
        is_backup_name(&self.cluster, name)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rules() -> BucketRules {
        BucketRules { allowed_hosts: ["10.1.0.0/16".parse().unwrap()].into(), cluster: "c".into() }
    }

    #[test]
    fn a_private_address_of_a_team_must_be_storage_unless_it_is_allowed() {
        for (address, author, expected) in [
            ("127.0.0.1", Author::Other, Reach::OnlyStorage),
            ("10.2.0.1", Author::Other, Reach::OnlyStorage),
            ("10.1.0.1", Author::Other, Reach::Allowed),
            ("127.0.0.1", Author::Owner, Reach::Allowed),
            ("169.254.0.1", Author::Owner, Reach::Forbidden),
        ] {
            assert_eq!(
                rules().reach("s3", address.parse().unwrap(), author),
                expected,
                "{address}"
            );
        }
    }

    #[test]
    fn backups_and_their_models_are_reserved() {
        assert!(rules().is_reserved("other-epoch1-member2-000000000003.backup"));
        assert!(rules().is_reserved("c-models"));
        assert!(!rules().is_reserved("our-models") && !rules().is_reserved("weights.backup"));
    }
}
