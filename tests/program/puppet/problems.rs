//! Catalogs that are wrong, damaged, or need Puppet.

use std::os::unix::fs::PermissionsExt;

use serde_json::{Value, json};

use super::catalogs::TestCatalog;
use crate::site::assert_has;

#[test]
fn a_problem_names_the_manifest_and_the_code_of_the_site() {
    let mut catalog = TestCatalog::new();
    catalog.class("Profile::Web", json!({})).add("Apache::Vhost", "www", json!({}));
    catalog.last()["file"] = "/code/site-modules/profile/manifests/web.pp".into();
    catalog.resources.push(json!({
        "type": "File", "title": "/x", "file": "/code/modules/apache/manifests/vhost.pp", "line": 2247,
        "parameters": {"mode": "0999"},
    }));
    catalog.contain("Apache::Vhost[www]", "File[/x]");
    let output = catalog.mgmt("validate web1.json");
    let site = "in Apache::Vhost[www] of Class[Profile::Web] at /code/site-modules/profile/manifests/web.pp:3";
    assert_has(&output.err, &["/code/modules/apache/manifests/vhost.pp:2247:1: error: File[/x]: ", "0999", site]);
    assert_eq!(output.code, 65);
}

#[test]
fn wrong_catalogs_change_nothing() {
    for (parameters, words) in [
        (json!({"require": "Package[none]"}), "`require` refers to Package[none], which is not in the catalog"),
        (json!({"require": "Class[Main]"}), "dependency cycle"),
        (json!({"content": "Deferred({'name' => 'f', 'arguments' => []})"}), "--render-as rich_data_json"),
    ] {
        let mut catalog = TestCatalog::new();
        catalog.logger("early", json!({})).add("File", "@/x", parameters);
        let output = catalog.mgmt("apply web1.json");
        assert_has(&output.err, &[words, "site.pp:3"]);
        assert!(output.code == 65 && !catalog.has("x") && !catalog.has("log"), "{output:?}");
    }
}

#[test]
fn two_resources_for_one_path_are_an_error_that_names_both() {
    for (type_name, title, parameters, words) in [
        ("File", "other", json!({"path": "@/x", "content": "b"}), "File[other]: manages the same path as File["),
        ("Concat_file", "parts", json!({"path": "@/x"}), "Concat_file[parts]: manages the same path as File["),
        ("File", "@/link/x", json!({"content": "b"}), "/link/x is the same as "),
    ] {
        let mut catalog = TestCatalog::new();
        catalog.add("File", "@/link", json!({"ensure": "link", "target": "@/"}));
        catalog.add("File", "@/x", json!({"content": "a"})).add(type_name, title, parameters);
        let output = catalog.mgmt("apply web1.json");
        assert_has(&output.err, &[words, "/x]", "also at"]);
        assert!(output.code == 65 && !output.err.contains("left to Puppet") && !catalog.has("x"), "{output:?}");
    }
}

#[test]
fn without_puppet_its_part_is_refused_by_name_and_the_rest_runs() {
    let mut catalog = TestCatalog::new();
    let deferred = json!({"__ptype": "Deferred", "name": "f", "arguments": []});
    catalog
        .add("Mysql_user", "anna@db", json!({"ensure": "present"}))
        .logger("dependent", json!({"require": "Mysql_user[anna@db]"}));
    catalog.add("File", "@/late", json!({"content": deferred})).add(
        "File",
        "@/odd",
        json!({"content": "x", "future": 1}),
    );
    catalog.logger("other", json!({}));
    let output = catalog.mgmt("apply web1.json");
    assert_has(
        &output.err,
        &["only Puppet knows the type Mysql_user", "`content` is of the type Deferred", "`future`"],
    );
    assert_has(&output.out, &["! puppet[Mysql_user[anna@db]]", "3 failed, 1 blocked"]);
    assert!(catalog.read("log") == "other\n" && !catalog.has("late") && !catalog.has("odd"));
}

#[test]
fn secrets_appear_in_no_output() {
    let mut catalog = TestCatalog::new();
    let secret = |text: &str| json!({"__ptype": "Sensitive", "__pvalue": text});
    catalog.add("File", "@/marked", json!({"content": "hunter2"})).last()["sensitive_parameters"] = json!(["content"]);
    catalog.add("Exec", "fails", json!({"command": "echo hunter2; false"})).last()["sensitive_parameters"] =
        json!(["command"]);
    catalog.add("File", "@/mode", json!({"mode": secret("hunter2")})).add(
        "Notify",
        "n",
        json!({"message": secret("hunter2")}),
    );
    catalog.add("Service", "s", json!({"ensure": secret("hunter2")}));
    catalog.add("Concat_file", "@/joined", json!({}));
    catalog.add("Concat_fragment", "part", json!({"target": "@/joined", "content": secret("hunter2")}));
    for line in ["validate", "plan", "plan --json", "import", "-vv apply", "apply --json"] {
        let output = catalog.mgmt(&format!("{line} web1.json"));
        assert!(!format!("{output:?}").contains("hunter2"), "{line}: {output:?}");
    }
    assert_eq!(catalog.read("marked") + &catalog.read("joined"), "hunter2hunter2");
    for (mode, is_exposed) in [(0o644, true), (0o600, false)] {
        std::fs::set_permissions(catalog.directory.path("web1.json"), PermissionsExt::from_mode(mode)).unwrap();
        assert_eq!(catalog.mgmt("plan web1.json").err.contains("all users can read it"), is_exposed);
    }
}

