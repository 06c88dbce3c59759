//! Generates `docs/kinds`: a page for each kind, their index, and the page of the keys that all resources have.

use std::collections::BTreeMap;

use expect_test::expect_file;

use mgmt::cli::help::explain::kind::{KindBlock, KindSection, common_keys, sections, type_text};
use mgmt::cli::help::explain::topics::META_KEY_DOCS;
use mgmt::cli::print;
use mgmt_agent::kinds::KINDS;
use mgmt_resources::KindInfo;
use mgmt_resources::kind::{ParamInfo, ParamType};
use mgmt_site::assemble::shipped_kinds;
use mgmt_testkit::repository_path;

use super::{code, keys, pages, table};

/// The width of paragraphs.
const WIDTH: usize = 120;

const GENERATED: &str =
    "<!-- Generated: change the code or the manifest, then run `UPDATE_EXPECT=1 cargo test --test program manual`. -->";

/// The sections of the index, and their kinds.
const TASKS: [(&str, &str); 11] = [
    ("Write and edit files", "file line ini"),
    ("Install packages", "pkg pkg_source pkg_lists pkg_upgrade alternative diversion"),
    ("Install other software", "download archive git venv"),
    ("Run services, containers and commands", "svc container docker_container exec cron"),
    ("Manage accounts and credentials", "user group password certificate"),
    ("Set up the system", "hostname timezone locale sysctl kernel_module mount swap_file reboot"),
    ("Set up a firewall", "ufw ufw_rule firewalld_rule nftables"),
    ("Set up databases", "postgresql_database postgresql_user mariadb_database mariadb_user"),
    ("Wait, order and report", "wait timer noop msg"),
    ("Share values between hosts", "kv"),
    ("Use Ansible and Puppet modules", "ansible puppet"),
];

const INDEX_START: &str = "\
A kind is a resource type, like a Puppet type or an Ansible module. A [graph file](../reference/graphs.md) groups
resources by kind. Each resource accepts its kind's parameters and the [common keys](every-resource.md), such as
`notify`, `when` and `meta`. To read a kind's page in the terminal, run `mgmt explain KIND`.
";

const INDEX_END: &str = "\
## The library

Kinds marked *library* are [script kinds](../reference/script-kinds.md) that ship inside the mgmt binary. Use them like
built-in kinds. Each needs only `sh`, util-linux and the tool that it manages. To customize one, copy it into your site
with `mgmt kind new NAME --from KIND`. If no kind fits, [write your own](../how-to/write-a-kind.md).
";

const EVERY_RESOURCE_START: &str = "\
Every resource accepts these common keys in addition to the parameters of its [kind](README.md).

## Example

```yaml
resources:
  file:                          # the kind
  - for: site in ['shop', 'blog']
    when: host != 'db1'
    path: /etc/nginx/conf.d/{{ site }}.conf
    content: |
      server { server_name {{ site }}.example.com; }
    notify:
    - svc[nginx]                 # reload nginx when this file changes
  svc:
  - name: nginx
    state: running
    meta:
      retry: 3
      delay: 2s                  # between attempts
```
";

const KEY_NOTES: &str = "\
See [Choosing hosts](../reference/choosing-hosts.md) for `hosts` patterns. The
[legacy format](../reference/legacy-format.md) does not support `for` or `when`. Resources of most built-in kinds can be
[exported to other hosts](../reference/exchange.md), like Puppet's exported resources.
";

const SEE_ALSO: &str = "\
See also: [common keys](every-resource.md), [troubleshooting](../guide/troubleshooting.md),
[undo and rollback](../reference/undo.md), [all kinds](README.md).
";

fn is_in_library(info: &KindInfo) -> bool {
    KINDS.iter().all(|built_in| built_in.name != info.name)
}

fn page(title: &str, parts: &[String]) -> String {
    format!("# {title}\n\n{GENERATED}\n\n{}", parts.join("\n"))
}

fn parameter(field: &ParamInfo) -> [String; 4] {
    let values = match field.param_type {
        ParamType::Choice(words) => words.iter().map(|word| code(word)).collect::<Vec<_>>().join(", "),
        other => type_text(other).to_lowercase(),
    };
    [code(field.name), values, field.default.to_owned(), field.doc.to_owned()]
}

