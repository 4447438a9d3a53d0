//! Tests with real files and a real ring.

use super::blocking::{Blocking, small_ring};
use super::descriptors::FILES_MAX;
use super::directory::{Directory, await_lock};
use super::disk::{Disk, WriteMode};
use super::power_cut::PowerCut;
use ringbolt_streams::{Action, Failure, FileKind, FileName, Files};
use std::fs::{self, File};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::time::Duration;
use tempfile::TempDir;

fn fresh(cuts_power: bool) -> (TempDir, Blocking) {
    let folder = tempfile::tempdir().expect("a temporary directory");
    let mut directory = Directory::create(folder.path()).expect("it is free");
    directory.power_cut = cuts_power.then(|| PowerCut::roll_back(folder.path()).expect("nothing to undo"));
    (folder, Blocking::new(&directory).expect("a ring"))
}

fn name(number: u64) -> FileName {
    FileKind::Segment.named(0, number)
}

/// Returns the bytes read by the last action. Repeats a removal until it is complete.
fn run<const N: usize>(files: &mut Blocking, number: u64, actions: [Action; N]) -> Vec<u8> {
    actions.into_iter().fold(Vec::new(), |_, action| {
        let mut results =
            std::iter::repeat_with(|| files.run(name(number), action.clone()).expect("it is done"));
        results.find(|result| action != Action::Remove || result.is_empty()).expect("they never end")
    })
}

fn write(offset: u64, bytes: &[u8], sync: bool) -> Action {
    Action::Write { offset, bytes: bytes.to_vec(), sync }
}

const READ_ALL: Action = Action::Read { offset: 0, bytes: usize::MAX };

#[test]
fn what_was_written_is_read_until_it_is_punched_or_removed() {
    let (folder, mut files) = fresh(false);
    let mut bytes: Vec<u8> = (0..600 * 4096).map(|index| (index % 251) as u8).collect();
    assert!(run(&mut files, 1, [Action::Create, write(0, &bytes, true), READ_ALL]) == bytes);
    assert_eq!(run(&mut files, 1, [Action::Read { offset: 7, bytes: 2 }]), [7, 8]);
    assert_eq!(folder.path().join("0-1.segment").metadata().expect("it is there").mode() & 0o777, 0o600);
    bytes[4096..8192].fill(0);
    assert!(run(&mut files, 1, [Action::Punch { offset: 4096, bytes: 4096 }, READ_ALL]) == bytes);
    assert!(run(&mut files, 1, [Action::Create, READ_ALL]).is_empty());
    run(&mut files, 1, [Action::Remove, Action::Remove, Action::SyncDirectory]);
    assert!(
        matches!(files.run(name(1), READ_ALL), Err(Failure::Broken(text)) if text.contains("0-1.segment"))
    );
}

/// Reads a file that may have been removed.
fn contents(file: &File) -> Vec<u8> {
    let mut bytes = vec![0; file.metadata().expect("it is open").len() as usize];
    file.read_exact_at(&mut bytes, 0).expect("it is read");
    bytes
}

#[test]
fn a_file_is_overwritten_in_steps_before_it_is_removed_and_keeps_its_holes() {
    let (folder, mut files) = fresh(false);
    let path = folder.path().join("0-1.segment");
    fs::write(&path, vec![1; (4 << 20) + 100]).expect("it is written");
    run(&mut files, 1, [Action::Punch { offset: 4096, bytes: 1 << 20 }, Action::Sync]);
    let file = File::open(&path).expect("it opens");
    assert_ne!(files.run(name(1), Action::Remove), Ok(Vec::new()));
    assert!(path.exists() && contents(&file).contains(&1));
    run(&mut files, 1, [Action::Remove]);
    assert!(!path.exists() && contents(&file) == vec![0; (4 << 20) + 100]);
    assert!(file.metadata().expect("it is open").blocks() * 512 < 4 << 20);
}

#[test]
fn a_file_with_another_hard_link_is_removed_intact() {
    let (folder, mut files) = fresh(false);
    run(&mut files, 1, [Action::Create, write(0, &[1; 8192], true)]);
    let copy = folder.path().join("copy");
    fs::hard_link(folder.path().join("0-1.segment"), &copy).expect("it is linked");
    run(&mut files, 1, [Action::Punch { offset: 0, bytes: 4096 }, Action::Remove]);
    assert_eq!(files.list(), Ok(Vec::new()));
    assert!(fs::read(copy).expect("it is read") == [1; 8192]);
}

#[test]
fn a_direct_write_that_is_refused_is_done_through_the_page_cache() {
    let (_folder, mut files) = fresh(false);
    assert_eq!(run(&mut files, 1, [Action::Create, write(1, b"no block", true), READ_ALL]), b"\0no block");
}

#[test]
fn few_files_stay_open_and_among_them_all_that_are_not_synced() {
    let (folder, mut files) = fresh(false);
    for (number, sync) in [(0, false), (1, true)] {
        run(&mut files, number, [Action::Create, write(0, &[1; 4096], sync)]);
    }
    (2..4 * FILES_MAX as u64).for_each(|number| drop(run(&mut files, number, [Action::Create])));
    let links = fs::read_dir("/proc/self/fd").expect("proc").flat_map(|entry| entry?.path().read_link());
    let open: Vec<_> = links.filter(|path| path.starts_with(folder.path())).collect();
    assert!(open.len() < 2 * FILES_MAX, "{}", open.len());
    assert_eq!(
        ["0-0.segment", "0-1.segment"].map(|name| open.contains(&folder.path().join(name))),
        [true, false]
    );
}

#[test]
fn the_directory_is_locked_as_long_as_a_ring_could_write_to_it() {
    let (folder, mut ring) =
        (tempfile::tempdir().expect("a temporary directory"), small_ring().expect("a ring"));
    drop(Disk::new(&mut ring, Directory::create(folder.path()).expect("it is free"), WriteMode::DEFAULT));
    let other = File::open(folder.path()).expect("it opens");
    let refusal = await_lock(&other, Duration::ZERO).expect_err("the ring alone holds it");
    assert!(refusal.to_string().contains("locked by another process"));
    drop(ring);
    await_lock(&other, Duration::from_secs(10)).expect("it is free");
}

#[test]
fn a_power_cut_takes_all_that_was_not_synced_and_nothing_else() {
    let (folder, mut files) = fresh(true);
    for number in 1..=4 {
        run(&mut files, number, [Action::Create, write(0, &[1; 4096], false), write(4096, &[1; 4096], true)]);
    }
    run(&mut files, 4, [Action::Remove, Action::SyncDirectory]);
    run(&mut files, 1, [write(0, &[2; 8192], false), write(4096, &[3; 8192], false)]);
    run(&mut files, 2, [Action::Remove]);
    run(&mut files, 3, [Action::Create]);
    run(&mut files, 5, [Action::Create, write(0, &[1; 4096], true)]);
    PowerCut::roll_back(folder.path()).expect("it is undone");
    assert_eq!(files.list(), Ok((1..=3).map(|number| (name(number), 8192)).collect()));
    // The zeros that precede a removal and a truncation are synced.
    for (number, byte) in [(1, 1), (2, 0), (3, 0)] {
        assert!(run(&mut files, number, [READ_ALL]) == [byte; 8192], "{number}");
    }
}
