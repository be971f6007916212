//! Downloads from servers that misbehave as the hub and Google's storage do. The cases are in
//! `model_downloads.py`.

use std::process::Command;

use muster_tests::{Outcome, has_programs, muster_binary, script_path};

fn check(case: &str) {
    let mut script = Command::new("python3");
    script.arg(script_path("model_downloads.py")).arg(muster_binary()).arg(case);
    Outcome::of(script.output().expect("Python starts")).ok();
}

#[test]
fn a_small_file_of_a_hub_continues_after_a_broken_connection() {
    check("broken_connection");
}

#[test]
fn a_download_waits_as_long_as_a_rate_limit_says() {
    check("rate_limit");
}

#[test]
fn a_commit_is_fetched_after_its_branch_has_moved() {
    check("moved_branch");
}

#[test]
fn a_file_that_differs_from_its_checksum_is_refused() {
    check("damaged_file");
}

#[test]
fn a_second_attempt_continues_with_the_files_of_the_same_version() {
    check("failed_attempt");
}

#[test]
fn a_gzip_encoded_object_of_google_is_decompressed() {
    check("gzip_encoding");
}

#[test]
#[ignore = "verify: needs openssl"]
fn a_token_of_google_is_renewed_before_it_expires() {
    if has_programs(&["openssl"]) {
        check("expiring_token");
    }
}
