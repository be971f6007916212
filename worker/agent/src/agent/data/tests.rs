use std::os::unix::fs::symlink;

use tempfile::TempDir;

use super::*;

fn node() -> (TempDir, Arc<NodeData>) {
    let root = tempfile::tempdir().unwrap();
    let data = root.path().to_owned();
    fs::create_dir(data.join("claims")).unwrap();
    let layout = Layout {
        node: "here".into(),
        claims: data.join("claims"),
        caches: NodeCaches { environments: data.join("environments"), data, budget: None },
        isolates_users: false,
        find_list: Box::new(|_| None),
    };
    (root, NodeData::new(layout, Credentials::plain("token").unwrap()))
}

fn write(root: &TempDir, path: &str, bytes: usize) {
    let path = root.path().join(path);
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    fs::write(path, vec![1; bytes]).unwrap();
}

fn name(kind: DataKind, namespace: &str, name: &str) -> wire::DataName {
    wire::DataName { kind: kind.to_string(), namespace: namespace.into(), name: name.into() }
}

fn inventory(data: &Arc<NodeData>, discard: Vec<wire::DataName>) -> wire::NodeInventory {
    let wanted = wire::InventoryWanted { wait_ms: 60_000, discard, ..Default::default() };
    data.inventory(&wanted).unwrap()
}

fn size_of(inventory: &wire::NodeInventory, data: wire::DataName) -> Option<u64> {
    inventory.items.iter().find(|item| item.data.as_ref() == Some(&data))?.bytes
}

#[test]
fn an_inventory_lists_each_kind_and_only_an_empty_directory_has_no_size() {
    let (root, data) = node();
    write(&root, "claims/team/results/model", 100_000);
    write(&root, "claims/team/marker/empty-file", 0);
    write(&root, "claims/team/pipeline-artifacts/file", 1);
    write(&root, "homes/7/cache", 1);
    write(&root, "folders/job/trial/checkpoint", 1);
    fs::create_dir(root.path().join("claims/team/new")).unwrap();
    symlink(root.path(), root.path().join("claims/team/link")).unwrap();

    let found = inventory(&data, Vec::new());

    let claim = |claim| size_of(&found, name(DataKind::Claim, "team", claim));
    assert!(claim("results") >= Some(100_000) && claim("marker") > Some(0));
    assert_eq!((claim("new"), claim("link")), (Some(0), None));
    assert!(size_of(&found, name(DataKind::Artifacts, "team", "")) > Some(0));
    assert!(size_of(&found, name(DataKind::Home, "", "7")) > Some(0));
    assert!(size_of(&found, name(DataKind::Outputs, "", "job")) > Some(0));
    assert_eq!(inventory(&data, Vec::new()).volume, found.volume);
    assert_ne!(inventory(&node().1, Vec::new()).volume, found.volume);
}

#[test]
fn the_originals_in_a_claim_are_measured_without_following_links() {
    let (root, data) = node();
    write(&root, "claims/team/results/model", 100_000);
    write(&root, "claims/team/results/.muster-replaced/originals/vocab", 50_000);
    write(&root, "claims/team/linked/model", 100_000);
    let replaced = |claim| root.path().join("claims/team").join(claim).join(".muster-replaced");
    symlink(replaced("results"), replaced("linked")).unwrap();

    let items = inventory(&data, Vec::new()).items;

    let size = |claim| {
        let claim = Some(name(DataKind::Claim, "team", claim));
        items.iter().find(|item| item.data == claim).unwrap().replaced_bytes.unwrap()
    };
    assert!((50_000..100_000).contains(&size("results")));
    assert_eq!(size("linked"), 0);
}

