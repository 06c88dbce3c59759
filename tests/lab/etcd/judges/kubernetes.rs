//! Two kube-apiservers keep ConfigMaps of 1 MiB in the mesh, each through the agent of its host.
//!
//! While one agent is down, the other apiserver changes objects. A single request watches each apiserver throughout.
//! It would end if the apiserver lost its place in the store and had to list again. No kubelet or controller runs.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{BufRead as _, BufReader};
use std::process::{Command, Stdio};

use mgmt_testkit::process::{ProgramOutput, TestProcess, clean_command};
use mgmt_testkit::wait::{WAIT_MAX, wait_within};
use rustix::process::Signal;
use serde_json::{Value, json};

use super::{Cluster, MASTERS, next_host, print_version};
use crate::etcd::endpoint::ADDRESS;
use crate::tools::network::NETWORK_NEEDS;
use crate::tools::requirements::{Requirement, print_result};
use crate::tools::slots::ALONE;

const KUBERNETES_NEEDS: &[Requirement] = &[
    Requirement::Program("kube-apiserver", "nothing: take kubernetes-server from conda-forge, as .ci/release does"),
    Requirement::Program("openssl", "openssl"),
    Requirement::Program("curl", "curl"),
];
const TOKEN: &str = "lab-only";
const CONFIG_MAPS: &str = "/api/v1/namespaces/default/configmaps";
/// The most that Kubernetes accepts in a ConfigMap.
const OBJECT_BYTES: usize = 1 << 20;
/// A list of them has more than 32 MiB.
const OBJECTS: usize = 36;
const STREAMED_LIST: &str =
    "watch=true&sendInitialEvents=true&resourceVersionMatch=NotOlderThan&allowWatchBookmarks=true";

/// A ConfigMap in short. Its content follows from the mark.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Object {
    name: String,
    mark: usize,
}

impl Object {
    fn content(&self) -> String {
        format!("{:07}-", self.mark).repeat(OBJECT_BYTES / 8)
    }

    /// Also checks the whole content.
    fn from_json(value: &Value) -> Self {
        let name = value["metadata"]["name"].as_str().unwrap_or_else(|| panic!("no object: {value}")).to_owned();
        let content = value["data"]["content"].as_str().unwrap();
        let object = Self { name, mark: content[..7].parse().unwrap() };
        assert!(content == object.content(), "{object:?} is damaged");
        object
    }

    /// Written by hand, because an unoptimized encoder is slow, and nothing needs quoting.
    fn to_json(&self) -> String {
        format!(r#"{{"metadata": {}, "data": {{"content": "{}"}}}}"#, json!({"name": self.name}), self.content())
    }
}

/// The type of an event, and its object.
type Event = (String, Object);

struct ApiServer {
    host: usize,
    process: TestProcess,
}

impl ApiServer {
    fn start(cluster: &Cluster, host: usize) -> Self {
        let mut command = cluster.command(host, "kube-apiserver");
        command.arg(format!("--etcd-servers=http://{ADDRESS}")).arg(format!("--cert-dir=certificates-{host}"));
        command.arg(format!("--advertise-address={}", cluster.network().address(host)));
        command.args(["--bind-address=127.0.0.1", "--service-cluster-ip-range=10.96.0.0/24"]);
        command.args(["--token-auth-file=tokens.csv", "--authorization-mode=RBAC"]);
        command.args(["--service-account-key-file=accounts.key", "--service-account-signing-key-file=accounts.key"]);
        command.arg("--service-account-issuer=https://kubernetes.default.svc");
        let server = Self { host, process: cluster.spawn(&format!("kube-apiserver-{host}"), &mut command) };
        server.wait_until_ready(cluster);
        server
    }

    fn curl(&self, cluster: &Cluster, path: &str) -> Command {
        let mut curl = cluster.command(self.host, "curl");
        curl.args(["--silent", "--show-error", "--no-buffer", "--oauth2-bearer", TOKEN]);
        curl.args(["--cacert", &format!("certificates-{}/apiserver.crt", self.host)]);
        curl.arg(format!("https://127.0.0.1:6443{path}"));
        curl
    }

    /// Returns the HTTP status, which is 0 without an answer, and the body.
    fn request(&self, cluster: &Cluster, method: &str, path: &str, body: Option<&Object>) -> (u16, String) {
        let mut curl = self.curl(cluster, path);
        curl.args(["--request", method, "--write-out", "%{stderr}\n%{http_code}"]);
        if let Some(object) = body {
            cluster.field.scratch.write("body.json", object.to_json());
            curl.args(["--header", "Content-Type: application/json", "--data-binary", "@body.json"]);
        }
        let ProgramOutput { out, err, .. } = ProgramOutput::run(&mut curl);
        (err.lines().last().and_then(|status| status.parse().ok()).unwrap_or(0), out)
    }

