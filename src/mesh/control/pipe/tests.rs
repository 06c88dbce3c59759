//! A pipe with a store of one host, in this process.

use std::collections::BTreeSet;

use tokio::io::{AsyncBufReadExt as _, BufReader, DuplexStream, ReadHalf, WriteHalf};

use mgmt_consensus::PeerId;

use super::*;
use crate::control::key_watch::OlderChanges;
use crate::control::pipe::line;
use crate::replica::single_host::SingleHostLog;

/// A client of the pipe.
struct PipeClient {
    read: BufReader<ReadHalf<DuplexStream>>,
    write: Option<WriteHalf<DuplexStream>>,
    server: tokio::task::JoinHandle<io::Result<()>>,
}

fn store(has_leader: bool) -> Arc<PipeStore<SingleHostLog>> {
    let log = SingleHostLog::new("a", PeerId(1), 1_000);
    log.set_leader(has_leader);
    let client = log.client(PIPE_REQUEST_TIMEOUT).with_more_sessions();
    let age_ms = Box::new(move || has_leader.then_some(7));
    let no_history = Box::new(|_, _| Box::pin(async { OlderChanges::Compacted }) as _);
    let watches = KeyWatches::new(client.clone(), log.state().clone(), age_ms, no_history);
    Arc::new(PipeStore { client, watches, local_state: log.state().clone(), leader: Box::new(|| 0) })
}

impl PipeClient {
    fn new(store: &Arc<PipeStore<SingleHostLog>>) -> Self {
        let (client_end, server_end) = tokio::io::duplex(1 << 10);
        let store = store.clone();
        let (read, write) = tokio::io::split(server_end);
        let server = tokio::spawn(async move { serve_pipe(&*store, read, write).await });
        let (read, write) = tokio::io::split(client_end);
        Self { read: BufReader::new(read), write: Some(write), server }
    }

    async fn send(&mut self, lines: &str) {
        self.write.as_mut().unwrap().write_all(lines.as_bytes()).await.unwrap();
    }

    async fn next_line(&mut self) -> String {
        let mut line = String::new();
        self.read.read_line(&mut line).await.unwrap();
        line.trim_end().to_owned()
    }

    async fn request(&mut self, line: &str) -> String {
        self.send(&format!("{line}\n")).await;
        self.next_line().await
    }

    /// Disconnects and returns the remaining answers.
    async fn remaining_answers(mut self) -> Vec<String> {
        drop(self.write.take());
        // With `split`, the stream only closes when both halves are gone, so the caller ends it explicitly.
        let mut answers = Vec::new();
        loop {
            let line = self.next_line().await;
            if line.is_empty() {
                self.server.await.unwrap().unwrap();
                return answers;
            }
            answers.push(line);
        }
    }

