//! Every condition of a host against every view, with real agents. promtool judges the shipped alerts.
//!
//! Full stores, full disks and failed systemd units are too costly or need root. Their tests compare the views too.

use std::fs;
use std::path::Path;

use mgmt_agent::deploy::messages::{OperatorRequest, Publication, SiteSnapshot};
use mgmt_agent::deploy::signed::keys::KeyList;
use mgmt_agent::deploy::signed::text::{Signed, SignedKind as _};
use mgmt_agent::obeyed_site::ObeyedSite;
use mgmt_base::control::{ControlRequest, connect_to_agent};
use mgmt_base::host_dir::HostDirArgs;
use mgmt_base::json::to_json;
use mgmt_testkit::health_views::HealthViews;
use mgmt_testkit::host_process::{HostProcess, HostRecipe};
use mgmt_testkit::process::{ProgramOutput, TestProcess, clean_command, run_to_end};
use mgmt_testkit::wait::{WAIT_MAX, wait_within};
use ssh_key::{HashAlg, LineEnding, PrivateKey};

use super::local_fleet::LocalFleet;
use super::signers::new_site;
use crate::service::helpers::http;

/// What is done to a host, and then its grade and a part of the reason. The steps of a table build on each other.
type Step<T> = (fn(&mut T), &'static str, &'static str);

