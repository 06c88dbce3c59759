//! The options for Puppet code and catalogs.

use std::path::PathBuf;

use clap::Args;

use mgmt_site::front_end::FrontEndOptions;

/// Puppet code as the graph.
#[derive(Debug, Clone, Default, Args)]
pub struct PuppetArgs {
    /// Compile PATH (a manifest or control repository) with the installed Puppet, and use the result as the graph
    #[arg(long, help_heading = "Puppet", value_name = "PATH")]
    pub puppet: Option<PathBuf>,
    /// How its catalog is read.
    #[command(flatten)]
    pub catalog: CatalogArgs,
}

/// The part of a catalog that mgmt takes over, and where its modules and exports come from.
#[derive(Debug, Clone, Default, Args)]
pub struct CatalogArgs {
    /// Load Puppet modules from DIRS, separated by colons [default: the modules next to the code]
    #[arg(long, help_heading = "Puppet", value_name = "DIRS", value_delimiter = ':')]
    pub modulepath: Vec<PathBuf>,
    /// Select only these Puppet classes or tags; `plan` and `apply` also accept modules, graph files and resources
    #[arg(long, value_name = "PARTS", value_delimiter = ',')]
    pub only: Vec<String>,
    /// Skip these parts (same syntax as --only)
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
