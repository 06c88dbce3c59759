//! From a graph file to a graph. It knows no mesh and no engine run.

pub mod assemble;
pub mod deploy_settings;
pub mod document;
pub mod expectations;
pub mod export_record;
pub mod exports;
pub mod facts;
pub mod fleet;
pub mod front_end;
pub mod host_choice;
mod host_files;
pub mod import;
mod jinja;
mod known_exports;
pub mod mesh_values;
pub mod puppet;
pub mod secrets;
pub mod site_files;
mod translation;
