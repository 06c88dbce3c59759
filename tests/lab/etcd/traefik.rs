//! The real Traefik takes its routes from an agent, as a user who may only read them.

use mgmt_testkit::host_process::HostRecipe;
use mgmt_testkit::process::{ProgramOutput, TestProcess, clean_command};
use rustix::process::Signal;

use super::endpoint::ADDRESS;
use crate::tools::network::NETWORK_NEEDS;
use crate::tools::requirements::Requirement;
use crate::tools::slots::LIGHT;
use crate::tools::test_mesh::{TestMesh, expect_success};

const TRAEFIK_NEEDS: &[Requirement] = &[
    Requirement::Program("traefik", "traefik, or take it from conda-forge as .ci/steps.sh does"),
    Requirement::Program("setpriv", "util-linux"),
    Requirement::Program("curl", "curl"),
];
const WEB_ADDRESS: &str = "127.0.0.1:8000";

fn start_traefik(host: &HostRecipe) -> TestProcess {
    TestProcess::spawn_logged(
        clean_command(&host.launcher)
            .current_dir("/")
            // It logs to its standard output.
            .args(["sh", "-c", r#"exec "$@" >&2"#, "sh"])
            .args(["setpriv", "--reuid=nobody", "--regid=nogroup", "--clear-groups", "traefik"])
            .args(["--global.checkNewVersion=false", "--global.sendAnonymousUsage=false", "--log.level=INFO"])
            .args(["--ping.manualRouting=true", "--providers.providersThrottleDuration=100ms"])
            .arg(format!("--entryPoints.web.address={WEB_ADDRESS}"))
            .arg(format!("--providers.etcd.endpoints={ADDRESS}")),
    )
}

fn http_status(host: &HostRecipe, path: &str) -> String {
    let curl = ["curl", "--silent", "--output", "/dev/null", "--write-out", "%{http_code}"];
    ProgramOutput::run(clean_command(&host.launcher).args(curl).arg(format!("http://{WEB_ADDRESS}/{path}"))).out
}

#[test]
fn a_route_follows_kv_put_across_restarts_of_the_agent() {
    needs!(LIGHT, NETWORK_NEEDS, TRAEFIK_NEEDS);
    let mut field = TestMesh::hosts(1);
    let settings = format!("etcd: {{listen: '{ADDRESS}', single_host: true, users: {{nobody: {{read: [traefik]}}}}}}");
    field.scratch.directory("etc/graph.d");
    let args = vec!["--config".to_owned(), field.scratch.replace("etc/agent.yaml", settings).display().to_string()];
    let host = HostRecipe { run_command: "agent".to_owned(), args, ..field.remote(1) };
    field.peers.start(host.clone());
    field.peers.wait_until_formed(1, 0);
    let put = |key: &str, value: &str| {
        expect_success(&host.run_command(["kv", "put", &format!("traefik/http/routers/shop/{key}"), value]));
    };
    put("service", "ping@internal");
    put("rule", "Path(`/first`)");
    let traefik = start_traefik(&host);
    traefik.wait_until("it has the first route", || http_status(&host, "first") == "200");
    let move_route = |from: &str, to: &str| {
        assert_eq!([from, to].map(|path| http_status(&host, path)), ["200", "404"], "{}", traefik.log_tail());
        put("rule", &format!("Path(`/{to}`)"));
        traefik.wait_until(&format!("the route is /{to}"), || http_status(&host, to) == "200");
        assert_eq!(http_status(&host, from), "404");
    };
    move_route("first", "second");
    for signal in [Signal::TERM, Signal::KILL] {
        field.peers.get("p1").stop_with(signal);
        field.peers.get("p1").restart();
        field.peers.wait_until_formed(1, 0);
        // It may read the first change when it connects. The second needs its watch.
        move_route("second", "third");
        move_route("third", "second");
    }
}
