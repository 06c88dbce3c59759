//! Splitting a graph into ordered modules does not change the result.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use mgmt_engine::graph::diff::diff_graphs;
use mgmt_engine::resource::{Applied, Fault, PackageOverlap, RepairTarget};
use mgmt_engine::schedule::{ActionKind, CheckSummary, Schedule, ScheduleEvent, ScheduleOptions, ScheduledAction};
use mgmt_engine::{Graph, Moment};
use mgmt_host::HostServices;
use mgmt_resources::KINDS;
use mgmt_site::assemble::{AssembleOptions, GraphSite, KnownExports, assemble};
use mgmt_testkit::random::{Random, first_seed};
use serde_json::{Value, json};

use crate::site::{SiteDirectory, assert_has, site};

/// A resource of a random graph. It refers to others by their position.
#[derive(Debug)]
struct RandomResource {
    kind: &'static str,
    module: usize,
    after: Option<usize>,
    notifies: Option<usize>,
    /// A package that it cannot do without, although no edge says so.
    needs: Option<usize>,
}

fn random_resources(random: &mut Random) -> Vec<RandomResource> {
    let kinds: Vec<_> = (0..random.range(4..14)).map(|_| random.pick(&["pkg", "svc", "file", "file"])).collect();
    let mut module = 0;
    let resource = |(position, kind): (usize, &&'static str)| {
        module += usize::from(position > 0 && random.chance(35));
        let mut pick = |end: usize, wanted: &[&str], percent| {
            let candidates: Vec<_> = (0..end).filter(|other| wanted.contains(&kinds[*other])).collect();
            (!candidates.is_empty() && random.chance(percent)).then(|| random.pick(&candidates))
        };
        RandomResource {
            kind,
            module,
            after: pick(position, &["pkg", "file"], 30),
            notifies: pick(kinds.len(), &["svc"], 70).filter(|_| *kind == "file"),
            needs: pick(position, &["pkg"], 70).filter(|_| *kind != "pkg"),
        }
    };
    kinds.iter().enumerate().map(resource).collect()
}

/// The graph file with the resources of one module, or with all of them.
fn graph_text(resources: &[RandomResource], module: Option<usize>) -> String {
    let name = |position: usize| {
        if resources[position].kind == "file" { format!("/r{position}") } else { format!("r{position}") }
    };
    let ids = |other: Option<usize>| Vec::from_iter(other.map(|it| format!("{}[{}]", resources[it].kind, name(it))));
    let mut by_kind = BTreeMap::<_, Vec<Value>>::new();
    for (position, it) in resources.iter().enumerate().filter(|(_, it)| module.is_none_or(|only| it.module == only)) {
        let mut item = json!({"name": name(position), "after": ids(it.after), "notify": ids(it.notifies)});
        item["state"] = json!({"pkg": "installed", "svc": "running", "file": "exists"})[it.kind].clone();
        by_kind.entry(it.kind).or_default().push(item);
    }
    json!({"resources": by_kind}).to_string()
}

/// How the site orders its modules.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ModuleOrder {
    After,
    /// With a skipped module before each.
    Ordered,
}

fn in_modules(resources: &[RandomResource], order: ModuleOrder) -> SiteDirectory {
    let modules = 0..=resources.last().unwrap().module;
    let entries = |number: usize| match order {
        ModuleOrder::After => {
            let after = Vec::from_iter(number.checked_sub(1).map(|previous| format!("m{previous}")));
            vec![json!({"module": format!("m{number}"), "after": after})]
        }
        ModuleOrder::Ordered => {
            vec![json!({"module": "skipped", "when": false}), json!({"module": format!("m{number}")})]
        }
    };
    let uses = Vec::from_iter(modules.clone().flat_map(entries));
    let site = site(&json!({"ordered": order == ModuleOrder::Ordered, "use": uses}).to_string());
    modules
        .for_each(|number| site.write(&format!("modules/m{number}/graph.yaml"), graph_text(resources, Some(number))));
    site
}

/// A host on which every resource is missing at first.
struct SimulatedHost<'r> {
    resources: &'r [RandomResource],
    repaired: BTreeSet<usize>,
    /// The services that have not seen a change of a notifier.
    stale: BTreeSet<usize>,
}

