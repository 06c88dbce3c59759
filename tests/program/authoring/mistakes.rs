//! Typical mistakes. `mistakes.txt` has the sites, and `messages.txt` what `mgmt validate` prints for them.

use expect_test::expect_file;

use crate::site::site;

#[test]
fn each_error_has_a_place_an_excerpt_and_a_remedy() {
    let mut messages = String::new();
    for case in include_str!("mistakes.txt").split("#### ").skip(1) {
        let (title, files) = case.split_once('\n').unwrap();
        let site = site(files);
        messages += &format!("#### {title}\n{}\n", site.ends(65, "validate graph.yaml --hostname web1").err);
        let report: serde_json::Value =
            serde_yaml::from_str(&site.ends(65, "validate . --hostname web1 --format yaml").out).unwrap();
        for problem in report["files"][0]["problems"].as_array().unwrap() {
            let has_remedy = problem["hint"].is_string() || problem["message"] == "use a port above 1024";
            assert!(problem["column"].is_u64() && problem["excerpt"].is_string() && has_remedy, "{title}: {problem}");
        }
    }
    expect_file!["messages.txt"].assert_eq(&messages);
}

#[test]
fn the_first_format_names_the_remedy_for_words_of_the_second() {
    for rest in [
        "values: {a: 1}",
        "use: [{module: m}]",
        "resources: {svc: [{name: a, check: b}]}",
        "resources: {noop: [{name: a, when: b}]}",
        "collect: [{map: a}]",
    ] {
        let errors = site(&format!("graph: g\n{rest}")).ends(65, "validate .").err;
        assert!(errors.contains("delete that line"), "{errors}");
    }
}
