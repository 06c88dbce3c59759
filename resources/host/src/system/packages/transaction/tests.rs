//! Tests transactions on a scripted machine: the result of each package, and how often the tool runs.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};

use super::*;
use crate::system::packages::change::{PackageAction, PackageChange, StatesByPackage, TransactionPreview};
use crate::system::packages::model::{
    AvailableVersions, CurrentPackageState, DesiredPackageState, Provider, VersionsByPackage,
};

/// A simulated machine with its own package database.
#[derive(Debug, Default)]
pub(crate) struct Scripted(Mutex<Script>);

#[derive(Debug, Default)]
struct Script {
    installed: BTreeMap<String, CurrentPackageState>,
    available: VersionsByPackage,
    /// Packages that appear only after the lists were refreshed.
    available_after_refresh: VersionsByPackage,
    /// A transaction with one of these packages fails as a whole.
    unresolvable: BTreeSet<String>,
    /// These packages fail alone, and the error names them.
    failing: BTreeSet<String>,
    general_error: Option<String>,
    /// The packages that are removed with or for each package.
    removes: BTreeMap<String, Vec<String>>,
    runs: Vec<String>,
}

impl Scripted {
    /// Installs a version from outside of mgmt.
    pub(crate) fn put(&self, name: &str, version: &str) {
        self.0.lock().unwrap().installed.insert(name.to_owned(), installed(version, false));
    }

    pub(crate) fn current_states(&self, names: &[&str]) -> StatesByPackage {
        let script = self.0.lock().unwrap();
        names
            .iter()
            .map(|name| ((*name).to_owned(), script.installed.get(*name).cloned().unwrap_or_default()))
            .collect()
    }

    pub(crate) fn available_versions(&self, names: &[&str]) -> VersionsByPackage {
        let script = self.0.lock().unwrap();
        names.iter().filter_map(|name| Some(((*name).to_owned(), script.available.get(*name)?.clone()))).collect()
    }

    pub(crate) fn refresh_lists(&self) -> Option<String> {
        let mut script = self.0.lock().unwrap();
        let added = std::mem::take(&mut script.available_after_refresh);
        script.available.extend(added);
        script.runs.push("ask sources".to_owned());
        Some("no route".to_owned())
    }

    pub(crate) fn providers(&self, name: &str) -> Vec<String> {
        if name == "virtual" { vec!["one".to_owned(), "two".to_owned()] } else { Vec::new() }
    }

    pub(crate) fn preview(&self, _: PackageAction, members: &[PackageChange]) -> TransactionPreview {
        let script = self.0.lock().unwrap();
        let removed = members.iter().filter_map(|member| script.removes.get(&member.name)).flatten();
        let removed = removed.filter(|name| script.installed.contains_key(*name)).cloned().collect();
        TransactionPreview { removed, ..TransactionPreview::default() }
    }

    pub(crate) fn run_transaction(
        &self,
        action: PackageAction,
        members: &[PackageChange],
    ) -> Result<(), TransactionError> {
        let mut script = self.0.lock().unwrap();
        let names: Vec<_> = members.iter().map(|member| member.name.as_str()).collect();
        let line = format!("{action} {}", names.join(" "));
        script.runs.push(line);
        if let Some(general_error) = &script.general_error {
            return Err(TransactionError::general(general_error.clone()));
        }
        if names.iter().any(|name| script.unresolvable.contains(*name)) {
            return Err(TransactionError { message: "unmet dependencies".to_owned(), ..TransactionError::default() });
        }
        let mut by_package = BTreeMap::new();
        for member in members {
            let version = match &member.wanted {
                DesiredPackageState::Uninstalled => None,
                DesiredPackageState::Version(version) | DesiredPackageState::AnyRelease(version) => {
                    Some(version.clone())
                }
                _ => script.available[&member.name].newest.clone(),
            };
            let broken = script.failing.contains(&member.name).then(|| "half-configured".to_owned());
            if broken.is_some() {
                by_package.insert(member.name.clone(), "its script failed".to_owned());
            }
            script
                .installed
                .insert(member.name.clone(), CurrentPackageState { version, broken, ..CurrentPackageState::default() });
        }
        if by_package.is_empty() {
            Ok(())
        } else {
            Err(TransactionError { by_package, message: "failed".to_owned(), ..TransactionError::default() })
        }
    }
}

