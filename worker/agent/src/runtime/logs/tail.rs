//! Finds where the last lines of a log begin.

use std::io;
use std::os::unix::fs::FileExt as _;

use muster_shim::log_line;

use super::files::LogFile;

const BLOCK_BYTES: usize = 64 << 10;

/// Returns the file index and the offset at which the last `lines` complete lines begin. `files` is
/// ordered oldest first and is not empty.
///
/// A line that was written in fragments counts once. Trailing fragments of an unfinished line are
/// included but not counted. For `container`, see [`LogQuery`](super::LogQuery).
pub(super) fn find_start(
    files: &[LogFile],
    lines: u64,
    container: Option<&str>,
) -> io::Result<(usize, u64)> {
    let is_counted = |line: &[u8]| {
        log_line::is_whole(line)
            && (container.is_none()
                || log_line::parse(line).is_some_and(|entry| entry.is_of(container)))
    };
    let mut remaining = lines;
    for (index, log_file) in files.iter().enumerate().rev() {
        match search(log_file, &mut remaining, &is_counted)? {
            Some(offset) => return Ok((index, offset)),
            None => continue,
        }
    }
    Ok((0, 0))
}

/// Returns the offset at which the last `remaining` lines of a file begin. If the file has no more
/// lines than that, this subtracts them from `remaining` and returns `None`.
fn search(
    log_file: &LogFile,
    remaining: &mut u64,
    is_counted: &dyn Fn(&[u8]) -> bool,
) -> io::Result<Option<u64>> {
    let mut end = log_file.file.metadata()?.len();
    // The end of a line that begins in the preceding block.
    let mut carried: Vec<u8> = Vec::new();
    while end > 0 {
        let length = end.min(BLOCK_BYTES as u64);
        let start = end - length;
        let mut block = vec![0; usize::try_from(length).expect("a block is small")];
        log_file.file.read_exact_at(&mut block, start)?;
        block.append(&mut carried);

        // Scan lines backwards. Bytes before the first newline belong to the preceding block.
        let mut scan_end = block.len();
        while let Some(newline) = block[..scan_end].iter().rposition(|byte| *byte == b'\n') {
            let line_start =
                block[..newline].iter().rposition(|byte| *byte == b'\n').map_or(0, |at| at + 1);
            if line_start == 0 && start > 0 {
                break;
            }
            if is_counted(&block[line_start..newline]) {
                if *remaining == 0 {
                    return Ok(Some(start + newline as u64 + 1));
                }
                *remaining -= 1;
            }
            scan_end = line_start;
        }

        carried = block[..scan_end].to_vec();
        end = start;
    }

    Ok(None)
}

#[cfg(test)]
mod tests {
    use std::fs::File;
    use std::io::Write as _;
    use std::sync::Arc;

    use super::*;

    fn file(text: &[u8]) -> LogFile {
        let mut file = tempfile::tempfile().unwrap();
        file.write_all(text).unwrap();
        LogFile { file: Arc::new(file), number: 1 }
    }

    fn tail(files: &[LogFile], lines: u64) -> String {
        let (index, offset) = find_start(files, lines, None).unwrap();
        let mut text = Vec::new();
        for (position, log_file) in files.iter().enumerate().skip(index) {
            let from = if position == index { offset } else { 0 };
            text.extend(read(&log_file.file, from));
        }
        String::from_utf8(text).unwrap()
    }

    fn read(file: &File, from: u64) -> Vec<u8> {
        let length = file.metadata().unwrap().len() - from;
        let mut bytes = vec![0; usize::try_from(length).unwrap()];
        file.read_exact_at(&mut bytes, from).unwrap();
        bytes
    }

    #[test]
    fn the_last_lines_are_found_across_files_and_blocks() {
        let long = "x".repeat(40_000);
        let a = format!("t s F 1\nt s F {long}2\nt s F 3\n");
        let b = format!("t s F 4\nt s P {long}5\nt s F end of 5\nt s F 6\nt s P 7");
        let files = [file(a.as_bytes()), file(format!("{b}\n").as_bytes())];
        let whole_log = format!("{a}{b}\n");
        let from = |text: &str| whole_log[whole_log.find(text).unwrap()..].to_owned();
        assert_eq!(tail(&files, 0), from("t s P 7"));
        assert_eq!(tail(&files, 1), from("t s F 6"));
        assert_eq!(tail(&files, 2), from("t s P x"));
        assert_eq!(tail(&files, 3), from("t s F 4"));
        assert_eq!(tail(&files, 4), from("t s F 3"));
        assert_eq!(tail(&files, 5), from("t s F x"));
        assert_eq!(tail(&files, 6), whole_log);
        assert_eq!(tail(&files, 60), whole_log);
    }

    #[test]
    fn an_empty_log_has_an_empty_tail() {
        assert_eq!(find_start(&[file(b"")], 5, None).unwrap(), (0, 0));
    }

    #[test]
    fn only_lines_of_the_container_count() {
        let time = "2026-11-23T16:06:17.123456789Z";
        let lines: Vec<String> = ["F", "F:c=side", "F:c=side", "F:c=side", "F"]
            .iter()
            .map(|tags| format!("{time} stdout {tags} x\n"))
            .collect();
        let files = [file(lines.concat().as_bytes())];
        let before = |count: usize| (0, lines[..count].concat().len() as u64);
        assert_eq!(find_start(&files, 2, Some("")).unwrap(), (0, 0));
        assert_eq!(find_start(&files, 1, Some("")).unwrap(), before(1));
        assert_eq!(find_start(&files, 2, Some("side")).unwrap(), before(2));
    }
}
