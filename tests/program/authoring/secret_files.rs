//! The commands of `mgmt secret` lose nothing, and tools do not give a secret away.

use mgmt_testkit::process::{MGMT, ProgramOutput, run_to_end};

use crate::site::{SiteDirectory, assert_has, site};

const FOR_FLEET: &str = "--mesh fleet.yaml -i operators";

/// A site whose secret `s.yaml.age` has a password for `db1`.
fn with_secret(resources: &str) -> SiteDirectory {
    let site = site(&format!(
        "values: {{password: , a: x, b: x, key: x}}\nlayers: [{{file: s.yaml.age}}]\nresources:{resources}"
    ));
    ["operators", "db1", "db2", "other"].into_iter().for_each(|name| site.generate_key(name));
    write_fleet(&site, &["db1"]);
    site.write("s.yaml", "password: Tr0ub4dor\n");
    site.ok(&format!("secret encrypt s.yaml {FOR_FLEET}"));
    site
}

fn write_fleet(site: &SiteDirectory, hosts: &[&str]) {
    let line = |host: &&str| {
        format!("  {host}: {{ssh_host_keys: {{ed25519: {}}}}}\n", site.read(&format!("{host}.pub")).trim())
    };
    site.write("fleet.yaml", format!("hosts:\n{}", hosts.iter().map(line).collect::<String>()));
}

fn edit(site: &SiteDirectory, text: &str) -> ProgramOutput {
    site.write("edited", text);
    let mut command = site.command(format!("secret edit s.yaml.age {FOR_FLEET}").split(' '));
    command.env("VISUAL", "mv edited");
    run_to_end(command)
}

#[test]
fn a_single_host_needs_no_option_unless_another_would_lose_the_secret() {
    let site = with_secret(" {}");
    let (before, here) = (site.read("s.yaml.age"), "--host-key other -i operators");
    site.write("s.yaml", "password: new\n");
    for verb in ["rekey", "edit s.yaml.age", "encrypt s.yaml --force"] {
        assert_has(&site.ends(69, &format!("secret {verb} {here}")).err, &["1 key of another host", "--local"]);
    }
    assert_eq!(site.read("s.yaml.age"), before);
    site.ok(&format!("secret rekey --local {here}"));
    assert_eq!(site.ends(0, &format!("secret encrypt s.yaml --force {here}")).err, "");
    assert_eq!(site.ok("secret show s.yaml.age --host-key other"), "password: new\n");
    let _agent = site.start(". --host-key other --hostname solo");
    assert_has(&site.ok(&format!("secret rekey {here}")), &["for solo, 1 operator"]);
}

#[test]
fn nothing_is_replaced_or_stored_that_would_not_load() {
    let site = with_secret(" {noop: [{name: a, comment: '{{ password }}'}]}");
    site.write("s.yaml", "a: second\n");
    assert_has(&site.ends(73, &format!("secret encrypt s.yaml {FOR_FLEET}")).err, &["mgmt secret edit"]);
    for (text, message) in
        [("password: !Xy12\n", "in quotes"), ("pasword: a\n", "did you mean"), ("a: b\n", "must be given")]
    {
        assert_has(&edit(&site, text).expect_code(65).err, &[message]);
    }
    assert_eq!(site.ok("secret show s.yaml.age -i operators"), "password: Tr0ub4dor\n");
    assert_has(&edit(&site, "a: b\npassword: ab{{7*7}}\n").expect_code(0).err, &["s.yaml.age:2", "!text"]);
    assert_eq!(edit(&site, "password: !text ab{{7*7}}\n").expect_code(0).err, "");
    site.ok(&format!("secret encrypt s.yaml --force {FOR_FLEET}"));
    assert_eq!(site.ok("secret show s.yaml.age --host-key db1"), "a: second\n");
}

