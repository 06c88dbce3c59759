//! `mgmt import` of a catalog.

use std::os::unix::fs::PermissionsExt as _;

use expect_test::expect;
use serde_json::json;

use super::catalogs::TestCatalog;
use crate::site::assert_has;

fn site() -> TestCatalog {
    let mut catalog = TestCatalog::new();
    catalog.class("App::Config", json!({"notify": "Class[App::Service]"}));
    catalog.add("File", "@/app", json!({"ensure": "directory", "mode": "0644", "replace": true, "backup": false}));
    catalog.add(
        "File",
        "short",
        json!({"path": "@/app/short", "ensure": "file", "content": "a {{ b }}\nc\n", "require": "File[@/app]"}),
    );
    catalog.add("File", "@/app/long", json!({"content": "line\n".repeat(20)}));
    catalog.add("File", "@/app/key", json!({"content": "hunter2"})).last()["sensitive_parameters"] = json!(["content"]);
    catalog.class("App::Service", json!({})).logger("restart", json!({"refreshonly": true, "returns": 0, "tries": 1}));
    catalog.add("Exec", "login", json!({"command": "echo hunter2 >@/done", "creates": "@/done", "timeout": 0}));
    catalog.last()["sensitive_parameters"] = json!(["command"]);
    catalog
}

#[test]
fn the_graph_file_is_one_to_own() {
    let catalog = site();
    let output = catalog.mgmt("import web1.json");
    assert_eq!(output.code, 0, "{output:?}");
    let text = output.out.replace(catalog.directory.root.to_str().unwrap(), "/srv");
    expect![[r##"
        # Imported from a Puppet catalog. `mgmt explain KIND` describes the parameters.
        values:
          exec_login_cmd:
        layers:
        # This file has secrets in clear text. `mgmt explain secrets` tells how to encrypt them.
        - file: files/secrets.yaml

        sections:
        - name: class app::config
          resources:
            file:
            - name: /srv/app/
              state: exists
              mode: "0755"
              notify: ["noop[app::config end]"]
            - name: /srv/app/short
              content: !text |
                a {{ b }}
                c
              notify: ["noop[app::config end]"]
            - name: /srv/app/long
              source: files/srv/app/long
              notify: ["noop[app::config end]"]
            - name: /srv/app/key
              source: files/srv/app/key
              source_modes: false
              sensitive: true
              notify: ["noop[app::config end]"]
            noop:
            - name: app::config end
              pass: true
              notify: ["exec[restart]", "exec[login]"]

        - name: class app::service
          resources:
            exec:
            - name: restart
              cmd: echo restart >>/srv/log
              shell: /bin/sh
              timeout: 300
              log_output: on_failure
              refreshonly: true
            - name: login
              cmd: "{{ exec_login_cmd }}"
              shell: /bin/sh
              log_output: on_failure
              creates: /srv/done
              sensitive: true
              meta: {poll: 1800}
              order_after: ["exec[restart]"]
    "##]]
    .assert_eq(&text);
    let mode = |path: &str| catalog.directory.path(path).metadata().unwrap().permissions().mode() & 0o777;
    let beside = |name: &str| format!("files{}/app/{name}", catalog.directory.root.display());
    assert_eq!([mode(&beside("long")), mode(&beside("key")), mode("files/secrets.yaml")], [0o644, 0o600, 0o600]);
    catalog.directory.write(&beside("long"), "edited");
    assert_has(&catalog.mgmt("import web1.json").err, &["exists with different contents"]);
}

#[test]
fn it_has_the_plan_and_the_effect_of_the_catalog() {
    let catalog = site();
    catalog.directory.write("site.yaml", catalog.mgmt("import web1.json").out);
    let plan = |file: &str| {
        let output = catalog.mgmt(&format!("plan --json {file}"));
        let plan: serde_json::Value = serde_json::from_str(&output.out).unwrap_or_else(|_| panic!("{output:?}"));
        let answer = |resource: &serde_json::Value| {
            format!("{} {} {}", resource["resource"], resource["answer"], resource["diff"])
        };
        plan["resources"].as_array().unwrap().iter().map(answer).collect::<std::collections::BTreeSet<_>>()
    };
    assert_eq!(plan("site.yaml"), plan("web1.json"));
    assert_eq!(catalog.mgmt("apply site.yaml").code, 0);
    assert_eq!([catalog.read("log"), catalog.read("done")], ["restart\n", "hunter2\n"]);
    assert_eq!(catalog.mgmt("plan --detailed-exitcode web1.json").code, 0);
}
