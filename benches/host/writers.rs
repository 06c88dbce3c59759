//! Many clients that write at once. Each has its own connection and key, and waits for each answer.

use std::thread::scope;
use std::time::Instant;

use mgmt_etcd::messages::PutResponse;
use mgmt_testkit::grpc::GrpcClient;

use crate::cluster::{BenchCluster, StoreConnection};
use crate::etcd::{PUT, put_request};

pub(crate) const CLIENTS: usize = 64;

/// A value of 100 bytes.
pub(crate) fn value(number: usize) -> String {
    format!("{number:0100}")
}

pub(crate) enum Writers {
    /// Each has a thread.
    Pipes(Vec<Box<dyn StoreConnection>>),
    /// They share the thread of the first, because they share the cores with the servers.
    Grpc(GrpcClient, Vec<GrpcClient>),
}

fn key(client: usize) -> String {
    format!("client/{client}")
}

impl Writers {
    /// Spreads the clients over the members.
    pub(crate) fn connect(cluster: &BenchCluster<'_>, count: usize) -> Self {
        let mut writers = match cluster.grpc_addresses() {
            [] => Self::Pipes((0..count).map(|client| cluster.connect(client)).collect()),
            addresses => Self::over_grpc(addresses, count),
        };
        writers.write_until(Instant::now());
        writers
    }

    pub(crate) fn over_grpc(addresses: &[String], count: usize) -> Self {
        let first = GrpcClient::connect(&addresses[0]).expect("the member listens");
        let connect = |address: &String| first.connect_another(address).expect("the member listens");
        let clients = addresses.iter().cycle().take(count).map(connect).collect();
        Self::Grpc(first, clients)
    }

    /// Returns each key with the number of its puts, which is at least 1 and is its last [`value`].
    pub(crate) fn write_until(&mut self, end: Instant) -> Vec<(String, usize)> {
        let numbers = move || (1..).take_while(move |number| *number == 1 || Instant::now() < end);
        match self {
            Self::Pipes(clients) => scope(|scope| {
                let threads = clients.iter_mut().zip((0..).map(key)).map(|(client, key)| {
                    scope.spawn(move || {
                        let puts = numbers().inspect(|number| client.put(&key, &value(*number))).count();
                        (key, puts)
                    })
                });
                threads.collect::<Vec<_>>().into_iter().map(|thread| thread.join().expect("it has written")).collect()
            }),
            Self::Grpc(first, clients) => {
                first.run_all(clients.iter().cloned().zip((0..).map(key)).map(|(mut client, key)| async move {
                    let mut puts = 0;
                    for number in numbers() {
                        let mut call = client.open(PUT).expect("the connection is open");
                        call.send_last(&put_request(&key, &value(number))).expect("the call is open");
                        call.last::<PutResponse>().await.expect("the put is accepted");
                        puts = number;
                    }
                    (key, puts)
                }))
            }
        }
    }
}