    /// Repeats a request while the apiserver reports trouble, as its clients do. Returns the body of the answer.
    #[track_caller]
    fn request_until_done(&self, cluster: &Cluster, method: &str, path: &str, body: Option<&Object>) -> String {
        let (mut status, mut answer, mut is_repeated) = (0, String::new(), false);
        wait_within(WAIT_MAX, || {
            (status, answer) = self.request(cluster, method, path, body);
            let is_trouble = matches!(status, 429 | 500..);
            if is_trouble && !std::mem::replace(&mut is_repeated, true) {
                print_result(&format!("{method} {path} on host {} is repeated after {answer:.300}", self.host));
            }
            !is_trouble
        });
        // A request that has timed out may have had its effect.
        let was_done = is_repeated && matches!((method, status), ("POST", 409) | ("DELETE", 404));
        let is_done = matches!(status, 200 | 201) || was_done;
        assert!(is_done, "{method} {path}: {status} {answer:.1000}\n{}", self.process.log_tail());
        answer
    }

    fn wait_until_ready(&self, cluster: &Cluster) {
        for path in ["/readyz", "/api/v1/namespaces/default"] {
            self.process.wait_until(&format!("{path} answers"), || self.request(cluster, "GET", path, None).0 == 200);
        }
    }

    /// The objects, and the version of their list.
    fn list(&self, cluster: &Cluster) -> (Vec<Object>, String) {
        let text = self.request_until_done(cluster, "GET", CONFIG_MAPS, None);
        assert!(text.len() > 32 << 20, "the list has only {} bytes", text.len());
        let list: Value = serde_json::from_str(&text).unwrap();
        let objects = list["items"].as_array().unwrap().iter().map(Object::from_json).collect();
        (objects, list["metadata"]["resourceVersion"].as_str().unwrap().to_owned())
    }

    /// The objects that a watch sends before the bookmark that ends its initial events.
    fn streamed_list(&self, cluster: &Cluster) -> Vec<Object> {
        let path = format!("{CONFIG_MAPS}?{STREAMED_LIST}&timeoutSeconds={}", WAIT_MAX.as_secs());
        let mut curl = TestProcess::spawn(self.curl(cluster, &path).stdout(Stdio::piped()));
        let mut objects = Vec::new();
        for line in BufReader::new(curl.take_stdout()).lines().map(Result::unwrap) {
            let event: Value = serde_json::from_str(&line).unwrap_or_default();
            if event["object"]["metadata"]["annotations"]["k8s.io/initial-events-end"] == "true" {
                objects.sort();
                return objects;
            }
            assert!(event["type"] == "ADDED", "the streamed list has {line:.1000}\n{}", self.process.log_tail());
            objects.push(Object::from_json(&event["object"]));
        }
        panic!("the streamed list has ended after {} objects\n{}", objects.len(), self.process.log_tail());
    }
}

/// One request that watches the ConfigMaps. It writes to a file, because an apiserver ends a watch that is not read.
struct Watch {
    curl: TestProcess,
    output: BufReader<File>,
    unfinished_line: String,
    events: Vec<Event>,
}

impl Watch {
    fn start(cluster: &Cluster, server: &ApiServer, version: &str) -> Self {
        let path = cluster.field.scratch.path(&format!("watch-{}.json", server.host));
        let mut curl = server.curl(cluster, &format!("{CONFIG_MAPS}?watch=true&resourceVersion={version}"));
        let curl = TestProcess::spawn_logged(curl.stdout(File::create(&path).unwrap()));
        let output = BufReader::new(File::open(path).unwrap());
        Self { curl, output, unfinished_line: String::new(), events: Vec::new() }
    }

    fn read_new_events(&mut self) {
        while self.output.read_line(&mut self.unfinished_line).unwrap() > 0 && self.unfinished_line.ends_with('\n') {
            let event: Value = serde_json::from_str(&std::mem::take(&mut self.unfinished_line)).unwrap();
            let object = Object::from_json(&event["object"]);
            self.events.push((event["type"].as_str().unwrap().to_owned(), object));
        }
    }

