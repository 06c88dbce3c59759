//! A member whose release is no longer supported: every view says so, and no deploy begins.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::Shutdown;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::Path;
use std::sync::Arc;
use std::{fs, io, thread};

use mgmt_testkit::host_process::HostRecipe;
use parking_lot::Mutex;
use serde_json::{Value, json};

use super::local_fleet::LocalFleet;

const MESSAGE: &str = "web1 runs mgmt 0.3.0: upgrade it to 0.4.0 first";

/// Stands between the commands and an agent, and gives `web1` another version in all answers.
struct VersionProxy(Arc<Mutex<[u64; 3]>>);

impl VersionProxy {
    fn start(agent: &HostRecipe, version: [u64; 3]) -> Self {
        let (public, real) = (agent.state_dir().join("control.sock"), agent.state_dir().join("real.sock"));
        fs::rename(&public, &real).unwrap();
        let (listener, version) = (UnixListener::bind(public).unwrap(), Arc::new(Mutex::new(version)));
        let shared = Arc::clone(&version);
        thread::spawn(move || {
            for client in listener.incoming() {
                let (real, version) = (real.clone(), *shared.lock());
                // A command may close its connection at any time.
                thread::spawn(move || forward(client?, &real, version));
            }
        });
        Self(version)
    }

    fn set_version(&self, version: [u64; 3]) {
        *self.0.lock() = version;
    }
}

fn forward(mut client: UnixStream, real: &Path, version: [u64; 3]) -> io::Result<()> {
    let agent = UnixStream::connect(real)?;
    let (mut requests, mut to_agent) = (client.try_clone()?, agent.try_clone()?);
    thread::spawn(move || io::copy(&mut requests, &mut to_agent).and_then(|_| to_agent.shutdown(Shutdown::Write)));
    for line in BufReader::new(agent).lines() {
        let mut answer = serde_json::from_str(&line?)?;
        replace_version(&mut answer, false, version);
        writeln!(client, "{answer}")?;
    }
    client.shutdown(Shutdown::Both)
}

/// Answers name a host in a field, or in the key of a map.
fn replace_version(value: &mut Value, is_of_web1: bool, version: [u64; 3]) {
    match value {
        Value::Array(items) => items.iter_mut().for_each(|item| replace_version(item, is_of_web1, version)),
        Value::Object(fields) => {
            let is_of_web1 = is_of_web1 || fields.get("host").is_some_and(|host| host == "web1");
            for (name, field) in fields {
                match name.as_str() {
                    "version" if is_of_web1 && field.is_string() => {
                        *field = version.map(|part| part.to_string()).join(".").into();
                    }
                    "program" if is_of_web1 => *field = json!(version),
                    _ => replace_version(field, is_of_web1 || name == "web1", version),
                }
            }
        }
        _ => {}
    }
}

#[mgmt_testkit::needs("ssh-keygen")]
#[test]
#[ignore = "slow: .ci/run"]
fn an_outdated_member_is_never_ok_and_blocks_deploys_while_it_responds() {
    let mut fleet = LocalFleet::start(&[("web1", "")]);
    fleet.deploy_motd("one");
    let proxy = VersionProxy::start(fleet.recipe("lb1"), [0, 3, 0]);
    fleet.anna.run("status").shows(0, &["other hosts need attention: web1", "CRITICAL", MESSAGE]);
    fleet.anna.run("status --check --fleet").shows(2, &["1 of 2 hosts ok", MESSAGE]);
    fleet.anna.run("on * -- status").shows(1, &["lb1: converged", MESSAGE]);
    fleet.recipe("lb1").run_command(["doctor"]).shows(1, &["error version", MESSAGE]);
    fleet.write_motd(&fleet.anna, "two");
    for command in ["deploy site", "deploy site --plan", "deploy rollback 1", "deploy continue", "label lb1 a=b"] {
        fleet.anna.run(command).shows(76, &["nothing was changed", MESSAGE]);
    }
    assert_eq!(fleet.anna.json("deploy list")["versions"].as_array().unwrap().len(), 1);

    let has_alarm = |fleet: &LocalFleet, command: &str| {
        let output = fleet.anna.run(command);
        output.code == 76 || output.out.contains("upgrade it") || output.err.contains("upgrade it")
    };
    let views = ["status", "status --check --fleet", "doctor"];
    proxy.set_version([0, 4, 0]);
    fleet.anna.run("status --check --fleet").shows(0, &["2 of 2 hosts ok"]);
    assert_eq!(views.into_iter().find(|command| has_alarm(&fleet, command)), None);
    fleet.deploy_motd("two");

    fleet.hosts.get("web1").kill();
    fleet.wait_until("web1 is silent", || fleet.anna.run("status --check --fleet").out.contains("no answer"));
    assert_eq!(views.into_iter().chain(["deploy site --plan"]).find(|command| has_alarm(&fleet, command)), None);
    proxy.set_version([0, 3, 0]);
    fleet.anna.run("deploy site --plan").shows(0, &["by its last report", MESSAGE]);
}
