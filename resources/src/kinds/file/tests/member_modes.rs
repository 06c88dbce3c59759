//! Tests of `directory_mode` and `source_modes`.

use super::*;

const COPY: [(&str, &str); 4] = [("path", "to/"), ("source", "from/"), ("recurse", "true"), ("state", "exists")];

/// A bench with a private source tree.
fn bench_with_source() -> Bench {
    let bench = Bench::new();
    bench.write("from/d/private", "x");
    bench.write("from/script", "x");
    for (name, mode) in [("from/d", 0o700), ("from/d/private", 0o600), ("from/script", 0o755)] {
        bench.set_mode(name, mode);
    }
    bench
}

/// Copies the source tree with further parameters, and returns the modes of the copy.
fn copy_with(bench: &Bench, pairs: &[(&'static str, &'static str)]) -> [u32; 4] {
    bench.converge(&[&COPY[..], pairs].concat());
    ["to", "to/d", "to/d/private", "to/script"].map(|name| bench.mode(name))
}

#[test]
fn with_directory_mode_both_modes_apply_as_written() {
    let bench = bench_with_source();
    assert_eq!(copy_with(&bench, &[("directory_mode", "2775"), ("mode", "0664")]), [0o2775, 0o2775, 0o664, 0o664]);
    assert_eq!(copy_with(&bench, &[("directory_mode", "0740"), ("mode", "0755")]), [0o740, 0o740, 0o755, 0o755]);
    assert_eq!(copy_with(&bench, &[("directory_mode", "g+X"), ("mode", "a-x")]), [0o750, 0o750, 0o644, 0o644]);
}

#[test]
fn directory_mode_alone_leaves_files_alone() {
    let bench = bench_with_source();
    bench.converge(&[("path", "from/"), ("recurse", "true"), ("directory_mode", "0751")]);
    let modes = ["from", "from/d", "from/d/private", "from/script"].map(|name| bench.mode(name));
    assert_eq!(modes, [0o751, 0o751, 0o600, 0o755]);
    bench.converge(&[("path", "from/"), ("mode", "0600"), ("directory_mode", "0700")]);
    assert_eq!((bench.mode("from"), bench.mode("from/d")), (0o700, 0o751), "without recurse, members stay");
}

#[test]
fn without_source_modes_copies_get_default_modes_and_keep_theirs() {
    let bench = bench_with_source();
    let plain = [("source_modes", "false")];
    assert_eq!(copy_with(&bench, &plain), [0o755, 0o755, 0o644, 0o644]);
    bench.set_mode("to/d", 0o710);
    bench.set_mode("to/script", 0o640);
    bench.write("from/script", "changed");
    assert_eq!(copy_with(&bench, &plain), [0o755, 0o710, 0o644, 0o640]);
    assert_eq!(bench.read("to/script"), "changed");
    assert_eq!(copy_with(&bench, &[])[3], 0o750, "by default, a copy becomes executable with its source");
}

#[test]
fn source_modes_also_applies_to_a_single_file() {
    let bench = bench_with_source();
    for (path, source) in [("a", "from/d/private"), ("b", "from/script")] {
        bench.converge(&[("path", path), ("source", source), ("state", "exists"), ("source_modes", "false")]);
        assert_eq!(bench.mode(path), 0o644);
    }
}

/// A bench with a source tree that everyone can write to.
fn bench_with_open_source() -> Bench {
    let bench = bench_with_source();
    for (name, mode) in [("from/d", 0o777), ("from/d/private", 0o666), ("from/script", 0o775)] {
        bench.set_mode(name, mode);
    }
    bench
}

#[test]
fn a_new_copy_takes_write_access_from_its_source_only_with_an_octal_mode() {
    for (pairs, modes) in [
        (&[][..], [0o755, 0o755, 0o644, 0o755]),
        (&[("mode", "u+r")], [0o755, 0o755, 0o644, 0o755]),
        (&[("directory_mode", "0777")], [0o777, 0o777, 0o644, 0o755]),
        (&[("mode", "0775")], [0o775, 0o775, 0o664, 0o775]),
    ] {
        assert_eq!(copy_with(&bench_with_open_source(), pairs), modes, "{pairs:?}");
    }
    let bench = bench_with_open_source();
    bench.set_mode("from/d", 0o1777);
    assert_eq!(copy_with(&bench, &[])[1], 0o1777);
}

#[test]
fn a_world_writable_copy_is_closed_with_an_upgrade_hold() {
    let bench = bench_with_open_source();
    let open_copy = || {
        copy_with(&bench, &[]);
        for (name, mode) in [("to/d", 0o777), ("to/d/private", 0o666), ("to/script", 0o775)] {
            bench.set_mode(name, mode);
        }
    };
    open_copy();
    let repair = bench.pending_repair(&COPY);
    assert_eq!(
        repair.to_string(),
        "d is world-writable, like its source, d/private is world-writable, like its source"
    );
    assert_eq!(copy_with(&bench, &[("source_modes", "false")]), [0o755, 0o777, 0o666, 0o775]);
    assert_eq!(copy_with(&bench, &[]), [0o755, 0o755, 0o644, 0o775]);

    open_copy();
    bench.write("from/d/private", "changed");
    assert_eq!(copy_with(&bench, &[]), [0o755, 0o755, 0o644, 0o775]);

    bench.set_mode("to/d", 0o1777);
    bench.set_mode("to/d/private", 0o646);
    assert_eq!(copy_with(&bench, &[]), [0o755, 0o1777, 0o646, 0o775], "these modes are not the source's");
}
