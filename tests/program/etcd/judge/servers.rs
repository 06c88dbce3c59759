//! Starts both servers, and calls them in either encoding. Requests and answers are JSON values in both.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};

use bytes::{Buf, BufMut};
use mgmt_etcd::codec::{Codec, Message};
use mgmt_etcd::messages as api;
use mgmt_testkit::grpc::{GrpcCall, GrpcClient, GrpcError};
use mgmt_testkit::process::{MGMT, TestProcess, clean_command};
use mgmt_testkit::wait::WAIT_MAX;
use prost::DecodeError;
use prost::encoding::{DecodeContext, WireType};
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::etcd::api_address;

pub(super) struct Server {
    address: String,
    grpc: GrpcClient,
    http: HttpConnection,
    process: TestProcess,
    _data: TempDir,
}

/// In memory if possible, because each write waits for the disk.
fn data_directory() -> TempDir {
    tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir()).unwrap()
}

impl Server {
    /// etcd serves no JSON on port 0. Each test has its own loopback address, where no other takes the free ports.
    pub(super) fn etcd(own_ip: &str) -> Self {
        let listeners = [(); 2].map(|()| TcpListener::bind((own_ip, 0)).unwrap());
        let [address, peer] = listeners.map(|listener| listener.local_addr().unwrap().to_string());
        let (data, client, peer) = (data_directory(), format!("http://{address}"), format!("http://{peer}"));
        let mut command = clean_command(["etcd", "--initial-cluster", &format!("default={peer}")]);
        command.args(["--listen-client-urls", &client, "--advertise-client-urls", &client]);
        command.args(["--listen-peer-urls", &peer, "--initial-advertise-peer-urls", &peer]);
        let process = TestProcess::spawn_logged(command.arg("--data-dir").arg(data.path().join("etcd")));
        process.wait_for_log("ready to serve client requests", 1);
        Self::connect(address, process, data)
    }

    pub(super) fn mgmt() -> Self {
        let data = data_directory();
        let mut command = clean_command([MGMT.as_str(), "run", "empty", "--etcd-listen", "0", "--etcd-single-host"]);
        let process = TestProcess::spawn_logged(command.args(["--hostname", "a", "--prefix"]).arg(data.path()));
        Self::connect(api_address(&process), process, data)
    }

    fn connect(address: String, process: TestProcess, data: TempDir) -> Self {
        let mut http = HttpConnection::open(&address);
        process.wait_until("it answers", || http.call("kv/range", r#"{"key": "YQ=="}"#)["http"] == 200);
        Self { grpc: GrpcClient::connect(&address).unwrap(), address, http, process, _data: data }
    }

    /// `path` is the one of JSON, after `/v3/`. The HTTP status is added to the answer as `http`.
    pub(super) fn call(&mut self, codec: Codec, path: &str, request: &Value) -> Value {
        if codec == Codec::Json {
            return self.post(path, &request.to_string());
        }
        match path {
            "kv/range" => self.unary::<api::RangeRequest, api::RangeResponse>("KV/Range", request),
            "kv/put" => self.unary::<api::PutRequest, api::PutResponse>("KV/Put", request),
            "kv/deleterange" => {
                self.unary::<api::DeleteRangeRequest, api::DeleteRangeResponse>("KV/DeleteRange", request)
            }
            "kv/txn" => self.unary::<api::TxnRequest, api::TxnResponse>("KV/Txn", request),
            "kv/compaction" => self.unary::<api::CompactionRequest, api::HeaderOnly>("KV/Compact", request),
            "lease/grant" => self.unary::<api::LeaseGrantRequest, api::LeaseResponse>("Lease/LeaseGrant", request),
            "lease/revoke" => self.unary::<api::Lease, api::HeaderOnly>("Lease/LeaseRevoke", request),
            "lease/keepalive" => {
                json!({"result": self.unary::<api::Lease, api::LeaseResponse>("Lease/LeaseKeepAlive", request)})
            }
            "lease/timetolive" => self
                .unary::<api::LeaseTimeToLiveRequest, api::LeaseTimeToLiveResponse>("Lease/LeaseTimeToLive", request),
            "lease/leases" => self.unary::<api::Empty, api::LeaseLeasesResponse>("Lease/LeaseLeases", request),
            _ => panic!("{path} is unknown"),
        }
    }

    pub(super) fn post(&mut self, path: &str, body: &str) -> Value {
        self.http.call(path, body)
    }

    fn unary<Q: Message, A: Message>(&mut self, method: &str, request: &Value) -> Value {
        shown::<A>(self.grpc.call(&format!("/etcdserverpb.{method}"), &Q::read(request, &[]).unwrap()))
    }

    /// Opens a stream of watches with its first request.
    pub(super) fn watch(&mut self, codec: Codec, request: &Value) -> WatchCall {
        if codec == Codec::Json {
            let mut connection = HttpConnection::open(&self.address);
            assert_eq!(connection.send("watch", &request.to_string()), (200, None));
            return WatchCall::Json(connection);
        }
        let mut call = WatchCall::Grpc(self.grpc.open("/etcdserverpb.Watch/Watch").unwrap());
        call.send(request);
        call
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("== the log of {}\n{}", self.address, self.process.log_tail());
        }
    }
}

pub(super) enum WatchCall {
    Grpc(GrpcCall),
    Json(HttpConnection),
}

impl WatchCall {
    pub(super) fn send(&mut self, request: &Value) {
        let Self::Grpc(call) = self else { panic!("HTTP/1 has no request after an answer") };
        call.send(&<api::WatchRequest as mgmt_etcd::json::Json>::read(request, &[]).unwrap()).unwrap();
    }

