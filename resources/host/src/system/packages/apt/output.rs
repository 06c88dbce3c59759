//! Interprets the output of apt tools. Pure. The messages are those of the C locale.

use std::collections::BTreeMap;

use crate::system::packages::change::TransactionPreview;
use crate::system::packages::error::{TransactionError, join_lines, refresh_errors};
use crate::system::packages::model::{AvailableVersions, VersionsByPackage};
use crate::system::tools::ToolOutput;

/// A problem that mgmt can repair.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum RepairableProblem {
    /// dpkg was interrupted earlier.
    Interrupted,
    /// The tool was killed.
    Killed,
    /// The package lists name files that the sources no longer have.
    StaleLists,
    /// Another process holds a lock that the tool does not wait for.
    Locked,
}

/// How dpkg begins to describe a failing script of a package. The rest differs between its versions.
const SCRIPT_FAILED: &str = "script subprocess ";
/// How many lines of such a script are shown.
const SCRIPT_LINES_MAX: usize = 3;

/// Errors that concern no single package: a part of the message, and a short description.
const GENERAL_ERRORS: [(&str, &str); 18] = [
    ("No space left on device", "the disk is full"),
    ("have enough free space", "the disk is full"),
    ("Could not get lock", "another process is changing packages"),
    ("Unable to acquire", "another process is changing packages"),
    ("Unable to lock", "another process is changing packages"),
    ("apt --fix-broken install", "installed packages have unmet dependencies"),
    ("dpkg was interrupted", "dpkg was interrupted"),
    ("Temporary failure resolving", "no network"),
    ("Could not resolve", "no network"),
    ("Could not connect", "no network"),
    ("Unable to connect", "no network"),
    ("Cannot initiate the connection", "no network"),
    ("Network is unreachable", "no network"),
    ("Read-only file system", "the file system is read-only"),
    ("Permission denied", "not allowed"),
    ("are you root?", "needs root"),
    ("could not be parsed", "the package database or a source is damaged"),
    ("The list of sources could not be read", "the list of package sources is invalid"),
];

/// Parses the output of `apt-cache policy`.
pub(super) fn parse_policy(text: &str) -> VersionsByPackage {
    let mut available = VersionsByPackage::new();
    let mut name = None;
    for line in text.lines() {
        if !line.starts_with(' ') {
            name = line.strip_suffix(':').map(str::to_owned);
            available.extend(name.clone().map(|name| (name, AvailableVersions::default())));
            continue;
        }
        let Some(entry) = name.as_ref().and_then(|name| available.get_mut(name)) else { continue };
        if let Some(candidate) = line.trim().strip_prefix("Candidate: ") {
            entry.newest = (candidate != "(none)").then(|| candidate.to_owned());
        }
        // The line of a version is indented less than its sources. The installed version has a mark instead.
        let version =
            line.strip_prefix(" *** ").or_else(|| line.strip_prefix("     ").filter(|rest| !rest.starts_with(' ')));
        entry.versions.extend(version.and_then(|version| version.split(' ').next()).map(str::to_owned));
    }
    available
}

/// The packages that provide a virtual package, from the output of `apt-cache showpkg`.
pub(super) fn parse_providers(text: &str) -> Vec<String> {
    let mut providers = Vec::new();
    for line in text.lines().skip_while(|line| !line.starts_with("Reverse Provides:")).skip(1) {
        let name = line.split(' ').next().unwrap_or_default().to_owned();
        if !name.is_empty() && !providers.contains(&name) {
            providers.push(name);
        }
    }
    providers.sort();
    providers
}

/// Parses the output of `apt-get --simulate`, with lines such as `Remv NAME [VERSION]`.
pub(super) fn parse_simulation(text: &str) -> TransactionPreview {
    let names = |operations: &[&str]| {
        let rests = text.lines().filter_map(|line| operations.iter().find_map(|start| line.strip_prefix(start)));
        rests.filter_map(|rest| rest.split(' ').next()).map(str::to_owned).collect()
    };
    TransactionPreview { removed: names(&["Remv ", "Purg "]), installed: names(&["Inst "]), unprovided: Vec::new() }
}

/// A file that apt would download.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct PackageDownload {
    /// The file's name in apt's cache.
    pub(super) name: String,
    /// As `PACKAGE:ARCHITECTURE=VERSION`.
    pub(super) version: String,
    pub(super) bytes: u64,
}

