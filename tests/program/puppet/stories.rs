//! What catalogs do to files, and a site that moves over step by step.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;

use mgmt_testkit::wait::wait_until;
use serde_json::json;

use super::catalogs::TestCatalog;
use crate::site::assert_has;

#[test]
fn an_agent_repairs_at_the_event_and_follows_a_new_catalog() {
    let mut catalog = TestCatalog::new();
    catalog.logger("refreshed", json!({"refreshonly": true}));
    catalog.add("File", "@/motd", json!({"content": "one", "notify": "Exec[refreshed]"}));
    catalog.directory.write("web1.json", catalog.text());
    let agent = catalog.directory.agent(["run", "web1.json"]);
    agent.wait_for_log("converged after", 1);
    fs::remove_file(catalog.directory.path("motd")).unwrap();
    wait_until("it is repaired", || catalog.read("motd") == "one" && catalog.read("log").lines().count() == 2);
    catalog.last()["parameters"]["content"] = "two".into();
    catalog.directory.write("web1.json", catalog.text());
    wait_until("the new catalog runs", || catalog.read("motd") == "two");
    assert_eq!(agent.stop(), 0);
}

#[test]
fn contents_are_those_that_puppet_writes() {
    let mut catalog = TestCatalog::new();
    catalog.directory.write("modules/m/files/part", "module");
    catalog.add("File", "@//d/", json!({"ensure": "directory", "mode": "640"}));
    catalog.add("File", "@/d/text", json!({"content": "{{ host }} {% if %}"}));
    catalog.add("File", "@/d/binary", json!({"content": {"__ptype": "Binary", "__pvalue": "AAH/"}}));
    catalog.add("File", "@/d/copy", json!({"source": ["puppet:///modules/m/none", "puppet:///modules/m/part"]}));
    for order in ["alpha", "numeric"] {
        catalog.add(
            "Concat_file",
            order,
            json!({"path": format!("@/d/{order}"), "order": order, "tag": order, "ensure_newline": true}),
        );
        catalog.add("Concat_fragment", &format!("{order} b"), json!({"target": order, "order": 2, "content": "two\n"}));
        catalog.add(
            "Concat_fragment",
            &format!("{order} a"),
            json!({"target": "x", "tag": order, "source": "puppet:///modules/m/part"}),
        );
    }
    catalog.apply();
    let read = ["text", "copy", "alpha", "numeric"].map(|name| catalog.read(&format!("d/{name}")));
    assert_eq!(read, ["{{ host }} {% if %}", "module", "module\ntwo\n", "two\nmodule\n"]);
    assert_eq!(fs::read(catalog.directory.path("d/binary")).unwrap(), [0, 1, 255]);
    assert_eq!(fs::metadata(catalog.directory.path("d")).unwrap().permissions().mode() & 0o777, 0o750);
}

#[test]
fn validate_cmd_protects_the_file() {
    for command in ["/bin/grep -q good %", "grep -q good '%' && true", "false"] {
        let mut catalog = TestCatalog::new();
        catalog.directory.write("config", "old");
        catalog.add("File", "@/config", json!({"content": "bad", "validate_cmd": command}));
        assert_has(&catalog.mgmt("apply web1.json").out, &["the check failed"]);
        assert_eq!(catalog.read("config"), "old");
        catalog.last()["parameters"]["content"] = "good".into();
        assert_eq!(catalog.mgmt("apply web1.json").code, i32::from(command == "false"));
    }
}

#[test]
fn guards_and_exit_codes_are_those_of_puppet() {
    let mut catalog = TestCatalog::new();
    catalog.logger(
        "all",
        json!({"onlyif": ["true # comment", ["test", "a b", "=", "a b"]], "unless": ["false", "false"]}),
    );
    catalog.logger("not-all", json!({"onlyif": ["true", "false"]})).logger("one", json!({"unless": ["false", "true"]}));
    catalog.logger("created", json!({"creates": ["@/none", "@/web1.json"]})).logger("noop", json!({"noop": true}));
    catalog.add("Exec", "words", json!({"command": ["sh", "-c", "echo \"$0 $A\" >>@/log; exit 3", "it's"], "environment": "A=b=c", "returns": [0, 3]}));
    catalog.apply();
    assert_eq!(catalog.read("log"), "all\nit's b=c\n");
}

#[test]
fn a_schedule_becomes_a_window() {
    let mut catalog = TestCatalog::new();
    // A day that is neither today nor, in any time zone, a neighbour of it.
    let today = (mgmt_base::time::unix_ms() / 86_400_000 + 4) % 7;
    catalog.add("Schedule", "later", json!({"weekday": (today + 3) % 7})).add(
        "Schedule",
        "always",
        json!({"range": "0 - 0"}),
    );
    catalog.add("File", "@/later", json!({"content": "", "schedule": "later"}));
    catalog.add("File", "@/always", json!({"content": "", "schedule": "always", "require": "File[@/later]"}));
    catalog.apply();
    assert!(catalog.has("always") && !catalog.has("later"));
}

#[test]
fn classes_move_over_one_by_one_and_purges_spare_the_rest() {
    for choice in ["--only web", "--except ::Logs,main"] {
        let mut catalog = TestCatalog::new();
        ["d/stray", "d/of-puppet", "d/joined"].iter().for_each(|path| catalog.directory.write(path, "old"));
        catalog.class("Web", json!({})).logger("last", json!({"subscribe": "File[@/d/of-puppet]"}));
        catalog.add("File", "@/d", json!({"ensure": "directory", "recurse": true, "purge": true, "force": true}));
        catalog.logger("first", json!({"before": "Class[Logs]"}));
        catalog.class("Logs", json!({})).add("File", "@/d/of-puppet", json!({"content": "new"}));
        catalog.add("Concat_file", "@/d/joined", json!({})).add("Mysql_user", "anna", json!({}));
        let output = catalog.mgmt(&format!("apply web1.json {choice}"));
        assert_eq!(output.code, 0, "{output:?}");
        assert_has(&output.err, &["Exec[last]: changes that Puppet makes do not refresh it"]);
        assert_eq!(
            ["log", "d/stray", "d/of-puppet", "d/joined"].map(|path| catalog.read(path)),
            ["first\nlast\n", "", "old", "old"]
        );
        assert_has(&catalog.mgmt("apply web1.json --only wep").err, &["no class or tag 'wep' (did you mean 'web'?)"]);
    }
}
