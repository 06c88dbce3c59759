//! The order of removals, with the real kinds.

use super::*;

/// The edges and the problems.
fn order(resources: &str) -> String {
    let text = format!("graph: g\nresources: {{{resources}}}");
    let known = KnownExports::default();
    let assembled = parse_and_assemble(text.as_bytes(), &options(), &known, mgmt_resources::KINDS, &host());
    assembled.graph.as_ref().map(edges).unwrap_or_default() + &assembled.problems.to_string()
}

#[test]
fn only_a_stopped_unit_comes_before_the_removal_of_its_files() {
    for (file, unit, wanted) in [
        ("", "state: stopped", "svc[a] -> file[f] automatic\n"),
        ("notify: ['svc[a]']", "state: stopped", "svc[a] -> file[f] automatic\n"),
        ("notify: ['svc[a]']", "state: running", "file[f] -> svc[a] notify\n"),
        ("notify: ['svc[a]']", "state: stopped, meta: {autoedge: false}", "file[f] -> svc[a] notify\n"),
        ("", "state: stopped, after: ['file[f]']", "file[f] -> svc[a]\n"),
    ] {
        for path in ["a.service", "a.service.d/b.conf", "a.service.d/"] {
            let file = format!("{{name: f, path: /etc/systemd/system/{path}, state: absent, {file}}}");
            assert_eq!(order(&format!("file: [{file}], svc: [{{name: a, {unit}}}]")), wanted, "{file} {unit}");
        }
    }
}

#[test]
fn a_member_goes_before_its_directory_and_after_what_stays() {
    let files = "file: [{name: a, path: a/, state: exists}, {name: b, path: a/b/, state: absent}, \
                 {name: c, path: a/b/c, state: absent}]";
    assert_eq!(
        order(files),
        "file[a] -> file[b] automatic\nfile[a] -> file[c] automatic\nfile[c] -> file[b] automatic\n"
    );
}

#[test]
fn a_directory_that_takes_its_members_with_it_comes_first() {
    let files = "file: [{name: a, path: a/, state: absent, recurse: true, force: true}, \
                 {name: b, path: a/b/, state: absent}]";
    assert_eq!(order(files), "file[a] -> file[b] automatic\n");
}

#[test]
fn a_job_goes_before_its_user_and_that_before_its_group() {
    let resources = "cron: [{name: a, crontab: true, user: a, state: absent}], user: [{name: a, state: absent}], \
                     group: [{name: a, state: absent}]";
    assert_eq!(order(resources), "user[a] -> group[a] automatic\ncron[a] -> user[a] automatic\n");
}