impl SimulatedHost<'_> {
    fn finish(&mut self, action: &ScheduledAction, position: Option<usize>) -> ScheduleEvent {
        let Some(position) = position else {
            assert_eq!(action.kind, ActionKind::Check, "only the end of a module has no position");
            return ScheduleEvent::Checked(action.ticket, Ok(CheckSummary::Converged));
        };
        let resource = &self.resources[position];
        if action.kind == ActionKind::Check {
            let result = match resource.needs {
                Some(package) if !self.repaired.contains(&package) => Err(Fault::missing("no such file")),
                _ if self.repaired.contains(&position) => Ok(CheckSummary::Converged),
                _ => Ok(CheckSummary::Drifted(
                    "missing".into(),
                    PackageOverlap::None,
                    RepairTarget::Fixed,
                    Default::default(),
                )),
            };
            return ScheduleEvent::Checked(action.ticket, result);
        }
        assert!(resource.after.is_none_or(|earlier| self.repaired.contains(&earlier)), "r{position} ran too early");
        self.repaired.insert(position);
        self.stale.remove(&position);
        self.stale.extend(resource.notifies);
        let applied = Ok(Applied::Changed { summary: "done".into(), refreshed: true });
        match action.kind {
            ActionKind::Refresh => ScheduleEvent::Refreshed(action.ticket, applied),
            _ => ScheduleEvent::Applied(action.ticket, applied),
        }
    }
}

/// Runs the site's graph, with the actions ending in random order. Returns the repairs and refreshes in their order.
fn converge(
    site: &SiteDirectory,
    resources: &[RandomResource],
    random: &mut Random,
) -> Result<Vec<(ActionKind, usize)>, String> {
    let (path, host) = (site.path("graph.yaml"), Arc::new(HostServices::for_tests()));
    let options = AssembleOptions::for_file(&path).unwrap();
    let assembled = assemble(&mut GraphSite::open(&path), &options, &KnownExports::default(), KINDS, &host);
    let graph = assembled.graph.as_ref().ok_or_else(|| assembled.problems.to_string())?;
    let mut schedule = Schedule::new(ScheduleOptions { noop: false, recheck: false, converged: Duration::ZERO });
    schedule.replace(graph, &diff_graphs(&Graph::default(), graph), &BTreeSet::new(), true, Moment::START);
    let mut host = SimulatedHost { resources, repaired: BTreeSet::new(), stale: BTreeSet::new() };
    let (mut running, mut order) = (Vec::new(), Vec::new());
    loop {
        running.extend(std::iter::from_fn(|| schedule.next(Moment::START)));
        if running.is_empty() {
            break;
        }
        let action = running.swap_remove(random.below(running.len()));
        let name = &schedule.id_of(action.ticket).unwrap().name;
        let position = name.trim_start_matches(['/', 'r']).parse().ok();
        if action.kind != ActionKind::Check {
            order.extend(position.map(|position| (action.kind, position)));
        }
        schedule.step(host.finish(&action, position), Moment::START);
    }
    let reports = format!("{:?}", schedule.take_reports());
    match reports.contains("Failed") || host.repaired.len() < resources.len() || !host.stale.is_empty() {
        true => Err(format!("repaired {order:?}, not refreshed {:?}: {reports}", host.stale)),
        false => Ok(order),
    }
}

#[test]
fn ordered_modules_keep_the_waits_and_notifications_of_a_flat_graph() {
    for seed in (0..150).map(|round| first_seed().wrapping_add(round)) {
        let mut random = Random::new(seed);
        let resources = random_resources(&mut random);
        let mut converge = |site: &SiteDirectory, layout: &str| {
            converge(site, &resources, &mut random)
                .unwrap_or_else(|failure| panic!("MGMT_SEED={seed}, {layout}: {failure}\n{resources:#?}"))
        };
        converge(&site(&graph_text(&resources, None)), "flat");
        for layout in [ModuleOrder::After, ModuleOrder::Ordered] {
            let actions = converge(&in_modules(&resources, layout), &format!("{layout:?}"));
            let context = format!("MGMT_SEED={seed}, {layout:?}: {actions:?}");
            let (repairs, refreshes): (Vec<_>, Vec<_>) = actions.iter().partition(|it| it.0 == ActionKind::Apply);
            assert!(repairs.is_sorted_by_key(|(_, position): &&(_, usize)| resources[*position].module), "{context}");
            if layout == ModuleOrder::Ordered {
                let notified = BTreeSet::from_iter(resources.iter().filter_map(|it| it.notifies));
                assert_eq!(refreshes.len(), notified.len(), "{context}");
                assert!(actions.is_sorted_by_key(|(kind, _)| *kind == ActionKind::Refresh), "{context}");
            }
        }
    }
}

