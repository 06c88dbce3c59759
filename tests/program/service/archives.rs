//! What protects the files that others add to the directory of an `archive`.

use mgmt_testkit::wait::wait_until;

use crate::site::{SiteDirectory, assert_has, site};

/// A site whose first release is unpacked. It has 30 Python modules, and one file that is too large for undo.
fn blog(parameters: &str) -> SiteDirectory {
    let host = site(&format!("resources: {{archive: [{{name: a, source: ./a.tar, path: ./blog, {parameters}}}]}}"));
    host.shell("mkdir from; cd from; truncate -s 2M large; touch $(seq -f m%g.py 30)");
    release(&host, "1");
    host.ok("apply graph.yaml");
    host
}

fn release(host: &SiteDirectory, version: &str) {
    host.write("from/version", version);
    host.shell("tar -C from -cf new.tar .; mv new.tar a.tar");
}

#[test]
fn many_uploads_hold_the_repair_and_survive_its_confirmation() {
    let host = blog("creates: version");
    host.shell("mkdir uploads; (cd uploads; touch -d 2001-01-01 $(seq 21)); mv uploads blog; rm blog/version");
    let _agent = host.service();
    assert_has(&host.ok("status"), &["would remove 21 files", "mgmt confirm 'archive[a]'"]);
    assert_eq!(host.count("blog/uploads"), 21);
    assert_has(&host.ok("resume archive[a] --accept"), &["blog/uploads/21"]);
    wait_until("it is unpacked", || host.path("blog/version").exists());
    host.wait_until_idle();
    host.ok("undo blog/uploads");
    assert_eq!(host.count("blog/uploads"), 21);
}

#[test]
fn a_few_large_files_come_back_even_if_the_resource_is_sensitive() {
    for is_sensitive in [false, true] {
        let host = blog(&format!("sensitive: {is_sensitive}"));
        host.shell("mkdir -p blog/data/2026; seq 400000 | tee expected >blog/data/2026/orders");
        release(&host, "2");
        let planned = match is_sensitive {
            true => "backs up and removes the added or changed files (1); cannot be undone: the archive's own files",
            false => "changed data/2026/orders; replacing the other files cannot be undone",
        };
        assert_has(&host.ok("plan graph.yaml"), &[planned]);
        let applied = host.ends(0, "apply graph.yaml");
        let output = applied.out + &applied.err;
        let place = host.path(if is_sensitive { "blog" } else { "blog/data" });
        assert_has(&output, &[&format!("To restore: mgmt undo {}", place.display())]);
        assert_eq!(output.contains("orders"), !is_sensitive, "{output}");
        assert!(!host.path("blog/data").exists());
        assert_has(&host.ok(&format!("undo {}", place.display())), &["stay until the next extraction"]);
        host.shell("cmp expected blog/data/2026/orders");
        assert_eq!(host.read("blog/version"), "2");
    }
}

#[test]
fn a_python_cache_holds_no_release_and_force_skips_the_limit() {
    let host = blog("meta: {removals: 1}");
    host.shell("mkdir blog/__pycache__; cd blog/__pycache__; touch $(seq -f m%g.cpython-311.pyc 30)");
    release(&host, "2");
    host.ok("apply graph.yaml");
    host.shell("touch blog/a blog/b");
    release(&host, "3");
    assert_has(&host.ok("plan graph.yaml"), &["needs confirmation: would remove 2 files", "blog/b"]);
    assert_has(&host.ends(1, "apply graph.yaml").out, &["1 held"]);
    host.edit("graph.yaml", "meta:", "force: true, meta:");
    host.ok("apply graph.yaml");
    assert_eq!(host.read("blog/version"), "3");
}

#[test]
fn the_files_of_both_versions_are_not_foreign_after_undo() {
    let host = site("resources: {archive: [{name: a, source: ./a.tar, path: ./blog, meta: {removals: 0}}]}");
    for version in ["1", "2"] {
        host.write(&format!("from/since-{version}"), "x");
        release(&host, version);
        host.ok("apply graph.yaml");
    }
    assert_has(&host.ok("undo blog"), &["Your change will be reverted"]);
    assert_eq!((&*host.read("blog/version"), &*host.read("blog/since-2")), ("1", "x"));
    host.ok("resume blog");
    host.ok("apply graph.yaml");
    assert_eq!(host.read("blog/version"), "2");
}

#[test]
fn one_file_comes_back_with_its_directories_and_an_old_member_with_a_warning() {
    let host = site("resources: {archive: [{name: a, source: ./a.tar, path: ./blog}]}");
    host.write("from/lib/core", "1");
    release(&host, "1");
    host.ok("apply graph.yaml");
    host.shell("mkdir -p -m 700 blog/uploads/2027; touch blog/uploads/2027/a blog/uploads/b blog/lib/plugin");
    host.write("from/lib/core", "2");
    release(&host, "2");
    host.ok("apply graph.yaml");
    for file in ["uploads/2027/a", "lib/plugin"] {
        let undone = host.ends(0, &format!("undo blog/{file}"));
        assert!(!undone.err.contains("mix"), "{}", undone.err);
    }
    host.shell("test -e blog/uploads/2027/a -a -e blog/lib/plugin -a ! -e blog/uploads/b");
    host.shell("test $(stat -c %a blog/uploads/2027) = 700");
    assert_eq!(host.read("blog/lib/core"), "2");
    let undone = host.ends(0, "undo blog/lib");
    assert_has(&(undone.err + &undone.out), &["may mix two versions", "stay until the next extraction"]);
}
