//! Options of resources: `meta`, and those of the command line.

use super::*;

#[test]
fn meta_parameters() {
    let meta = |text: &str| format!("meta: {text}");
    check_exec(
        &meta("{noop: yes, retry: 3, delay: 500, timeout: 1000, poll: 60}"),
        expect![[r#"
        graph g
        exec[a] at 4:5 noop: true, 3, delay: 500ms, timeout: Some( 1s, poll: Some( 60s,
    "#]],
    );
    check_exec(
        &meta("{retry: -1, limit: 2.5, burst: 3, autoedge: no, autogroup: no}"),
        expect![[r#"
        graph g
        exec[a] at 4:5 retry: None, limit: Some( Limit { rate: 2.5, burst: 3, }, autoedge: false, autogroup: false,
    "#]],
    );
    check_exec(
        &meta("{limit: .inf, burst: 0, retry: 0, timeout: 0, poll: 0, sema: []}"),
        expect![[r#"
        graph g
        exec[a] at 4:5
    "#]],
    );
    check_exec(
        &meta("{sema: [b:2, a, b:2]}"),
        expect![[r#"
        graph g
        exec[a] at 4:5 sema: [ Semaphore { id: "a", count: 1, }, Semaphore { id: "b", count: 2, }, ],
    "#]],
    );
    check_exec(
        &meta(""),
        expect![[r#"
        graph g
        exec[a] at 4:5
    "#]],
    );
    check_exec(
        &meta("{limit: 5}"),
        expect![[r#"
        g:5:19: exec[a]: meta.limit: with a burst of 0, no event would ever be handled (set meta.burst to 1 or more)
    "#]],
    );
    check_exec(
        &meta("{limit: 0, burst: 1}"),
        expect![[r#"
        g:5:19: exec[a]: meta.limit: expected a number of events per second above 0, or .inf, found 0
    "#]],
    );
    check_exec(
        &meta("{retry: -2, delay: x, poll: 1.5, noop: 3, sema: {a: b}}"),
        expect![[r#"
            g:5:19: exec[a]: meta.retry: expected a whole number, not below 0, found '-2' (-1 means "forever")
            g:5:30: exec[a]: meta.delay: expected a time such as 30s, 5m, 2h or 7d, or a whole number of milliseconds, found 'x'
            g:5:39: exec[a]: meta.poll: expected a time such as 30s, 5m, 2h or 7d, or a whole number of seconds, found '1.5'
            g:5:50: exec[a]: meta.noop: expected yes or no, found '3'
            g:5:59: exec[a]: meta.sema: expected a list of strings, found a map
        "#]],
    );
    check_exec(
        &meta("{sema: [cluster/x, 'a:0', 'a:b', cluster/, 'cluster/x:257']}"),
        expect![[r#"
            g:5:30: exec[a]: meta.sema: expected id or id:count, found 'a:0'
            g:5:37: exec[a]: meta.sema: expected id or id:count, found 'a:b'
            g:5:44: exec[a]: meta.sema: 'cluster/' needs a name after the slash
            g:5:54: exec[a]: meta.sema: 'cluster/x': a cluster semaphore has at most 256 holders
        "#]],
    );
    check_exec(
        &meta("{rewatch: 1, reset: 1, realize: 1, reverse: 1, hidden: 1, export: 1, dollar: 1, retryreset: 1}"),
        expect![[r#"
            g:5:12: exec[a]: meta.rewatch is not supported and has no effect
            g:5:24: exec[a]: meta.reset is not supported and has no effect
            g:5:34: exec[a]: meta.realize is not supported and has no effect
            g:5:46: exec[a]: meta.reverse is not supported and has no effect
            g:5:66: exec[a]: meta.hidden: expected yes or no, found '1'
            g:5:69: exec[a]: meta.export is not supported and has no effect
            g:5:80: exec[a]: meta.dollar is not supported and has no effect
            g:5:91: exec[a]: meta.retryreset is not supported and has no effect
        "#]],
    );
    check_exec(
        &meta("[a]"),
        expect![[r#"
        g:5:11: exec[a]: meta: expected a map, found a list
    "#]],
    );
    check_exec(
        "pollint: 5\n    meta: {poll: 7}",
        expect![[r#"
        graph g
        exec[a] at 4:5 poll: Some( 7s,
    "#]],
    );
    check(
        "graph: g\nresources:\n  noop:\n  - {name: a, meta: {sema: ['x:2']}}\n  - {name: b, meta: {sema: ['x:3']}}",
        expect![[r#"
            g:5:29: noop[b]: meta.sema: 'x' has the count 3 here, but 2 at 4:29
        "#]],
    );
}

#[test]
fn options_reach_every_vertex() {
    let options = AssembleOptions { noop: true, parallel_max: NonZeroU32::new(4), no_autoedge: true, ..options() };
    let text = "graph: g\nresources:\n  file: [{name: /a, meta: {noop: no, sema: [x]}}, {name: /a/b}]";
    expect![[r#"
        graph g
        file[/a] at 3:10 "path": Text("/a") noop: true, sema: [ Semaphore { id: "", count: 4, }, Semaphore { id: "x", count: 1, }, ],
        file[/a/b] at 3:51 "path": Text("/a/b") noop: true, sema: [ Semaphore { id: "", count: 4, }, ],
    "#]].assert_eq(&show(&assemble_text(text, &options)));
    let text = "graph: g\nresources:\n  file: [{name: /a, meta: {sema: [':3']}}]";
    expect![[r#"
        g:3:35: file[/a]: meta.sema: '' has the count 3 here, but 4 from --sema
    "#]]
    .assert_eq(&show(&assemble_text(text, &options)));
}

#[test]
fn options_follow_from_the_path() {
    let file_and_directory = |path: &str| {
        AssembleOptions::for_file(Path::new(path)).map(|options| (options.file, options.directory)).expect("a path")
    };
    assert_eq!(file_and_directory("/a/b/g.yaml"), ("/a/b/g.yaml".into(), "/a/b".into()));
    let current_directory = std::env::current_dir().expect("a directory");
    assert_eq!(file_and_directory("g.yaml"), ("g.yaml".into(), current_directory.clone()));
    assert_eq!(file_and_directory("sub/g.yaml"), ("sub/g.yaml".into(), current_directory.join("sub")));
    assert_eq!(file_and_directory("-"), ("<stdin>".into(), current_directory));
}

#[test]
fn a_tiny_timeout_without_a_unit_gets_a_note() {
    for format in ["", "graph: g\n"] {
        let severities = |timeout: &str| {
            let text = format!("{format}resources:\n  exec:\n  - name: a\n    meta:\n      timeout: {timeout}\n");
            let assembled = assemble_text(&text, &AssembleOptions { strict: true, ..options() });
            assert!(assembled.graph.is_some() && assembled.rejected == 0, "{}", assembled.problems);
            assembled.problems.iter().map(|problem| problem.severity).collect::<Vec<_>>()
        };
        for timeout in ["1", "30", "999"] {
            assert_eq!(severities(timeout), [Severity::Note], "{timeout}");
        }
        for timeout in ["0", "1000", "30ms", "30s", "null"] {
            assert!(severities(timeout).is_empty(), "{timeout}");
        }
    }
}

#[test]
fn a_tiny_timeout_in_a_loop_gets_one_note() {
    let text = "resources:\n  exec:\n  - name: a{{ n }}\n    for: n in [1, 2]\n    meta: {timeout: 30}\n";
    let problems = assemble_text(text, &options()).problems;
    let messages: Vec<_> = problems.iter().map(|problem| problem.message.as_str()).collect();
    assert_eq!(messages, ["meta.timeout: 30 without a unit means 30 ms"]);
}