#[test]
fn a_rekey_is_announced_without_a_key_and_changes_no_bytes_in_vain() {
    let site = with_secret(" {}");
    let warnings = || site.ends(0, "validate --all-hosts --mesh fleet.yaml .").err;
    let before = site.read("s.yaml.age");
    assert!(site.ok(&format!("secret rekey {FOR_FLEET}")).contains("unchanged") && site.read("s.yaml.age") == before);
    assert_eq!(warnings(), "");
    write_fleet(&site, &["db2"]);
    site.write("operators.pub", site.read("other.pub"));
    assert_has(&warnings(), &["cannot be decrypted by db2", "1 key in operators.pub", "still encrypted for 2 keys"]);
    assert_has(&site.ends(77, &format!("secret rekey {FOR_FLEET}")).err, &["you could not decrypt it"]);
    assert_eq!(site.read("s.yaml.age"), before);
    site.ok(&format!("secret rekey --force {FOR_FLEET}"));
    assert_eq!(warnings(), "");
}

#[test]
fn a_whole_file_is_a_secret_byte_for_byte() {
    let site = with_secret(" {file: [{path: out, content: '{{ key }}', mode: '0600'}]}");
    site.edit("graph.yaml", "s.yaml.age}", "s.yaml.age}, {file: tls.key.age, as: key}");
    site.write("tls.key", "Proc-Type: {{ 4\r\nline\n\n");
    site.ok(&format!("secret encrypt tls.key {FOR_FLEET}"));
    site.ok("apply . --host-key db1");
    assert_eq!(site.read("out"), "Proc-Type: {{ 4\r\nline\n\n");
    assert!(!site.ok("expand . --host-key db1").contains("Proc-Type"));
}

#[test]
fn a_secret_file_masks_the_output_of_commands_but_not_the_words_of_mgmt() {
    let site = with_secret(
        "
  file: [{path: out, content: '{{ key }}', mode: '0600'}, {path: other, content: a, group: notes}]
  exec: [{name: a, cmd: 'cat out; false', shell: /bin/sh, cwd: ., after: ['file[out]']}]",
    );
    site.edit("graph.yaml", "s.yaml.age}", "s.yaml.age}, {file: conf.age, as: key}");
    site.write("conf", "# ignored if this does not exist\nphrase correct horse battery\n");
    site.ok(&format!("secret encrypt conf {FOR_FLEET}"));
    let ended = site.ends(1, "apply . --host-key db1");
    let output = ended.out + &ended.err;
    assert_has(&output, &["group notes does not exist", "(secret)"]);
    assert!(!output.contains("horse"), "{output}");
}

#[test]
fn only_the_public_values_of_a_secret_may_be_names() {
    let site = with_secret(" {noop: [{name: '{{ a }}', comment: '{{ password }}'}]}");
    site.write("s.yaml", "a: shop\npassword: Tr0ub4dor\n");
    site.ok(&format!("secret encrypt s.yaml --force {FOR_FLEET}"));
    assert_has(&site.ends(65, "validate . --host-key db1").err, &["derived from a secret"]);
    site.edit("graph.yaml", "s.yaml.age}", "s.yaml.age, public: [a]}");
    let expanded = site.ok("expand . --host-key db1");
    assert!(expanded.contains("name: shop") && !expanded.contains("Tr0ub4dor"), "{expanded}");
}

#[test]
fn git_shows_and_merges_secrets() {
    let site = with_secret(" {}");
    let mgmt = &*MGMT;
    site.shell(&format!(
        "git init -qb main; git config user.name a; git config user.email a@example.org
        echo '*.age diff=secret merge=secret' > .gitattributes
        git config diff.secret.textconv '{mgmt} secret show -i operators'
        git config merge.secret.driver '{mgmt} secret merge %O %A %B %P {FOR_FLEET}'
        git add .gitattributes s.yaml.age; git commit -qm base; git branch b; git branch c"
    ));
    for (branch, line) in [("b", "b: 2"), ("c", "a: 3"), ("main", "a: 1")] {
        site.shell(&format!("git checkout -q {branch}"));
        edit(&site, &format!("password: Tr0ub4dor\n{line}\n")).expect_code(0);
        assert_has(&site.shell("git diff; git commit -qam edit"), &[&format!("\n+{line}\n")]);
    }
    site.shell("git merge --no-edit b");
    assert_has(&site.shell("! git merge c 2>&1"), &["both sides changed a", "CONFLICT"]);
    assert_eq!(site.ok("secret show s.yaml.age -i operators"), "password: Tr0ub4dor\na: 1\nb: 2\n");
}

