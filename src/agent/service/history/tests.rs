//! Tests of the history on real files.

use std::fs;
use std::time::Duration;

use mgmt_engine::Clock;

use super::entry::HistoryEntry;
use super::files::{HistoryFiles, HistoryLimits};
use super::verify::verify_history;
use super::writer::FoldedEvents;

fn entries(count: usize) -> Vec<HistoryEntry> {
    vec![
        HistoryEntry { resource: Some("file[a]".to_owned()), ..HistoryEntry::note("changed", ",\"hash\":\"\n") };
        count
    ]
}

#[test]
fn every_changed_byte_is_found_and_every_cut_is_continued() {
    let folder = tempfile::tempdir().unwrap();
    let files = HistoryFiles::open(folder.path()).unwrap();
    let (head, path) = (files.append(entries(3)).unwrap(), files.0.join("current.jsonl"));
    assert_eq!(verify_history(&files, Some(&head)).unwrap().lines, 1..=3);
    let whole = fs::read(&path).unwrap();
    for position in 0..whole.len() {
        let mut changed = whole.clone();
        changed[position] ^= 1 << (position % 8);
        fs::write(&path, changed).unwrap();
        assert!(verify_history(&files, Some(&head)).is_err(), "byte {position}");
        fs::write(&path, &whole[..position]).unwrap();
        files.append(vec![HistoryEntry::note("started", "")]).unwrap();
        verify_history(&files, None).unwrap();
        assert!(verify_history(&files, Some(&head)).is_err(), "cut at {position}");
        let was_complete = position == 0 || whole[position - 1] == b'\n';
        assert_eq!(fs::read_to_string(&path).unwrap().contains("\"cut\""), !was_complete);
    }
}

#[test]
fn the_chain_continues_while_old_files_go() {
    let folder = tempfile::tempdir().unwrap();
    let (files, limits) = (HistoryFiles::open(folder.path()).unwrap(), HistoryLimits { size: 8000, days: 90 });
    for _ in 0..100 {
        files.append(entries(1)).unwrap();
        files.rotate(limits, Clock::wall()).unwrap();
    }
    let size: u64 = fs::read_dir(&files.0).unwrap().map(|file| file.unwrap().metadata().unwrap().len()).sum();
    assert!((5000..=8000).contains(&size), "{size}");
    assert_eq!(verify_history(&files, None).unwrap().head.seq, 100);
    for _ in 0..2 {
        files.append(entries(1)).unwrap();
        files.rotate(limits, Clock::wall() + Duration::from_secs(91 * 86_400)).unwrap();
    }
    assert_eq!(verify_history(&files, None).unwrap().lines, 102..=102);
}

#[test]
fn events_beyond_ten_a_minute_become_one_line() {
    let (mut folded, start) = (FoldedEvents::default(), tokio::time::Instant::now());
    assert_eq!(folded.fold(entries(25), start, false).len(), 10);
    let later = start + Duration::from_secs(60);
    assert_eq!(folded.fold(Vec::new(), later, false).iter().map(|line| line.count).collect::<Vec<_>>(), [Some(15)]);
    assert_eq!(folded.fold(entries(2), later, false).len(), 2);
}

#[test]
fn a_folded_line_has_only_what_all_its_origins_share() {
    let mut events = entries(13);
    for (event, login) in events.iter_mut().skip(10).zip(["anna", "bela", "anna"]) {
        event.origin = Some(serde_json::from_value(serde_json::json!({"program": "sed", "login": login})).unwrap());
    }
    let lines = FoldedEvents::default().fold(events, tokio::time::Instant::now(), true);
    assert_eq!(lines[10].origin.as_ref().unwrap().to_string(), "by sed");
}
