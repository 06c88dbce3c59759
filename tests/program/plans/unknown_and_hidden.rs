//! What a plan says behind an unknown result, and in place of a hidden diff.

use std::os::unix::fs::PermissionsExt as _;

use mgmt_testkit::directory::ProgramDirectory;
use serde_json::{Value, json};

const BEHIND_A_COMMAND: &str = "resources:
  exec:
  - {name: build, cmd: 'true'}
  - {name: reload, cmd: 'true', refreshonly: true}
  - {name: migrate, cmd: 'true', ifcmd: 'touch guard-ran', after: ['file[config]'], notify: ['exec[report]']}
  - {name: report, cmd: 'true', refreshonly: true}
  file:
  - {name: config, path: config, content: \"port = 80\\n\", after: ['exec[build]'], notify: ['exec[reload]']}
  - {name: same, path: same, content: same, after: ['exec[build]']}
  - {name: new, path: made/new, content: new, after: ['file[same]']}
";

#[test]
fn resources_behind_a_command_are_compared_and_no_guard_runs() {
    let directory = ProgramDirectory::new();
    directory.write("graph.yaml", BEHIND_A_COMMAND);
    directory.write("config", "port = 443\n");
    directory.write("same", "same");
    let texts = [
        "? file[config]: would change: content differs (exec[build] runs first, and may change this result)\n",
        "    -port = 443\n    +port = 80\n",
        "? exec[reload]: would run because it is notified (exec[build] runs first, and may change this result)\n",
        "? exec[migrate]: unknown, because",
        "? exec[report]: would run because it is notified, if exec[migrate] changes\n",
        "? file[new]: would change: missing (new, with mode 0644, owner ",
        "? file[same]: currently ok (exec[build] runs first, and may change this result)\n",
        "plan: 1 would change, 4 may change, 1 unknown, 1 currently ok, 0 ok",
    ];
    directory.mgmt(["plan", "graph.yaml"]).shows(0, &texts);
    let plan: Value = serde_json::from_str(&directory.mgmt(["plan", "graph.yaml", "--json"]).out).unwrap();
    let resource = |name: &str| plan["resources"].as_array().unwrap().iter().find(|it| it["resource"] == name).unwrap();
    assert_eq!(resource("file[config]")["answer"], "unknown");
    assert_eq!(resource("file[config]")["provisional"]["drift"], "content differs");
    assert_eq!(resource("file[same]")["provisional"], json!({"answer": "ok", "unless": "exec[build]"}));
    assert_eq!(resource("exec[report]")["provisional"]["if_changed"], "exec[migrate]");
    assert_eq!(resource("exec[migrate]").get("provisional"), None);
    assert!(!directory.path("guard-ran").exists());
}

#[test]
fn what_a_failure_blocks_is_not_announced() {
    let directory = ProgramDirectory::new();
    let graph = "resources: {file: [{name: a, path: a, content: a, owner: no-such-user},
        {name: b, path: b, content: b, after: ['file[a]']}]}";
    directory.write("graph.yaml", graph);
    directory.mgmt(["plan", "graph.yaml"]).shows(0, &["? file[b]: unknown, because file[a] would fail"]);
}

#[test]
fn a_hidden_diff_is_summarized() {
    let directory = ProgramDirectory::new();
    let graph = "resources:
  line: [{name: password, path: app.ini, match: '^password', line: 'password = second'}]
  file:
  - {name: token, path: token, content: \"new\\n\", sensitive: true}
  - {name: keys, path: authorized_keys, mode: '0600', content: \"ssh-ed25519 AAAAnewkey00 anna@desk\\n\"}
";
    directory.write("graph.yaml", graph);
    for (name, text) in [
        ("app.ini", "[main]\npassword = first\n[replica]\npassword = second\n"),
        ("token", "first\nof two\n"),
        ("authorized_keys", "ssh-ed25519 AAAAoldkey00 bela@desk\n"),
    ] {
        directory.write(name, text);
        std::fs::set_permissions(directory.path(name), std::fs::Permissions::from_mode(0o600)).unwrap();
    }
    let texts = [
        "other lines also match\n    (contents hidden: the file is not world-readable; would delete 1 line)\n",
        "(contents hidden: the resource is sensitive; would delete 2 lines and add 1)\n",
        " bela@desk\n    + SSH key SHA256:",
    ];
    let plan = directory.mgmt(["plan", "graph.yaml"]).shows(0, &texts).out;
    assert!(!plan.contains("first"), "{plan}");
    directory.mgmt(["apply", "graph.yaml"]).shows(0, &["other matching lines removed"]);
}

#[test]
fn each_member_of_a_tree_has_its_own_diff_and_its_own_privacy() {
    let directory = ProgramDirectory::new();
    directory.write("graph.yaml", "resources: {file: [{name: app, path: app/, source: release/, recurse: true}]}");
    let long: String = (0..300).map(|number| format!("{number}\n")).collect();
    for (name, text, mode) in [
        ("app/shop.py", "old code\n", 0o644),
        ("release/shop.py", "new code\n", 0o644),
        ("app/key", "old key\n", 0o600),
        ("release/key", "new key\n", 0o600),
        ("release/lib/long.txt", &long, 0o644),
    ] {
        directory.write(name, text);
        std::fs::set_permissions(directory.path(name), std::fs::Permissions::from_mode(mode)).unwrap();
    }
    let texts = [
        "/app/key:\n    (contents hidden: the file is not world-readable",
        "/app/lib/long.txt (new, with mode 0644, owner ",
        "more lines; --full-diff shows them",
        "/app/shop.py:\n    @@ -1 +1 @@\n    -old code\n    +new code\n",
    ];
    let plan = directory.mgmt(["plan", "graph.yaml"]).shows(0, &texts).out;
    let record = directory.mgmt(["plan", "graph.yaml", "--json"]).shows(0, &["+new code"]).out;
    assert!(!plan.contains("new key") && !record.contains("new key"), "{plan}{record}");
    directory.mgmt(["plan", "graph.yaml", "--show-private"]).shows(0, &["-old key\n    +new key\n"]);

    std::fs::set_permissions(directory.path("app"), std::fs::Permissions::from_mode(0o700)).unwrap();
    let plan = directory.mgmt(["plan", "graph.yaml"]).shows(0, &["/app/shop.py:\n    (contents hidden"]).out;
    assert!(!plan.contains("new code"), "{plan}");
}

#[test]
fn a_private_copy_of_a_generated_password_is_never_shown() {
    let directory = ProgramDirectory::new();
    let original = directory.path("original").display().to_string();
    let copy = format!("{{path: copy, mode: '0600', source: '{original}'}}");
    directory.write("graph.yaml", format!("resources: {{password: [{{path: '{original}'}}], file: [{copy}]}}"));
    directory.mgmt(["apply", "graph.yaml"]).shows(0, &[]);
    let password = std::fs::read_to_string(&original).unwrap();
    directory.write("copy", "edited\n");
    let plan = directory.mgmt(["plan", "graph.yaml", "--show-private"]).shows(0, &["contents hidden"]).out;
    assert!(!plan.contains(password.trim()), "{plan}");
}
