//! The options for Puppet code and catalogs.

use std::path::PathBuf;

use clap::Args;

use mgmt_site::front_end::FrontEndOptions;

/// Puppet code as the graph.
#[derive(Debug, Clone, Default, Args)]
pub struct PuppetArgs {
    /// Have the installed Puppet compile PATH, a manifest or a control repository, and use that as the graph
    #[arg(long, help_heading = "Puppet", value_name = "PATH")]
    pub puppet: Option<PathBuf>,
    /// How its catalog is read.
    #[command(flatten)]
    pub catalog: CatalogArgs,
}

/// The part of a catalog that mgmt takes over, and where its modules and exports come from.
#[derive(Debug, Clone, Default, Args)]
pub struct CatalogArgs {
    /// Take modules from DIRS, separated by colons [default: those beside the code]
    #[arg(long, help_heading = "Puppet", value_name = "DIRS", value_delimiter = ':')]
    pub modulepath: Vec<PathBuf>,
    /// Take only these classes or tags of Puppet; in `plan` and `apply` also modules, graph files or resources
    #[arg(long, value_name = "PARTS", value_delimiter = ',')]
    pub only: Vec<String>,
    /// Leave out these parts, which are named as for --only
    #[arg(long, value_name = "PARTS", value_delimiter = ',')]
    pub except: Vec<String>,
    /// Collect exported resources only from these hosts, with * and ?, or `none` [default: all hosts of the mesh]
    #[arg(long, help_heading = "Puppet", value_name = "HOSTS", value_delimiter = ',')]
    pub collect_from: Vec<String>,
}

impl PuppetArgs {
    /// The options for reading a catalog.
    pub fn options(&self) -> FrontEndOptions {
        self.catalog.options()
    }

    /// Whether the command line chooses a part of the graph.
    pub fn chooses(&self) -> bool {
        !self.catalog.only.is_empty() || !self.catalog.except.is_empty()
    }
}

impl CatalogArgs {
    /// The options for reading a catalog.
    pub fn options(&self) -> FrontEndOptions {
        let absolute = self.modulepath.iter().map(|path| std::path::absolute(path).unwrap_or_else(|_| path.clone()));
        FrontEndOptions {
            module_path: absolute.collect(),
            only: self.only.clone(),
            except: self.except.clone(),
            collect_from: self.collect_from.clone(),
            is_for_import: false,
            chooses_once: false,
        }
    }
}
