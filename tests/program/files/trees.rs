//! What a copied tree owns, and how trees share a directory.

use super::{assert_converged, modes};
use crate::site::{assert_has, site};

#[test]
fn a_tree_owns_only_its_copies_and_the_directories_that_it_created() {
    let host = site(
        "resources: {file: [{path: to/, source: from/, recurse: true, mode: '0750'}]}
== from/old/a
== from/new/b",
    );
    host.shell("mkdir -p to/old; touch to/sudo to/old/other; chmod 4755 to/sudo");
    host.ok("apply .");
    assert_eq!(modes(&host, "to to/sudo to/old to/old/other"), "755 4755 755 644");
    assert_eq!(modes(&host, "to/old/a to/new to/new/b"), "640 750 640");
    host.shell("chmod 755 to/new");
    host.ok("apply .");
    assert_eq!(modes(&host, "to/new"), "750");

    host.edit("graph.yaml", "mode: '0750'", "mode: '0600', directory_mode: '0700'");
    host.ok("apply .");
    assert_eq!(modes(&host, "to to/sudo to/old to/old/other to/old/a"), "700 4755 700 644 600");
    host.edit("graph.yaml", "recurse: true", "recurse: true, all_entries: true");
    host.ok("apply .");
    assert_eq!(modes(&host, "to/sudo to/old/other"), "600 600");
}

#[test]
fn several_trees_fill_one_directory_and_its_own_resource_decides_its_mode() {
    let host = site(
        "resources:
  file:
  - {path: to/, source: one/, recurse: true, mode: '0700', purge: true}
  - {path: to/, source: two/, recurse: true, mode: '0755'}
  - {path: to/, state: exists, mode: '0751'}
  - {path: to/inner/, source: three/, recurse: true}
  exec:
  - {name: list, cmd: 'cd to && ls a b >../listed', shell: /bin/sh, cwd: ., creates: listed, after: ['file[to/]']}
== one/a
== one/shared/a
== one/same
== one/inner/outer
== one/inner/both
outer
== two/b
== two/shared/b
== two/same
== three/both
inner",
    );
    host.ok("apply .");
    assert_eq!(modes(&host, "to to/a to/b to/shared/a to/shared/b to/inner/outer"), "751 600 644 600 644 600");
    assert_eq!(host.read("to/inner/both"), "inner\n");
    assert_converged(&host);

    host.shell("touch to/foreign; rm two/b");
    host.ok("apply .");
    assert!(!host.path("to/foreign").exists() && !host.path("to/b").exists() && host.path("to/shared/b").exists());
    host.write("two/same", "other");
    assert_has(&host.ends(1, "apply .").out, &["one/same and ", "two/same differ"]);
}

#[test]
fn trees_that_would_undo_each_other_are_refused() {
    let host = site(
        "resources:
  file:
  - {path: to/, source: one/, recurse: true, directory_mode: '0700'}
  - {path: to/, source: two/, recurse: true, directory_mode: '0755'}
== one/a
== two/b",
    );
    assert_has(&host.ends(65, "validate .").err, &["wants another owner or mode in"]);
}

#[test]
fn a_purge_enters_a_directory_with_its_own_resource_only_if_that_purges_too() {
    let host = site(
        "resources:
  file:
  - {path: to/, source: from/, recurse: true, purge: true}
  - {path: to/uploads/, state: exists}
== from/uploads/.htaccess",
    );
    host.ok("apply .");
    host.shell("mkdir to/uploads/2027; touch to/uploads/2027/photo to/stray");
    host.ok("apply .");
    assert!(host.path("to/uploads/2027/photo").exists() && !host.path("to/stray").exists());
    host.edit("graph.yaml", "state: exists", "state: exists, recurse: true, purge: true");
    host.ok("apply .");
    assert!(!host.path("to/uploads/2027").exists() && host.path("to/uploads/.htaccess").exists());
}

#[test]
fn a_purge_without_a_source_spares_a_directory_with_its_own_resource_even_behind_a_link() {
    let host = site(
        "resources:
  file:
  - {path: to/, state: exists, recurse: true, purge: true, mode: '0644', directory_mode: '0755'}
  - {path: to/uploads/, state: exists}
  - {path: link/, state: exists}",
    );
    host.shell("mkdir -p to/uploads to/data; ln -s to/data link; touch to/uploads/a to/data/b; chmod 660 to/*/*");
    host.ok("apply .");
    assert_eq!(modes(&host, "to/uploads/a to/data/b"), "660 660");
}

#[test]
fn a_shared_directory_follows_the_tree_that_declares_its_mode() {
    let host = site(
        "resources:
  file:
  - {path: to/, source: a/, recurse: true}
  - {path: to/, source: b/, recurse: true, mode: '0750'}
== a/shared/a
== b/shared/b",
    );
    assert_has(&host.ok("plan ."), &["2 would change"]);
    for drift in ["true", "chmod 777 to to/shared"] {
        host.shell(drift);
        host.ok("apply .");
        assert_eq!(modes(&host, "to to/shared to/shared/a to/shared/b"), "750 750 644 640");
    }
}
