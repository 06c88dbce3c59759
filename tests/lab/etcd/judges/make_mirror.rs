//! `etcdctl make-mirror` copies as much as the store takes from an etcd into the mesh, and out into another etcd.

use std::collections::BTreeMap;
use std::net::TcpStream;
use std::time::Instant;

use bytes::Bytes;
use mgmt_etcd::messages::{
    DeleteRangeRequest, DeleteRangeResponse, PutRequest, PutResponse, RangeRequest, RangeResponse,
};
use mgmt_testkit::grpc::{GrpcClient, GrpcError};
use mgmt_testkit::process::TestProcess;
use mgmt_testkit::random::{Random, first_seed};
use mgmt_testkit::wait::{wait_until, wait_until_within};

use super::{Cluster, ETCDCTL_NEEDS, next_host, print_version};
use crate::etcd::endpoint::ADDRESS;
use crate::tools::network::NETWORK_NEEDS;
use crate::tools::requirements::{Requirement, print_result};
use crate::tools::slots::ALONE;
use crate::tools::watchdog::test_time_max;

const ETCD_NEEDS: &[Requirement] = &[Requirement::Program("etcd", "etcd-server")];
/// The address of the etcd beside an agent.
const ETCD_ADDRESS: &str = "127.0.0.1:12379";
/// The store takes 248 MiB from clients of the API, and reports that it is full from 246 MiB on.
const TOTAL_BYTES: usize = 247 << 20;
/// What the store counts for an entry besides its key and value.
const ENTRY_BYTES: usize = 130;
/// The size of a key with its value that etcd accepts: 1.5 MiB, less the envelope of the request.
const PAIR_BYTES_MAX: usize = (3 << 19) - 32;
const KEY_BYTES_MAX: usize = 4_094;
/// These are neighbours, so one of the mirror's pages of 1,000 keys has 150 MiB.
const LARGEST_VALUES: usize = 100;
const SMALL_VALUE_BYTES_MAX: usize = 64 << 10;
/// Keys in a page of the comparison.
const PAGE_KEYS: i64 = 200;

type Entries = BTreeMap<Bytes, Bytes>;

/// Draws bytes as parts of one random block, which costs neither time nor memory.
struct Noise {
    random: Random,
    block: Bytes,
}

impl Noise {
    fn new() -> Self {
        let (mut random, mut block) = (Random::new(first_seed()), vec![0; 4 * PAIR_BYTES_MAX]);
        random.fill(&mut block);
        Self { random, block: block.into() }
    }

    fn exactly(&mut self, bytes: usize) -> Bytes {
        let start = self.random.below(self.block.len() - bytes);
        self.block.slice(start..start + bytes)
    }

    fn up_to(&mut self, most: usize) -> Bytes {
        let bytes = 1 + self.random.below(most);
        self.exactly(bytes)
    }
}

fn large_key(number: usize) -> Bytes {
    format!("/large/{number:03}").into()
}

fn full_store(noise: &mut Noise) -> Entries {
    let mut entries = Entries::new();
    for key in (0..LARGEST_VALUES).map(large_key) {
        let value = noise.exactly(PAIR_BYTES_MAX - key.len());
        entries.insert(key, value);
    }
    entries.extend((0..=u8::MAX).map(|byte| (vec![byte].into(), noise.up_to(100))));
    // Neighbours in the order of keys, line ends, and UTF-8 that is cut, too long, or half of a pair.
    let odd: [&[u8]; 8] =
        [b"\0\0", b"a\0", b"a\0\0", b"a\r\nb", b"\xff\xff", b"\xc3\x28", b"\xc0\x80", b"\xed\xa0\x80"];
    entries.extend(odd.map(|key| (Bytes::from_static(key), Bytes::new())));
    entries.insert(noise.exactly(KEY_BYTES_MAX), noise.up_to(100));
    entries.insert(vec![0xff; KEY_BYTES_MAX].into(), noise.up_to(100));
    let size = |key: &Bytes, value: &Bytes| key.len() + value.len() + ENTRY_BYTES;
    let mut total: usize = entries.iter().map(|(key, value)| size(key, value)).sum();
    while total < TOTAL_BYTES {
        let (key, value) = (noise.up_to(200), noise.up_to(SMALL_VALUE_BYTES_MAX));
        entries.entry(key).or_insert_with_key(|key| {
            total += size(key, &value);
            value
        });
    }
    entries
}

/// A connection to one of the three stores.
struct Store {
    name: &'static str,
    client: GrpcClient,
}

impl Store {
    fn connect(name: &'static str, cluster: &Cluster, host: usize, address: &str) -> Self {
        let mut found = None;
        wait_until(&format!("{name} answers"), || {
            let socket = cluster.network().run_on(host, || TcpStream::connect(address));
            found = socket.ok().and_then(|socket| GrpcClient::over(socket).ok()).map(|client| Self { name, client });
            found.as_mut().is_some_and(|store| store.count().is_ok())
        });
        found.expect("the wait has ended")
    }

