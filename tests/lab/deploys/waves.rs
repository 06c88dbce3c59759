//! A deploy in waves to hosts that have joined with one line, and questions to all of them. `MGMT_HOSTS` sets their number.

use std::fs;
use std::time::Instant;

use mgmt_testkit::site_operator::SiteOperator;
use mgmt_testkit::wait::wait_until;

use crate::tools::network::NETWORK_NEEDS;
use crate::tools::requirements::print_result;
use crate::tools::slots::HEAVY;
use crate::tools::test_mesh::TestMesh;
use crate::tools::test_size::number_from;

const MASTERS: usize = 3;
const QUESTIONS: usize = 100;

/// The processor time of the masters so far, in milliseconds.
fn master_cpu_ms(mesh: &TestMesh) -> u128 {
    (1..=MASTERS).map(|host| mesh.peers.0[&format!("p{host}")].process().proc_folder().cpu_time().as_millis()).sum()
}

fn start_fleet(count: usize) -> (TestMesh, SiteOperator) {
    let mut mesh = TestMesh::hosts(count);
    let recipe = |mesh: &TestMesh, host: usize| {
        mesh.scratch.directory(&format!("p{host}"));
        mesh.remote(host).with_args(&["--listen", "0.0.0.0", "--label", &format!("name=p{host}")])
    };
    let founder = recipe(&mesh, 1);
    mesh.peers.start(founder.clone());
    mesh.peers.wait_until_formed(1, 0);
    let anna = SiteOperator::new(&mesh.scratch.path(""), "anna", &founder);
    anna.run("cluster size 3").shows(0, &[]);
    anna.init_site();
    let lines = [
        anna.join_line("--role master --uses 2 --label role=lb"),
        anna.join_line(&format!("--uses {count} --label role=web")),
    ];
    for host in 2..=count {
        let recipe = recipe(&mesh, host);
        recipe.run_command(&lines[usize::from(host > MASTERS)]).shows(0, &["it obeys site prod"]);
        mesh.peers.start(recipe);
    }
    wait_until("all hosts obey", || {
        anna.json("deploy status")["hosts"].as_object().unwrap().len() == count
            && founder.members().is_some_and(|list| list.masters().len() == MASTERS)
    });
    (mesh, anna)
}

#[test]
fn one_host_goes_first_then_a_tenth_then_quarters() {
    needs!(HEAVY, NETWORK_NEEDS);
    let count = number_from("MGMT_HOSTS").unwrap_or(12_usize);
    let (mesh, anna) = start_fleet(count);
    let here = format!("{}/{{{{ facts.labels.name }}}}", mesh.scratch.path("").display());
    anna.write("site/graph.yaml", format!("resources:\n  file:\n  - {{name: pages, path: '{here}/pages/', source: pages/, recurse: true, state: exists, hosts: [role=web]}}\n"));
    (0..100).for_each(|page| anna.write(&format!("site/pages/{page}"), format!("{page:05}\n").repeat(1700)));
    let webs = count - MASTERS;
    anna.run("deploy site --plan")
        .shows(0, &[&format!("{webs} hosts (p"), "1 change each", "3 hosts (p1, p2, p3): no changes"]);

    (0..100).for_each(|page| anna.write(&format!("site/pages/{page}"), format!("{page:04}!\n").repeat(1700)));
    let (start, cpu_ms, (_, bytes)) = (Instant::now(), master_cpu_ms(&mesh), mesh.network().traffic());
    anna.run("deploy site --soak 1 --no-wait").shows(0, &["Deploying version 1 "]);
    let accepted = start.elapsed();
    for wave in ["tenth", "rest"] {
        wait_until(&format!("the wave '{wave}' starts"), || anna.json("deploy status")["wave"] == wave);
    }
    anna.run("deploy status --follow")
        .shows(0, &[&format!("Deploy complete: {count} updated. All hosts run version 1.")]);
    let (took, cpu_ms, bytes) = (start.elapsed(), master_cpu_ms(&mesh) - cpu_ms, mesh.network().traffic().1 - bytes);
    print_result(&format!(
        "1 MB in 100 files to {count} hosts, soak 1 s: planned and accepted after {accepted:.1?}, done after {took:.1?}; {cpu_ms} ms of CPU on three masters, {} kB sent by all",
        bytes / 1000
    ));

    // The logs have the beginning and the end of each trial.
    let time_of = |host: usize, text: &str| {
        mesh.peers.0[&format!("p{host}")].log().lines().find(|line| line.contains(text)).unwrap()[..24].to_owned()
    };
    let mut trials: Vec<_> = (1..=count)
        .map(|host| {
            (time_of(host, "applying version 1"), time_of(host, "version 1 passed verification"), host > MASTERS)
        })
        .collect();
    trials.sort();
    assert!(trials[0].2 && trials[0].1 <= trials[1].0, "a host with changes goes first, alone: {trials:?}");
    for (begin, _, is_web) in &trials {
        let at_once = trials.iter().filter(|other| other.2 == *is_web && other.0 <= *begin && other.1 > *begin).count();
        assert!(at_once <= if *is_web { (webs / 4).max(1) } else { 1 }, "{at_once} at once: {trials:?}");
    }
    assert_eq!(fs::read_dir(mesh.scratch.path(&format!("p{count}/pages"))).unwrap().count(), 100);

    let ask = |_| {
        let start = Instant::now();
        let answers = anna.run("on role=web -- status --json").shows(0, &[]).out;
        assert_eq!(answers.lines().count(), webs);
        start.elapsed()
    };
    let mut times: Vec<_> = (0..if count > 12 { QUESTIONS } else { 5 }).map(ask).collect();
    times.sort();
    print_result(&format!(
        "`mgmt on` for {webs} attached hosts: median {:.0?}, p99 {:.0?} of {}",
        times[times.len() / 2],
        times[(times.len() * 99).div_ceil(100) - 1],
        times.len()
    ));
    for question in ["facts os", "plan", "pause file[pages] --for 10m", "resume"] {
        let start = Instant::now();
        anna.run(&format!("on role=web -- {question}")).shows(0, &[" hosts (p"]);
        print_result(&format!("`mgmt on -- {question}`: {:.0?}", start.elapsed()));
    }
}
