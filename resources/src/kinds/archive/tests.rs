//! Tests what the notes of the kind promise, with archives that are built here: valid ones and hostile ones.

mod foreign_files;
mod links;

use std::fs;
use std::io::{Cursor, Write as _};
use std::os::unix::fs::{MetadataExt as _, symlink};

use flate2::Compression;
use flate2::write::GzEncoder;
use tar::{Builder, EntryType, Header};

use mgmt_engine::dyn_resource::AnyResource;

use super::*;
use crate::bed::{self, TestBed};
use crate::kind::DependencyKey;
use crate::kinds::archive::declaration::{INFO, build};

/// A member of a tar: name, contents, and a change to its header.
struct TestMember<'a>(&'a str, &'a str, fn(&mut Header));

fn plain(_: &mut Header) {}

/// Builds a tar with these members. Names are written as given, even invalid ones.
fn tar_of(members: &[TestMember<'_>]) -> Vec<u8> {
    let mut builder = Builder::new(Vec::new());
    for TestMember(name, contents, change) in members {
        let mut header = Header::new_gnu();
        header.set_size(contents.len() as u64);
        header.set_mode(0o644);
        header.set_mtime(1_000_000_000);
        if name.ends_with('/') {
            header.set_entry_type(EntryType::Directory);
            header.set_mode(0o755);
        }
        // Written directly, because the library refuses invalid names.
        let field = &mut header.as_old_mut().name;
        field[..name.len()].copy_from_slice(name.as_bytes());
        change(&mut header);
        header.set_cksum();
        builder.append(&header, contents.as_bytes()).unwrap();
    }
    builder.into_inner().unwrap()
}

fn linked(header: &mut Header, entry_type: EntryType, target: &str) {
    header.set_entry_type(entry_type);
    header.as_old_mut().linkname[..target.len()].copy_from_slice(target.as_bytes());
}

fn sample_tar() -> Vec<u8> {
    tar_of(&[
        TestMember("tool-1.4/", "", plain),
        TestMember("tool-1.4/bin/", "", |header| header.set_mode(0o750)),
        TestMember("tool-1.4/bin/tool", "#!/bin/sh\n", |header| header.set_mode(0o755)),
        TestMember("tool-1.4/bin/again", "", |header| linked(header, EntryType::Link, "tool-1.4/bin/tool")),
        TestMember("tool-1.4/now", "", |header| linked(header, EntryType::Symlink, "bin/tool")),
        TestMember("tool-1.4/share/doc/readme", "read me\n", plain),
    ])
}

fn zip_of(members: &[(&str, &str, u32)]) -> Vec<u8> {
    let mut writer = zip::ZipWriter::new(Cursor::new(Vec::new()));
    for (name, contents, mode) in members {
        let options = zip::write::SimpleFileOptions::default().unix_permissions(*mode);
        match (name.strip_suffix('/'), contents.strip_prefix("-> ")) {
            (Some(name), _) => writer.add_directory(name, options).unwrap(),
            (_, Some(target)) => writer.add_symlink(*name, target, options).unwrap(),
            _ => {
                writer.start_file(*name, options).unwrap();
                writer.write_all(contents.as_bytes()).unwrap();
            }
        }
    }
    writer.finish().unwrap().into_inner()
}

fn gzipped(bytes: &[u8]) -> Vec<u8> {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
    encoder.write_all(bytes).unwrap();
    encoder.finish().unwrap()
}

/// Compresses with a program of this machine.
fn packed_by(command: &[&str], bytes: &[u8]) -> Vec<u8> {
    let mut child = std::process::Command::new(command[0])
        .args(&command[1..])
        .arg("-c")
        .stdin(std::process::Stdio::piped())
        .stdout(std::process::Stdio::piped())
        .spawn()
        .unwrap();
    child.stdin.take().unwrap().write_all(bytes).unwrap();
    child.wait_with_output().unwrap().stdout
}

/// An archive in a scratch directory, to be unpacked to `to`.
struct ArchiveRig(TestBed);

impl ArchiveRig {
    fn of(bytes: &[u8]) -> Self {
        let rig = Self(TestBed::new());
        rig.write(bytes);
        rig
    }

    /// Replaces the archive atomically, as a download does.
    fn write(&self, bytes: &[u8]) {
        fs::write(self.0.path("new"), bytes).unwrap();
        fs::rename(self.0.path("new"), self.0.path("from")).unwrap();
    }

    fn built(&self, pairs: &[(&str, &str)]) -> Result<AnyResource, String> {
        let pairs = [&[("source", "from"), ("path", "to")], pairs].concat();
        Ok(self.0.build(&INFO, &build, &pairs)?.resource)
    }

    async fn converge(&self, pairs: &[(&str, &str)]) -> Result<String, String> {
        let result = bed::converge(&self.built(pairs)?).await;
        result.map_err(|why| self.0.without_dir(why))
    }

    async fn check_text(&self, pairs: &[(&str, &str)]) -> String {
        let result = bed::check_text(&self.built(pairs).unwrap()).await;
        self.0.without_dir(result.unwrap_or_else(|why| format!("fails: {why}")))
    }

    /// Returns the failure, and checks that nothing was left behind.
    async fn fails(&self, pairs: &[(&str, &str)]) -> String {
        let why = self.converge(pairs).await.unwrap_err();
        assert_eq!(self.0.names(), ["from"], "{why}");
        why
    }

    fn staging_path(&self) -> PathBuf {
        TargetDir::resolve(&self.0.path("to")).unwrap().unwrap().staging_path()
    }

    fn mode(&self, name: &str) -> u32 {
        fs::symlink_metadata(self.0.path(name)).unwrap().mode() & 0o7777
    }
}

#[tokio::test]
async fn an_archive_is_unpacked_once_and_again_when_it_changed() {
    let rig = ArchiveRig::of(&gzipped(&sample_tar()));
    let pairs = [("strip", "1"), ("creates", "bin/tool")];
    assert_eq!(rig.check_text(&pairs).await, "missing");
    assert_eq!(rig.converge(&pairs).await.unwrap(), "unpacked, 6 members");
    assert_eq!((rig.mode("to"), rig.mode("to/bin"), rig.mode("to/bin/tool")), (0o755, 0o750, 0o755));
    assert_eq!((rig.mode("to/share"), rig.mode("to/share/doc/readme")), (0o755, 0o644));
    assert_eq!(fs::metadata(rig.0.path("to/bin/tool")).unwrap().mtime(), 1_000_000_000);
    assert_eq!(fs::metadata(rig.0.path("to/bin/again")).unwrap().nlink(), 2);
    assert_eq!(fs::read_link(rig.0.path("to/now")).unwrap(), Path::new("bin/tool"));
    assert_eq!(rig.converge(&pairs).await.unwrap(), "right");
    fs::write(rig.0.path("to/mine"), "").unwrap();
    assert_eq!(rig.converge(&pairs).await.unwrap(), "right", "other files in the directory are not checked");
    rig.write(&gzipped(&sample_tar()));
    assert_eq!(rig.converge(&pairs).await.unwrap(), "right", "the same archive again");
    rig.write(&tar_of(&[TestMember("t/bin/tool", "2", plain)]));
    assert!(rig.check_text(&pairs).await.starts_with("unpacked from "));
    let without_undo_store = "unpacked, 1 member; discarded the added or changed mine";
    assert_eq!(rig.converge(&pairs).await.unwrap(), without_undo_store);
    assert_eq!(rig.0.read("to/bin/tool").as_deref(), Some("2"));
    assert!(!rig.0.path("to/mine").exists() && !rig.0.path("to/share").exists());
    fs::remove_file(rig.0.path("to/bin/tool")).unwrap();
    assert_eq!(rig.check_text(&pairs).await, "bin/tool is missing");
    assert_eq!(rig.converge(&pairs).await.unwrap(), "unpacked, 1 member");
    assert_eq!(rig.check_text(&[("strip", "0")]).await, "unpacked with different options");
    fs::remove_dir_all(rig.0.path("to")).unwrap();
    assert_eq!(rig.converge(&pairs).await.unwrap(), "unpacked, 1 member");
    fs::remove_file(rig.0.path("from")).unwrap();
    assert_eq!(rig.converge(&pairs).await.unwrap(), "right", "a deleted archive cannot differ");
    fs::remove_dir_all(rig.0.path("to")).unwrap();
    assert_eq!(rig.converge(&pairs).await.unwrap_err(), "cannot read the archive from: no such file");
    assert_eq!(rig.0.names(), [] as [String; 0]);
}

#[tokio::test]
async fn the_first_bytes_select_the_format() {
    let zip = zip_of(&[("a/", "", 0o750), ("a/b", "hello", 0o755), ("a/c", "-> b", 0o777), ("plain", "x", 0)]);
    let rig = ArchiveRig::of(&zip);
    assert_eq!(rig.converge(&[]).await.unwrap(), "unpacked, 4 members");
    assert_eq!(
        (rig.0.read("to/a/c").as_deref(), rig.mode("to/a/b"), rig.mode("to/plain")),
        (Some("hello"), 0o755, 0o644)
    );
    let unpacked = async |bytes: &[u8]| {
        let rig = ArchiveRig::of(bytes);
        rig.converge(&[]).await.unwrap();
        rig.0.read("to/tool-1.4/share/doc/readme")
    };
    assert_eq!(unpacked(&sample_tar()).await.as_deref(), Some("read me\n"));
    let mut old = sample_tar();
    // A header from before there was a magic number.
    let mut header = Header::new_old();
    header.as_mut_bytes()[..100].copy_from_slice(&old[..100]);
    header.set_size(0);
    header.set_mode(0o755);
    header.set_entry_type(EntryType::Directory);
    header.set_cksum();
    old[..512].copy_from_slice(header.as_bytes());
    assert_eq!(unpacked(&old).await.as_deref(), Some("read me\n"));
    for (bytes, message) in [
        (&b""[..], "the archive is empty"),
        (b"BZh91AY", "bzip2 is not supported; use gzip, xz or zstd"),
        (b"hello", "it is not a tar (plain, or compressed with gzip, xz or zstd) or zip archive"),
    ] {
        assert_eq!(ArchiveRig::of(bytes).fails(&[]).await, format!("from: {message}"));
    }
}

#[tokio::test]
async fn a_version_that_loses_files_does_not_replace_the_old_one() {
    let rig = ArchiveRig::of(&sample_tar());
    let pairs = [("strip", "1"), ("creates", "bin/tool")];
    rig.converge(&pairs).await.unwrap();
    let lost = |names: &str, strip: u8| {
        format!(
            "from: strip {strip} removes the whole path of {names}, which would be lost. Lower `strip`, or set \
             `drop` to skip such files"
        )
    };
    let flat = ["tool", "a", "b", "c", "d"].map(|name| TestMember(name, "2", plain));
    for (members, pairs, message) in [
        (&flat[..1], pairs, lost("'tool'", 1)),
        (&flat, pairs, lost("'tool', 'a', 'b' and 2 more", 1)),
        (&[TestMember("t/bin/tool", "2", plain), TestMember("t.conf", "", plain)], pairs, lost("'t.conf'", 1)),
        (
            &[TestMember("t/other", "2", plain)],
            pairs,
            "from: the unpacked archive does not contain bin/tool, the path in `creates`. Correct `creates` or `strip`"
                .to_owned(),
        ),
        (&[TestMember("t/", "", plain)], pairs, "from: strip 1 leaves no member to unpack. Lower strip".to_owned()),
        (
            &[],
            [("strip", "0"), ("setuid", "true")],
            "from: the archive has no members, so unpacking would empty the directory".to_owned(),
        ),
    ] {
        rig.write(&gzipped(&tar_of(members)));
        for _ in 0..2 {
            assert_eq!(rig.converge(&pairs).await.unwrap_err(), message);
            assert_eq!(rig.0.read("to/bin/tool").as_deref(), Some("#!/bin/sh\n"), "the old version stays");
            assert_eq!(rig.0.names(), ["from", "to"]);
        }
    }
    let mac = [TestMember("./._t", "x", plain), TestMember("t/bin/tool", "3", plain), TestMember("t.xml", "", plain)];
    rig.write(&tar_of(&mac[..2]));
    assert_eq!(rig.converge(&pairs).await.unwrap(), "unpacked, 1 member", "attributes of macOS are no loss");
    rig.write(&tar_of(&mac));
    assert_eq!(rig.converge(&[("strip", "1"), ("drop", "true")]).await.unwrap(), "unpacked, 1 member");
    let empty = ArchiveRig::of(&gzipped(&tar_of(&[])));
    assert_eq!(empty.converge(&[]).await.unwrap(), "unpacked, 0 members", "nothing is lost");
}

#[tokio::test]
async fn unusual_but_correct_archives_are_read() {
    let readme = async |bytes: &[u8]| {
        let rig = ArchiveRig::of(bytes);
        rig.converge(&[]).await.unwrap();
        rig.0.read("to/tool-1.4/share/doc/readme")
    };
    let (tar, text) = (sample_tar(), Some("read me\n"));
    let mut padded = gzipped(&tar[..512]);
    padded.extend([0; 700]);
    padded.extend(gzipped(&tar[512..]));
    padded.extend([0; 10_240]);
    assert_eq!(readme(&padded).await.as_deref(), text, "zeros after the members of a gzip file");
    let of_type = |name: &'static str, entry_type: fn(&mut Header)| tar_of(&[TestMember(name, "", entry_type)]);
    let label = of_type("Backup of Monday", |header| {
        header.set_entry_type(EntryType::new(b'V'));
        header.as_old_mut().size = [0; 12];
    });
    assert_eq!(readme(&[&label[..512], &tar].concat()).await.as_deref(), text, "a volume label");
    let listed = of_type("tool-1.4/listed", |header| header.set_entry_type(EntryType::new(b'D')));
    let rig = ArchiveRig::of(&[&listed[..512], &tar].concat());
    rig.converge(&[]).await.unwrap();
    assert!(rig.0.path("to/tool-1.4/listed").is_dir(), "a directory of an incremental backup");
}

/// Unpacks the compressed sample, and refuses it when it is cut short or damaged.
async fn is_read_only_if_whole(packed: &[u8]) {
    let rig = ArchiveRig::of(packed);
    rig.converge(&[]).await.unwrap();
    assert_eq!(rig.0.read("to/tool-1.4/share/doc/readme").as_deref(), Some("read me\n"));
    let message = ArchiveRig::of(&packed[..packed.len() - 20]).fails(&[]).await;
    assert!(message.starts_with("from: ") && message.contains("truncated"), "{message}");
    let mut damaged = packed.to_vec();
    damaged[packed.len() / 2] ^= 1;
    ArchiveRig::of(&damaged).fails(&[]).await;
}

#[mgmt_testkit::needs("xz")]
#[tokio::test]
async fn the_output_of_xz_is_read() {
    is_read_only_if_whole(&packed_by(&["xz"], &sample_tar())).await;
}

#[mgmt_testkit::needs("zstd")]
#[tokio::test]
async fn the_output_of_zstd_is_read_also_after_a_skippable_frame() {
    let packed = packed_by(&["zstd"], &sample_tar());
    is_read_only_if_whole(&packed).await;
    let skippable = [0x50, 0x2a, 0x4d, 0x18, 4, 0, 0, 0, 1, 2, 3, 4];
    is_read_only_if_whole(&[&skippable[..], &packed].concat()).await;
}

#[mgmt_testkit::needs("zstd")]
#[tokio::test]
async fn a_small_zstd_frame_may_declare_a_huge_window() {
    is_read_only_if_whole(&packed_by(&["zstd", "--long=31"], &sample_tar())).await;
}

#[tokio::test]
async fn a_single_compressed_file_is_named_as_such() {
    for contents in ["x\n".to_owned(), "x\n".repeat(5000)] {
        let why = ArchiveRig::of(&gzipped(contents.as_bytes())).fails(&[]).await;
        assert!(why.starts_with("from: it is one compressed file, not a tar or zip archive."), "{why}");
    }
    assert_eq!(ArchiveRig::of(&gzipped(b"")).fails(&[]).await, "from: the archive is empty");
}

#[tokio::test]
async fn zips_of_windows_have_backslashes_and_local_times() {
    let rig = ArchiveRig::of(&[]);
    let zip = |names: &[&str], system: zip::System| {
        let mut writer = zip::ZipWriter::new(Cursor::new(Vec::new()));
        let time = zip::DateTime::from_date_and_time(2024, 2, 29, 12, 30, 10).unwrap();
        for name in names {
            let options = zip::write::SimpleFileOptions::default().last_modified_time(time).system(system);
            writer.start_file(*name, options).unwrap();
        }
        writer.finish().unwrap().into_inner()
    };
    rig.write(&zip(&["dir\\sub\\file", "top"], zip::System::Dos));
    rig.converge(&[]).await.unwrap();
    // date -u -d '2024-02-29 12:30:10' +%s
    assert_eq!(fs::metadata(rig.0.path("to/dir/sub/file")).unwrap().mtime(), 1_709_209_810);
    for (names, system) in [(["a\\b", "top"], zip::System::Unix), (["a\\b", "dir/top"], zip::System::Dos)] {
        rig.write(&zip(&names, system));
        rig.converge(&[]).await.unwrap();
        assert!(rig.0.path("to/a\\b").is_file(), "a backslash in a name");
    }
    let why = ArchiveRig::of(&zip(&["..\\evil"], zip::System::Dos)).fails(&[]).await;
    assert!(why.contains("leads out of the directory"), "{why}");
}

#[tokio::test]
async fn a_link_to_a_directory_serves_as_that_directory() {
    let rig = ArchiveRig::of(&sample_tar());
    fs::create_dir(rig.0.path("real")).unwrap();
    std::os::unix::fs::symlink("real", rig.0.path("to")).unwrap();
    rig.converge(&[]).await.unwrap();
    assert_eq!(rig.0.read("real/tool-1.4/share/doc/readme").as_deref(), Some("read me\n"));
    assert_eq!(rig.converge(&[]).await.unwrap(), "right");
    assert_eq!(rig.0.names(), ["from", "real", "to"]);
    fs::remove_file(rig.0.path("to")).unwrap();
    std::os::unix::fs::symlink(".", rig.0.path("to")).unwrap();
    let why = rig.converge(&[]).await.unwrap_err();
    assert!(why.contains("contains the archive"), "{why}");
}

#[tokio::test]
async fn unsafe_members_are_refused_by_name_and_nothing_is_left() {
    let cases: [(&str, Vec<u8>, &str); 11] = [
        (
            "../evil",
            tar_of(&[TestMember("good", "", plain), TestMember("../evil", "x", plain)]),
            "leads out of the directory",
        ),
        ("/etc/evil", tar_of(&[TestMember("/etc/evil", "x", plain)]), "its path is absolute"),
        ("l", tar_of(&[TestMember("l", "", |h| linked(h, EntryType::Symlink, "../../etc"))]), "could lead out"),
        (
            "d/evil",
            tar_of(&[
                TestMember("x/", "", plain),
                TestMember("d", "", |h| linked(h, EntryType::Symlink, "x")),
                TestMember("d/evil", "x", plain),
            ]),
            "d is not a directory in this archive",
        ),
        ("h", tar_of(&[TestMember("h", "", |h| linked(h, EntryType::Link, "/etc/shadow"))]), "its path is absolute"),
        ("h", tar_of(&[TestMember("h", "", |h| linked(h, EntryType::Link, "nothing"))]), "does not come before it"),
        ("null", tar_of(&[TestMember("null", "", |h| h.set_entry_type(EntryType::Char))]), "it is a device"),
        ("p", tar_of(&[TestMember("p", "", |h| h.set_entry_type(EntryType::Fifo))]), "it is a pipe"),
        ("su", tar_of(&[TestMember("su", "x", |h| h.set_mode(0o4755))]), "it has the mode 4755, and setuid is not set"),
        (".mgmt-archive", tar_of(&[TestMember(".mgmt-archive", "x", plain)]), "mgmt's marker file"),
        (
            "a",
            tar_of(&[TestMember("a/b", "", plain), TestMember("a", "", plain)]),
            "the archive has a directory with the same name",
        ),
    ];
    for (name, bytes, message) in cases {
        for bytes in [gzipped(&bytes), bytes] {
            let why = ArchiveRig::of(&bytes).fails(&[]).await;
            assert!(
                why.starts_with(&format!("from: cannot unpack member '{name}': ")) && why.contains(message),
                "{why}"
            );
        }
    }
    for (name, contents) in [("../evil", "x"), ("l", "-> /etc/passwd"), ("d/../../evil", "x")] {
        let why = ArchiveRig::of(&zip_of(&[(name, contents, 0o644)])).fails(&[]).await;
        assert!(why.contains(&format!("member '{name}'")), "{why}");
    }
    let allowed = ArchiveRig::of(&tar_of(&[TestMember("su", "x", |header| header.set_mode(0o4755))]));
    assert_eq!(allowed.converge(&[("setuid", "true")]).await.unwrap(), "unpacked, 1 member");
    assert_eq!(allowed.mode("to/su"), 0o4755);
}

#[tokio::test]
async fn huge_and_inconsistent_archives_are_refused() {
    let zeros = "\0".repeat(3_000_000);
    let bomb = gzipped(&tar_of(&[TestMember("zeros", &zeros, plain)]));
    let why = ArchiveRig::of(&bomb).fails(&[("bytes_max", "1000000")]).await;
    assert!(why.ends_with("it unpacks to more than bytes_max (1000000 bytes)"), "{why}");
    let why = ArchiveRig::of(&zip_of(&[("zeros", &zeros, 0o644)])).fails(&[("bytes_max", "1000000")]).await;
    assert!(why.contains("more than bytes_max"), "{why}");
    let long = tar_of(&[TestMember("././@LongLink", &zeros, |header| header.set_entry_type(EntryType::GNULongName))]);
    let why = ArchiveRig::of(&gzipped(&long)).fails(&[]).await;
    assert!(why.ends_with("a header of the archive has 3000000 bytes; the limit is 4097"), "{why}");
    let archive = sample_tar();
    for end in [600, 1536, 2048, archive.len() - 1024] {
        let why = ArchiveRig::of(&archive[..end]).fails(&[]).await;
        assert!(why.contains("truncated"), "{end}: {why}");
    }
    let packed = gzipped(&archive);
    let why = ArchiveRig::of(&packed[..packed.len() - 4]).fails(&[]).await;
    assert!(why.contains("truncated"), "{why}");
    let size = tar_of(&[
        TestMember("x", "15 size=1\n", |header| header.set_entry_type(EntryType::XHeader)),
        TestMember("a", "ab", plain),
    ]);
    let why = ArchiveRig::of(&size).fails(&[]).await;
    assert!(why.contains("an extended header of the archive is broken"), "{why}");
    let size = tar_of(&[
        TestMember("x", "9 size=1\n", |header| header.set_entry_type(EntryType::XHeader)),
        TestMember("a", "ab", plain),
    ]);
    let why = ArchiveRig::of(&size).fails(&[]).await;
    assert!(why.contains("its two headers disagree about its size"), "{why}");
}

#[tokio::test]
async fn long_names_are_read_from_extended_headers() {
    let name = format!("{}/file", "n".repeat(200));
    for extended in [false, true] {
        let mut builder = Builder::new(Vec::new());
        if extended {
            builder.append_pax_extensions([("path", name.as_bytes()), ("mtime", &b"1000000001.5"[..])]).unwrap();
        }
        let mut header = Header::new_gnu();
        header.set_size(1);
        header.set_mode(0o600);
        let short = if extended { "short" } else { name.as_str() };
        builder.append_data(&mut header, short, &b"x"[..]).unwrap();
        let rig = ArchiveRig::of(&builder.into_inner().unwrap());
        rig.converge(&[]).await.unwrap();
        assert_eq!(rig.0.read(&format!("to/{name}")).as_deref(), Some("x"));
    }
}

#[tokio::test]
async fn an_existing_entry_is_replaced_only_with_force() {
    let rig = ArchiveRig::of(&sample_tar());
    fs::create_dir(rig.0.path("to")).unwrap();
    assert_eq!(rig.check_text(&[]).await, "empty");
    fs::write(rig.0.path("to/mine"), "").unwrap();
    let result = rig.check_text(&[]).await;
    assert!(result.starts_with("fails: cannot unpack to to: it contains files that did not come from"), "{result}");
    assert!(result.contains("a separate directory") && !result.contains("force"), "{result}");
    assert_eq!(rig.check_text(&[("force", "true")]).await, "contains files that did not come from an archive");
    assert_eq!(
        rig.converge(&[("force", "true")]).await.unwrap(),
        "unpacked, 6 members; discarded the added or changed mine"
    );
    assert!(!rig.0.path("to/mine").exists());
    fs::remove_dir_all(rig.0.path("to")).unwrap();
    symlink("elsewhere", rig.0.path("to")).unwrap();
    assert!(rig.check_text(&[("force", "true")]).await.ends_with("it exists, and is not a directory"));
    fs::remove_file(rig.0.path("to")).unwrap();
    let result = rig.check_text(&[("path", "none/to")]).await;
    assert_eq!(result, "fails: cannot create none/to: its directory none does not exist");
}

#[tokio::test]
async fn another_archive_than_the_wanted_one_is_not_unpacked() {
    let rig = ArchiveRig::of(&sample_tar());
    let checksum = Checksum::read(&sample_tar()[..]).unwrap().to_string();
    let other = "0".repeat(64);
    let why = rig.fails(&[("sha256", &other)]).await;
    assert_eq!(why, format!("cannot unpack from: its checksum is {checksum}, not {other}"));
    rig.converge(&[("sha256", &checksum)]).await.unwrap();
    rig.write(b"something else");
    assert_eq!(rig.converge(&[("sha256", &checksum)]).await.unwrap(), "right", "the wanted version is there");
}

#[tokio::test]
async fn leftovers_of_an_interrupted_run_are_removed() {
    let rig = ArchiveRig::of(&sample_tar());
    let staging = rig.staging_path();
    let create_leftovers = || {
        fs::create_dir(&staging).unwrap();
        fs::write(staging.join("half"), "").unwrap();
    };
    create_leftovers();
    rig.converge(&[]).await.unwrap();
    assert_eq!(rig.0.names(), ["from", "to"]);
    create_leftovers();
    assert_eq!(rig.check_text(&[]).await, "an interrupted run left temporary files next to the directory");
    let lock = fs::File::open(&staging).unwrap();
    lock.lock().unwrap();
    assert!(rig.converge(&[]).await.unwrap_err().ends_with("another process is unpacking there"));
    drop(lock);
    rig.converge(&[]).await.unwrap();
    assert_eq!(rig.0.names(), ["from", "to"]);
    let (urgency_sender, stop) = StopSignal::new();
    urgency_sender.send(Urgency::Cancel).unwrap();
    fs::remove_dir_all(rig.0.path("to")).unwrap();
    let why = bed::converge_until(&rig.built(&[]).unwrap(), stop).await.unwrap_err();
    assert!(why.contains("stopped"), "{why}");
    assert_eq!(rig.0.names(), ["from"]);
}

#[test]
fn invalid_parameters_are_refused() {
    let bed = TestBed::new();
    let problems_of = |pairs: &[(&str, &str)]| bed.build(&INFO, &build, pairs).unwrap_err();
    assert_eq!(problems_of(&[]), "source: is required\npath: is required");
    assert_eq!(
        problems_of(&[("source", "/a"), ("path", "/")]),
        "path: is the root directory, which cannot be replaced"
    );
    let message =
        problems_of(&[("source", "d/a"), ("path", "d"), ("sha256", "x"), ("creates", "../x"), ("strip", "101")]);
    let fields: Vec<_> = message.lines().map(|line| line.split(':').next().unwrap()).collect();
    assert_eq!(fields, ["source", "sha256", "creates", "strip"], "{message}");
    let built = bed.build(&INFO, &build, &[("source", "a"), ("path", "d"), ("owner", "app"), ("group", "7")]).unwrap();
    assert_eq!(built.relations.owns, Some(bed.path("d")));
    assert!(built.relations.wants.contains(&DependencyKey::Path(bed.path("a"))));
    assert!(
        built.relations.wants.contains(&DependencyKey::User("app".into()))
            && !built.relations.wants.iter().any(|a| matches!(a, DependencyKey::Group(_)))
    );
}