fn offer(versions: &[&str]) -> AvailableVersions {
    AvailableVersions {
        newest: versions.first().map(|&version| version.to_owned()),
        versions: versions.iter().map(|&version| version.to_owned()).collect(),
        partial: false,
    }
}

/// The result of each package, and the runs of the tool.
async fn run(wanted: &[(&str, DesiredPackageState)], script: Script) -> (Vec<String>, Vec<String>) {
    let members: Vec<_> = wanted.iter().map(|(name, wanted)| PackageChange::new(name, wanted.clone())).collect();
    let backend = PackageBackend::Scripted(Scripted(Mutex::new(script)));
    let wanted = Arc::<WantedPackages>::default();
    let _registered: Vec<_> = members.iter().map(|member| wanted.register(Provider::Apt, member)).collect();
    let (results, _) = run_transaction(&backend, &members, &wanted, &BTreeMap::new()).await;
    let PackageBackend::Scripted(scripted) = backend else { unreachable!() };
    let shown = results.iter().map(|result| match result {
        Ok(Some(summary)) => summary.to_string(),
        Ok(None) => "nothing".to_owned(),
        Err(fault) => fault.to_string(),
    });
    (shown.collect(), scripted.0.into_inner().unwrap().runs)
}

fn available_versions(names: &[&str]) -> VersionsByPackage {
    names.iter().map(|name| ((*name).to_owned(), offer(&["2", "1"]))).collect()
}

fn installed(version: &str, held: bool) -> CurrentPackageState {
    CurrentPackageState { version: Some(version.to_owned()), held, ..CurrentPackageState::default() }
}

#[tokio::test]
async fn members_that_cannot_succeed_are_sorted_out_first() {
    let script = Script {
        available: [("virtual".to_owned(), offer(&[]))]
            .into_iter()
            .chain(available_versions(&["a", "held", "there", "old"]))
            .collect(),
        available_after_refresh: available_versions(&["late"]),
        installed: [("held", installed("1", true)), ("there", installed("1", false)), ("old", installed("1", false))]
            .map(|(name, state)| (name.to_owned(), state))
            .into(),
        ..Script::default()
    };
    let (results, runs) = run(
        &[
            ("a", DesiredPackageState::Installed),
            ("none", DesiredPackageState::Installed),
            ("virtual", DesiredPackageState::Newest),
            ("held", DesiredPackageState::Newest),
            ("there", DesiredPackageState::Installed),
            ("old", DesiredPackageState::Version("3".into())),
            ("late", DesiredPackageState::Version("1".into())),
        ],
        script,
    )
    .await;
    assert_eq!(runs, ["ask sources", "install a late"]);
    assert_eq!(
        results,
        [
            "installed 2, with one other package of the graph",
            "the package lists have no package with this name. \
             The package lists may be outdated, because refreshing them failed: no route",
            "it is a virtual package: specify one of the packages that provide it: one, two. \
             The package lists may be outdated, because refreshing them failed: no route",
            "it is 1, the newest is 2, but is held at 1 (unhold held)",
            "nothing",
            "version 3 is not available, only 2, 1. \
             The package lists may be outdated, because refreshing them failed: no route",
            "installed 1, with one other package of the graph",
        ]
    );
}

#[tokio::test]
async fn a_failing_package_does_not_affect_the_others() {
    let names = ["a", "b", "c", "d"];
    let all = names.map(|name| (name, DesiredPackageState::Installed));
    let script =
        Script { available: available_versions(&names), failing: ["b".to_owned()].into(), ..Script::default() };
    let (results, runs) = run(&all, script).await;
    assert_eq!(runs, ["install a b c d"]);
    assert_eq!(results[1], "its script failed");
    assert!(results[0].starts_with("installed 2"), "{results:?}");

    let script =
        Script { available: available_versions(&names), unresolvable: ["c".to_owned()].into(), ..Script::default() };
    let (results, runs) = run(&all, script).await;
    assert_eq!(runs, ["install a b c d", "install a b", "install c d", "install c", "install d"]);
    assert_eq!(results[2], "unmet dependencies");
    assert_eq!(results[3], "installed 2");
}