    async fn end_input(&mut self) {
        self.write.as_mut().unwrap().shutdown().await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn written_keys_can_be_read() {
    let mut client = PipeClient::new(&store(true));
    assert!(client.request("1 PUT a/b v").await.starts_with("1 OK "));
    assert_eq!(client.request("2 GET a/b").await, "2 OK v");
    assert_eq!(client.request("3 LOCAL a/b").await, "3 OK v");
    assert_eq!(client.request("4 GET c").await, "4 ERR missing there is no such key");
    assert!(client.request("5 CAS a/b v w").await.starts_with("5 OK "));
    assert_eq!(client.request("6 CAS a/b v w").await, "6 ERR other the value is different");
    assert_eq!(client.request("7 CAS a/b - w").await, "7 ERR other the value is different");
    assert!(client.request("8 CAS c - w").await.starts_with("8 OK "));
    assert!(client.request("9 DELETE c").await.starts_with("9 OK "));
    assert_eq!(client.request("10 DELETE c").await, "10 ERR missing there is no such key");
    assert_eq!(client.request("11 LEADER").await, "11 OK 0");
    assert_eq!(client.request("nonsense").await.split(' ').take(3).collect::<Vec<_>>(), ["nonsense", "ERR", "usage"]);
}

#[tokio::test(start_paused = true)]
async fn many_concurrent_requests_are_all_answered() {
    let store = store(true);
    let mut client = PipeClient::new(&store);
    let count = 3 * REQUESTS_MAX;
    let lines: String = (0..count).map(|n| format!("{n} PUT k{n} v\n")).collect();
    let mut write = client.write.take().unwrap();
    let writer = tokio::spawn(async move {
        write.write_all(lines.as_bytes()).await.unwrap();
        write.shutdown().await.unwrap();
        write
    });
    let mut answered_ids = BTreeSet::new();
    for _ in 0..count {
        let line = client.next_line().await;
        let (id, rest) = line.split_once(' ').unwrap();
        assert!(rest.starts_with("OK "), "{line}");
        assert!(answered_ids.insert(id.parse::<usize>().unwrap()), "{line}");
    }
    client.write = Some(writer.await.unwrap());
    assert!(client.remaining_answers().await.is_empty());
    assert_eq!(store.local_state.read(|keyspace| keyspace.prefix("k/k").count()), count);
}

#[tokio::test(start_paused = true)]
async fn a_watch_reports_all_changes_in_order() {
    let store = store(true);
    let (mut watcher, mut writer) = (PipeClient::new(&store), PipeClient::new(&store));
    assert!(watcher.request("w WATCH a.").await.starts_with("w OK "));
    assert_eq!(watcher.request("w WATCH b.").await, "w ERR usage this id has a watch already");
    for n in 0..50 {
        writer.request(&format!("{n} PUT a.k {n}")).await;
        writer.request(&format!("{n} PUT b.k {n}")).await;
    }
    writer.request("x DELETE a.k").await;
    for n in 0..50 {
        assert_eq!(watcher.next_line().await, format!("w EV a.k {n}"));
    }
    assert_eq!(watcher.next_line().await, "w DEL a.k");
    assert_eq!(watcher.request("u UNWATCH w").await, "u OK");
    assert_eq!(watcher.request("u UNWATCH w").await, "u ERR missing there is no such watch");
    writer.request("x PUT a.k again").await;
    assert_eq!(watcher.request("l LEADER").await, "l OK 0", "the closed watch must not report more");
    // From revision 0, all changes are reported again.
    let answer = watcher.request("v WATCH a. 0").await;
    assert_eq!(answer, "v OK 0");
    assert_eq!(watcher.next_line().await, "v EV a.k 0");
}

#[tokio::test(start_paused = true)]
async fn without_a_leader_only_local_reads_succeed() {
    let mut client = PipeClient::new(&store(false));
    assert_eq!(client.request("1 PUT a v").await, "1 ERR unavailable no leader could be reached; nothing was done");
    assert!(client.request("2 GET a").await.starts_with("2 ERR unavailable"));
    assert_eq!(client.request("3 LOCAL a").await, "3 ERR missing there is no such key");
}

#[tokio::test(start_paused = true)]
async fn invalid_lines_are_answered_and_the_pipe_continues() {
    let mut client = PipeClient::new(&store(true));
    let long = format!("{}\n", "x".repeat(line::LINE_BYTES_MAX + 1));
    let mut write = client.write.take().unwrap();
    let writer = tokio::spawn(async move {
        write.write_all(long.as_bytes()).await.unwrap();
        write.write_all(b"\xff\xfe\n\n1 PUT \xff v\n2 PUT a \x1b[2J\n3 PUT ../a v\n4 GET ").await.unwrap();
        write.write_all("k".repeat(5000).as_bytes()).await.unwrap();
        write.write_all(b"\n5 PUT ok v\n6 GET ok").await.unwrap();
        write.shutdown().await.unwrap();
        write
    });
    let mut lines = Vec::new();
    for _ in 0..9 {
        let mut line = client.next_line().await;
        if line.contains(" OK ") {
            line.truncate(line.find(" OK ").unwrap() + 3);
        }
        lines.push(line);
    }
    lines.sort();
    expect_test::expect![[r#"
        1 ERR usage a key must be UTF-8
        2 ERR usage a value is UTF-8 without control characters; use `mgmt kv put` for others
        3 OK
        4 ERR usage this is not a valid key: see `mgmt kv put --help`
        5 OK
        ? ERR usage a line begins with an id of 1 to 32 characters
        ? ERR usage a line begins with an id of 1 to 32 characters
        ? ERR usage the last line is incomplete
        ? ERR usage the line is too long"#]]
    .assert_eq(&lines.join("\n"));
    drop(writer);
}

#[tokio::test(start_paused = true)]
async fn requests_are_answered_after_the_end_of_input() {
    let mut client = PipeClient::new(&store(true));
    client.send("1 PUT a v\n2 GET b\n").await;
    client.end_input().await;
    let mut answers = client.remaining_answers().await;
    answers.sort();
    assert_eq!(answers.len(), 2, "{answers:?}");
    assert!(answers[0].starts_with("1 OK ") && answers[1].starts_with("2 ERR missing"), "{answers:?}");
}

#[tokio::test(start_paused = true)]
async fn an_ended_watch_reports_nothing_and_frees_its_place() {
    let mut client = PipeClient::new(&store(true));
    for round in 0..=mgmt_store::model::limits::WATCHES_MAX {
        assert!(client.request(&format!("w WATCH t/{}", "k".repeat(round % 2))).await.starts_with("w OK "));
        assert_eq!(client.request("u UNWATCH w").await, "u OK");
    }
    client.send("w WATCH t/\np PUT t/k v\n").await;
    let mut lines = Vec::new();
    while lines.last().is_none_or(|line| line != "w EV t/end v") {
        lines.push(client.next_line().await);
        if lines.last().is_some_and(|line| line.starts_with("p OK ")) {
            client.send("e PUT t/end v\n").await;
        }
    }
    assert_eq!(lines.iter().filter(|line| *line == "w EV t/k v").count(), 1, "{lines:?}");
}

#[tokio::test(start_paused = true)]
async fn a_list_and_a_watch_with_marks_give_every_change_once() {
    let store = store(true);
    let (mut writer, mut reader) = (PipeClient::new(&store), PipeClient::new(&store));
    let mut write = async |line: &str| writer.request(line).await.replace("1 OK ", "");
    let (_, _, listed) = (write("1 PUT t/b 2").await, write("1 PUT u 3").await, write("1 PUT t/a 1").await);
    reader.send("l LIST t/\na AGE\n").await;
    for line in ["l EV t/a 1", "l EV t/b 2", &format!("l OK {listed}"), &format!("a OK {listed} 7")] {
        assert_eq!(reader.next_line().await, line);
    }
    let (put, deleted) = (write("1 PUT t/c 4").await, write("1 DELETE t/a").await);
    assert_eq!(reader.request(&format!("f FOLLOW t/ {listed}")).await, format!("f OK {listed}"));
    for line in ["f EV t/c 4", &format!("f MARK {put}"), "f DEL t/a", &format!("f MARK {deleted}")] {
        assert_eq!(reader.next_line().await, line);
    }
}

#[tokio::test(start_paused = true)]
async fn without_a_majority_only_a_watch_with_a_revision_starts_and_says_that_it_is_cut_off() {
    let mut client = PipeClient::new(&store(false));
    assert!(client.request("a AGE").await.ends_with(" -1"));
    assert!(client.request("n WATCH t/").await.starts_with("n ERR unavailable "));
    assert!(client.request("l LIST t/").await.starts_with("l ERR unavailable "));
    assert_eq!(client.request("w WATCH t/ 99").await, "w OK 99");
    assert_eq!(client.request("f FOLLOW t/ 99").await, "f OK 99");
    assert_eq!(client.next_line().await, "f CUT 99");
    client.end_input().await;
    assert_eq!(client.remaining_answers().await, [""; 0]);
}