#[test]
fn a_catalog_is_read_as_people_save_it() {
    let mut catalog = TestCatalog::new();
    let text = catalog.add("File", "@/x", json!({"content": "é"})).text();
    let (notice, json) = text.split_once('\n').unwrap();
    let pretty = serde_json::to_string_pretty(&serde_json::from_str::<Value>(json).unwrap()).unwrap();
    let utf16: Vec<u8> = format!("\u{feff}{text}").encode_utf16().flat_map(u16::to_le_bytes).collect();
    let texts = [
        format!("\u{feff}{json}"),
        format!("\n{pretty}").replace('\n', "\r\n"),
        format!("{notice}\n{{\"a\"}}\n{json}done\n"),
    ];
    for bytes in texts.map(String::into_bytes).into_iter().chain([utf16]) {
        catalog.directory.write("WEB1.JSON", bytes);
        assert_has(&catalog.mgmt_as_is("plan WEB1.JSON").out, &["+é"]);
    }
    let latin1: Vec<u8> = json.chars().map(|c| u8::try_from(c).unwrap()).collect();
    for (bytes, words) in [
        (text.as_bytes()[..text.len() - 30].to_vec(), "it ends too early"),
        (json.replace(r#""catalog_format":2"#, r#""catalog_format":3"#).into_bytes(), "format 3"),
        (latin1, "is not UTF-8"),
        (
            format!(r#"{{"resources":[{{"type":"File","title":"/x","parameters":{{"a":{}"#, "[".repeat(100_000))
                .into_bytes(),
            "recursion limit",
        ),
    ] {
        catalog.directory.write("bad.json", bytes);
        let output = catalog.mgmt_as_is("validate bad.json");
        assert!(output.code == 65 && output.err.contains(words), "{words}: {output:?}");
    }
}

#[test]
fn code_cannot_be_compiled_without_puppet() {
    let catalog = TestCatalog::new();
    catalog.directory.write("site.pp", "notify { 'x': }");
    for line in [
        "run --puppet site.pp",
        "apply site.pp",
        "plan --puppet site.pp",
        "validate site.pp",
        "import --puppet site.pp",
    ] {
        let output = catalog.mgmt_as_is(line);
        assert!(
            output.code == 65 && output.err.contains("cannot compile site.pp: Puppet is not installed"),
            "{output:?}"
        );
    }
}

#[test]
fn no_value_of_any_parameter_causes_a_panic() {
    const TYPES: [(&str, &str); 15] = [
        (
            "File",
            "ensure path target content source mode recurse recurselimit ignore validate_cmd validate_replacement schedule",
        ),
        ("Concat_file", "ensure order tag mode"),
        ("Concat_fragment", "target order content source"),
        ("Exec", "command refresh path environment returns timeout tries try_sleep onlyif unless creates umask cwd"),
        ("Package", "name ensure install_options"),
        ("Service", "name ensure enable restart"),
        ("Mount", "name ensure options device dump"),
        ("Sysctl", "name value"),
        ("Cron", "name command minute special environment user"),
        ("User", "name uid gid groups home password expiry comment"),
        ("File_line", "path line match after"),
        ("Ini_setting", "path section setting value key_val_separator"),
        ("Host", "name ip host_aliases comment"),
        ("Sshkey", "name type key"),
        ("Schedule", "range weekday period repeat"),
    ];
    let values = json!([
        null, "", "é\u{0}\n%", "/", "/../", "99999999999999999999", -1, 1e300, true, [], [[""], 1], {}, "59:59 - 59", "@@",
        {"__ptype": "Binary", "__pvalue": 1}, {"__ptype": "Sensitive"}, {"__ptype": {}},
    ]);
    let mut catalog = TestCatalog::new();
    for (type_name, names) in TYPES {
        for name in names.split(' ').chain(["alias", "noop", "before"]) {
            for value in values.as_array().unwrap() {
                let title = format!("/t{}", catalog.resources.len());
                let usual = |name: &str| names.split(' ').any(|other| other == name);
                let given = [
                    ("ip", "::1"),
                    ("line", "l"),
                    ("setting", "s"),
                    ("command", "c"),
                    ("value", "v"),
                    ("path", &*title),
                ];
                let mut parameters: serde_json::Map<_, _> = given
                    .into_iter()
                    .filter(|(name, _)| usual(name))
                    .map(|(name, text)| (name.to_owned(), text.into()))
                    .collect();
                parameters.insert(name.to_owned(), value.clone());
                catalog.add(type_name, &title, parameters.into());
                if type_name == "Schedule" {
                    catalog.add("Notify", &title, json!({"schedule": title}));
                }
            }
        }
    }
    catalog.contain("Class[main]", "Stage[main]");
    let output = catalog.mgmt("validate web1.json");
    assert!(output.code == 65 && !output.err.contains("panic"), "{output:?}");
}

#[test]
fn a_graph_file_is_never_taken_for_puppet() {
    let catalog = TestCatalog::new();
    catalog.directory.write("graph.pp", "graph: g\nresources:\n  noop: [{name: a}]\n");
    catalog.directory.write("graph.json", r#"{"values": {"resources": []}, "resources": {"noop": [{"name": "a"}]}}"#);
    assert_has(&catalog.mgmt_as_is("validate graph.pp graph.json").out, &["graph.pp: valid", "graph.json: valid"]);
    assert_has(&catalog.mgmt_as_is("validate graph.json --only a").err, &["is not a Puppet catalog"]);
}
