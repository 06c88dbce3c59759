//! Many services that are due together, on a host with a real systemd: they share its reloads.

use std::time::Instant;

use mgmt_testkit::wait;

use crate::services::IDLE_UNIT;
use crate::tools::requirements::print_result;
use crate::tools::slots::HEAVY;
use crate::tools::systemd_host::{SYSTEMD_NEEDS, SystemdHost};
use crate::tools::test_size::short_or_full;

/// Services that are due together need one reload. On a very busy machine, some may be too late for it.
const RELOADS_MAX: usize = 2;

/// Boots a host with this many units, named `s0`, `s1` and so on. A generator counts the reloads of its systemd.
fn boot_with_units(count: usize) -> SystemdHost {
    let host = SystemdHost::boot();
    let generator = "/etc/systemd/system-generators/count-reloads";
    host.write(generator, "#!/bin/sh\necho >>/run/reloads\n");
    host.run(&["chmod", "+x", generator]);
    for number in 0..count {
        host.write(&format!("/etc/systemd/system/s{number}.service"), IDLE_UNIT);
    }
    host
}

fn graph_of(count: usize, fields: impl Fn(usize) -> &'static str) -> String {
    let services = (0..count).map(|number| format!("  - {{name: s{number}, {}}}\n", fields(number)));
    format!("graph: g\nresources:\n  svc:\n{}", services.collect::<String>())
}

/// Returns the output of `mgmt apply`, and the number of reloads meanwhile.
#[track_caller]
fn apply(host: &SystemdHost, graph: &str, code: i32) -> (String, usize) {
    host.write("/etc/mgmt/many.yaml", graph);
    host.run(&["truncate", "--size=0", "/run/reloads"]);
    let ended = host.run_any(&["mgmt", "apply", "--tmp-prefix", "/etc/mgmt/many.yaml"]).expect_code(code);
    (ended.err + &ended.out, host.run(&["cat", "/run/reloads"]).len())
}

/// The output of `systemctl VERB` for the first units, as words.
fn states(host: &SystemdHost, verb: &str, count: usize) -> Vec<String> {
    let output = host.shell(&format!("systemctl {verb} $(seq -f s%g 0 {})", count - 1));
    output.split_whitespace().map(str::to_owned).collect()
}

#[test]
fn two_hundred_services_converge_and_recover() {
    needs!(HEAVY, SYSTEMD_NEEDS);
    let count = short_or_full(30, 200);
    let floor = {
        let (host, began) = (boot_with_units(count), Instant::now());
        host.run(&["sh", "-c", &format!("systemctl enable --now $(seq -f s%g 0 {})", count - 1)]);
        began.elapsed()
    };
    let (host, graph) = (boot_with_units(count), graph_of(count, |_| "state: running, startup: enabled"));
    let [(first, reloads), (second, later_reloads)] = [(); 2].map(|()| apply(&host, &graph, 0));
    let [first, second] = [&first, &second].map(|output| output.lines().last().unwrap_or_default());
    print_result(&format!(
        "{count} services: {first} (it watches started services for 1 s); reloads of systemd: {reloads}; floor \
         `systemctl enable --now`: {floor:.2?}; again: {second}"
    ));
    assert!(
        first.contains(&format!("{count} changed")) && second.contains(&format!("{count} ok")),
        "{first}; {second}"
    );
    assert!((1..=RELOADS_MAX).contains(&reloads) && later_reloads == 0, "{reloads}, then {later_reloads} reloads");
    assert_eq!(states(&host, "is-enabled", count), vec!["enabled"; count]);

    let agent = host.agent(&graph);
    wait::wait_until("the agent converges", || host.log().contains("converged"));
    let memory = host.shell("grep RssAnon /proc/$(cat /run/agent.pid)/status");
    host.shell("systemctl stop 's[0-9]*.service'");
    let all = || {
        host.shell("systemctl list-units --state=active --no-legend 's[0-9]*.service' | wc -l").trim()
            == count.to_string()
    };
    let took = Instant::now();
    wait::wait_until("all services run", all);
    print_result(&format!(
        "{count} services: {}; all stopped at once: all run after {:?}",
        memory.trim(),
        took.elapsed()
    ));
    assert_eq!(agent.stop(), Some(0), "{}", host.log());
}

#[test]
fn all_kinds_of_changes_share_a_reload_and_a_refused_unit_fails_alone() {
    needs!(HEAVY, SYSTEMD_NEEDS);
    let host = boot_with_units(30);
    // systemd masks only units whose file is elsewhere, so it refuses s2. It refuses s0, because its alias is in use.
    host.write("/etc/systemd/system/s0.service", &format!("{IDLE_UNIT}Alias=s3.service\n"));
    host.run(&["sh", "-c", "cd /etc/systemd/system; mv $(seq -f s%g.service 5 3 29) /usr/lib/systemd/system"]);
    host.run(&["sh", "-c", "systemctl enable $(seq -f s%g 1 3 29)"]);
    let graph = graph_of(30, |number| ["startup: enabled", "startup: disabled", "startup: masked"][number % 3]);
    let (output, reloads) = apply(&host, &graph, 1);
    for words in ["28 changed", "2 failed", "! svc[s0]", "cannot mask s2.service"] {
        assert!(output.contains(words), "{words}: {output}");
    }
    assert!((1..=RELOADS_MAX).contains(&reloads), "{reloads} reloads");
    assert_eq!(states(&host, "is-enabled", 30)[3..], ["enabled", "disabled", "masked"].repeat(9));
}

#[test]
fn changed_unit_files_share_a_reload_and_no_service_starts_before_it() {
    needs!(HEAVY, SYSTEMD_NEEDS);
    let host = boot_with_units(30);
    // systemd keeps enabled units loaded.
    host.run(&["sh", "-c", "systemctl enable $(seq -f s%g 0 29)"]);
    host.run(&["sh", "-c", "sed -i '/^ExecStart/i ExecStartPre=/bin/touch /run/new-%N' /etc/systemd/system/s[0-9]*"]);
    let (output, reloads) = apply(&host, &graph_of(30, |_| "state: running"), 0);
    assert!((1..=RELOADS_MAX).contains(&reloads), "{reloads} reloads: {output}");
    assert_eq!(states(&host, "is-active", 30), ["active"; 30]);
    assert_eq!(host.shell("ls /run/new-s* | wc -l").trim(), "30");
}
