//! Tests of the import rules themselves, on small made-up crates.

use crate::layers::modules::{Crate, Files};
use crate::layers::rules::{self, May};
use crate::layers::source::Source;

fn files(sources: &[(&str, &str)]) -> Files {
    sources.iter().map(|(path, text)| ((*path).to_owned(), Source::read(text))).collect()
}

/// All imports of a crate, as `MODULE → MODULE: ITEM`.
fn imports(sources: &[(&str, &str)]) -> Vec<String> {
    let files = files(sources);
    let imports = Crate::new(&files, "src").imports();
    imports.iter().map(|import| format!("{} → {}: {}", import.from, import.to, import.item)).collect()
}

/// A server with a part that uses the client, which uses the server.
fn circle() -> Files {
    files(&[
        ("src/lib.rs", "mod client; mod server; mod wire;"),
        ("src/client.rs", "use crate::{server::Request, wire::Frame};\n\npub fn connect() {}"),
        ("src/server.rs", "mod guard;\n\npub struct Request;"),
        ("src/server/guard.rs", "use super::Request;\n\nfn check() { crate::client::connect(); }"),
        ("src/wire.rs", "pub struct Frame;"),
    ])
}

#[test]
fn a_circle_is_reported_with_its_items() {
    let files = circle();
    let code = Crate::new(&files, "src");
    let expected = [
        "src: these modules import each other: client, server",
        "  client → server",
        "    src/client.rs:1: `Request` of src/server.rs",
        "  server → client",
        "    src/server/guard.rs:3: `connect` of src/client.rs",
    ];
    assert_eq!(rules::circles(&code, &code.imports(), "src"), [expected.join("\n")]);
}

#[test]
fn an_import_outside_of_the_table_is_reported() {
    let files = circle();
    let code = Crate::new(&files, "src");
    let table: [rules::Row; 3] = [
        (&["wire", "gone"], May::ImportAbove),
        (&["server"], May::ImportAbove),
        (&["client"], May::ImportOnly(&["server"])),
    ];
    let found = rules::outside_of_table(&code, &code.imports(), "src", &table);
    assert_eq!(found.len(), 3, "{found:#?}");
    assert!(found[0].starts_with("src/gone: "));
    assert_eq!(found[1], "src/client.rs:1: `Frame` of src/wire.rs: client may not import wire");
    assert_eq!(found[2], "src/server/guard.rs:3: `connect` of src/client.rs: server may not import client");
}

#[test]
fn a_circle_of_a_part_with_its_parent_file_is_reported() {
    let mut files = circle();
    let circles = |files: &Files| {
        let code = Crate::new(files, "src");
        rules::circles(&code, &code.imports(), "src/server").len()
    };
    assert_eq!(circles(&files), 0, "a part may import from a parent file that does not use it");
    files.insert("src/server.rs".to_owned(), Source::read("mod guard; pub use guard::check; pub struct Request;"));
    assert_eq!(circles(&files), 0, "`pub use` alone is for readers outside");
    let server = "mod guard; pub use guard::check; pub struct Request; fn f() { check(); }";
    files.insert("src/server.rs".to_owned(), Source::read(server));
    assert_eq!(circles(&files), 1);
}

#[test]
fn a_public_use_is_followed_to_the_definition() {
    let found = imports(&[
        ("src/lib.rs", "mod disk; mod log; pub use disk::Disk as Storage;"),
        ("src/disk.rs", "mod files; pub use files::*;"),
        ("src/disk/files.rs", "pub struct Disk;"),
        ("src/log.rs", "use crate::Storage;"),
    ]);
    assert_eq!(found, ["src → src/disk/files: Disk", "src/disk → src/disk/files: *", "src/log → src/disk/files: Disk"]);
}

#[test]
fn a_nested_module_belongs_to_its_file() {
    let found = imports(&[
        ("src/lib.rs", "mod log; mod record;"),
        ("src/log.rs", "use crate::record::kind::{self, VOTE as V};\n\nfn f() -> u8 { kind::APPEND }"),
        ("src/record.rs", "mod kind { use super::super::log::f; pub const VOTE: u8 = 1; pub const APPEND: u8 = 2; }"),
    ]);
    assert_eq!(found, ["src/log → src/record: APPEND", "src/log → src/record: VOTE", "src/record → src/log: f"]);
}

#[test]
fn a_macro_call_defines_types() {
    let found = imports(&[
        ("src/lib.rs", "mod id; mod peer;"),
        ("src/id.rs", "random_id! {\n    /// An id.\n    PeerId\n}"),
        ("src/peer.rs", "use crate::id::PeerId;"),
    ]);
    assert_eq!(found, ["src/peer → src/id: PeerId"]);
}

#[test]
fn comments_strings_and_tests_import_nothing() {
    let client = r##"
        // crate::server::A
        /* crate::server::A /* crate::server::A */ crate::server::A */
        const TEXTS: [&'static str; 3] = ["\" crate::server::A", r#"" crate::server::A"#, "crate::server::A"];
        const SIGNS: [char; 3] = ['"', '\'', '\u{22}'];
        #[cfg(test)]
        use crate::server::{A, B};
        #[cfg(test)]
        mod tests { use crate::server::A; }
        #[cfg(test)]
        fn both<T, U>(_: [u8; 3]) { crate::server::A; }
        struct Both { #[cfg(test)] a: crate::server::A, b: crate::server::B }
    "##;
    let server = "pub struct A; pub struct B;";
    let found =
        imports(&[("src/lib.rs", "mod client; mod server;"), ("src/client.rs", client), ("src/server.rs", server)]);
    assert_eq!(found, ["src/client → src/server: B"]);
}
