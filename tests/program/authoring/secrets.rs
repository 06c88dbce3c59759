//! Secrets reach the hosts that their layer names, and appear nowhere else.

use mgmt_testkit::is_slow_run;
use mgmt_testkit::process::run_to_end;
use mgmt_testkit::wait::wait_until;

use crate::site::{SiteDirectory, site};

const MARK: &str = "Zq7mark";

fn secret_count() -> usize {
    if is_slow_run() { 1000 } else { 50 }
}

fn marked_values() -> String {
    (0..secret_count()).fold("secrets:\n".to_owned(), |text, n| text + &format!("  K{n}: {MARK}{n}\n"))
}

fn with_keys(files: &str, hosts: &str) -> SiteDirectory {
    let site = site(files);
    site.directory("out");
    hosts.split_whitespace().chain(["operators"]).for_each(|name| site.generate_key(name));
    site
}

#[track_caller]
fn assert_hidden(site: &SiteDirectory, line: &str) {
    let ended = site.mgmt(line.split_whitespace());
    assert!(
        [0, 1, 65].contains(&ended.code) && !format!("{ended:?}").to_lowercase().contains(&MARK.to_lowercase()),
        "{line}: {ended:?}"
    );
}

#[test]
#[ignore = "slow: .ci/run"]
fn a_secret_for_two_of_five_hosts_is_found_nowhere_else() {
    let site = with_keys(
        r#"
values: {secrets: {K1: default}, port: 80}
layers: [{hosts: ['db*'], file: secrets/db.yaml.age, optional: true}]
collect: [{as: everyone}]
resources:
  file:
  - {path: "out/{{ host }}", template: all.j2, mode: '0600'}
  - {path: "out/{{ host }}.port", content: "{{ port }}"}
  - {path: "out/{{ host }}.refused", content: "{{ secrets|json }}", mode: '0600', check: sh -c 'cat %; false'}
  exec: [{name: loud, cmd: "echo {{ secrets.K1 }} $A; exit 1", shell: sh, env: {A: "{{ secrets|json }}"}}]
  msg: [{name: loud, body: "{{ secrets.K1 }}"}]
== all.j2
{{ secrets.values()|join(' ') }}"#,
        "db1 db2 db3 web1 web2 web3",
    );
    let start = |host| site.start(&format!(". -v --hostname {host} --host-key {host}"));
    let mut agents = Vec::from(["db1", "db2", "web1", "web2", "web3"].map(start));
    site.wait_for_output("facts --all-hosts --hostname db1", "  web3:\n");
    wait_until("all answer", || {
        site.mgmt(["facts", "--all-hosts", "--hostname", "db1"]).out.matches("ssh-ed25519").count() == 5
    });
    site.write("plain", marked_values());
    let mut edit = site.command(["secret", "edit", "secrets/db.yaml.age", "--hostname", "db1"]);
    edit.env("EDITOR", "mv plain");
    assert_eq!(run_to_end(edit).out, "secrets/db.yaml.age: encrypted for db1, db2, 1 operator\n");
    let wanted = (0..secret_count()).map(|n| format!("{MARK}{n}")).collect::<Vec<_>>().join(" ") + "\n";
    ["out/db1", "out/db2"].iter().for_each(|path| site.wait_for_file(path, &wanted));
    assert!(site.ok("values . --hostname db1 --host-key web1").contains("cannot decrypt"));

    agents.push(start("db3"));
    site.wait_for_output("status --hostname web1", "db3: waiting file[out/db3]: waits for the secret");
    assert!(site.read("out/db3.port") == "80" && !site.path("out/db3").exists(), "a default must not replace a secret");
    site.ends(77, "secret rekey --hostname web1 -i web1");
    site.ok("secret rekey --hostname web1 -i operators");
    site.wait_for_file("out/db3", &wanted);

    for format in ["", "--json"] {
        for verb in ["status --all", "events", "exports", "kv list", "facts --all-hosts"] {
            assert_hidden(&site, &format!("{verb} {format} --hostname db1"));
        }
        for verb in ["plan", "apply", "values", "expand", "validate"] {
            assert_hidden(&site, &format!("{verb} . -vv {format} --hostname db1 --host-key db1"));
        }
    }
    for agent in agents {
        assert_eq!(agent.log().lines().find(|line| line.contains(MARK)), None);
        agent.stop();
    }
    assert_eq!(site.shell(&format!("grep -rl {MARK} . | sort")), "./out/db1\n./out/db2\n./out/db3\n");
}