fn kind_page(info: &KindInfo) -> String {
    let (first, rest) = info.summary.split_at(1);
    let origin = if is_in_library(info) { " This is a [library kind](README.md#the-library)." } else { "" };
    let mut parts = vec![format!("{}{rest}.{origin}\n", first.to_uppercase())];
    for KindSection { heading, blocks } in sections(info) {
        parts.push(format!("## {heading}\n"));
        parts.extend(blocks.into_iter().map(|block| match block {
            KindBlock::Example(graph) => format!("```yaml\n{graph}```\n"),
            KindBlock::Parameters(fields) => {
                table(["parameter", "value", "default", "meaning"], fields.into_iter().map(parameter))
            }
            KindBlock::Paragraph(text) => print::wrap(text, WIDTH).join("\n") + "\n",
        }));
    }
    parts.push(SEE_ALSO.to_owned());
    page(info.name, &parts)
}

fn index() -> String {
    let mut unlisted: BTreeMap<_, _> = shipped_kinds(KINDS).into_iter().map(|info| (info.name, info)).collect();
    let mut parts = vec![INDEX_START.to_owned()];
    for (task, names) in TASKS {
        let rows = names.split(' ').map(|name| {
            let info = unlisted.remove(name).unwrap_or_else(|| panic!("{name} is no kind, or is twice in TASKS"));
            let mark = if is_in_library(info) { " (*library*)" } else { "" };
            [format!("[`{name}`]({name}.md)"), format!("{}{mark}", info.summary)]
        });
        parts.push(format!("## {task}\n\n{}", table(["kind", "purpose"], rows)));
    }
    assert!(unlisted.is_empty(), "add these kinds to TASKS: {:?}", unlisted.keys());
    parts.push(INDEX_END.to_owned());
    page("Kinds", &parts)
}

fn every_resource() -> String {
    let common = format!("## Keys\n\n{}\n{KEY_NOTES}", keys(&common_keys()));
    let meta = format!("## Meta parameters\n\nKeys of `meta`:\n\n{}", keys(&META_KEY_DOCS));
    page("Keys of every resource", &[EVERY_RESOURCE_START.to_owned(), common, meta])
}

/// The texts by their path below `docs`.
fn generated_pages() -> BTreeMap<String, String> {
    let kinds = shipped_kinds(KINDS).into_iter().map(|info| (info.name, kind_page(info)));
    let all = kinds.chain([("README", index()), ("every-resource", every_resource())]);
    all.map(|(name, text)| (format!("kinds/{name}.md"), text)).collect()
}

#[test]
fn the_pages_of_kinds_are_current() {
    let generated = generated_pages();
    for (path, text) in &generated {
        expect_file![repository_path("docs").join(path)].assert_eq(text);
    }
    for path in pages().keys().filter(|path| path.starts_with("docs/kinds/")) {
        assert!(generated.contains_key(path.trim_start_matches("docs/")), "{path} belongs to no kind: remove it");
    }
}

#[test]
fn the_table_of_contents_has_every_kind() {
    let contents = std::fs::read_to_string(repository_path("docs/SUMMARY.md")).unwrap();
    let missing: Vec<_> =
        generated_pages().into_keys().filter(|path| !contents.contains(&format!("({path})"))).collect();
    assert!(missing.is_empty(), "add these pages to docs/SUMMARY.md: {missing:?}");
}

#[test]
fn every_kind_is_described_completely() {
    for info @ KindInfo { name, .. } in shipped_kinds(KINDS) {
        assert!(!info.example.is_empty() && !info.watches.is_empty(), "{name} lacks an example, or its watches");
        assert!(!kind_page(info).replace('{', "").contains("$p_"), "{name} shows a variable of its script");
        for rare in info.rare_fields {
            assert!(info.fields.iter().any(|field| field.name == *rare), "{name} has no parameter {rare}");
        }
    }
}

/// `yaml_examples` validates them.
#[test]
fn the_most_used_kinds_have_three_to_six_examples() {
    let pages = generated_pages();
    for name in ["archive", "cron", "download", "exec", "file", "git", "line", "pkg", "svc", "user"] {
        let count = pages[&format!("kinds/{name}.md")].matches("```yaml").count();
        assert!((3..=6).contains(&count), "{name} has {count} examples");
    }
}
