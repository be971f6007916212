//! UnixAccount (`muster.dev/v1`): the account that the jobs of the user with the same name run as.

use muster_apimachinery::{Column, ResourceInfo};

use crate::access::role;
use crate::parse::cursor::JsonCursor;
use crate::parse::findings::Findings;
use crate::resource::{Access, Definition, InvalidName, Properties};
use crate::schema::Type::{Int32, Text};
use crate::schema::{Object, used};

/// Muster reserves the ids from here on, for namespaces and for builds of environments.
const FIRST_RESERVED_ID: i64 = 2_090_000_000;
/// The limit of Linux on the length of a login name.
const MAX_ACCOUNT_BYTES: usize = 255;
const ROOT_ADVICE: &str = "a user cannot be mapped to root; to let the jobs of a namespace run as \
    root, use `muster account allow NAMESPACE root`";

static SPEC: Object =
    Object { name: "UnixAccountSpec", fields: &[used("account", Text), used("uid", Int32)] };

pub(crate) struct UnixAccount;

impl Definition for UnixAccount {
    fn properties(&self) -> Properties {
        Properties {
            info: ResourceInfo {
                group: "muster.dev",
                kind: "UnixAccount",
                plural: "unixaccounts",
                singular: "unixaccount",
                ..ResourceInfo::CLUSTER
            },
            access: Access::AdminOnly,
            columns: const {
                &[
                    Column::NAME,
                    Column::at("Account", "/spec/account"),
                    Column::integer("UID", |mapping, _| mapping["spec"]["uid"].clone()),
                    Column::AGE,
                ]
            },
            spec: Some(&SPEC),
            ..Properties::DEFAULT
        }
    }

    /// The names of service accounts contain colons.
    fn check_name(&self, name: &str) -> Result<(), InvalidName> {
        role::check_name(name)
    }

    fn check(&self, mapping: &JsonCursor<'_>, findings: &mut Findings) {
        let name = mapping.field("metadata").field("name");
        if let Some(user) = name.text() {
            super::role_binding::check_address(user, &name, findings);
        }

        let spec = mapping.field("spec");
        let account = spec.field("account");
        let uid = spec.field("uid");
        match account.nonempty() {
            None => findings.required(account.path(), "name the account as the nodes know it"),
            Some("root") => findings.forbidden(account.path(), ROOT_ADVICE),
            Some(name) if !is_account_name(name) => {
                let advice =
                    "use letters, digits, '.', '_', '@' and '-', and do not start with '-'";
                findings.invalid(account.path(), name, advice);
            }
            Some(_) => {}
        }
        match uid.int() {
            None if !uid.is_set() => {
                findings.required(uid.path(), "give the uid that the account has on every node");
            }
            Some(0) => findings.forbidden(uid.path(), ROOT_ADVICE),
            Some(id) if !(1..FIRST_RESERVED_ID).contains(&id) => {
                let advice = format!("must be positive and less than {FIRST_RESERVED_ID}");
                findings.invalid(uid.path(), id, advice);
            }
            _ => {}
        }
    }
}

fn is_account_name(name: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"._@-".contains(&byte);
    name.len() <= MAX_ACCOUNT_BYTES && !name.starts_with('-') && name.bytes().all(is_allowed)
}
