//! A mesh of three beside an etcd of three: puts, watches, idle cost, memory, and the loss of the leader.

use std::thread::sleep;
use std::time::{Duration, Instant};

use crate::cluster::{
    BenchCluster, MEMBERS, StoreConnection, beside_etcd, start_clusters, start_clusters_with_etcd_api,
};
use crate::etcd::has_etcd_api;
use crate::figure::{Figure, FigureTarget, FigureUnit};
use crate::process::memory_mib;
use crate::put_floor::PutFloor;
use crate::tools::{BenchRun, in_turn, median, medians, millis_since, wait_until};
use crate::writers::{CLIENTS, Writers, value};

/// The requests that one cluster gets before it is the next one's turn.
const REQUESTS_IN_TURN: usize = 50;
/// The election timeouts are random, so two times to take over may differ by this many milliseconds.
const FAILOVER_RESOLUTION: f64 = 150.0;

/// The time without writes after which a mesh counts as quiet.
fn quiet_seconds(bench: &BenchRun) -> u64 {
    bench.size_for(60, 1)
}

/// The medians of one part of the results of each cluster.
fn medians_of<const N: usize>(results: &[Vec<[f64; N]>], part: usize) -> Vec<f64> {
    results.iter().map(|rounds| median(&rounds.iter().map(|round| round[part]).collect::<Vec<_>>())).collect()
}

/// The same gRPC client for both.
pub(crate) fn etcd_api(bench: &BenchRun) -> Vec<Figure> {
    if !has_etcd_api(bench) {
        return Vec::new();
    }
    let clusters = start_clusters_with_etcd_api(bench);
    let [rate, cpu] = put_rates(bench, &clusters);
    [
        single_requests(bench, &clusters, FigureTarget::RatioAtMost(1.0)),
        vec![rate.target(FigureTarget::RatioAtLeast(2.0)), cpu],
    ]
    .concat()
}

pub(crate) fn one_client(bench: &BenchRun) -> Vec<Figure> {
    single_requests(bench, &start_clusters(bench), FigureTarget::RatioAtMost(0.6))
}

