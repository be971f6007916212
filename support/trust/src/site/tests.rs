use std::fs;
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::path::Path;

use rcgen::CertificateParams;

use super::pair::Cause;
use super::*;
use crate::files::write_private;
use crate::identity::generate_key;

const DAY: Duration = Duration::from_secs(86_400);
const ECDSA: &[SignatureScheme] = &[SignatureScheme::ECDSA_NISTP256_SHA256];

fn day(number: u32) -> SystemTime {
    SystemTime::UNIX_EPOCH + DAY * (20_000 + number)
}

/// Writes a pair that is valid from day 0 to `last_day`.
fn write_pair(folder: &Path, name: &str, last_day: u32) -> SiteFiles {
    let key = generate_key().unwrap();
    let mut params = CertificateParams::new([name.to_owned()]).unwrap();
    params.not_before = day(0).into();
    params.not_after = day(last_day).into();

    let files = SiteFiles { chain: folder.join("tls.crt"), key: folder.join("tls.key") };
    write_private(&files.chain, &params.self_signed(&key).unwrap().pem()).unwrap();
    write_private(&files.key, &key.serialize_pem()).unwrap();
    files
}

fn causes(files: &[SiteFiles], now: SystemTime) -> Vec<Cause> {
    let SiteError(problems) = SiteCertificates::load(files, now).unwrap_err();
    problems.into_iter().map(|problem| problem.cause).collect()
}

#[test]
fn the_name_selects_the_certificate() {
    let folder = tempfile::tempdir().unwrap();
    let files = [
        write_pair(&folder.path().join("0"), "*.example.org", 90),
        write_pair(&folder.path().join("1"), "Muster.example.org", 30),
        write_pair(&folder.path().join("2"), "*.muster.internal", 90),
    ];
    let site = SiteCertificates::load(&files, day(1)).unwrap();
    let selected = |name: &str, now| {
        let key = site.select(name, ECDSA, now)?;
        site.0.iter().position(|slot| slot.state.read().pair.key.cert == key.cert)
    };

    assert_eq!(selected("muster.example.org", day(1)), Some(1));
    assert_eq!(selected("muster.example.org", day(31)), Some(0));
    assert_eq!(selected("models.example.org", day(1)), Some(0));
    for name in ["example.org", "a.b.example.org", "localhost", SERVER_NAME] {
        assert_eq!(selected(name, day(1)), None, "{name}");
    }
    assert!(site.select("a.example.org", &[SignatureScheme::ED25519], day(1)).is_none());
}

#[test]
fn all_problems_are_reported_at_once() {
    let folder = tempfile::tempdir().unwrap();
    let valid = write_pair(&folder.path().join("0"), "a.example.org", 90);
    let address = write_pair(&folder.path().join("1"), "192.0.2.1", 90);
    fs::set_permissions(&address.key, fs::Permissions::from_mode(0o644)).unwrap();
    let mismatched = SiteFiles { chain: valid.chain.clone(), key: address.key.clone() };
    let swapped = SiteFiles { chain: valid.key, key: valid.chain };

    let found = causes(&[mismatched, swapped, address], day(2));
    assert!(
        matches!(
            found[..],
            [
                Cause::KeyOpenToAll,
                Cause::Mismatch(_),
                Cause::NoCertificate,
                Cause::NoKey,
                Cause::NoName,
                Cause::KeyOpenToAll
            ]
        ),
        "{found:?}"
    );
}

#[test]
fn a_certificate_outside_its_dates_is_reported_and_does_not_prevent_the_start() {
    for now in [day(0) - DAY, day(91)] {
        let folder = tempfile::tempdir().unwrap();
        let files = [write_pair(folder.path(), "a.example.org", 90)];
        let site = SiteCertificates::load(&files, now).unwrap();
        site.reload(now);
        assert!(site.statuses()[0].has_problems);
        assert_eq!(site.0[0].state.read().warned_of_expiry, Some(now));
        assert!(site.select("a.example.org", ECDSA, now).is_some());

        write_pair(folder.path(), "a.example.org", 180);
        site.reload(day(92));
        assert!(!site.statuses()[0].has_problems);

        // An expired certificate does not replace a valid one.
        write_pair(folder.path(), "a.example.org", 1);
        site.reload(day(92));
        let status = site.statuses().remove(0);
        assert_eq!((status.expires, status.has_problems), (day(180), true));
    }
}

#[test]
fn a_file_that_ends_within_a_block_is_refused() {
    let folder = tempfile::tempdir().unwrap();
    let files = [write_pair(folder.path(), "a.example.org", 90)];
    let leaf = fs::read_to_string(&files[0].chain).unwrap();
    for length in "-----BEGIN CERTIFICATE-----\n".len()..leaf.trim_end().len() {
        fs::write(&files[0].chain, format!("{leaf}{}", &leaf[..length])).unwrap();
        assert_eq!(causes(&files, day(1)), [Cause::DamagedCertificate], "{length}");
    }

    fs::write(&files[0].chain, format!("\u{feff}{}", leaf.replace('\n', "\r\n"))).unwrap();
    assert!(SiteCertificates::load(&files, day(1)).unwrap().covers("a.example.org"));
}

#[test]
fn a_reload_follows_links_and_keeps_the_last_valid_pair() {
    let folder = tempfile::tempdir().unwrap();
    let old = write_pair(&folder.path().join("old"), "old.example.org", 90);
    let new = write_pair(&folder.path().join("new"), "new.example.org", 180);
    let link = folder.path().join("live");
    symlink("old", &link).unwrap();
    let files = SiteFiles { chain: link.join("tls.crt"), key: link.join("tls.key") };
    let site = SiteCertificates::load(&[files], day(1)).unwrap();
    let state = || {
        site.reload(day(1));
        let status = site.statuses().remove(0);
        (status.expires, status.has_problems)
    };

    fs::copy(&new.chain, &old.chain).unwrap();
    assert_eq!(state(), (day(90), true));
    fs::remove_file(&link).unwrap();
    assert_eq!(state(), (day(90), true));
    assert!(site.covers("old.example.org"));

    symlink("new", &link).unwrap();
    assert_eq!(state(), (day(180), false));
    assert!(site.covers("new.example.org") && !site.covers("old.example.org"));
}

#[test]
fn the_warning_of_expiry_is_repeated_daily() {
    let folder = tempfile::tempdir().unwrap();
    let site = SiteCertificates::load(&[write_pair(folder.path(), "a", 90)], day(1)).unwrap();
    let last_warning = |now| {
        site.reload(now);
        site.0[0].state.read().warned_of_expiry
    };

    assert_eq!(last_warning(day(75)), None);
    assert_eq!(last_warning(day(76)), Some(day(76)));
    assert_eq!(last_warning(day(76) + DAY / 2), Some(day(76)));
    assert_eq!(last_warning(day(77)), Some(day(77)));
}
