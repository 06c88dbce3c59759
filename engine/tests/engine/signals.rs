//! How raised signals reach their receivers.

use std::sync::{Arc, Mutex};

use mgmt_engine::resource::{Signal, SignalReceiver, VertexTicket};

#[derive(Default)]
struct Receiver {
    /// The number of tickets in each call.
    calls: Mutex<Vec<usize>>,
    relayed: Option<Vec<Signal>>,
}

impl SignalReceiver for Receiver {
    fn raised(&self, tickets: &[VertexTicket]) {
        self.calls.lock().expect("no call panics").push(tickets.len());
    }

    fn ticked(&self, _: VertexTicket) {}

    fn relay(&self) -> Option<Vec<Signal>> {
        self.relayed.clone()
    }
}

#[test]
fn relayed_signals_arrive_in_one_call_with_the_others() {
    let signal = |receiver: &Arc<Receiver>, number| Signal::without_vertex(Arc::<Receiver>::clone(receiver), number);
    let (engine, other) = (Arc::default(), Arc::default());
    let relay =
        Arc::new(Receiver { relayed: Some(vec![signal(&engine, 1), signal(&engine, 2)]), ..Receiver::default() });
    Signal::raise_all(&[signal(&relay, 0), signal(&engine, 0), signal(&other, 0)]);
    assert_eq!([engine, other, relay].map(|it| it.calls.lock().unwrap().clone()), [vec![3], vec![1], vec![]]);
}