    fn put(&mut self, key: Bytes, value: Bytes) {
        let request = PutRequest { key, value, ..Default::default() };
        self.client.call::<PutResponse>("/etcdserverpb.KV/Put", &request).unwrap();
    }

    fn delete(&mut self, key: Bytes) {
        let request = DeleteRangeRequest { key, ..Default::default() };
        self.client.call::<DeleteRangeResponse>("/etcdserverpb.KV/DeleteRange", &request).unwrap();
    }

    /// Reads from the key of the request to the end of the store.
    fn read_from(&mut self, request: RangeRequest) -> Result<RangeResponse, GrpcError> {
        self.client.call("/etcdserverpb.KV/Range", &RangeRequest { range_end: "\0".into(), ..request })
    }

    fn count(&mut self) -> Result<usize, GrpcError> {
        let request = RangeRequest { key: "\0".into(), count_only: true, serializable: true, ..Default::default() };
        Ok(usize::try_from(self.read_from(request)?.count).unwrap())
    }

    /// Waits until the mirrors have brought it to this number of keys. They end only if they fail.
    #[track_caller]
    fn wait_for_keys(&mut self, count: usize, mirrors: &mut [TestProcess]) {
        wait_until_within(test_time_max(), &format!("{} has all keys", self.name), || {
            let found = self.count();
            for mirror in &mut *mirrors {
                let name = self.name;
                assert!(mirror.is_running(), "{name} has {found:?} of {count} keys:\n{}", mirror.log_tail());
            }
            found == Ok(count)
        });
    }

    #[track_caller]
    fn expect_entries(&mut self, entries: &Entries) {
        let (name, mut wanted) = (self.name, entries.iter());
        let mut request = RangeRequest { key: "\0".into(), limit: PAGE_KEYS, ..Default::default() };
        loop {
            let page = self.read_from(request.clone()).unwrap_or_else(|error| panic!("{name}: {error:?}"));
            for entry in &page.kvs {
                let (key, value) = wanted.next().unwrap_or_else(|| panic!("{name} also has {:?}", entry.key));
                assert_eq!(&entry.key, key, "{name}");
                assert!(entry.value == value, "{name} has another value for {key:?}");
            }
            if !page.more {
                break;
            }
            request.key = [&page.kvs.last().expect("a page has a key").key[..], b"\0"].concat().into();
        }
        assert_eq!(wanted.next().map(|(key, _)| key), None, "{name} lacks a key");
    }
}

fn start_mirror(cluster: &Cluster, host: usize, from: &str, to: &str) -> TestProcess {
    let mut mirror = cluster.command(host, "etcdctl");
    cluster.spawn(&format!("mirror-{host}"), mirror.args(["--endpoints", from, "make-mirror", to]))
}

#[test]
#[ignore = "long: .ci/release etcd"]
fn make_mirror_copies_a_full_store_in_and_out() {
    needs!(ALONE, NETWORK_NEEDS, ETCD_NEEDS, ETCDCTL_NEEDS);
    print_version("etcdctl", "version");
    let cluster = Cluster::start();
    // Both are followers, so the data passes between all hosts.
    let way_in = next_host(cluster.leader());
    let way_out = next_host(way_in);
    let _etcds = [way_in, way_out].map(|host| cluster.spawn_etcd(host, ETCD_ADDRESS, &[host]));
    let mut source = Store::connect("the first etcd", &cluster, way_in, ETCD_ADDRESS);
    let mut mesh = Store::connect("the mesh", &cluster, way_out, ADDRESS);
    let mut copy = Store::connect("the second etcd", &cluster, way_out, ETCD_ADDRESS);
    let mut noise = Noise::new();
    let mut entries = full_store(&mut noise);
    entries.iter().for_each(|(key, value)| source.put(key.clone(), value.clone()));

    let start = Instant::now();
    let mut mirrors = vec![start_mirror(&cluster, way_in, ETCD_ADDRESS, ADDRESS)];
    mesh.wait_for_keys(entries.len(), &mut mirrors);
    let time_in = start.elapsed();
    mirrors.push(start_mirror(&cluster, way_out, ADDRESS, ETCD_ADDRESS));
    copy.wait_for_keys(entries.len(), &mut mirrors);
    let (keys, time_out) = (entries.len(), start.elapsed() - time_in);
    print_result(&format!("{keys} keys, {} MiB: in after {time_in:.0?}, out after {time_out:.0?}", TOTAL_BYTES >> 20));

    // Later changes pass through the watches of both mirrors, in their order. So the deletions arrive last.
    // A mirror sends each change in a transaction, whose envelope is larger than that of a put.
    for (key, bytes) in [(large_key(0), PAIR_BYTES_MAX - 32), (Bytes::from_static(b"\xff\xff"), 100)] {
        let value = noise.exactly(bytes - key.len());
        source.put(key.clone(), value.clone());
        entries.insert(key, value);
    }
    for key in [large_key(1), Bytes::from_static(b"a\0")] {
        entries.remove(&key);
        source.delete(key);
    }
    copy.wait_for_keys(entries.len(), &mut mirrors);
    mesh.expect_entries(&entries);
    copy.expect_entries(&entries);
}