#[test]
fn a_clean_up_keeps_the_folders_of_the_nodes_jobs_and_those_that_the_cluster_uses() {
    let (root, data) = node();
    let store = data.layout.caches.folder_store().unwrap();
    let folders = [1, 2, 3].map(|byte| {
        let mut writer = muster_folders::FolderWriter::new(&store).unwrap();
        let (content, _) = writer.store(Path::new("file"), &[byte; 10_000][..]).unwrap();
        writer.insert("file".into(), content, 0o644);
        let folder = writer.finish().unwrap();
        let marker = File::create(store.root().join("folders").join(folder.digits())).unwrap();
        marker.set_modified(std::time::UNIX_EPOCH).unwrap();
        folder
    });
    write(&root, "folders/ended/copy/file", 1);
    fs::write(root.path().join("folders/ended/name"), folders[0].to_string()).unwrap();
    let clean = |folders_in_use| {
        let request = wire::CacheCleanup { unused_ms: 60_000, folders_in_use };
        data.clean(&request).freed_bytes.unwrap()
    };

    assert!((10_000..20_000).contains(&clean(vec![folders[1].to_bytes()])));
    // The age of a folder counts from when it was last in use.
    assert_eq!(clean(Vec::new()), 0);
    assert_eq!(folders.map(|folder| store.list(folder).unwrap().is_some()), [true, true, false]);
}

#[test]
fn a_missing_directory_of_claims_is_not_reported_as_empty() {
    let (root, data) = node();
    fs::remove_dir(root.path().join("claims")).unwrap();

    assert!(!inventory(&data, Vec::new()).lists_claims);
    assert!(!root.path().join("claims").exists());
}

#[test]
fn discarding_follows_no_link_and_refuses_paths() {
    let (root, data) = node();
    write(&root, "claims/team/results/model", 1);
    write(&root, "outside/results/kept", 1);
    symlink(root.path().join("outside"), root.path().join("claims/linked")).unwrap();
    let wanted = name(DataKind::Claim, "team", "results");
    let refused = [("linked", "results"), ("..", "outside"), ("team", "../../outside")];
    let mut discard = vec![wanted.clone()];
    discard.extend(refused.map(|(namespace, claim)| name(DataKind::Claim, namespace, claim)));

    assert_eq!(inventory(&data, discard).discarded, [wanted]);
    assert!(!root.path().join("claims/team/results").exists());
    assert!(root.path().join("outside/results/kept").exists());
}

#[test]
fn the_list_of_gathered_files_is_deleted_with_its_claim() {
    let (root, data) = node();
    let lists = ["gathered-claims/team/results", "gathered-claims/team/other"];
    write(&root, "claims/team/results/shard", 1);
    for list in lists {
        write(&root, list, 1);
    }

    inventory(&data, vec![name(DataKind::Claim, "team", "results")]);
    assert_eq!(lists.map(|list| root.path().join(list).exists()), [false, true]);
}

#[test]
fn moved_files_never_replace_those_of_the_node() {
    let (root, data) = node();
    write(&root, "claims/team/results/own", 1);
    write(&root, "arrival/claim/moved", 1);
    let tree = DataTree::from(name(DataKind::Claim, "team", "results"));
    let place = |may_nest| {
        let source_node = "there".into();
        let request = wire::DataTransfer { may_nest, source_node, ..wire::DataTransfer::default() };
        data.layout.place(&root.path().join("arrival"), &tree, &request)
    };

    assert_eq!(
        place(false).unwrap_err().to_string(),
        "node here has its own files under that name"
    );
    place(true).unwrap();
    let claim = root.path().join("claims/team/results");
    assert!(claim.join("own").exists() && claim.join("moved-from-there/moved").exists());
}

#[test]
fn a_claim_is_not_sent_to_a_node_that_has_the_same_directory() {
    let (root, data) = node();
    let tree = DataTree::from(name(DataKind::Claim, "team", "results"));
    write(&root, "claims/.arriving-here/6-team-results/claim/file", 1);
    write(&root, "claims/.arriving-there/7-team-other/claim/file", 1);
    data.layout.check_target_is_elsewhere(&tree).unwrap();

    write(&root, "claims/.arriving-there/8-team-results/claim/file", 1);
    let error = data.layout.check_target_is_elsewhere(&tree).unwrap_err().to_string();
    assert!(error.starts_with("nodes here and there have the same directory"), "{error}");
}
