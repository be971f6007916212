//! Which gRPC methods are always recorded, and which only when they are denied.

/// The methods that change something, run a program, or hand out files or credentials.
#[cfg(test)]
const RECORDED: &[&str] = &[
    "Agents/ExecInPeer",
    "Agents/GetParentFolder",
    "Agents/RelayDataSet",
    "Folders/CleanCaches",
    "Folders/MarkRun",
    "Folders/RecordCode",
    "Folders/SendFolder",
    "Members/Backup",
    "Members/RemoveMember",
    "Members/ResetTime",
    "Members/RotateKey",
    "Members/TransferLeader",
    "Models/ChangeDataSet",
    "Models/ChangeModel",
    "Models/ReadAddress",
    "Models/ReadDataSet",
    "Models/SendDataSet",
    "Muster/Apply",
    "Muster/AskOutputs",
    "Muster/CancelIndexes",
    "Muster/CheckNodes",
    "Muster/CordonNode",
    "Muster/Delete",
    "Muster/DeleteData",
    "Muster/EvictGang",
    "Muster/Exec",
    "Muster/ExtendTimeLimit",
    "Muster/GetFiles",
    "Muster/LabelNode",
    "Muster/MoveData",
    "Muster/PinCheckpoint",
    "Muster/RemoveCheckpoints",
    "Muster/RemoveNode",
    "Muster/RequestCheckpoint",
    "Muster/TaintNode",
    "Notebooks/CreateLink",
    "Peers/ExchangeKeys",
    "Peers/Join",
    "SignIn/FinishLogin",
    "People/AddPerson",
    "People/InvitePerson",
    "People/RedeemInvitation",
    "People/RemovePerson",
    "People/UpdatePerson",
    "Trust/CreateToken",
    "Trust/Enrol",
    "Trust/RemoveToken",
    "Trust/Renew",
    "Trust/RenewExpired",
    "Trust/Revoke",
];

const READ_ONLY: &[&str] = &[
    "Folders/CompareRuns",
    "Folders/DescribeRun",
    "Folders/FindFile",
    "Folders/GetRunRecord",
    "Folders/ListRuns",
    "Members/GetEncryption",
    "Members/ListMembers",
    "Muster/Explain",
    "Muster/FindOutputs",
    "Muster/FollowPipelineRun",
    "Muster/Get",
    "Muster/GetCapacity",
    "Muster/GetCurves",
    "Muster/GetLedger",
    "Muster/GetMetrics",
    "Muster/GetStacks",
    "Muster/GetTraining",
    "Muster/GetUsage",
    "Muster/ListAll",
    "Muster/ListData",
    "Muster/ListGangs",
    "Muster/LocateArtifacts",
    "Muster/Logs",
    "Muster/PreviewRetention",
    "Muster/Status",
    "Muster/Watch",
    "SignIn/BeginLogin",
    "People/GetMemberships",
    "People/GetPerson",
    "People/ListPeople",
    "Trust/ListTokens",
    "Trust/WhoAmI",
];

/// The traffic between members and agents, and the methods that carry requests which are recorded
/// one by one.
const TRANSPORT: &[&str] = &[
    "Agents/Lighthouse",
    "Agents/LocateDataSet",
    "Agents/LocateInputs",
    "Agents/ServeCall",
    "Agents/Session",
    "Blobs/GetBlobs",
    "Gateways/Connect",
    "Gateways/ReportLoad",
    "Muster/Change",
    "Notebooks/Browse",
    "Peers/Announce",
    "Peers/Deliver",
    "Peers/Exec",
    "Peers/Forward",
    "Peers/ReportKeys",
    "Peers/SendSnapshot",
    "Witness/Ask",
];

/// Whether every call of a method such as `Muster/Apply` is recorded. That is the default for a new
/// method.
pub(super) fn is_always_recorded(method: &str) -> bool {
    !READ_ONLY.contains(&method) && !TRANSPORT.contains(&method)
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;

    #[test]
    fn every_method_is_recorded_or_known_to_change_nothing() {
        let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../proto/proto/muster/v1");
        let mut declared = Vec::new();
        for file in std::fs::read_dir(directory).unwrap() {
            let text = std::fs::read_to_string(file.unwrap().path()).unwrap();
            let mut service = "";
            for line in text.lines() {
                let mut words = line.trim().split([' ', '(']);
                match (words.next(), words.next()) {
                    (Some("service"), Some(name)) => service = name,
                    (Some("rpc"), Some(name)) => declared.push(format!("{service}/{name}")),
                    _ => {}
                }
            }
        }
        declared.sort();
        let mut listed = [RECORDED, READ_ONLY, TRANSPORT].concat();
        listed.sort_unstable();
        assert_eq!(declared, listed, "list each method once; a recorded one calls audit::object");
        assert!(RECORDED.iter().all(|method| is_always_recorded(method)));
    }
}
