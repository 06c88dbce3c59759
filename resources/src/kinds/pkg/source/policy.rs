//! Asks `apt-cache policy` which priorities a set of pins would give.

use std::collections::{BTreeMap, BTreeSet};

use mgmt_engine::resource::Fault;
use mgmt_host::system::packages::scratch_directory;
use mgmt_host::system::tools::Tool;

use crate::kinds::pkg::source::definition::{SourceDefinition, place_of};
use crate::kinds::pkg::source::dry_run::{run, write};

/// The contents of preferences.d, by name.
pub(super) type PinFiles = BTreeMap<String, Vec<u8>>;

#[derive(Debug, PartialEq)]
pub(super) struct PackageList {
    pub(super) priority: i32,
    /// Such as `http://deb.debian.org/debian trixie/main amd64 Packages`.
    pub(super) name: String,
    /// Such as `o=Debian,a=stable,n=trixie,c=main`.
    release: String,
}

#[derive(Debug, Default, PartialEq)]
pub(super) struct Policy {
    pub(super) lists: Vec<PackageList>,
    /// Package, version and priority, from the pins that name packages.
    pub(super) pinned: BTreeSet<[String; 3]>,
}

/// The options that show apt its sources and lists. Without any, it sees those of the host.
#[derive(Default)]
pub(super) struct AptView(pub(super) Vec<String>);

impl AptView {
    async fn ask(&self, arguments: Vec<String>) -> Result<String, Fault> {
        // apt fails while it has no list of its default release.
        let tool = Tool::new("apt-cache").arg("-oAPT::Default-Release=").args(&self.0).args(arguments);
        Ok(run(tool.whole_output()).await?.require_success("apt-cache")?.stdout)
    }

    pub(super) async fn policy(&self, pins: &PinFiles) -> Result<Policy, Fault> {
        let scratch = scratch_directory(0o700)?;
        for (name, contents) in pins {
            write(&scratch.path().join(name), contents)?;
        }
        let place = format!("-oDir::Etc::preferencesparts={}", scratch.path().display());
        Ok(Policy::parse(&self.ask(vec![place, "policy".to_owned()]).await?))
    }

    /// A list or version of another source that has different priorities in the two.
    pub(super) async fn foreign_change(
        &self,
        source: &SourceDefinition,
        before: &Policy,
        after: &Policy,
    ) -> Result<Option<String>, Fault> {
        if let Some(list) =
            after.lists.iter().find(|list| !before.lists.contains(list) && !is_list_of(source, &list.name))
        {
            return Ok(Some(list.name.clone()));
        }
        let changed: Vec<_> = after.pinned.difference(&before.pinned).collect();
        if changed.is_empty() {
            return Ok(None);
        }
        let arguments = ["madison".to_owned()].into_iter().chain(changed.iter().map(|it| it[0].clone())).collect();
        let table = self.ask(arguments).await?;
        let rows = table
            .lines()
            .filter_map(|row| <[&str; 3]>::try_from(row.trim().split(" | ").map(str::trim).collect::<Vec<_>>()).ok());
        let own: BTreeSet<_> = rows.filter(|row| is_list_of(source, row[2])).map(|row| (row[0], row[1])).collect();
        let foreign = changed.iter().find(|[name, version, _]| !own.contains(&(name.as_str(), version.as_str())));
        Ok(foreign.map(|[name, version, _]| format!("{name} {version}")))
    }
}

fn is_list_of(source: &SourceDefinition, name: &str) -> bool {
    let place = place_of(&name.split(' ').take(2).collect::<Vec<_>>().join("/"));
    source.suites.iter().any(|suite| {
        let mut components = source.components.iter().map(String::as_str).chain(suite.ends_with('/').then_some(""));
        components.any(|component| place_of(&format!("{}/{suite}/{component}", source.url)) == place)
    })
}

impl Policy {
    fn parse(text: &str) -> Self {
        let mut policy = Self::default();
        for (first, rest) in text.lines().filter_map(|line| line.trim_start().split_once(' ')) {
            if let ["->", version, "with", "priority", priority] = rest.split(' ').collect::<Vec<_>>()[..] {
                policy.pinned.insert([first, version, priority].map(str::to_owned));
            } else if let Ok(priority) = first.parse() {
                policy.lists.push(PackageList { priority, name: rest.to_owned(), release: String::new() });
            } else if let ("release", Some(list)) = (first, policy.lists.last_mut()) {
                rest.clone_into(&mut list.release);
            }
        }
        policy
    }

    pub(super) fn lists_of(&self, source: &SourceDefinition) -> Vec<&PackageList> {
        self.lists.iter().filter(|list| is_list_of(source, &list.name)).collect()
    }
}

impl PackageList {
    /// The narrowest `Pin` for this list that outlasts the next release; `None` if the list says nothing of itself.
    pub(super) fn selector(&self, suites: &[String]) -> Option<String> {
        let mut fields: Vec<String> = Vec::new();
        // Values are patterns, in which a comma cannot be written.
        for part in self.release.replace(['[', '\\'], "?").split(',') {
            match fields.last_mut() {
                Some(field) if part.get(1..2) != Some("=") => field.extend(["?", part]),
                _ => fields.push(part.to_owned()),
            }
        }
        // `stable` gets another code name one day, and a code name becomes `oldstable`.
        let is_named_by = |key: &str| suites.iter().any(|suite| fields.contains(&format!("{key}{suite}")));
        let changing = if is_named_by("a=") {
            "n="
        } else if is_named_by("n=") {
            "a="
        } else {
            "v="
        };
        fields.retain(|field| !["v=", "b=", changing].iter().any(|key| field.starts_with(key)) && field.len() > 2);
        (!fields.is_empty()).then(|| format!("release {}", fields.join(",")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_selector_has_the_fields_that_last() {
        let policy = Policy::parse(
            " 500 http://h/d trixie/main amd64 Packages\n     release v=13.1,o=A, Inc.,a=stable,n=trixie,c=main,b=amd64\n\
             -10 file:/srv ./ Packages\n     release c=\nPinned packages:\n     2048 -> 1.0 with priority 900\n",
        );
        let selector = |list: usize, suite: &str| policy.lists[list].selector(&[suite.to_owned()]);
        assert_eq!(selector(0, "trixie").unwrap(), "release o=A? Inc.,n=trixie,c=main");
        assert_eq!(selector(0, "stable").unwrap(), "release o=A? Inc.,a=stable,c=main");
        assert_eq!((selector(1, "./"), policy.lists.len(), policy.pinned.len()), (None, 2, 1));
    }
}