    pub(super) fn receive(&mut self) -> Value {
        match self {
            Self::Grpc(call) => shown::<api::WatchResponse>(call.receive()),
            Self::Json(connection) => {
                let mut line = Vec::new();
                while !line.ends_with(b"\n") {
                    line.extend(connection.chunk().expect("the stream continues"));
                }
                serde_json::from_slice::<Value>(&line).unwrap().get_mut("result").expect("a result").take()
            }
        }
    }
}

/// An answer of gRPC. It must encode to the same bytes again, so mgmt's types cannot hide a field of etcd.
fn shown<A: Message>(answer: Result<Undecoded, GrpcError>) -> Value {
    match answer {
        Ok(Undecoded(bytes)) => {
            let message = A::decode(&bytes[..]).unwrap();
            assert_eq!(message.encode_to_vec(), bytes);
            serde_json::from_slice(&Codec::Json.encode(&message)).unwrap()
        }
        Err(GrpcError::Status(code, message)) => json!({"code": code, "message": message}),
        Err(error) => panic!("{error:?}"),
    }
}

#[derive(Debug, Default)]
struct Undecoded(Vec<u8>);

impl prost::Message for Undecoded {
    fn merge(&mut self, bytes: impl Buf) -> Result<(), DecodeError> {
        self.0.put(bytes);
        Ok(())
    }

    fn merge_field(&mut self, _: u32, _: WireType, _: &mut impl Buf, _: DecodeContext) -> Result<(), DecodeError> {
        unreachable!("merge takes all bytes")
    }

    fn encode_raw(&self, out: &mut impl BufMut) {
        out.put_slice(&self.0);
    }

    fn encoded_len(&self) -> usize {
        self.0.len()
    }

    fn clear(&mut self) {
        self.0.clear();
    }
}

/// A connection of HTTP/1.1 that stays open.
pub(super) struct HttpConnection(BufReader<TcpStream>);

impl HttpConnection {
    fn open(address: &str) -> Self {
        let socket = TcpStream::connect(address).unwrap();
        socket.set_read_timeout(Some(WAIT_MAX)).unwrap();
        Self(BufReader::new(socket))
    }

    fn call(&mut self, path: &str, body: &str) -> Value {
        let (status, length) = self.send(path, body);
        let body = match length {
            Some(length) => self.bytes(length),
            None => std::iter::from_fn(|| self.chunk()).collect::<Vec<_>>().concat(),
        };
        let mut answer =
            serde_json::from_slice(&body).unwrap_or_else(|_| json!({"text": String::from_utf8_lossy(&body)}));
        answer["http"] = status.into();
        answer
    }

    /// Returns the status, and the length of an answer that has no chunks.
    fn send(&mut self, path: &str, body: &str) -> (u16, Option<usize>) {
        let request =
            format!("POST /v3/{path} HTTP/1.1\r\nHost: localhost\r\nContent-Length: {}\r\n\r\n{body}", body.len());
        self.0.get_mut().write_all(request.as_bytes()).unwrap();
        let head: Vec<_> = std::iter::from_fn(|| self.line()).collect();
        let length = head.iter().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
        (head[0].split(' ').nth(1).unwrap().parse().unwrap(), length)
    }

    fn chunk(&mut self) -> Option<Vec<u8>> {
        let length = usize::from_str_radix(&self.line().unwrap(), 16).unwrap();
        let bytes = self.bytes(length);
        // Trailers follow the last one.
        while self.line().is_some() {}
        (length > 0).then_some(bytes)
    }

    fn bytes(&mut self, length: usize) -> Vec<u8> {
        let mut bytes = vec![0; length];
        self.0.read_exact(&mut bytes).unwrap();
        bytes
    }

    /// In lower case. `None` for an empty one.
    fn line(&mut self) -> Option<String> {
        let mut line = String::new();
        assert_ne!(self.0.read_line(&mut line).unwrap(), 0, "the server has closed the connection");
        Some(line.trim_end().to_ascii_lowercase()).filter(|line| !line.is_empty())
    }
}
