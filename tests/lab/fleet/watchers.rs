//! A watch on each of many hosts, and the times at which numbered writes arrive there.

use std::assert_matches;
use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Write};
use std::sync::mpsc::{self, Receiver};
use std::time::{Duration, Instant};

use mgmt_testkit::kv_pipe::{KvPipeAnswer, KvPipeClient};
use mgmt_testkit::wait::WAIT_MAX;

use crate::fleet::hosts::{Fleet, RunningCommand};

pub(super) struct FleetWatchers {
    pipes: Vec<RunningCommand>,
    lines: Receiver<(Instant, String)>,
    writer: KvPipeClient,
    /// When each write was sent.
    sent: Vec<Instant>,
    /// The number of writes that each host has reported.
    received: BTreeMap<usize, usize>,
}

impl FleetWatchers {
    pub(super) fn start(fleet: &Fleet, hosts: impl IntoIterator<Item = usize>) -> Self {
        let ((output, shared), (sender, lines)) = (std::io::pipe().unwrap(), mpsc::channel());
        std::thread::spawn(move || {
            BufReader::new(output).lines().try_for_each(|line| sender.send((Instant::now(), line.unwrap())))
        });
        let mut watchers = Self {
            pipes: Vec::new(),
            lines,
            writer: fleet.host(1).recipe.pipe().unwrap(),
            sent: Vec::new(),
            received: BTreeMap::new(),
        };
        for host in hosts {
            let mut pipe = fleet.spawn(host, [&["kv", "pipe"], &[]], shared.try_clone().unwrap());
            writeln!(pipe.0.stdin.as_mut().unwrap(), "{host} WATCH lab/tick").unwrap();
            let (_, line) = watchers.lines.recv_timeout(WAIT_MAX).unwrap();
            assert!(line.starts_with(&format!("{host} OK")), "{line}");
            watchers.pipes.push(pipe);
            watchers.received.insert(host, 0);
        }
        watchers
    }

    /// Writes the next number.
    #[track_caller]
    pub(super) fn write(&mut self) {
        self.sent.push(Instant::now());
        let answer = self.writer.request(&format!("PUT lab/tick {}", self.sent.len()));
        assert_matches!(answer, KvPipeAnswer::Ok(_));
    }

    /// Waits until each host has reported each write once and in order. Returns the longest delay since the last call.
    #[track_caller]
    pub(super) fn longest_delay(&mut self) -> Duration {
        let mut longest = Duration::ZERO;
        for _ in 0..self.received.values().map(|count| self.sent.len() - count).sum() {
            let (time, line) = self
                .lines
                .recv_timeout(WAIT_MAX)
                .unwrap_or_else(|_| panic!("of {} writes: {:?}", self.sent.len(), self.received));
            let (host, event) = line.split_once(' ').unwrap();
            let count = self.received.get_mut(&host.parse().unwrap()).unwrap();
            longest = longest.max(time - self.sent[*count]);
            *count += 1;
            assert_eq!(event, format!("EV lab/tick {count}"), "p{host}");
        }
        longest
    }
}
