//! Decides whether a site may replace the graph of an agent. Pure.

use std::path::{Path, PathBuf};

use mgmt_base::diagnostic::Printable;
use mgmt_base::failure::{Exit, Failure};
use mgmt_host::shell::quoted_if_needed;

use super::SiteOffer;
use super::site_directory::SettingOrigin;

/// What the agent runs now.
#[derive(Debug, Clone)]
pub(crate) struct PresentGraph {
    /// The site from which the host takes deploys.
    pub(crate) obeyed: Option<String>,
    /// Where the agent keeps its copy of the site, with the links above it resolved.
    pub(crate) site_directory: PathBuf,
    /// The `graph` setting.
    pub(crate) setting: PathBuf,
    pub(crate) origin: SettingOrigin,
    /// Whether the setting has its default value, which packages also write into `agent.yaml`.
    pub(crate) is_default: bool,
    /// Whether the setting already selects the graph of the copy.
    pub(crate) selects_copy: bool,
    /// The real path of the graph. `None` if it is missing, or has no resources.
    pub(crate) graph: Option<PathBuf>,
    /// The value of its `prune` key.
    pub(crate) name: Option<String>,
    pub(crate) is_source_code: bool,
}

fn word(path: &Path) -> String {
    quoted_if_needed(&path.to_string_lossy())
}

/// # Errors
/// Why the site is refused, with the remedy.
pub(crate) fn admit(offer: &SiteOffer, present: &PresentGraph) -> Result<(), Failure> {
    let site = word(&present.site_directory);
    if let Some(obeyed) = &present.obeyed {
        let message = format!(
            "this host is enrolled in {obeyed} and gets its configuration from deploys, so use `mgmt deploy DIR`. \
             To stop receiving deploys and manage this host locally, first run `mgmt obey --none`"
        );
        return Err(Failure::new(Exit::Failed, message));
    }
    if offer.origin.starts_with(&present.site_directory) {
        let message = format!(
            "{site} is the agent's own copy, and edits there apply automatically. To plan them first, keep a working \
             copy elsewhere: `cp -a {site} ~/site`"
        );
        return Err(Failure::new(Exit::Usage, message));
    }
    if present.site_directory.starts_with(&offer.origin) {
        let origin = word(&offer.origin);
        let message = format!("{origin} contains the agent's copy, {site}: move the site into a directory of its own");
        return Err(Failure::new(Exit::Usage, message));
    }
    let refusal = unrelated_graph(offer, present).or_else(|| match &present.origin {
        SettingOrigin::Final(place) if !present.selects_copy => Some(format!(
            "the agent's graph is set to {} ({place}), which overrides the copy: remove that setting, and run this \
             command again",
            word(&present.setting)
        )),
        _ => None,
    });
    refusal.map_or(Ok(()), |message| Err(Failure::new(Exit::Failed, message)))
}

fn unrelated_graph(offer: &SiteOffer, present: &PresentGraph) -> Option<String> {
    let graph = present.graph.as_ref().or(present.is_source_code.then_some(&present.setting))?;
    if graph.starts_with(&present.site_directory) && !present.is_source_code {
        let old = present.name.as_ref().filter(|_| present.name != offer.name)?;
        let new =
            offer.name.as_ref().map_or_else(|| "no such name".to_owned(), |it| format!("`prune: {}`", Printable(it)));
        let site = word(&present.site_directory);
        return Some(format!(
            "the agent runs an unrelated site: {site} has `prune: {}`, but this site has {new}. To replace it \
             anyway, run `mv {site} {}` first",
            Printable(old),
            word(&present.site_directory.with_extension("old"))
        ));
    }
    if *graph == offer.origin_graph || (present.name.is_some() && present.name == offer.name) {
        return None;
    }
    let setting = word(&present.setting);
    let remedy = match &present.origin {
        SettingOrigin::Overridable(place) | SettingOrigin::Final(place) if !present.is_default => {
            format!("remove the `graph` setting ({place})")
        }
        _ => format!("remove the files in {setting}"),
    };
    Some(format!(
        "the agent runs an unrelated graph, {setting}, and can run only one. Move the resources that you still need \
         into your site, {remedy}, and run this command again"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::prune::Operator;

    fn refusal(origin: &str, change: impl FnOnce(&mut PresentGraph)) -> Option<String> {
        let offer = SiteOffer {
            origin: origin.into(),
            origin_graph: Path::new(origin).join("graph.yaml"),
            graph: "graph.yaml".into(),
            name: Some("web".to_owned()),
            operator: Operator::default(),
            restores: None,
        };
        let mut present = PresentGraph {
            obeyed: None,
            site_directory: "/etc/mgmt/site".into(),
            setting: "/etc/mgmt/graph.d".into(),
            origin: SettingOrigin::Default,
            is_default: true,
            selects_copy: false,
            graph: None,
            name: None,
            is_source_code: false,
        };
        change(&mut present);
        admit(&offer, &present).err().map(|failure| failure.to_string())
    }

    #[test]
    fn only_the_same_site_or_an_empty_graph_is_replaced() {
        for (graph, name, remedy) in [
            (None, None, None),
            (Some("/etc/mgmt/site/graph.yaml"), None, None),
            (Some("/etc/mgmt/site/graph.yaml"), Some("web"), None),
            (Some("/etc/mgmt/site/graph.yaml"), Some("db"), Some("mv /etc/mgmt/site /etc/mgmt/site.old")),
            (Some("/srv/site/graph.yaml"), None, None),
            (Some("/opt/live/graph.yaml"), Some("web"), None),
            (Some("/etc/mgmt/graph.d"), None, Some("remove the files in /etc/mgmt/graph.d")),
        ] {
            let found = refusal("/srv/site", |present| {
                present.graph = graph.map(Into::into);
                present.name = name.map(Into::into);
            });
            assert_eq!(found.is_some(), remedy.is_some(), "{graph:?}: {found:?}");
            assert!(found.iter().zip(remedy).all(|(found, remedy)| found.contains(remedy)), "{found:?}");
        }
    }

    #[test]
    fn deploys_code_final_settings_and_the_copy_itself_are_refused() {
        let with_option = |present: &mut PresentGraph| present.origin = SettingOrigin::Final("command line".into());
        for (found, reason) in [
            (refusal("/srv/site", |present| present.obeyed = Some("prod".into())), "use `mgmt deploy DIR`"),
            (refusal("/srv/site", |present| present.is_source_code = true), "unrelated graph"),
            (refusal("/srv/site", with_option), "(command line)"),
            (refusal("/etc/mgmt/site", |_| {}), "the agent's own copy"),
            (refusal("/etc", |_| {}), "contains the agent's copy"),
        ] {
            assert!(found.as_ref().is_some_and(|found| found.contains(reason)), "{reason}: {found:?}");
        }
        let selecting_copy = |present: &mut PresentGraph| {
            with_option(present);
            present.selects_copy = true;
        };
        assert_eq!(refusal("/srv/site", selecting_copy), None);
    }
}
