//! The options for Puppet code and catalogs.

use std::path::PathBuf;

use clap::Args;

use mgmt_site::catalog::CatalogOptions;

/// Puppet code, and the part of a catalog that mgmt takes over.
#[derive(Debug, Clone, Default, Args)]
pub struct PuppetArgs {
    /// Have the installed Puppet compile PATH, a manifest or a control repository, and use that as the graph
    #[arg(long, help_heading = "Puppet", value_name = "PATH")]
    pub puppet: Option<PathBuf>,
    /// Take modules from DIRS, separated by colons [default: those beside the code]
    #[arg(long, help_heading = "Puppet", value_name = "DIRS", value_delimiter = ':')]
    pub modulepath: Vec<PathBuf>,
    /// Take only these classes or tags. Puppet gets the rest with --skip_tags
    #[arg(long, help_heading = "Puppet", value_name = "CLASSES", value_delimiter = ',')]
    pub only: Vec<String>,
    /// Leave out these classes or tags. Puppet gets them with --tags
    #[arg(long, help_heading = "Puppet", value_name = "CLASSES", value_delimiter = ',')]
    pub except: Vec<String>,
    /// Collect exported resources only from these hosts, with * and ? [default: all hosts of the mesh]
    #[arg(long, help_heading = "Puppet", value_name = "HOSTS", value_delimiter = ',')]
    pub collect_from: Vec<String>,
}

impl PuppetArgs {
    /// The options for reading a catalog.
    pub fn options(&self) -> CatalogOptions {
        let absolute = self.modulepath.iter().map(|path| std::path::absolute(path).unwrap_or_else(|_| path.clone()));
        CatalogOptions {
            module_path: absolute.collect(),
            only: self.only.clone(),
            except: self.except.clone(),
            collect_from: self.collect_from.clone(),
        }
    }
}
