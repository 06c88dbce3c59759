//! The directories of a `git` resource: links of other users on the way, and submodules that a commit replaces.

use crate::site::{SiteDirectory, assert_has, site};

const GIT: &str =
    "git() { command git -c user.name=a -c user.email=a@example.com -c protocol.file.allow=always \"$@\"; }";

/// A site with the repository `up`, which has the tag v1.
fn site_with_repository() -> SiteDirectory {
    let host = site("");
    host.shell(&format!("{GIT}; git init -q up; cd up; echo 1 >version; git add .; git commit -qm 1; git tag v1"));
    host
}

fn declare(host: &SiteDirectory, url: &str, parameters: &str) {
    host.write(
        "graph.yaml",
        format!("resources: {{git: [{{name: a, url: {}, {parameters}}}]}}", host.path(url).display()),
    );
}

#[test]
fn a_submodule_with_local_files_is_replaced_only_with_force() {
    for replaced in ["vendor", "vendor/lib"] {
        let host = site_with_repository();
        host.shell(&format!(
            "{GIT}; git init -q top; cd top; git submodule -q add ../up vendor/lib; git commit -qm 1; git tag v1
            git rm -q vendor/lib; rm -rf vendor; mkdir -p $(dirname {replaced}); echo file >{replaced}; git add .; git commit -qm 2
            git tag v2; cd ..
            for clone in clean used; do git clone -q --recursive -b v1 $PWD/top $clone 2>/dev/null; done
            echo mine >used/vendor/lib/upload"
        ));
        declare(&host, "top", "path: ./clean, ref: v2");
        host.ok("apply graph.yaml");
        declare(&host, "top", "path: ./used, ref: v2");
        let refused = host.ends(1, "apply graph.yaml");
        assert_has(&(refused.out + &refused.err), &["local files in vendor/lib, which that commit replaces"]);
        assert_eq!(host.read("used/vendor/lib/upload"), "mine\n");
        declare(&host, "top", "path: ./used, ref: v2, force: true");
        assert_has(&host.ok("plan graph.yaml"), &["`force` discards local files in vendor/lib"]);
    }
}

#[test]
#[ignore = "needs root: .ci/run"]
fn a_users_link_leads_only_to_that_users_files() {
    let host = site_with_repository();
    host.shell(
        "mkdir -p secret app/own; cd app; ln -s own current; ln -s ../secret; ln -s ../up; ln -s ../secret/new missing
        ln -s ../up/version key; chown -hR 54321 .",
    );
    for (link, url, parameters) in [
        ("app/secret", "up", "path: ./app/secret, mode: '0777', force: true"),
        ("app/secret", "up", "path: ./app/secret/new/clone"),
        ("app/missing", "up", "path: ./app/missing/clone"),
        ("app/up", "app/up", "path: ./clone"),
        ("app/key", "up", "path: ./clone, ssh_key: ./app/key"),
    ] {
        declare(&host, url, parameters);
        let refused = host.ends(1, "apply graph.yaml");
        assert_has(&(refused.out + &refused.err), &[&format!("{link} is a symbolic link owned by")]);
        assert_eq!((host.count("secret"), host.path("clone").exists()), (0, false), "{parameters}");
    }
    declare(&host, "up", "path: ./app/current/new/clone");
    host.ok("apply graph.yaml");
    assert_eq!(host.read("app/own/new/clone/version"), "1\n");
}
