use std::fs;
use std::os::unix::fs::symlink;

use super::*;
use crate::content::PART_BYTES;

fn scan(path: &Path, links: Links) -> Result<Index, Error> {
    Ok(Scanner { links, cache: None, on_bytes: &|_| () }.scan(path)?.0)
}

fn receiver(index: &Index, root: &Path) -> Receiver {
    Receiver::new(index.clone(), root.to_owned()).unwrap()
}

fn missing_bytes(index: &Index, source: &Path, receiver: &Receiver) -> Vec<u8> {
    let mut bytes = Vec::new();
    send(index, source, Access::Writable, receiver.missing(), &mut bytes).unwrap();
    bytes
}

#[test]
fn only_missing_parts_are_sent_after_an_interruption_or_a_change() {
    let directory = tempfile::tempdir().unwrap();
    let [source, first, second] = ["source", "1", "2"].map(|name| directory.path().join(name));
    fs::create_dir_all(source.join("a/empty")).unwrap();
    fs::write(source.join("a/large"), vec![7; PART_BYTES as usize + 10]).unwrap();
    fs::write(source.join("a.txt"), "old").unwrap();
    fs::write(source.join("zero"), "").unwrap();
    let old = scan(&source, Links::All).unwrap();
    assert_eq!(crate::List::decode(old.encoded()).unwrap().encode(), old.encoded().to_vec());

    let mut cut = receiver(&old, &first);
    let bytes = missing_bytes(&old, &source, &cut);
    assert!(matches!(cut.receive(&mut &bytes[..bytes.len() - 5]), Err(Error::Interrupted)));
    let mut resumed = receiver(&old, &first);
    let bytes = missing_bytes(&old, &source, &resumed);
    assert_eq!(bytes.len(), 13);
    resumed.receive(&mut &bytes[..]).unwrap();
    assert_eq!(scan(&first, Links::All).unwrap().digest(), old.digest());

    fs::rename(source.join("a/large"), source.join("moved")).unwrap();
    fs::write(source.join("a.txt"), "new").unwrap();
    let new = scan(&source, Links::All).unwrap();
    let mut next = receiver(&new, &second);
    next.link_from(&old, &first);
    assert_eq!(missing_bytes(&new, &source, &next), b"new");
    assert!(matches!(next.receive(&mut &b"bad"[..]), Err(Error::Changed(_))));
    next.receive(&mut &b"new"[..]).unwrap();
    assert_eq!(scan(&second, Links::All).unwrap().digest(), new.digest());
}

#[test]
fn a_tree_has_only_the_requested_path_and_no_damaged_part() {
    let source = tempfile::tempdir().unwrap();
    fs::create_dir(source.path().join("b")).unwrap();
    for (path, text) in [("a", "before"), ("b/empty", ""), ("b/text", "wanted"), ("b2", "after")] {
        fs::write(source.path().join(path), text).unwrap();
    }
    let index = scan(source.path(), Links::All).unwrap();
    let path = Path::new("b");
    let mut parts = Vec::new();
    send(&index, source.path(), Access::Writable, &index.parts_below(path), &mut parts).unwrap();
    assert_eq!(parts, b"wanted");

    let mut found = Vec::new();
    let mut take = |entry: &crate::tree::Entry, content: &mut dyn io::BufRead| {
        found.push(format!("{}={}", entry.path.display(), io::read_to_string(content)?));
        Ok(())
    };
    index.read_tree(&parts[..], path, &mut take).unwrap();
    assert!(index.read_tree(&b"edited"[..], path, &mut take).is_err());
    assert_eq!(found, ["=", "empty=", "text=wanted", "=", "empty="]);
}

#[test]
fn paths_stay_in_the_folder() {
    for paths in [&["../a"][..], &["/a"], &[""], &["a", "a"], &["a", "a/b"], &["b", "a"]] {
        let mut index = IndexBuilder::default();
        let added = paths.iter().try_for_each(|it| index.add_file(Path::new(it), 0, Vec::new()));
        assert!(matches!(added, Err(Error::InvalidPath(_))), "{paths:?}");
    }
}

#[test]
fn links_are_followed_where_that_is_allowed_and_ends() {
    let directory = tempfile::tempdir().unwrap();
    let source = directory.path().join("source");
    fs::create_dir(&source).unwrap();
    fs::write(directory.path().join("outside"), "1234").unwrap();
    symlink("../outside", source.join("link")).unwrap();
    assert_eq!(scan(&source, Links::All).unwrap().bytes, 4);
    assert!(matches!(scan(&source, Links::WithinFolder), Err(Error::OutwardLink(_))));

    symlink(".", source.join("again")).unwrap();
    assert!(matches!(scan(&source, Links::All), Err(Error::Cycle(_))));
}