#[tokio::test]
async fn a_general_error_is_not_tried_again() {
    let names = ["a", "b", "c", "d"];
    let script = Script {
        available: available_versions(&names),
        general_error: Some("the disk is full".to_owned()),
        ..Script::default()
    };
    let (results, runs) = run(&names.map(|name| (name, DesiredPackageState::Installed)), script).await;
    assert_eq!(runs, ["install a b c d"]);
    assert!(results.iter().all(|result| result == "the disk is full"), "{results:?}");
}

#[tokio::test]
async fn the_number_of_runs_is_limited() {
    let names: Vec<_> = (0..200).map(|number| format!("p{number}")).collect();
    let wanted: Vec<_> = names.iter().map(|name| (name.as_str(), DesiredPackageState::Installed)).collect();
    let shown: Vec<&str> = names.iter().map(String::as_str).collect();
    let script = Script {
        available: available_versions(&shown),
        unresolvable: names.iter().cloned().collect(),
        ..Script::default()
    };
    let (results, runs) = run(&wanted, script).await;
    assert!(results.iter().all(|result| result == "unmet dependencies"));
    assert!(runs.len() <= 100, "{}", runs.len());
}

#[tokio::test]
async fn packages_that_exclude_each_other_are_named() {
    let both = [("two", DesiredPackageState::Installed), ("one", DesiredPackageState::Installed)];
    let script = |installed: &[&str]| Script {
        available: available_versions(&["one", "two"]),
        installed: installed.iter().map(|name| ((*name).to_owned(), self::installed("1", false))).collect(),
        removes: [("one", "two"), ("two", "one")].map(|(a, b)| (a.to_owned(), vec![b.to_owned()])).into(),
        ..Script::default()
    };
    let (results, runs) = run(&both, script(&["two"])).await;
    assert_eq!(results[0], "nothing");
    let expected = "one and two conflict, but the graph declares both: installing one would remove two";
    assert_eq!((results[1].as_str(), runs.len()), (expected, 0));

    let one = [("one", DesiredPackageState::Installed)];
    let (results, _) = run(&one, script(&["two"])).await;
    assert_eq!(results, ["installed 2; this removed two"], "the graph does not want the other one");
}

#[tokio::test]
async fn a_forecast_tells_what_would_fail_and_what_would_be_removed() {
    let script = Script {
        available: available_versions(&["held", "new", "other"]),
        available_after_refresh: available_versions(&["late"]),
        installed: [("held", installed("1", true)), ("old", installed("1", false))]
            .map(|(name, state)| (name.to_owned(), state))
            .into(),
        removes: [("new".to_owned(), vec!["old".to_owned()])].into(),
        ..Script::default()
    };
    let backend = PackageBackend::Scripted(Scripted(Mutex::new(script)));
    let names = ["held", "new", "other", "late"];
    let members = names.map(|name| PackageChange::new(name, DesiredPackageState::Newest));
    let results = forecast_transaction(&backend, &members, &WantedPackages::default()).await;
    let shown = results.iter().map(|result| match result {
        Ok(removed) => removed.join(" "),
        Err(error) => format!("{} {}", error.depends_on_sources, error.fault),
    });
    let expected = [
        "false it is 1, the newest is 2, but is held at 1 (unhold held)",
        "old",
        "",
        "true the package lists have no package with this name",
    ];
    assert_eq!(shown.collect::<Vec<_>>(), expected);
    let PackageBackend::Scripted(scripted) = backend else { unreachable!() };
    assert!(scripted.0.into_inner().unwrap().runs.is_empty(), "a forecast changes nothing");
}

#[tokio::test]
async fn a_package_that_a_wanted_one_needs_is_not_removed() {
    let wanted = [("library", DesiredPackageState::Uninstalled), ("program", DesiredPackageState::Installed)];
    let script = Script {
        installed: ["library", "program"].map(|name| (name.to_owned(), installed("1", false))).into(),
        removes: [("library".to_owned(), vec!["program".to_owned()])].into(),
        ..Script::default()
    };
    let (results, runs) = run(&wanted, script).await;
    let expected =
        "removing library would also remove program, which depends on it and is declared as installed".to_owned();
    assert_eq!((&results[0], runs.len()), (&expected, 0));
}