/// Parses the output of `apt-get --print-uris`, with lines such as `'URI' NAME_VERSION_ARCHITECTURE.deb BYTES HASH`.
/// Files on this host are left out, because apt reads those where they are.
pub(super) fn parse_downloads(text: &str) -> Vec<PackageDownload> {
    let download = |line: &str| {
        let (uri, rest) = line.strip_prefix('\'')?.rsplit_once("' ")?;
        let mut words = rest.split(' ');
        let name = words.next().filter(|name| !name.contains('/'))?;
        let bytes = words.next()?.parse().ok()?;
        let [package, version, architecture] = name.strip_suffix(".deb")?.split('_').collect::<Vec<_>>()[..] else {
            return None;
        };
        let suffix = if architecture == "all" { String::new() } else { format!(":{architecture}") };
        let version = format!("{package}{suffix}={}", version.replace("%3a", ":"));
        let is_local = uri.starts_with("file:") || uri.starts_with("cdrom:");
        (!is_local).then(|| PackageDownload { name: name.to_owned(), version, bytes })
    };
    text.lines().filter_map(download).collect()
}

/// The packages that an upgrade passes over.
pub(super) fn parse_kept_back(text: &str) -> Vec<String> {
    names_below(text, "The following packages have been kept back:")
}

/// The packages whose phased update has not reached this host yet. apt lists them separately since version 2.7.
pub(super) fn parse_phased(text: &str) -> Vec<String> {
    names_below(text, "The following upgrades have been deferred due to phasing:")
}

fn names_below(text: &str, heading: &str) -> Vec<String> {
    let lines = text.lines().skip_while(|line| *line != heading).skip(1);
    lines.take_while(|line| line.starts_with(' ')).flat_map(str::split_whitespace).map(str::to_owned).collect()
}

/// Whether another process holds the lock of the package lists.
pub(super) fn lists_locked(output: &ToolOutput) -> bool {
    !output.status.success() && output.stderr.contains("Could not get lock")
}

/// The errors of `apt-get update`; `None` if it succeeded completely.
pub(super) fn update_errors(output: &ToolOutput) -> Option<String> {
    let is_error = |line: &&str| line.starts_with("E: ") || line.starts_with("W: Failed to fetch");
    refresh_errors(output, output.stderr.lines().filter(is_error).map(strip_prefix_letter))
}

fn strip_prefix_letter(line: &str) -> &str {
    line.trim_start_matches("E: ").trim_start_matches("W: ")
}

/// Why `apt-get` failed, and whether mgmt can repair the problem.
pub(super) fn explain_failure(output: &ToolOutput, status: &str) -> (Option<RepairableProblem>, TransactionError) {
    let lines = || output.stderr.lines().chain(output.stdout.lines());
    let mut by_package = errors_by_package(&lines().collect::<Vec<_>>());
    for (name, message) in &mut by_package {
        *message = add_hint(message);
        if message.contains(SCRIPT_FAILED) {
            let words = words_of_script(name, output);
            if !words.is_empty() {
                *message = format!("{message}: {words}");
            }
        }
    }
    let hint =
        GENERAL_ERRORS.iter().find(|(part, _)| lines().any(|line| !line.starts_with("N: ") && line.contains(part)));
    let killed = output.status.code().is_none();
    let error_lines = lines().filter(|line| {
        line.starts_with("E: ") || line.contains("dpkg: error") || line.starts_with("dpkg: unrecoverable")
    });
    // This summary is shown only if there is no other message.
    let is_summary = |line: &&str| line.contains("Sub-process /usr/bin/dpkg returned an error code");
    let message = join_lines(error_lines.clone().filter(|line| !is_summary(line)).map(strip_prefix_letter));
    let message = if message.is_empty() { output.last_lines() } else { message };
    let message = match hint {
        Some((_, hint)) if !message.contains(hint) => format!("{hint}: {message}"),
        _ if killed => format!("apt-get was killed ({status})"),
        _ if message.is_empty() => format!("apt-get ended with {status}"),
        _ => message,
    };
    let problem = if lines().any(|line| line.contains("dpkg was interrupted")) {
        Some(RepairableProblem::Interrupted)
    } else if lines().any(|line| line.starts_with("E: Could not get lock")) {
        Some(RepairableProblem::Locked)
    } else if killed {
        Some(RepairableProblem::Killed)
    } else {
        let is_missing = |line: &str| line.contains("404") || line.contains("File not found");
        lines()
            .any(|line| line.starts_with("E: Failed to fetch") && is_missing(line))
            .then_some(RepairableProblem::StaleLists)
    };
    let is_refused_removal = lines().any(|line| line.starts_with("E: ") && line.contains("remove is disabled"));
    let general = killed || hint.is_some();
    (problem, TransactionError { general, is_lost: false, is_refused_removal, message, by_package })
}