#[test]
fn a_later_module_notifies_an_earlier_one_in_plans_and_runs() {
    let site = site(
        "use: [{module: server}, {module: app, after: [server]}]
== modules/server/graph.yaml
resources: {exec: [{name: reload, cmd: 'cat ../app/a ../app/b >>seen', shell: /bin/sh, cwd: ., refreshonly: true}]}
== modules/app/graph.yaml
resources: {file: [{for: \"name in ['a', 'b']\", path: '{{ name }}', content: '{{ name }}', notify: ['exec[server/reload]']}]}",
    );
    assert_has(&site.ok("plan ."), &["exec[server/reload]: would", "3 would change"]);
    for _ in 0..2 {
        site.ok("apply .");
        assert_eq!(site.read("modules/server/seen"), "ab");
    }
}

#[test]
fn the_order_continues_through_empty_modules() {
    let modules = "
== modules/first/graph.yaml
resources: {exec: [{name: fails, cmd: 'false'}], file: [{path: ../../shared, content: x}]}
== modules/empty/graph.yaml
resources: {file: [{path: never, when: false}]}
== modules/outer/graph.yaml
use: [{module: empty, after: [first]}]
== modules/last/graph.yaml
resources: {file: [{path: ../../late, content: x}]}
== modules/sharing/graph.yaml
resources: {file: [{path: ../../late, content: x}, {path: ../../shared, content: x}]}";
    for uses in [
        "{module: empty, after: [first]}, {module: last, after: [empty]}",
        "{module: empty, after: ['exec[first/fails]', 'svc[missing]']}, {module: last, after: [empty]}",
        "{module: outer}, {module: last, after: [outer]}",
        // Each of these would close a cycle at one resource.
        "{module: empty, after: [first]}, {module: sharing, after: [empty]}",
        "{module: empty, after: [first, two]}, {module: empty, name: two, after: [empty]}, \
         {module: sharing, after: [two]}",
    ] {
        let site = site(&format!("use: [{{module: first}}, {uses}]{modules}"));
        assert!(!site.ends(1, "apply .").err.contains("cycle"), "{uses}");
        assert!(site.path("shared").exists() && !site.path("late").exists(), "{uses}");
    }
}

/// Each module appends its name to `log`. The first one is slow, and fails if `broken` exists.
const LOGGING_MODULES: &str = "
== modules/base/graph.yaml
resources: {exec: [{name: log, cmd: 'sleep 0.3; test ! -e broken && echo base >>log', shell: /bin/sh, cwd: ../..}]}
== modules/app/graph.yaml
resources: {exec: [{name: log, cmd: 'echo app >>log', shell: /bin/sh, cwd: ../..}]}";

#[test]
fn an_ordered_list_blocks_after_a_failure_and_selects_nothing() {
    let site = site(&format!("ordered: true\nuse: [{{module: base}}, {{module: app}}]{LOGGING_MODULES}"));
    site.ok("apply .");
    site.ok("apply . --only app");
    assert_eq!(site.read("log"), "base\napp\napp\n");
    site.write("broken", "");
    site.ends(1, "apply .");
    assert_eq!(site.read("log"), "base\napp\napp\n");
    site.edit("graph.yaml", "ordered: true", "ordered: always");
    assert_has(&site.ends(65, "validate .").err, &["ordered"]);
}

#[test]
fn a_chain_continues_through_skipped_modules_without_a_dependency() {
    let uses = "{module: base}, {module: mail, when: false, after: [base]}, {module: db, hosts: [role=db], after: [mail]}, \
                {module: app, after: [db]}";
    let site = site(&format!("use: [{uses}]{LOGGING_MODULES}"));
    site.ok("apply .");
    site.ok("apply . --only app");
    site.write("broken", "");
    site.ends(1, "apply .");
    assert_eq!(site.read("log"), "base\napp\napp\napp\n");
}

#[test]
fn a_value_that_is_not_passed_gets_a_note_that_fails_nothing() {
    let site = site("values: {port: 81}\nuse: [{module: app}]\n== modules/app/graph.yaml\nvalues: {port: 80}");
    for line in ["validate --fail-on-warnings .", "plan ."] {
        assert_has(&site.ends(0, line).err, &["note: 'port' is not passed to module[app]"]);
    }
    site.edit("graph.yaml", "module: app", "module: app, pass: [port]");
    assert_eq!(site.ends(0, "validate .").err, "");
}
