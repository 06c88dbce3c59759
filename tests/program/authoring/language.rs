//! What values, layers, loops, templates and modules come to.

use expect_test::expect;

use crate::site::site;

#[test]
fn layers_replace_and_add_and_defaults_follow() {
    let site = site(
        r#"
values:
  release: app-{{ version }}
  version: 1.10
  texts: [0644, no, 1_000]
  stage: test
  admins: [anna]
  limits: {web: {ports: [80]}, db: 1}
  sites: [{name: shop}]
  unused:
entries: {sites: {name: , port: 80}}
layers:
- {hosts: [role=web], values: {version: 2, admins+: [bela], limits+: {web+: {ports+: [443]}, db: 2}}}
- {hosts: [db1], values: {admins: []}}
- {when: stage == 'live', file: "{{ stage }}.yaml"}
- {file: missing.yaml, optional: true}
== live.yaml
admins+: ["{{ host }}"]"#,
    );
    expect![[r#"
        release: app-2                          # graph.yaml:2
        version: '2'                            # graph.yaml:12
        texts:                                  # graph.yaml:4
        - '0644'
        - no
        - 1_000
        stage: live                             # --set:1
        admins:                                 # graph.yaml:6 + graph.yaml:12 + live.yaml:1 + --set:2
        - anna
        - bela
        - web1
        - cleo
        limits:                                 # graph.yaml:7 + graph.yaml:12
          web:
            ports:
            - 80
            - 443
          db: 2
        sites:                                  # graph.yaml:8
        - name: shop
          port: 80
        unused: null                            # graph.yaml:9: 'unused' is not set
    "#]]
    .assert_eq(&site.ok("values graph.yaml --hostname web1 --label role=web --set stage=live --set admins+=[cleo]"));
    assert!(site.ok("values .").starts_with("release: app-1.10 "));
}

#[test]
fn expressions_mean_what_jinja_users_expect() {
    let site = site(
        "values: {n: 3, v: 1.10, l: [a, b], m: {z: 1, 80: http}, absent: }\nresources: {file: [{path: out, template: t.html}]}\n== part\n{{ n < 4 }}",
    );
    let cases = [
        (
            "{{ 1 < n <= 3 }} {{ not n == 3 }} {{ n + 1 == 4 and 'c' not in l }} {{ 'y' if l|length > 1 else 'n' }}",
            "true false true y",
        ),
        (
            "{% for x in l if x in ['b'] %}{{ x }}{% endfor %} {{ absent is not defined }} {{ absent|default(7) }}",
            "b true 7",
        ),
        (
            "{{ m|json }} {{ m[80] }} {{ m.items()|map('first')|join(',') }} <&>{{ '<' }}",
            r#"{"z":1,"80":"http"} http z,80 <&><"#,
        ),
        (
            "{{ v is version('1.9', '>') }} {{ v.split('.')[1] }} {{ \"it's\"|quote }} {{ 'no'|bool }}",
            r"true 10 'it'\''s' false",
        ),
        (
            r"{{ 'ab'|regex_replace('(a)', '\\1$') }} {{ l[-1] }}{{ '!' if n > 3 }} {{ (m|combine({'z': 2})).z }}",
            "a$b b 2",
        ),
        ("{% raw %}${#a[@]}{% endraw %} {% include 'part' %}.", "${#a[@]} true\n."),
        ("\u{feff}  {% if true %}\r\nx\r\n  {% endif %}\r\n", "x\n"),
    ];
    for (template, wanted) in cases {
        site.write("t.html", template);
        site.ok("apply .");
        assert_eq!(site.read("out"), wanted, "{template}");
    }
}

#[test]
fn modules_have_their_own_names_and_share_the_things_of_the_host() {
    let site = site(
        r#"
use:
- {for: "name in ['a', 'b']", module: app, name: "{{ name }}", with: {name: "{{ name }}"}}
- {hosts: [other], module: app, name: c}
resources:
  exec:
  - {name: migrate, cmd: "echo ${#a[@]} {% x %}", shell: bash, after: ["exec[a/migrate]", "exec[c/migrate]", "file[/srv/all]", "noop[never]"]}
  - {name: format, cmd: !text "docker ps -f {{.Name}}"}
  noop: [{name: never, when: false}]
== modules/app/graph.yaml
values: {name: }
resources:
  file: [{name: all, path: /srv/all/, state: exists, notify: ["exec[migrate]"]}]
  download: [{name: key, path: /srv/key, url: "https://example.com/key"}]
  archive: [{name: key, path: /srv/unpacked, source: /srv/key.tar}]
  exec: [{name: migrate, cmd: "echo {{ name }}"}]"#,
    );
    expect![[r#"
        flowchart LR
            v0["file[a/all]"]
            v1["download[a/key]"]
            v2["archive[a/key]"]
            v3["exec[a/migrate]"]
            v4["exec[b/migrate]"]
            v5["exec[migrate]"]
            v6["exec[format]"]
            v0 ==>|notify| v3
            v0 ==>|notify| v4
            v3 --> v5
            v0 --> v5
    "#]]
    .assert_eq(&site.ok("graph . --format mermaid --no-autoedges"));
    site.write("plain/graph.yaml", site.ok("expand ."));
    assert!(site.read("plain/graph.yaml").contains("cmd: echo ${#a[@]} {% x %}"));
    assert_eq!(site.ok("expand plain"), site.read("plain/graph.yaml"));
}

#[test]
fn a_directory_is_one_graph_of_both_formats() {
    let site = site(
        r#"#
== site.d/10.yaml
graph: old
resources: {file: [{name: old, path: ../old, state: exists, content: "{{ x }}", note: ignored}]}
== site.d/20.yaml
values: {x: 1}
resources: {file: [{path: ../new, content: "{{ x }}", after: ["file[old]"]}]}
== site.d/30.yaml
# nothing yet"#,
    );
    site.ok("apply site.d/ --set x=2");
    assert_eq!([site.read("old"), site.read("new")], ["{{ x }}", "2"]);
    site.write("site.d/30.yaml", "resources: {noop: [{name: '{{ x }}'}]}");
    assert!(site.ends(65, "validate site.d").err.contains("site.d/30.yaml:1:31: error: noop: 'x' is undefined"));
}

#[test]
fn import_keeps_braces_as_text() {
    let site = site(
        "graph: g\nresources:\n  file:\n  - {name: a, path: a, state: exists, content: '{{ a }}'}\n  - name: b\n    path: b\n    state: exists\n    content: |- # b\n\n      x\n      {{ b }}",
    );
    site.write("new.yaml", site.ok("import graph.yaml"));
    site.ok("apply new.yaml");
    assert_eq!([site.read("a"), site.read("b")], ["{{ a }}", "\nx\n{{ b }}"]);
}

#[test]
fn expansion_is_bounded() {
    let doubling = |form: &str| {
        (1..60).fold("values:\n  v0: xxxxxxxx\n".to_owned(), |text, n| {
            text + &format!("  v{n}: {}\n", form.replace('V', &format!("{{{{ v{} }}}}", n - 1)))
        })
    };
    let template = |text: &str| format!("resources: {{file: [{{path: out, template: t}}]}}\n== t\n{text}");
    for (files, message) in [
        (doubling("'VV'"), "larger than 16 MiB"),
        (doubling("['V', 'V']"), "more than 1000000 parts"),
        (
            template("{% for a in range(99999) %}{% for b in range(99999) %}{% endfor %}{% endfor %}"),
            "more than 3000000 steps",
        ),
        (template("{% include 't' %}"), "recursion limit"),
        (template(&format!("{{{{ 1{} }}}}", "+1".repeat(100_000))), "more than 300 operators"),
        (
            "resources: {file: [{for: n in range(999), path: '{{ n }}', content: \"{{ 'x' * 9999999 }}\"}]}".to_owned(),
            "more than 128 MiB",
        ),
    ] {
        let errors = site(&files).ends(65, "validate .").err;
        assert!(errors.contains(message), "{errors}");
    }
}

#[test]
fn every_example_site_is_valid_for_its_fleet() {
    let site = site("");
    site.generate_key("key");
    site.shell("cp -r \"$EXAMPLES\"/. .; cp key.pub application/operators.pub");
    site.ok("secret encrypt application/secrets/staging.yaml application/secrets/production.yaml --mesh application/fleet.yaml");
    site.shell("cp key.pub patroni/operators.pub");
    let encrypted = site.ends(0, "secret encrypt patroni/secrets/passwords.yaml --mesh patroni/fleet.yaml");
    assert!(encrypted.err.contains("note: db1 cannot decrypt") && !encrypted.err.contains("warning"), "{encrypted:?}");
    for graph in ["site/site.yaml", "users", "prometheus", "wireguard", "application", "roles", "patroni"] {
        let ended = site.ends(
            0,
            &format!("validate --all-hosts -i key --mesh {}/fleet.yaml {graph}", graph.trim_end_matches("/site.yaml")),
        );
        assert!(ended.err.is_empty() && !ended.out.contains("wait"), "{ended:?}");
    }
    assert!(
        site.ok("expand site/site.yaml --mesh site/fleet.yaml --hostname lb1").contains("server web2 10.0.0.12:808")
    );
    assert!(
        site.ok("validate --mesh application/fleet.yaml application")
            .contains("file[/etc/shop.env] would wait for the secret")
    );
}