/// What a failing script of a package printed: the last lines before the error of dpkg, or else those that follow the
/// announcement of the package.
fn words_of_script(package: &str, output: &ToolOutput) -> String {
    let is_about = |line: &str, start: &str| {
        let name = line.strip_prefix(start).and_then(|rest| rest.split([' ', ':']).next());
        // Before a package is unpacked, dpkg names its file.
        name.map(package_of_file) == package.split(':').next()
    };
    let last_lines = |lines: Vec<&str>| {
        let first = lines.len().saturating_sub(SCRIPT_LINES_MAX);
        join_lines(lines[first..].iter().copied())
    };
    let mut before_error = Vec::new();
    for line in output.stderr.lines() {
        if is_about(line, "dpkg: error processing package ") || is_about(line, "dpkg: error processing archive ") {
            break;
        }
        // The reason of an earlier error is indented.
        if line.starts_with("dpkg: ") || line.starts_with(' ') && line.contains(SCRIPT_FAILED) {
            before_error.clear();
        } else if !line.trim().is_empty() && !line.starts_with("debconf: ") {
            before_error.push(line);
        }
    }
    if !before_error.is_empty() {
        return last_lines(before_error);
    }
    let steps =
        ["Setting up ", "Preparing to unpack ", "Unpacking ", "Removing ", "Purging ", "Processing triggers for "];
    let is_step = |line: &str| steps.iter().any(|step| line.starts_with(step));
    let announced = ["Setting up ", "Removing ", "Preparing to unpack "];
    // The last step of the package is the one that has failed.
    let is_announcement = |line: &&str| announced.iter().any(|start| is_about(line, start));
    let lines: Vec<_> = output.stdout.lines().collect();
    let after = lines[lines.iter().rposition(is_announcement).unwrap_or(lines.len())..].iter().copied();
    let is_end = |line: &str| is_step(line) || line.starts_with("Errors were encountered");
    last_lines(after.skip(1).take_while(|line| !is_end(line)).filter(|line| !line.starts_with("dpkg: ")).collect())
}

/// Adds a short description to a known message.
fn add_hint(message: &str) -> String {
    match GENERAL_ERRORS.iter().find(|(part, hint)| message.contains(part) && !message.contains(hint)) {
        Some((_, hint)) => format!("{hint}: {message}"),
        None => message.to_owned(),
    }
}

/// Errors about single packages. dpkg prints them in two lines, apt in one.
fn errors_by_package(lines: &[&str]) -> BTreeMap<String, String> {
    let mut by_package = BTreeMap::new();
    let mut unmet = false;
    for (number, line) in lines.iter().enumerate() {
        unmet = line.starts_with("The following packages have unmet dependencies") || (unmet && line.starts_with(' '));
        if let Some((name, why)) = line.split_once(" : ").filter(|_| unmet && line.starts_with(' ')) {
            add_error(&mut by_package, name.trim(), why.trim());
        }
        let reason = lines.get(number + 1).filter(|next| next.starts_with(' ')).map_or("", |next| next.trim());
        if let Some(rest) = line.strip_prefix("dpkg: error processing package ") {
            let name = rest.split(' ').next().unwrap_or_default();
            add_error(&mut by_package, name, if reason.is_empty() { line } else { reason });
        } else if let Some(rest) = line.strip_prefix("dpkg: error processing archive ") {
            let file = rest.split(' ').next().unwrap_or_default();
            add_error(&mut by_package, package_of_file(file), if reason.is_empty() { line } else { reason });
        } else if let Some(rest) = line.strip_prefix("E: Failed to fetch ") {
            let url = rest.split(' ').next().unwrap_or_default();
            add_error(&mut by_package, package_of_file(url), strip_prefix_letter(line));
        }
    }
    by_package
}

fn add_error(by_package: &mut BTreeMap<String, String>, name: &str, message: &str) {
    // A package that can be installed in several architectures is named with its architecture.
    let name_without_architecture = name.split(':').next().unwrap_or(name);
    for name in [name, name_without_architecture].into_iter().filter(|name| !name.is_empty()) {
        by_package.entry(name.to_owned()).or_insert_with(|| join_lines([message]));
    }
}

