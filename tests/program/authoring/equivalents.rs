//! The remedies for filters and methods of other tools work as they are printed.

use crate::site::site;

#[test]
fn a_remedy_for_an_unknown_filter_or_method_can_be_copied() {
    let site = site("resources: {file: [{path: /out, template: t}]}");
    for (unknown, result) in [("{}.has_key('a')", "true"), ("1|to_uuid", "659a7fb2")] {
        let expand = |expression: &str| {
            site.write("t", format!("is {{{{ {expression} }}}}").as_str());
            site.mgmt(["expand", "graph.yaml", "--hostname", "web1"])
        };
        let refused = expand(unknown);
        let remedy = refused.err.lines().find_map(|line| line.split_once("like this: ")?.1.strip_suffix(')'));
        let ended = expand(remedy.unwrap_or_else(|| panic!("{refused:?}")));
        assert!(ended.out.contains(&format!("is {result}")), "{unknown}: {ended:?}");
    }
}