const GRAPH: &str = "resources:
  file:
  - {name: conf, path: 'HERE/volume/conf', content: right}
  - {name: watched, path: 'HERE/watched', content: right, mode: '0644', meta: {noop: true}}
  - {name: copy, path: 'HERE/copy', content: \"{{ file('HERE/input') }}\"}
  - {name: tree, path: 'HERE/tree/', source: 'HERE/source/', recurse: true, purge: true}
  exec:
  - {name: job, cmd: 'test ! -e HERE/jam', watchfiles: ['HERE/jam'], meta: {retry: -1, delay: 1000}}
";

const OF_ONE_HOST: &[Step<LoneHost>] = &[
    (|_| {}, "OK", ""),
    (|it| it.mgmt("pause file[conf]"), "WARNING", "1 paused: file[conf] (to end the pause"),
    (|it| it.mgmt("resume"), "OK", ""),
    (|it| it.shell("echo wrong >watched"), "WARNING", "1 would change: file[watched] (see `mgmt plan`"),
    // It is retrying at first, and then contested.
    (|it| it.shell("printf right >watched; touch jam"), "WARNING", "exec[job] (`mgmt status` shows the cause"),
    (|it| it.shell("rm jam input"), "WARNING", "1 waiting: file[copy]"),
    (|it| it.shell("touch input; mv volume gone"), "CRITICAL", "1 failed: file[conf]"),
    (|it| it.shell("mv gone volume; mkdir old; (cd old; touch $(seq 21)); mv old tree"), "CRITICAL", "file[tree]"),
    (|it| it.shell("rm -r tree/old; touch graph.d/b.yml"), "WARNING", "b.yml. Rename or remove"),
    (|it| it.shell("rm graph.d/b.yml; echo [ >graph.d/b.yaml"), "CRITICAL", "b.yaml"),
    (|it| it.shell("rm graph.d/b.yaml; echo 'nonsense: 1' >agent.d/a.yaml"), "CRITICAL", "nonsense"),
    (|it| it.shell("echo 'noop: true' >agent.d/a.yaml"), "WARNING", "remove `noop` from"),
    (|it| it.shell("rm agent.d/a.yaml"), "OK", ""),
    (|it| it.mgmt(&format!("obey {} --yes", String::from(new_site("far").0))), "CRITICAL", "has never joined"),
    (|it| it.mgmt("obey --none --yes"), "OK", ""),
];

const OF_A_MEMBER: &[Step<LocalFleet>] = &[
    (|_| {}, "CRITICAL", "version 1 was deployed, but this host runs no version"),
    (|it| repair_and_recheck(it, "one"), "OK", ""),
    (|it| deploy(it, "two", "--first lb1 --failures 1"), "WARNING", "rolled back to version 1. Run `mgmt recheck`"),
    (|it| repair_and_recheck(it, "two"), "OK", ""),
    (drain_and_deploy, "WARNING", "version 3 was deployed, but this host still runs version 2"),
    (undrain_and_recheck, "OK", ""),
    (pause_and_deploy, "WARNING", "cannot apply version 4. Fix the cause"),
    (stop_deploy_and_resume, "OK", ""),
    (shorten_life_of_keys, "WARNING", "the signing keys of prod expire on"),
    (|it| drop(it.anna.run("deploy keys renew").expect_code(0)), "OK", ""),
];

/// The service of a host that is the only member of its mesh.
struct LoneHost {
    agent: HostProcess,
    directory: tempfile::TempDir,
}

impl LoneHost {
    fn start() -> Self {
        let directory = tempfile::tempdir().unwrap();
        let here = directory.path().to_str().unwrap();
        shell(
            directory.path(),
            "mkdir graph.d agent.d volume source; touch input source/a; printf right >watched; chmod 644 watched",
        );
        fs::write(directory.path().join("graph.d/a.yaml"), GRAPH.replace("HERE", here)).unwrap();
        fs::write(directory.path().join("agent.yaml"), "mesh: {new_cluster: true, listen: '127.0.0.1:0'}").unwrap();
        let mut recipe = HostRecipe::new(&directory.path().join("state"), "h").with_env("MGMT_TEST_TIMER_DIVISOR", "5");
        recipe.run_command = "agent".to_owned();
        recipe.args = vec!["--config".to_owned(), here.to_owned()];
        Self { agent: recipe.start(), directory }
    }

    fn mgmt(&self, line: &str) {
        mgmt(&self.agent.recipe, line).expect_code(0);
    }

    fn shell(&self, line: &str) {
        shell(self.directory.path(), line);
    }
}

fn shell(directory: &Path, line: &str) {
    ProgramOutput::run(clean_command(["sh", "-ec", line]).current_dir(directory)).expect_code(0);
}

fn mgmt(host: &HostRecipe, line: &str) -> ProgramOutput {
    run_to_end(host.host_command(&line.split(' ').collect::<Vec<_>>()))
}

/// The version fails on a host that lacks this directory, and does not start on web1 while that is drained.
fn deploy(fleet: &LocalFleet, directory: &str, options: &str) {
    fs::create_dir_all(fleet.path("lb1", directory)).unwrap();
    let check =
        format!("checks: [{{cmd: 'test ! -e {}', hosts: web1}}], soak:", fleet.path("web1", "drained").display());
    let graph = fleet.graph(&format!("  file: [{{path: 'HERE/{directory}/conf', content: '{options}'}}]\n"));
    fleet.anna.write("site/graph.yaml", graph.replace("soak:", &check));
    fleet.anna.run(&format!("deploy site {options}")).expect_code(0);
}

fn repair_and_recheck(fleet: &LocalFleet, directory: &str) {
    fs::create_dir(fleet.path("web1", directory)).unwrap();
    mgmt(fleet.recipe("web1"), "recheck").expect_code(0);
}

fn drain_and_deploy(fleet: &mut LocalFleet) {
    fs::write(fleet.path("web1", "drained"), "").unwrap();
    deploy(fleet, "two", "--first lb1");
}

/// The deploy waits for its canary.
fn pause_and_deploy(fleet: &mut LocalFleet) {
    mgmt(fleet.recipe("web1"), "pause").expect_code(0);
    deploy(fleet, "two", "--first web1 --no-wait");
}

fn stop_deploy_and_resume(fleet: &mut LocalFleet) {
    fleet.anna.run("deploy stop").expect_code(0);
    mgmt(fleet.recipe("web1"), "resume").expect_code(0);
}

fn undrain_and_recheck(fleet: &mut LocalFleet) {
    mgmt(fleet.recipe("web1"), "recheck").shows(1, &["Cause: the check"]);
    fs::remove_file(fleet.path("web1", "drained")).unwrap();
    // The host may also have started automatically.
    mgmt(fleet.recipe("web1"), "recheck").shows(0, &["version 3"]);
}

/// No command signs keys for less than a year.
fn shorten_life_of_keys(fleet: &mut LocalFleet) {
    let site = fleet.site.parse::<ObeyedSite>().unwrap().id;
    let host_dir = HostDirArgs { hostname: Some("lb1".to_owned()), prefix: Some(fleet.recipe("lb1").prefix.clone()) };
    let request = |request: OperatorRequest| ControlRequest::Fleet { question: to_json(request) };
    let agent = || connect_to_agent(&host_dir).unwrap();
    let snapshot: SiteSnapshot = agent().request_single(&request(OperatorRequest::Site { site, texts: true })).unwrap();
    let old = &snapshot.keys[0];
    let done = snapshot.manifests.iter().find(|manifest| Some(manifest.number) == snapshot.rollout.done);
    let list = KeyList {
        version: 2,
        previous: Some(old.hash()),
        ends: mgmt_base::time::unix_ms() / 1000 + 10 * 86_400,
        confirms: done.map(Signed::hash),
        ..(**old).clone()
    };
    let key = PrivateKey::from_openssh(fs::read(fleet.anna.home.join(".ssh/id_ed25519")).unwrap()).unwrap();
    let sign = |text: &str| key.sign(KeyList::NAMESPACE, HashAlg::Sha512, text.as_bytes()).unwrap();
    let list = Signed::new(&list, |text| Ok(vec![sign(text).to_pem(LineEnding::LF).unwrap()])).unwrap();
    agent().request_single::<()>(&request(OperatorRequest::Publish(site, Publication::Keys(list)))).unwrap();
}

/// A member of the mesh, with its page.
struct Observer {
    via: HostRecipe,
    url: String,
    _page: TestProcess,
}

impl Observer {
    fn start(via: &HostRecipe) -> Self {
        let log = via.prefix.with_extension("page");
        let page = TestProcess::spawn_logged_to(&mut via.host_command(&["page", "--port", "0"]), &log);
        page.wait_for_log("password", 1);
        let url = page.log().lines().find_map(|line| line.strip_prefix("http://")).unwrap().to_owned();
        Self { via: via.clone(), url, _page: page }
    }

    /// Waits until all views show this grade, and those that have reasons show this one.
    #[track_caller]
    fn assert_views(&self, host: &HostRecipe, grade: &str, reason: &str) {
        let (address, path) = self.url.split_once('/').unwrap();
        let mut seen = String::new();
        let agree = wait_within(WAIT_MAX, || {
            let page = http(&address.replace("localhost", "127.0.0.1"), &format!("GET /{path}state"), address);
            let table = mgmt(&self.via, "status").out;
            let answer = mgmt(&self.via, &format!("on {} -- status", host.host));
            let mut views = HealthViews::on_host(|line| mgmt(host, line));
            views.add_fleet(&host.host, &table, &answer.out, page.split_once("\r\n\r\n").unwrap().1);
            let texts = [mgmt(host, "status --check").out, mgmt(&self.via, "status --json").out];
            let has_reason = texts.iter().all(|text| text.contains(reason))
                && answer.out.contains(&mgmt_fleet::advice::remote_form(reason, &[&host.host]));
            seen = format!("{views}\n{table}\n{}\n{}{}", texts[0], answer.out, answer.err);
            views.common_grade() == Some(grade) && has_reason && answer.code == 0
        });
        assert!(agree.is_some(), "expected {grade} and `{reason}`:\n{seen}");
        assert_alerts(host, grade);
    }
}

/// If the host keeps its present metrics, these alerts for its health fire after 5 minutes, an hour, and five hours.
#[track_caller]
fn assert_alerts(host: &HostRecipe, grade: &str) {
    let firing: [&[&str]; 3] = match grade {
        "OK" => [&[], &[], &[]],
        "WARNING" => [&[], &[], &["MgmtHostWarning"]],
        _ => [&[], &["MgmtHostCritical"], &["MgmtHostCritical", "MgmtHostWarning"]],
    };
    // A healthy host has no alert at all.
    let names = if grade == "OK" { ".+" } else { "MgmtHost.+" };
    let expr = format!("count by (alertname) (ALERTS{{alertstate='firing', alertname=~'{names}'}})");
    let test = |(time, alerts): (&str, &[&str])| {
        let sample = |name| serde_json::json!({"labels": format!("{{alertname=\"{name}\"}}"), "value": 1});
        serde_json::json!({"expr": expr, "eval_time": time, "exp_samples": Vec::from_iter(alerts.iter().map(sample))})
    };
    let metrics = mgmt(host, "metrics").expect_code(0).out;
    let samples = metrics.lines().filter(|line| !line.starts_with('#')).map(|line| line.rsplit_once(' ').unwrap());
    let series = samples.map(|(name, value)| serde_json::json!({"series": name, "values": format!("{value}+0x80")}));
    let file = host.prefix.with_extension("alerts");
    let tests = serde_json::json!({
        "rule_files": [mgmt_testkit::repository_path("examples/monitoring/alerts.yml")],
        "evaluation_interval": "4m",
        "tests": [{
            "interval": "4m",
            "input_series": Vec::from_iter(series),
            "promql_expr_test": Vec::from_iter(["5m", "1h", "5h"].into_iter().zip(firing).map(test)),
        }],
    });
    fs::write(&file, tests.to_string()).unwrap();
    ProgramOutput::run(clean_command(["promtool", "test", "rules"]).arg(file)).shows(0, &["SUCCESS"]);
}

#[mgmt_testkit::needs("promtool")]
#[test]
#[ignore = "slow: .ci/run"]
fn all_views_show_each_condition_of_a_host() {
    let mut host = LoneHost::start();
    mgmt_testkit::wait::wait_until("the agent answers", || host.agent.recipe.status().is_some());
    let observer = Observer::start(&host.agent.recipe);
    for (step, grade, reason) in OF_ONE_HOST {
        step(&mut host);
        observer.assert_views(&host.agent.recipe, grade, reason);
    }
}

#[mgmt_testkit::needs("ssh-keygen", "promtool")]
#[test]
#[ignore = "slow: .ci/run"]
fn all_views_show_each_condition_of_a_member_of_a_site() {
    let mut fleet = LocalFleet::start(&[]);
    deploy(&fleet, "one", "--yes");
    fleet.join_all(&[("web1", "--label role=web")]);
    let observer = Observer::start(fleet.recipe("lb1"));
    for (step, grade, reason) in OF_A_MEMBER {
        step(&mut fleet);
        observer.assert_views(fleet.recipe("web1"), grade, reason);
    }

    // Now only the host itself can tell.
    fleet.hosts.get("lb1").kill();
    let web1 = fleet.recipe("web1");
    fleet.wait_until("no quorum", || HealthViews::on_host(|line| mgmt(web1, line)).common_grade() == Some("CRITICAL"));
    mgmt(web1, "status --check").shows(2, &["the mesh has no quorum"]);
    assert_alerts(web1, "CRITICAL");
}

#[mgmt_testkit::needs("ssh-keygen")]
#[test]
fn only_an_admin_reads_the_warnings_of_another_host() {
    let fleet = LocalFleet::start_with(|first| first.with_args(&["--noop"]), &[("web1", "--label role=web")]);
    for line in ["status", "on lb1 -- status"] {
        let restricted =
            mgmt(fleet.recipe("web1"), line).shows(0, &["WARNING", "1 warning (run `mgmt status` on that"]);
        assert!(!restricted.out.contains("noop"), "{}", restricted.out);
    }
    fleet.anna.run("on lb1 -- status").shows(0, &["health WARNING", "warning: `noop` is on"]);
}