/// The package name in a path such as `…/NAME_VERSION_ARCHITECTURE.deb`.
fn package_of_file(path: &str) -> &str {
    let file = path.rsplit('/').next().unwrap_or(path);
    file.split('_').next().unwrap_or(file)
}

#[cfg(test)]
mod tests {
    use std::os::unix::process::ExitStatusExt as _;
    use std::process::ExitStatus;

    use super::*;
    use crate::system::packages::model::AvailableVersions;

    fn output(code: i32, stderr: &str) -> ToolOutput {
        ToolOutput { status: ExitStatus::from_raw(code << 8), stdout: String::new(), stderr: stderr.to_owned() }
    }

    #[test]
    fn downloads_are_read_with_their_epoch_and_architecture() {
        let text = "'http://m/pool/redis_8.0_amd64.deb' redis_5%3a8.0-1_amd64.deb 67 MD5Sum:0\n\
            'https://m/doc.deb' doc_1.0~rc1_all.deb 5 \n\
            'file:/srv/local.deb' local_1_all.deb 9 MD5Sum:0\n\
            'http://m/x.deb' ../x_1_all.deb 9 MD5Sum:0\n\
            NOTE: this is no file\n";
        let found: Vec<_> = parse_downloads(text).into_iter().map(|file| (file.version, file.bytes)).collect();
        assert_eq!(found, [("redis:amd64=5:8.0-1".to_owned(), 67), ("doc=1.0~rc1".to_owned(), 5)]);
    }

    #[test]
    fn a_forbidden_removal_is_recognized() {
        let is_refused = |stderr| explain_failure(&output(100, stderr), "code 100").1.is_refused_removal;
        assert!(is_refused("E: Packages need to be removed but remove is disabled."));
        assert!(!is_refused("E: Unable to locate package x"));
    }

    #[test]
    fn a_policy_names_candidates_and_versions() {
        let text = "\
bash:
  Installed: 5.2.15-2+b8
  Candidate: 5.2.15-2+b13
  Version table:
     5.2.15-2+b13 500
        500 http://deb.example.org/debian bookworm/main amd64 Packages
 *** 5.2.15-2+b8 100
        100 /var/lib/dpkg/status
libc6:i386:
  Installed: (none)
  Candidate: (none)
  Version table:
";
        let available = parse_policy(text);
        assert_eq!(available["bash"].newest.as_deref(), Some("5.2.15-2+b13"));
        assert_eq!(available["bash"].versions, ["5.2.15-2+b13", "5.2.15-2+b8"]);
        assert_eq!(available["libc6:i386"], AvailableVersions::default());
        assert_eq!(available.len(), 2);
        assert!(parse_policy("  Candidate: 1\nx\n\n:::\n").len() <= 1);
    }

