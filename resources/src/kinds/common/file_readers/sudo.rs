//! Finds the sudo rules that a resource manages, and those of them that sudo does not use.

use std::collections::BTreeSet;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use mgmt_host::HostServices;
use mgmt_host::system::accounts::config_files::ConfigFiles;
use mgmt_host::system::accounts::sudoers::{self, DROP_IN_DIRECTORY, MAIN_FILE, SudoPolicy, SudoRule};

use super::managed_text::{ManagedText, is_meant_to_be_read};
use super::program::{Ineffective, WORLD_WRITABLE};

pub(super) fn find(
    managed: &ManagedText,
    host: &HostServices,
    files: &dyn ConfigFiles,
) -> io::Result<Option<Ineffective>> {
    let main_file = host.machine.path(MAIN_FILE);
    if files.read(&main_file)?.is_none() {
        return Ok(None);
    }
    let policy = SudoPolicy::read(&main_file, files)?;
    for path in managed.files_in(&host.machine.path(DROP_IN_DIRECTORY), files)? {
        let has_rules = sudoers::has_statements(&files.read(&path)?.unwrap_or_default());
        if let Some(remedy) = why_unread(&path, &policy, &main_file).filter(|_| has_rules && is_meant_to_be_read(&path))
        {
            let text = format!("sudo does not read {}. {remedy}", path.display());
            return Ok(Some(Ineffective { causes: vec![main_file], text }));
        }
    }
    for rule in policy.rules().filter(|rule| managed.covers(&rule.file)) {
        for name in &rule.users {
            let Some(groups) = groups_of(name, host)? else { continue };
            let Some(winner) = policy.last_rule_for(name, &groups).filter(|it| it.grant != rule.grant) else {
                continue;
            };
            if manages(managed, rule, files)? && !manages(managed, winner, files)? {
                let text = format!(
                    "the sudo rule for {name} is overridden by a rule in {}. sudo uses the last rule that matches: \
                     remove the other rule, or move this one to a file in {DROP_IN_DIRECTORY} whose name sorts last",
                    winner.file.display()
                );
                return Ok(Some(Ineffective { causes: vec![winner.file.clone(), "/etc/group".into()], text }));
            }
        }
    }
    Ok(None)
}

/// The groups of an account, or of any member of `%GROUP`. `None` for root, and for other words.
fn groups_of(name: &str, host: &HostServices) -> io::Result<Option<BTreeSet<String>>> {
    if let Some(group) = name.strip_prefix('%') {
        return Ok(Some([group.to_owned()].into()));
    }
    let user = host.accounts.local_user(name).map_err(io::Error::other)?.filter(|user| user.uid != 0);
    Ok(user.map(|user| user.groups.iter().filter_map(|gid| host.accounts.group_name(*gid)).collect()))
}

/// The remedy, if sudo skips this drop-in.
fn why_unread(path: &Path, policy: &SudoPolicy, main_file: &Path) -> Option<String> {
    if policy.includes_file(path) {
        let (file, main) = (path.metadata().ok()?, main_file.metadata().ok()?);
        let is_refused = file.uid() != main.uid() || file.mode() & WORLD_WRITABLE != 0;
        is_refused.then(|| "Give the file `owner: root` and `mode: '0440'`".to_owned())
    } else if sudoers::is_skipped_name(path) {
        Some("Give the file a name without a dot".to_owned())
    } else {
        Some(format!("Add `@includedir {DROP_IN_DIRECTORY}` at the end of {MAIN_FILE}"))
    }
}

/// A part manages a rule if it would bring the rule's line back.
fn manages(managed: &ManagedText, rule: &SudoRule, files: &dyn ConfigFiles) -> io::Result<bool> {
    let ManagedText::Part(file) = managed else { return Ok(managed.covers(&rule.file)) };
    let text = files.read(&file.path)?.unwrap_or_default();
    let is_rule = |line: &str| line.trim_start().starts_with(&rule.text);
    let others: String = text.lines().filter(|line| !is_rule(line)).flat_map(|line| [line, "\n"]).collect();
    let after = file.part.edit(others.as_bytes()).filter(|_| file.path == rule.file);
    Ok(after.is_some_and(|after| String::from_utf8_lossy(&after).lines().any(is_rule)))
}
