//! Symbolic links in watched paths.

use super::*;

#[test]
fn a_link_in_a_path_is_followed_also_after_it_has_changed() {
    let mut s = TestWatches::new();
    s.mkdir("deep/one");
    s.mkdir("deep/two");
    s.mkdir("in");
    symlink("../deep/one", s.at("in/link")).expect("linked");
    let f = s.path("in/link/f");
    s.write("deep/one/f");
    s.wait_for(f);
    s.wait_for_earlier_events();
    s.reset();
    s.write("deep/two/f");
    s.assert_not_raised(f);
    symlink("../deep/two", s.at("in/fresh")).expect("linked");
    s.rename("in/fresh", "in/link");
    s.wait_for(f);
    s.wait_for_earlier_events();
    s.reset();
    s.chmod("deep/one/f", 0o600);
    s.assert_not_raised(f);
    s.chmod("deep/two/f", 0o600);
    s.wait_for(f);
    s.rename("deep", "gone");
    s.wait_for(f);
    s.wait_for_earlier_events();
    s.reset();
    s.mkdir("deep/two");
    s.wait_for(f);
    s.wait_for_earlier_events();
    s.reset();
    s.write("deep/two/f");
    s.wait_for(f);
}

#[test]
fn link_loops_are_handled_and_may_be_repaired() {
    let mut s = TestWatches::new();
    symlink("b/x", s.at("a")).expect("linked");
    symlink("a/x", s.at("b")).expect("linked");
    symlink("self/x", s.at("self")).expect("linked");
    symlink(".", s.at("dot")).expect("linked");
    symlink("dot/../dot/dot/real", s.at("odd")).expect("linked");
    let (f, g, h, o) = (s.path("a/f"), s.path("self/f"), s.path("dot/dot/f"), s.path("odd/f"));
    s.write("f");
    s.wait_for(h);
    s.mkdir("real");
    s.wait_for_earlier_events();
    s.reset();
    fs::remove_file(s.at("b")).expect("removed");
    s.mkdir("b/x");
    s.write("b/x/f");
    s.wait_for(f);
    fs::remove_file(s.at("self")).expect("removed");
    s.mkdir("self");
    s.wait_for(g);
    s.reset();
    assert!(fs::metadata(s.at("odd")).is_err(), "dot/.. leads above the test directory");
    s.assert_not_raised(o);
}

#[test]
fn an_event_raises_watches_on_all_paths_to_a_directory() {
    let mut s = TestWatches::new();
    s.mkdir("real");
    symlink("real", s.at("alias")).expect("linked");
    let (f, g, h) = (s.path("real/f"), s.path("alias/f"), s.path("real/f"));
    let before = s.watches.counts().watches;
    s.write("real/f");
    s.wait_for(f);
    s.wait_for(g);
    s.wait_for(h);
    drop(s.guards.remove(0));
    s.wait_for_earlier_events();
    s.reset();
    s.write("alias/f");
    s.wait_for(1);
    s.wait_for(2);
    assert_eq!(s.watches.counts().watches, before);
}

#[test]
fn links_of_a_released_directory_release_each_other() {
    let mut s = TestWatches::new();
    s.mkdir("p/b/deep");
    symlink("b/deep", s.at("p/a")).expect("linked");
    symlink("../p/a", s.at("p/c")).expect("linked");
    let base = s.watches.counts().watches;
    s.path("p/c/f");
    s.path("p/a/f");
    s.tree("p");
    s.guards.swap_remove(0);
    s.guards.clear();
    assert_eq!(s.watches.counts().watches, base);
    assert_eq!(s.kernel_watches(), base);
}

/// As Kubernetes mounts a ConfigMap: `conf -> ..data/conf`, `..data -> v1`. A new version replaces `..data`.
#[test]
fn a_file_behind_several_links_is_followed() {
    let mut s = TestWatches::new();
    for version in ["v1", "v2"] {
        s.mkdir(version);
        s.write(&format!("{version}/conf"));
    }
    symlink("v1", s.at("..data")).expect("linked");
    symlink("..data/conf", s.at("conf")).expect("linked");
    symlink("../conf", s.at("v1/again")).expect("linked");
    s.mkdir("parts");
    symlink("../..data/conf", s.at("parts/part")).expect("linked");
    let again = s.target("v1/again");
    let conf = s.target("conf");
    let parts = s.parts("parts");
    s.write("v1/conf");
    for number in [again, conf, parts] {
        s.wait_for(number);
    }
    symlink("v2", s.at("next")).expect("linked");
    s.rename("next", "..data");
    for number in [again, conf, parts] {
        s.wait_for(number);
    }
    s.wait_for_earlier_events();
    s.reset();
    s.write("v1/conf");
    s.assert_not_raised(conf);
    s.write("v2/conf");
    s.wait_for(conf);
    s.wait_for(parts);
    s.write("parts/new");
    s.wait_for(parts);
    s.wait_for_earlier_events();
    s.reset();
    fs::remove_file(s.at("parts/new")).expect("removed");
    s.wait_for(parts);
    s.guards.clear();
    assert_eq!(s.watches.counts().subscriptions, 0);
}