    #[test]
    fn failures_are_explained_by_the_messages_of_the_tool() {
        let text = "\
dpkg: error processing package bad (--configure):
 installed bad package post-installation script subprocess returned error exit status 1
Errors were encountered while processing:
 bad
E: Sub-process /usr/bin/dpkg returned an error code (1)
";
        let (problem, error) = explain_failure(&output(100, text), "exit status 100");
        assert_eq!((problem, error.general), (None, false));
        let expected = "installed bad package post-installation script subprocess returned error exit status 1";
        assert_eq!(error.message_for("bad"), expected);

        let text = "The following packages have unmet dependencies:\n torn : Depends: nowhere but it is not installable\n\
                    E: Unable to correct problems, you have held broken packages.\n other : said later\n";
        let (problem, error) = explain_failure(&output(100, text), "exit status 100");
        assert_eq!((problem, error.general, error.by_package.len()), (None, false, 1));
        assert_eq!(error.message_for("torn"), "Depends: nowhere but it is not installable");

        let text = "dpkg: error processing archive /var/cache/apt/archives/big_1.0_all.deb (--unpack):\n cannot copy: failed \
                    to write (No space left on device)\n";
        let (_, error) = explain_failure(&output(100, text), "exit status 100");
        assert!(error.general);
        assert_eq!(
            error.message_for("big"),
            "the disk is full: cannot copy: failed to write (No space left on device)"
        );

        let text = "E: Failed to fetch file:/srv/r/./a_1.0_all.deb  File not found - /srv/r/./a_1.0_all.deb (2: No such \
                    file or directory)\nE: Unable to fetch some archives, maybe run apt-get update?\n";
        let (problem, error) = explain_failure(&output(100, text), "exit status 100");
        assert_eq!((problem, error.general), (Some(RepairableProblem::StaleLists), false));
        assert!(error.message_for("a").starts_with("Failed to fetch file:/srv/r/./a_1.0_all.deb"), "{error:?}");

        let text = "E: dpkg was interrupted, you must manually run 'dpkg --configure -a' to correct the problem. \n";
        let (problem, error) = explain_failure(&output(100, text), "exit status 100");
        assert_eq!((problem, error.general), (Some(RepairableProblem::Interrupted), true));

        let text = "E: You don't have enough free space in /var/cache/apt/archives/.\n";
        let (problem, error) = explain_failure(&output(100, text), "exit status 100");
        assert_eq!((problem, error.general), (None, true));
        assert_eq!(error.message, "the disk is full: You don't have enough free space in /var/cache/apt/archives/.");

        let killed = ToolOutput { status: std::os::unix::process::ExitStatusExt::from_raw(9), ..output(0, "") };
        let (problem, error) = explain_failure(&killed, "signal 9");
        assert_eq!(
            (problem, error.message.as_str()),
            (Some(RepairableProblem::Killed), "apt-get was killed (signal 9)")
        );
        let (_, error) = explain_failure(&output(1, ""), "exit status 1");
        assert_eq!(error.message, "apt-get ended with exit status 1");
    }

    #[test]
    fn removed_packages_and_providers_are_found() {
        let text = "NOTE: This is only a simulation!\nThe following packages will be REMOVED:\n  a\nRemv a [1.0]\n\
                    Remv b:i386 [2.0] [c:amd64 ]\nInst d (1.0 lab [all])\nConf d (1.0 lab [all])\n";
        assert_eq!(parse_simulation(text).removed, ["a", "b:i386"]);
        assert_eq!(parse_simulation(text).installed, ["d"]);
        let text = "Package: awk\nReverse Depends: \n  base,awk\nProvides: \nReverse Provides: \nmawk 1.3-1 (= )\n\
                    gawk 1:5.2 (= )\ngawk 1:5.1 (= )\n";
        assert_eq!(parse_providers(text), ["gawk", "mawk"]);
        assert!(parse_providers("Package: x\nReverse Provides: \n").is_empty());
    }

    #[test]
    fn the_words_of_a_failing_script_are_told() {
        let reason = " installed bad package post-installation script subprocess returned error exit status 1";
        let error = format!("dpkg: error processing package bad (--configure):\n{reason}\n");
        let explain = |stdout: &str, stderr: &str| {
            let output = ToolOutput { stdout: stdout.to_owned(), ..output(100, stderr) };
            explain_failure(&output, "exit status 100").1.message_for("bad").to_owned()
        };
        let message = explain("", &format!("dpkg: warning: x\nno licence\n{error}"));
        assert_eq!(message, format!("{}: no licence", reason.trim()));
        let message = explain(
            "Setting up a (1) ...\nother\nSetting up bad (1) ...\none\ntwo\nProcessing triggers for c\n",
            &error,
        );
        assert_eq!(message, format!("{}: one; two", reason.trim()));
    }

    #[test]
    fn a_lock_that_apt_does_not_wait_for_is_found() {
        let text = "E: Could not get lock /var/cache/apt/archives/lock. It is held by process 9 (apt-get)\n";
        assert_eq!(explain_failure(&output(100, text), "exit status 100").0, Some(RepairableProblem::Locked));
    }

    #[test]
    fn errors_of_a_refresh_are_reported() {
        assert_eq!(update_errors(&output(0, "")), None);
        let text =
            "W: Failed to fetch http://x/InRelease  Could not connect\nW: Some index files failed to download.\n";
        assert_eq!(
            update_errors(&output(0, text)).as_deref(),
            Some("Failed to fetch http://x/InRelease  Could not connect")
        );
        assert_eq!(
            update_errors(&output(0, &text.repeat(3))).as_deref(),
            Some("Failed to fetch http://x/InRelease  Could not connect (the first of 3 errors)")
        );
        assert!(lists_locked(&output(100, "E: Could not get lock /var/lib/apt/lists/lock. It is held by process 1\n")));
    }
}
