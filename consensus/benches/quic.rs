//! Round trips between two endpoints over loopback, one at a time and 64 at a time. The baseline is bare UDP packets of
//! the same size, there and back between two threads. CPU is the total of both ends. Also how soon a
//! peer notices that another has stopped, or has started again.
//!
//! `cargo bench --bench quic [-- quick]`

#![allow(clippy::disallowed_methods, clippy::print_stdout, clippy::unwrap_used, reason = "a bench")]

use std::net::UdpSocket;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use mgmt_consensus::PeerId;
use mgmt_consensus::quic::{QuicOptions, QuicTransport};
use mgmt_consensus::transport::{InboundMessage, Lane, ReplyHandle, Transport};

#[path = "../tests/quic_support/mod.rs"]
mod quic_support;

use quic_support::{KillableMember, Mesh, ask, echo, loopback, until_reached};

const MESSAGE_BYTES: usize = 256;
const PATIENCE: Duration = Duration::from_secs(10);

/// The CPU time that this process has used.
fn cpu() -> Duration {
    let stat = std::fs::read_to_string("/proc/self/stat").unwrap();
    let fields: Vec<_> = stat.rsplit(')').next().unwrap().split_whitespace().collect();
    let ticks: u64 = fields[11].parse::<u64>().unwrap() + fields[12].parse::<u64>().unwrap();
    Duration::from_millis(ticks * 10)
}

fn say(what: &str, mut times: Vec<Duration>, wall: Duration, cpu: Duration) {
    times.sort_unstable();
    let at = |share: usize| times[(times.len() * share / 100).min(times.len() - 1)].as_secs_f64() * 1e6;
    let count = times.len() as f64;
    println!(
        "{what:<44} p50 {:>7.1} µs  p99 {:>7.1} µs  {:>9.0} /s  CPU {:>6.1} µs each",
        at(50),
        at(99),
        count / wall.as_secs_f64(),
        cpu.as_secs_f64() * 1e6 / count,
    );
}

fn floor(count: usize) {
    let (near, far) = (UdpSocket::bind(loopback()).unwrap(), UdpSocket::bind(loopback()).unwrap());
    near.connect(far.local_addr().unwrap()).unwrap();
    far.connect(near.local_addr().unwrap()).unwrap();
    let echo = std::thread::spawn(move || {
        let mut packet = [0; MESSAGE_BYTES];
        for _ in 0..count {
            let bytes = far.recv(&mut packet).unwrap();
            far.send(&packet[..bytes]).unwrap();
        }
    });
    let (began, spent, mut packet) = (Instant::now(), cpu(), [0; MESSAGE_BYTES]);
    let times = (0..count).map(|_| {
        let began = Instant::now();
        near.send(&[7; MESSAGE_BYTES]).unwrap();
        near.recv(&mut packet).unwrap();
        began.elapsed()
    });
    let times = times.collect();
    echo.join().unwrap();
    say("UDP alone, one at a time", times, began.elapsed(), cpu() - spent);
}

async fn callers(from: &QuicTransport, to: &QuicTransport, callers: usize, count: usize, what: &str) {
    let message = Bytes::from(vec![7; MESSAGE_BYTES]);
    let (began, spent) = (Instant::now(), cpu());
    let tasks = (0..callers).map(|_| {
        let (from, to, message) = (from.clone(), to.local_peer(), message.clone());
        tokio::spawn(async move {
            let mut times = Vec::with_capacity(count / callers);
            for _ in 0..count / callers {
                let began = Instant::now();
                from.call(to, Lane::Client, message.clone(), PATIENCE).await.unwrap();
                times.push(began.elapsed());
            }
            times
        })
    });
    let mut times = Vec::new();
    for task in tasks.collect::<Vec<_>>() {
        times.extend(task.await.unwrap());
    }
    say(what, times, began.elapsed(), cpu() - spent);
}

async fn large(from: &QuicTransport, to: &QuicTransport, count: usize) {
    let message = Bytes::from(vec![7; 1 << 20]);
    let (began, spent) = (Instant::now(), cpu());
    for _ in 0..count {
        from.call(to.local_peer(), Lane::Append, message.clone(), PATIENCE).await.unwrap();
    }
    let (wall, spent) = (began.elapsed(), cpu() - spent);
    let rate = count as f64 / wall.as_secs_f64();
    println!(
        "{:<44} {rate:>7.0} MiB/s  CPU {:.2} ms each",
        "1 MiB with an empty answer, one at a time",
        spent.as_secs_f64() * 1e3 / count as f64
    );
}

/// How long calls to a peer fail or wait after it was killed and started again, and after it has closed.
fn interruptions(runtime: &tokio::runtime::Runtime) {
    let report = |what: &str, began: Instant| println!("{what:<44} {:>7.1} ms", began.elapsed().as_secs_f64() * 1e3);
    let mesh = Mesh::new();
    let peer = PeerId(2);
    let options = |listen| QuicOptions { reset_secret: Some([9; 32]), ..QuicOptions::lan(listen) };
    let (_endpoint, here) = runtime.block_on(async { mesh.join_with(PeerId(1), QuicOptions::lan(loopback())) });
    runtime.block_on(async { echo(&here) });
    let first = KillableMember::new(&mesh, peer, options(loopback()));
    runtime.block_on(until_reached(&here, peer));
    let address = first.address;
    first.kill();

    let second = KillableMember::new(&mesh, peer, options(address));
    let began = Instant::now();
    runtime.block_on(until_reached(&here, peer));
    report("reached after a restart at the same address", began);
    second.kill();

    let third = KillableMember::new(&mesh, peer, options(loopback()));
    let began = Instant::now();
    third.runtime.block_on(until_reached(&third.quic, PeerId(1)));
    runtime.block_on(until_reached(&here, peer));
    report("reached after a restart at another address", began);

    runtime.block_on(async {
        let (endpoint, there) = mesh.join(3);
        let closing = async {
            let _unanswered = there.accept().await;
            let began = Instant::now();
            tokio::spawn(async move { endpoint.close().await });
            began
        };
        let (result, began) = tokio::join!(ask(&here, PeerId(3)), closing);
        result.unwrap_err();
        report("a call fails after its peer has closed", began);
    });
}

fn main() {
    let quick = std::env::args().any(|argument| argument == "quick");
    let count = if quick { 5_000 } else { 50_000 };
    println!("{MESSAGE_BYTES} bytes there and back, both ends in this process");
    floor(count);
    let runtime = || tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap();
    // Each endpoint has its own runtime, as in the program.
    let (here, there) = (runtime(), runtime());
    let mesh = Arc::new(Mesh::new());
    let (_near, from) = here.block_on(async { mesh.join(1) });
    let (_far, to) = there.block_on(async { mesh.join(2) });
    let end = to.clone();
    there.spawn(async move {
        while let Some(InboundMessage { message, reply, .. }) = end.accept().await {
            reply.send(if message.len() > MESSAGE_BYTES { Bytes::new() } else { message });
        }
    });
    here.block_on(async {
        callers(&from, &to, 1, count / 10, "warming up").await;
        callers(&from, &to, 1, count, "QUIC, one at a time").await;
        callers(&from, &to, 64, count * 4, "QUIC, 64 at a time").await;
        callers(&from, &to, 256, count * 4, "QUIC, 256 at a time").await;
        large(&from, &to, if quick { 100 } else { 1000 }).await;
    });
    floor(count);
    interruptions(&here);
    from.close();
    to.close();
}