#[test]
fn failures_have_their_reasons_and_no_secret() {
    let site = with_secret(
        r#"
  file: [{path: conf, content: "{{ password|b64encode }}", mode: '0600'}, {path: owned, content: "{{ password }}", mode: '0600', owner: nosuchuser7}]
  exec:
  - {name: own, cmd: "echo refused $P >&2; exit 1", shell: sh, env: {P: "{{ password }}"}}
  - {name: neighbour, cmd: "echo quoted $(cat conf); exit 1", shell: sh, cwd: ., after: ['file[conf]']}
  - {name: hidden, cmd: "echo computed; exit 1", shell: sh, sensitive: true}"#,
    );
    let ended = site.ends(1, "apply . -vv --host-key db1");
    let all = ended.out + &ended.err;
    assert_has(&all, &["nosuchuser7", "refused (secret)", "quoted (secret)", "the reason is hidden"]);
    assert!(!["Tr0ub4dor", "VHIwdWI0ZG9y", "computed"].iter().any(|secret| all.contains(secret)), "{all}");
}

#[test]
fn a_secret_in_a_command_line_is_a_warning() {
    let site = with_secret(" {}");
    for (resources, warning) in [
        ("exec: [{name: a, cmd: 'true {{ password }}'}]", "`env` or `stdin`"),
        ("cron: [{name: a, schedule: daily, cmd: 'true {{ password }}'}]", "every user can read"),
        ("svc: [{name: a, check: 'true {{ password }}'}]", "every user can read"),
        ("cron: [{name: a, schedule: daily, cmd: cat, stdin: '{{ password }}'}]", ""),
        ("file: [{path: a, content: '{{ password }}'}]", ""),
        ("exec: [{name: a, cmd: 'true', env: {A: '{{ password }}'}}]", ""),
    ] {
        site.write(
            "other.yaml",
            site.read("graph.yaml").replace("resources: {}", &format!("resources: {{{resources}}}")),
        );
        let errors = site.ends(0, "validate other.yaml --host-key db1").err;
        assert!(errors.contains(warning) && errors.is_empty() == warning.is_empty(), "{resources}: {errors}");
    }
}

#[test]
fn a_secret_that_yaml_reads_as_a_comment_is_a_warning() {
    let site = with_secret(" {}");
    assert_has(&edit(&site, "password: a\nkey: #Xy12\n").expect_code(0).err, &["s.yaml.age:2: this value is empty"]);
    assert_eq!(edit(&site, "password: a\nkey: ''\n").expect_code(0).err, "");
}

#[test]
fn a_plan_names_the_changed_values_and_shows_no_secret() {
    let site = with_secret(" {file: [{name: env, path: env, template: env.j2, mode: '0600'}]}");
    site.write(
        "env.j2",
        "A={{ a }}\nDSN=pg://shop:{{ password }}@db\n{% set t = password | b64encode %}B={{ b }}\nT={{ t }}\n",
    );
    let run = |line: &str| site.ok(&format!("{line} . --host-key db1"));
    run("apply");
    assert_has(&run("plan --set a=40"), &["(changes in: a)"]);
    edit(&site, "password: correct-horse\n").shows(0, &[]);
    let plans = [run("plan"), run("plan --json"), run("plan --show-private")];
    plans.iter().for_each(|plan| assert_has(plan, &["(changes in: password"]));
    assert_has(&plans[2], &["-(2 old lines not shown)", "+DSN=pg://shop:(secret)@db"]);
    for secret in ["Tr0ub4dor", "VHIwdWI0ZG9y", "correct-horse", "Y29ycmVjdC1ob3JzZQ"] {
        assert!(!plans.concat().contains(secret), "{secret} in {plans:?}");
    }
}