fn single_requests(bench: &BenchRun, clusters: &[BenchCluster<'_>], target: FigureTarget) -> Vec<Figure> {
    let (mut figures, mut floor, mut floor_times) = (Vec::new(), PutFloor::start(&bench.new_directory()), Vec::new());
    for (member, place) in ["the leader", "a follower"].into_iter().enumerate() {
        let mut clients: Vec<_> = clusters.iter().map(|cluster| SingleClient::connect(cluster, member)).collect();
        let results = in_turn(bench.size_for(21, 3), clusters.len(), |at| {
            if (member, at) == (0, 0) {
                floor_times.push(median(&[(); REQUESTS_IN_TURN].map(|()| floor.put())));
            }
            [SingleClient::put, SingleClient::put_until_event, SingleClient::get]
                .map(|request| median(&[(); REQUESTS_IN_TURN].map(|()| request(&mut clients[at]))))
        });
        if member == 0 {
            let ours = &medians_of(&results, 0)[..bench.binaries.len()];
            let figure = Figure::new("put at the leader, beside its floor", FigureUnit::Millis, ours);
            figures.push(figure.beside("three threads, UDP and `fdatasync`", median(&floor_times)));
        }
        let figure = |what, part| beside_etcd(bench, what, FigureUnit::Millis, &medians_of(&results, part));
        figures.extend([
            figure(format!("put at {place}"), 0).target(target),
            figure(format!("put at {place}, until a watch on another member has it"), 1).target(target),
            figure(format!("linearizable get at {place}"), 2),
        ]);
    }
    clusters.iter().for_each(BenchCluster::assert_same_leader);
    figures
}

/// A client that times one request at a time, and a watch on a follower.
struct SingleClient {
    connection: Box<dyn StoreConnection>,
    watcher: Box<dyn StoreConnection>,
    puts: usize,
}

impl SingleClient {
    fn connect(cluster: &BenchCluster<'_>, member: usize) -> Self {
        let mut watcher = cluster.connect(2);
        // The read brings the member up to date, so that the watch reports no earlier put.
        cluster.connect(member).put("watched", "first");
        assert_eq!(watcher.get("watched"), "first");
        watcher.watch("watched");
        Self { connection: cluster.connect(member), watcher, puts: 0 }
    }

    fn put(&mut self) -> f64 {
        self.puts += 1;
        let (key, value, began) = (format!("plain/{}", self.puts), value(self.puts), Instant::now());
        self.connection.put(&key, &value);
        millis_since(began)
    }

    fn put_until_event(&mut self) -> f64 {
        self.puts += 1;
        let (value, began) = (value(self.puts), Instant::now());
        self.connection.send_put("watched", &value);
        let event = self.watcher.next_event();
        let time = millis_since(began);
        self.connection.finish_put();
        assert_eq!(event, value);
        time
    }

    fn get(&mut self) -> f64 {
        let began = Instant::now();
        let found = self.connection.get("watched");
        let time = millis_since(began);
        assert_eq!(found, value(self.puts));
        time
    }
}

pub(crate) fn many_clients(bench: &BenchRun) -> Vec<Figure> {
    let [rate, cpu] = put_rates(bench, &start_clusters(bench));
    vec![rate.target(FigureTarget::RatioAtLeast(3.0)), cpu.target(FigureTarget::RatioAtMost(0.5))]
}

fn put_rates(bench: &BenchRun, clusters: &[BenchCluster<'_>]) -> [Figure; 2] {
    let period = Duration::from_millis(bench.size_for(2_000, 300));
    let results = in_turn(bench.size_for(5, 1), clusters.len(), |at| {
        let (mut writers, mut reader) = (Writers::connect(&clusters[at], CLIENTS), clusters[at].connect(1));
        let (before, began) = (clusters[at].counters(), Instant::now());
        let written = writers.write_until(began + period);
        let (seconds, work) = (began.elapsed().as_secs_f64(), clusters[at].counters().since(&before));
        written.iter().for_each(|(key, puts)| assert_eq!(reader.get(key), value(*puts)));
        let puts = written.iter().map(|(_, puts)| puts).sum::<usize>() as f64;
        [puts / seconds, work.cpu_millis / puts]
    });
    let cpu = format!("CPU of the three servers for a put, {CLIENTS} clients");
    [
        beside_etcd(bench, format!("puts, {CLIENTS} clients"), FigureUnit::PerSecond, &medians_of(&results, 0)),
        beside_etcd(bench, cpu, FigureUnit::Millis, &medians_of(&results, 1)),
    ]
}

fn write_to_all(clusters: &[BenchCluster<'_>]) {
    clusters.iter().for_each(|cluster| cluster.connect(0).put("key", "value"));
}

/// All clusters are idle at the same time.
pub(crate) fn idle(bench: &BenchRun) -> Vec<Figure> {
    let clusters = start_clusters(bench);
    let (rounds, period) = (bench.size_for(5, 1), Duration::from_millis(bench.size_for(2_000, 500)));
    let mut results = [(); 2].map(|()| vec![Vec::new(); clusters.len()]);
    let measure = |results: &mut [Vec<[f64; 2]>]| {
        let before: Vec<_> = clusters.iter().map(|cluster| (cluster.counters(), Instant::now())).collect();
        sleep(period);
        for ((cluster, (before, began)), results) in clusters.iter().zip(before).zip(results) {
            let (work, millis) = (cluster.counters().since(&before), millis_since(began));
            results.push([work.cpu_millis * 100.0 / millis, work.wake_ups * 1e3 / millis / MEMBERS.len() as f64]);
        }
    };
    for _ in 0..rounds {
        write_to_all(&clusters);
        sleep(period / 4);
        measure(&mut results[0]);
    }
    sleep(Duration::from_secs(quiet_seconds(bench)));
    (0..rounds).for_each(|_| measure(&mut results[1]));
    clusters.iter().for_each(BenchCluster::assert_same_leader);

    let cases = [("soon after a write".to_owned(), 1.0), (format!("after {} quiet s", quiet_seconds(bench)), 0.5)];
    let figures = cases.iter().zip(&results).flat_map(|((when, target), results)| {
        let (cpu, wake_ups) = (format!("idle CPU of all three, {when}"), format!("wake-ups a second and host, {when}"));
        [
            beside_etcd(bench, cpu, FigureUnit::PercentOfCore, &medians_of(results, 0))
                .target(FigureTarget::AtMost(*target)),
            beside_etcd(bench, wake_ups, FigureUnit::Count, &medians_of(results, 1)),
        ]
    });
    figures.collect()
}

/// Each kill has its own cluster. Those for the quiet case share their quiet time.
pub(crate) fn failover(bench: &BenchRun) -> Vec<Figure> {
    let cases = [("soon after a write".to_owned(), 0), (format!("after {} quiet s", quiet_seconds(bench)), 1)];
    let figures = cases.into_iter().map(|(when, quiet)| {
        let mut rounds: Vec<_> = (0..bench.size_for(5, 1)).map(|_| start_clusters(bench)).collect();
        let mut times = vec![Vec::new(); rounds[0].len()];
        let connect = |cluster: &mut BenchCluster<'_>| {
            cluster.wait_for_leader();
            let mut connection = cluster.connect(1);
            connection.put("key", "before");
            connection
        };
        let connections: Vec<_> = rounds.iter_mut().flatten().map(connect).collect();
        sleep(Duration::from_secs(quiet * quiet_seconds(bench)));
        let clusters = rounds.into_iter().flat_map(|round| round.into_iter().enumerate());
        for ((at, cluster), mut connection) in clusters.zip(connections) {
            if quiet == 0 {
                connection.put("key", "before");
            }
            times[at].push(time_failover(cluster, connection));
        }
        let what = format!("leader killed {when}, until the next put");
        beside_etcd(bench, what, FigureUnit::Millis, &medians(&times))
            .target(FigureTarget::AtMost(1_000.0))
            .resolution(FAILOVER_RESOLUTION)
    });
    figures.collect()
}

fn time_failover(mut cluster: BenchCluster<'_>, mut follower: Box<dyn StoreConnection>) -> f64 {
    let began = Instant::now();
    drop(cluster.members.remove(cluster.leader));
    wait_until("a put succeeds", Duration::from_millis(5), || follower.try_put("key", "after"));
    let time = millis_since(began);
    assert_eq!(follower.get("key"), "after");
    // Before the cluster, whose end would end the client.
    drop(follower);
    time
}

pub(crate) fn memory(bench: &BenchRun) -> Vec<Figure> {
    let clusters = start_clusters(bench);
    write_to_all(&clusters);
    sleep(Duration::from_millis(bench.size_for(5_000, 200)));
    let largest = |cluster: &BenchCluster<'_>| cluster.members.iter().map(memory_mib).fold(0.0, f64::max);
    let what = "memory of the largest of three idle members".to_owned();
    vec![beside_etcd(bench, what, FigureUnit::Mebibytes, &clusters.iter().map(largest).collect::<Vec<_>>())]
}