#[test]
fn errors_do_not_quote_a_secret_and_it_cannot_leave_the_host() {
    let site = with_keys("values: {s: }\nlayers: [{file: s.yaml.age}]\nresources: {}", "");
    site.write("s.yaml", format!("s: {MARK}"));
    site.ok("secret encrypt s.yaml --local");
    assert!(!site.path("s.yaml").exists());
    for (resources, message) in [
        ("kv: [{name: a, value: {a: '{{ s|upper }}'}}]", "cannot be exported"),
        ("file: [{name: '@@a', path: /a, content: '{{ s[1:] }}'}]", "cannot be exported"),
        ("file: [{path: '/{{ s }}'}]", "would be shown"),
        ("file: [{path: /a, mode: '{{ s }}'}]", "hidden"),
        ("user: [{name: a, uid: '{{ s }}'}]", "hidden"),
        ("noop: [{name: a, when: s}]", "this is a string"),
        ("noop: [{name: a, comment: '{{ error(s) }}'}]", "hidden"),
        ("noop: [{name: a, comment: '{{ error(\"cannot compare \" ~ s) }}'}]", "hidden"),
        ("noop: [{name: a, comment: '{{ facts.os[s] }}'}]", "undefined"),
        ("exec: [{name: a, cmd: 'echo ${{ s }} | cat'}]", "hidden"),
    ] {
        site.write("other.yaml", site.read("graph.yaml").replace("{}", &format!("{{{resources}}}")));
        let errors = site.ends(65, "validate other.yaml -i operators").err;
        assert!(errors.contains(message) && !errors.contains(MARK), "{errors}");
    }
}

#[test]
fn a_secret_stays_hidden_in_every_example() {
    let site = with_keys("", "");
    let words = format!("[{}]", (0..secret_count()).map(|n| format!("{MARK}{n}")).collect::<Vec<_>>().join(", "));
    site.shell("cp -r \"$EXAMPLES\" modules; cp modules/site/site.yaml modules/site/graph.yaml");
    site.edit("modules/application/graph.yaml", r#"file: "secrets/{{ environment }}.yaml.age""#, "values: {}");
    // A plan for a package would ask the package manager of this machine, which takes seconds.
    site.shell(r"find modules -name graph.yaml -exec sed -i '/^  pkg:/,/^$/s/^  - name: .*/&\n    when: false/' {} +");
    for (example, host, given) in [
        ("site", "web1", "sites: [{name: a, aliases: '{{ s }}'}]"),
        ("users", "web1", "people: {anna: {uid: 2001, access: [web], keys: '{{ s }}'}}"),
        ("prometheus/modules/prometheus", "web1", "interval: '{{ s|join }}'"),
        ("wireguard", "web1", "network: '{{ s|join }}'"),
        ("application", "prod-app1", "secrets: {A: '{{ s|join }}'}"),
        ("roles/modules/postgresql", "db1", "databases: {shop: '{{ s|join }}'}"),
    ] {
        let announcement = "resources: {kv: [{name: metrics.a, mapped: true, value: 1}]}";
        site.write("graph.yaml", format!("values: {{s: }}\nlayers: [{{file: s.yaml.age}}]\nuse: [{{module: modules/{example}, with: {{{given}}}}}]\n{announcement}"));
        site.write("s.yaml", format!("s: {words}"));
        site.ok("secret encrypt s.yaml --local --force");
        let fleet = format!(
            ". --hostname {host} -i operators --mesh modules/{}/fleet.yaml",
            example.split('/').next().unwrap()
        );
        assert!(site.ok(&format!("expand {fleet}")).contains("(sensitive)"), "{example}");
        ["expand", "values", "validate"].iter().for_each(|verb| assert_hidden(&site, &format!("{verb} -vv {fleet}")));
        assert_hidden(&site, &format!("plan . -vv --no-guards --json --hostname {host} --host-key operators"));
    }
}

#[test]
fn excerpts_leave_out_passwords_and_sensitive_resources() {
    for item in [
        "user: [{name: a, password: 'MARK}]",
        "user: [{name: a, password: '$6$MARK', shel: x}]",
        "file: [{name: /a, content: !$6$MARK }]",
        "file: [{name: /a, content: MARK, sensitive: true, mode: x}]",
        "file: [{name: /a, content: MARK, Sensitiv: true}]",
        "file: [{name: /a, content: MARK, no_log: true}]",
        "file: [{name: /a, content: MARK, meta: {sensitive: true}}]",
    ] {
        let site = site(&format!("resources:\n  {}\n", item.replace("MARK", MARK)));
        let ended = site.mgmt(["validate", "graph.yaml"]);
        assert!(ended.code == 65 && ended.err.contains("graph.yaml:") && !ended.err.contains(MARK), "{ended:?}");
    }
}
