//! Parameters of built-in kinds that `validate` and `expand` have to treat with care.

use crate::site::{assert_has, site};

#[test]
fn expand_keeps_the_types_in_the_arguments_of_a_module() {
    let site = site(
        "resources: {ansible: [{name: a, module: ping, args: {a: 0644, b: '0644', c: yes, d: ['yes', '22:22', x]}}]}",
    );
    let expanded = site.ok("expand .");
    assert_has(&expanded, &["a: 420\n", "b: !text '0644'", "c: true\n", "- !text yes\n", "- !text 22:22\n", "- x\n"]);
    site.write("graph.yaml", &expanded);
    assert_eq!(site.ok("expand ."), expanded);
}

#[test]
fn no_error_quotes_the_password_in_a_url() {
    for resources in [
        "git: [{path: /a, url: 'https://me:hunter2/x@h.test/a'}]",
        "git: [{path: /a, url: 'me:hunter2@h.test/a'}]",
        "git: [{path: /a, url: 'https://hunter2@h.test/a', ref: '-x'}]",
        "git: [{path: /a, repo: 'https://me:hunter2@h.test/a'}]",
        "git: [{path: /a, url: 'https://me:hunter2@h.test/a'}, {path: /a, url: 'https://me:hunter2@h.test/b'}]",
        "pkg_source: [{name: a, url: 'https://me:hunter2@h.test/a'}]",
    ] {
        let output = site(&format!("resources:\n  {resources}")).ends(65, "validate .").expect_text("**@h.test");
        assert!(!format!("{output:?}").contains("hunter2"), "{output:?}");
    }
}