    #[track_caller]
    fn expect_events(&mut self, server: &ApiServer, events: &[Event]) {
        wait_within(WAIT_MAX, || {
            self.read_new_events();
            self.events.len() >= events.len() || !self.curl.is_running()
        });
        let logs = format!("{}\n{}", self.curl.log(), server.process.log_tail());
        assert!(self.curl.is_running(), "the watch on host {} has ended: {logs}", server.host);
        assert_eq!(self.events, events, "the watch on host {}: {logs}", server.host);
    }
}

/// Changes ConfigMaps, and knows what lists and watches must show.
#[derive(Default)]
struct Writer {
    marks: BTreeMap<String, usize>,
    events: Vec<Event>,
    writes: usize,
}

impl Writer {
    fn write(&mut self, cluster: &Cluster, server: &ApiServer, name: String) {
        self.writes += 1;
        let object = Object { name, mark: self.writes };
        let (event, method, path) = match self.marks.insert(object.name.clone(), object.mark) {
            None => ("ADDED", "POST", CONFIG_MAPS.to_owned()),
            Some(_) => ("MODIFIED", "PUT", format!("{CONFIG_MAPS}/{}", object.name)),
        };
        server.request_until_done(cluster, method, &path, Some(&object));
        self.events.push((event.to_owned(), object));
    }

    fn create(&mut self, cluster: &Cluster, server: &ApiServer) {
        self.write(cluster, server, format!("map-{:03}", self.writes));
    }

    /// Creates an object, deletes one and replaces one. For the last two, an apiserver needs the previous value.
    fn change_objects(&mut self, cluster: &Cluster, server: &ApiServer) {
        self.create(cluster, server);
        let (name, mark) = self.marks.pop_first().unwrap();
        server.request_until_done(cluster, "DELETE", &format!("{CONFIG_MAPS}/{name}"), None);
        self.events.push(("DELETED".to_owned(), Object { name, mark }));
        self.write(cluster, server, self.marks.keys().next().unwrap().clone());
    }

    #[track_caller]
    fn expect_lists(&self, cluster: &Cluster, server: &ApiServer) {
        let objects: Vec<_> = self.marks.iter().map(|(name, &mark)| Object { name: name.clone(), mark }).collect();
        assert_eq!(server.list(cluster).0, objects, "the list on host {}", server.host);
        assert_eq!(server.streamed_list(cluster), objects, "the streamed list on host {}", server.host);
    }
}

fn write_credentials(cluster: &Cluster) {
    let scratch = &cluster.field.scratch;
    scratch.write("tokens.csv", format!("{TOKEN},admin,admin,system:masters\n"));
    ProgramOutput::run(clean_command(["openssl", "genrsa", "-out"]).arg(scratch.path("accounts.key"))).expect_code(0);
}

#[test]
#[ignore = "long: .ci/release etcd"]
fn kube_apiserver_lists_and_watches_large_objects_across_a_killed_leader_and_a_rolling_restart() {
    needs!(ALONE, NETWORK_NEEDS, KUBERNETES_NEEDS);
    print_version("kube-apiserver", "--version");
    let mut cluster = Cluster::start();
    write_credentials(&cluster);
    let mut writer = Writer::default();
    let first = ApiServer::start(&cluster, cluster.leader());
    (0..OBJECTS).for_each(|_| writer.create(&cluster, &first));
    // An apiserver answers lists from its cache. It reads the whole list from the store when it starts.
    let second = ApiServer::start(&cluster, next_host(first.host));
    let servers = [first, second];
    writer.events.clear();
    let mut watches = servers.each_ref().map(|server| Watch::start(&cluster, server, &server.list(&cluster).1));

    // Returns when both watches have all changes, so that the next fault does not hide this one.
    let mut change_objects_without = |cluster: &mut Cluster, writer: &mut Writer, host: usize, signal: Signal| {
        cluster.stop(host, signal);
        writer.change_objects(cluster, servers.iter().find(|server| server.host != host).unwrap());
        cluster.restart(host);
        watches.iter_mut().zip(&servers).for_each(|(watch, server)| watch.expect_events(server, &writer.events));
    };
    servers.iter().for_each(|server| writer.expect_lists(&cluster, server));
    let leader = cluster.leader();
    change_objects_without(&mut cluster, &mut writer, leader, Signal::KILL);
    servers.iter().for_each(|server| writer.expect_lists(&cluster, server));

    cluster.write_other_keys();
    for host in MASTERS {
        change_objects_without(&mut cluster, &mut writer, host, Signal::TERM);
    }
    for server in &servers {
        server.wait_until_ready(&cluster);
        writer.expect_lists(&cluster, server);
    }

    // A new apiserver shows what the store itself has after all that.
    let last_host = next_host(servers[1].host);
    drop(servers);
    writer.expect_lists(&cluster, &ApiServer::start(&cluster, last_host));
    print_result(&format!("{OBJECTS} objects of 1 MiB; both watches have all {} changes", writer.events.len()));
}
